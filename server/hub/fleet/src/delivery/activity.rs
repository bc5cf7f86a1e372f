//! Says what a machine is doing about a name's latest version, or about the rollout on top of it.

use grapevine_control::wire::condition_code::ConditionCode;
use grapevine_control::wire::deploy_report::{Activity, MISCONFIGURED};
use grapevine_control::wire::facts::{ActivityOut, ActivityState, MachineFacts};
use grapevine_control::wire::release_status::ReleaseState;
use grapevine_control::wire::rollout::Rollout;
use grapevine_control::wire::service::Presence;
use grapevine_control::wire::vitals::Step;
use shared::ids::PeerId;
use shared::wire::fleet::RolloutState;

use crate::delivery::{Assessment, Delivery};
use crate::instance::Instance;
use crate::machine::Machine;
use crate::verdict::Uptake;

impl Delivery<'_> {
    /// `state` and `uptake` come from [`Self::judge`].
    pub(crate) fn activity(
        &self,
        instance: &Instance<'_>,
        rollout: Option<&Rollout>,
        (state, uptake): (ReleaseState, Uptake),
    ) -> ActivityOut {
        let Instance { id, machine, .. } = instance;
        let own = instance.own_activity(self.key);
        let trial = rollout.and_then(|it| it.trials.get(id));
        let failed = |error| ActivityOut { error, ..ActivityOut::of(ActivityState::Failed) };

        match (own, trial.and_then(|trial| trial.failure())) {
            (Some(own), _) if matches!(own.state, ActivityState::Reverting | ActivityState::Failed) => own,
            (_, Some(reason)) => failed(Some(reason.to_owned())),
            (own, None) if trial.is_none() && self.is_of_another_service(instance) => own.unwrap_or_default(),
            // A retry of a failed version does not end the failure.
            (_, None) if uptake == Uptake::Failed => failed(self.error(machine)),
            (_, None) if state == ReleaseState::Healthy && trial.is_some() => ActivityOut::of(ActivityState::Passed),
            // A fleet configuration is being applied while its services wait for their turns.
            (Some(own), None) if !self.record(machine).is_some_and(|record| machine.is_held_up(record)) => own,
            (_, None) => self.implied_activity(instance, rollout, state),
        }
    }

    /// Returns whether the name has a further service on the machine, and this one is up to date.
    pub(crate) fn is_of_another_service(&self, instance: &Instance<'_>) -> bool {
        self.key.is_some_and(|key| {
            let own = instance.reports_on(key);
            let is_live = own.map(|it| it.live == Some(self.revision.version)).min() == Some(true);
            is_live && instance.reports_on(key).count() < instance.machine.reports_on(key).count()
        })
    }

    /// Covers the steps before a change, and the peers that report no steps.
    fn implied_activity(
        &self,
        Instance { id, machine, .. }: &Instance<'_>,
        rollout: Option<&Rollout>,
        state: ReleaseState,
    ) -> ActivityOut {
        let record = self.record(machine);
        let waiting = ActivityOut::of(ActivityState::Waiting);
        let awaited = record.filter(|it| !it.has(Presence::Incomplete)).and_then(|it| it.awaited.clone());
        let is_soaking = || rollout.and_then(|it| it.trials.get(id)).is_some_and(|trial| trial.soaking_ms.is_some());

        ActivityOut::of(match state {
            ReleaseState::Live
            | ReleaseState::Healthy
            | ReleaseState::Failed
            | ReleaseState::Offline
            | ReleaseState::Reconnecting => ActivityState::None,
            _ if machine.is_held() || self.is_drained_on(machine) => ActivityState::None,
            ReleaseState::Ready => return ActivityOut { wait: self.wait(machine).cloned(), ..waiting },
            _ if awaited.is_some() => return ActivityOut { awaited, ..waiting },
            ReleaseState::Downloading | ReleaseState::Pending => ActivityState::Downloading,
            ReleaseState::Trying if is_soaking() => ActivityState::Soaking,
            ReleaseState::Trying => ActivityState::Updating,
            ReleaseState::Deploying => match record.map(|it| (it.activity, it.candidate().is_some())) {
                Some((Activity::Reverting, _)) => ActivityState::Reverting,
                Some((Activity::Activating, _)) => ActivityState::Updating,
                Some((Activity::Idle, true)) => ActivityState::Waiting,
                // It has the version. Only its health is in doubt.
                _ if self.assess(machine).facts.has_finished() => ActivityState::None,
                _ if machine.has_condition(ConditionCode::ConfigInvalid) => {
                    return ActivityOut { error: Some(MISCONFIGURED.to_owned()), ..waiting };
                }
                // All machines unpack at once, before they ask for a turn, and keep serving meanwhile.
                _ => return ActivityOut { step: Some(Step::Unpacking), ..ActivityOut::of(ActivityState::Downloading) },
            },
        })
    }

    /// A delivery knows nothing of the rollout, so a machine that has passed its trial has no activity here.
    pub(super) fn facts_of_row(
        &self,
        id: PeerId,
        machine: &Machine,
        assessment: &Assessment<'_>,
    ) -> Option<MachineFacts> {
        let Assessment { standing, facts, other, .. } = assessment;
        let is_open = matches!(standing.delivery, RolloutState::Pending | RolloutState::Fetching);
        if !is_open || !facts.deploys || other.is_some() {
            return None;
        }

        let instance = Instance::of_name(id, machine, self.key?);
        let is_on_candidate = facts.record.is_some_and(|record| record.candidate().is_some());
        let activity = if is_on_candidate && facts.has_finished() {
            instance.own_activity(self.key).unwrap_or_default()
        } else {
            self.activity(&instance, None, (standing.release, self.uptake(machine, facts, standing.release)))
        };
        Some(MachineFacts { activity, ..instance.own_facts() })
    }
}

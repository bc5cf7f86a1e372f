//! One machine's present part in an operation of each kind.

use grapevine_control::wire::facts::{ActivityOut, ActivityState, HealthState, Purpose};
use grapevine_control::wire::order::DrainState;
use grapevine_control::wire::slot::{NameReport, Proof, ServiceReport};
use grapevine_control::wire::wait::{Wait, WaitReason};
use grapevine_storage::store::releases::Release;
use shared::ids::PeerId;
use shared::wire::fleet::RolloutState;

use crate::delivery::Delivery;
use crate::instance::Instance;
use crate::machine::Machine;

const NEVER_STARTED: &str = "the service has never started there, because its release has failed; push a fix";

#[derive(Debug)]
pub(crate) struct Part {
    pub(crate) state: RolloutState,
    /// What it does about this operation. It has none while the machine is offline or drained.
    pub(crate) activity: ActivityOut,
}

impl Part {
    fn idle(state: RolloutState) -> Self {
        Self { state, activity: ActivityOut::default() }
    }

    fn failed(error: Option<String>) -> Self {
        Self { state: RolloutState::Failed, activity: ActivityOut { error, ..ActivityOut::of(ActivityState::Failed) } }
    }

    fn waiting(wait: Option<Wait>) -> Self {
        Self {
            state: RolloutState::Fetching,
            activity: ActivityOut { wait, ..ActivityOut::of(ActivityState::Waiting) },
        }
    }

    fn absent(machine: &Machine) -> Self {
        Self::idle(match machine {
            _ if machine.is_legacy() => RolloutState::Legacy,
            _ if machine.is_online() => RolloutState::Pending,
            _ => RolloutState::Offline,
        })
    }

    /// A machine that is busy with something else, or only waits for a check, has yet to begin.
    fn busy(state: RolloutState, activity: ActivityOut, purpose: Purpose) -> Self {
        if activity.purpose == purpose && activity.state < ActivityState::None {
            Self { state, activity }
        } else {
            Self { state, ..Self::waiting(activity.wait) }
        }
    }

    /// Sorts the parts in the members of a set, the least advanced first.
    pub(super) fn rank(&self) -> impl Ord + use<> {
        let is_over = matches!(self.state, RolloutState::Done | RolloutState::Skipped);
        (
            self.state != RolloutState::Failed,
            is_over,
            self.state == RolloutState::Skipped,
            self.activity.state,
            self.state,
        )
    }

    /// Its part in the delivery of the latest version, which includes leaving a discarded candidate.
    pub(super) fn in_delivery(base: &Delivery<'_>, (id, machine): (PeerId, &Machine), release: &Release) -> Self {
        let mut state = base.standing(machine).delivery;
        let discarded = release.discarded.as_ref().or(release.rollout.as_ref());
        let is_in_doubt = base.key.is_some_and(|key| machine.may_have_swapped(key));
        if state == RolloutState::Done && discarded.is_some_and(|it| is_in_doubt || machine.has_candidate_of(&id, it)) {
            state = if machine.is_online() { RolloutState::Fetching } else { RolloutState::Offline };
        }

        let deployed = base.key.filter(|_| base.is_deployed_by(machine)).map(|key| Instance::of_name(id, machine, key));
        let own = || deployed.as_ref().and_then(|it| it.own_activity(base.key)).unwrap_or_default();
        match state {
            RolloutState::Skipped | RolloutState::Offline | RolloutState::Legacy => Self::idle(state),
            RolloutState::Done => Self { state, activity: own() },
            RolloutState::Failed if own().state == ActivityState::Reverting => {
                Self { state, activity: ActivityOut { error: base.error(machine), ..own() } }
            }
            RolloutState::Failed => Self::failed(base.error(machine)),
            RolloutState::Pending | RolloutState::Fetching if base.is_drained_on(machine) => Self::idle(state),
            RolloutState::Pending | RolloutState::Fetching => {
                let activity = deployed.as_ref().zip(base.judge(id, machine, release)).map_or_else(
                    || ActivityOut::of(ActivityState::Downloading),
                    |(instance, judged)| base.activity(instance, None, (judged.state, judged.uptake)),
                );
                Self::busy(state, activity, Purpose::Release)
            }
        }
    }

    /// Its part in the open or aborted rollout. No machine is done before the promotion.
    pub(super) fn in_rollout(base: &Delivery<'_>, (id, machine): (PeerId, &Machine), release: &Release) -> Self {
        let is_counted = base.is_deployed_by(machine) && !machine.is_held() && !machine.facts().has_departed;
        let judged = if is_counted { base.judge(id, machine, release) } else { None };
        let (Some(judged), Some(key), Some(rollout)) = (judged, base.key, &release.rollout) else {
            return Self::idle(RolloutState::Skipped);
        };
        let instance = Instance::of_name(id, machine, key);
        let activity = base.activity(&instance, Some(rollout), (judged.state, judged.uptake));

        let is_own = activity.purpose == Purpose::Release;
        let is_on_candidate = instance.release(key).is_some_and(|(_, is_candidate)| is_candidate);
        match activity.state {
            ActivityState::Failed if is_own && !(rollout.is_undone() && is_on_candidate) => {
                Self::failed(activity.error)
            }
            ActivityState::Failed if is_own => Self {
                state: RolloutState::Failed,
                activity: ActivityOut { state: ActivityState::Reverting, ..activity },
            },
            _ if rollout.is_undone() && is_on_candidate => Self {
                state: RolloutState::Fetching,
                activity: ActivityOut { state: ActivityState::Reverting, ..activity },
            },
            ActivityState::None if !machine.is_online() || base.is_drained_on(machine) => Self::absent(machine),
            _ => Self::busy(RolloutState::Fetching, activity, Purpose::Release),
        }
    }

    /// Its part in the restart that has raised the service's counter to `counter`.
    pub(crate) fn in_restart(instance: &Instance<'_>, counter: u64) -> Self {
        let Instance { machine, reports, .. } = instance;
        let mut facts = instance.own_facts();
        let lacks_reload = reports.iter().map(|(_, it)| it.restarted).max() == Some(None);
        if lacks_reload || facts.held || facts.health == HealthState::NotStarted || machine.facts().has_departed {
            return Self::idle(RolloutState::Skipped);
        }
        if !machine.is_online() || facts.health == HealthState::Drained {
            return Self::absent(machine);
        }

        // A report without vitals says only that the service is trying something again.
        let has_failed = |(service, name): &(&ServiceReport, &NameReport)| {
            name.vitals.as_ref().map_or(service.is_retry, |vitals| vitals.restart_error.is_some())
        };
        let is_due = instance.owes_restart(counter);

        // A service whose first start has failed ignores the order, until a push repairs it.
        let has_never_started = reports.iter().all(|(_, it)| it.live.is_none() && it.wants.is_none())
            && reports.iter().any(|(_, it)| it.made.is_some_and(|made| made.proof == Proof::Failed));

        // A restart that fails may not reach the counter of every name.
        let has_begun = reports.iter().any(|(_, it)| it.restarted >= Some(counter));

        // The halt of another name's version will not keep it from the restart that it has yet to ask for.
        let has_yet_to_ask = |it: &NameReport| it.restarted.is_some_and(|own| own < counter) && it.wants.is_none();
        if reports.iter().any(|(_, it)| has_yet_to_ask(it)) {
            facts.activity.wait.take_if(|wait| wait.reason == WaitReason::Halted);
        }

        match facts.health {
            _ if is_due && reports.iter().any(has_failed) => Self::failed(facts.activity.error),
            HealthState::Unhealthy | HealthState::NotResponding if has_begun => {
                Self::failed(facts.reason.or(facts.activity.error))
            }
            HealthState::Unknown if is_due && has_never_started && facts.activity.purpose != Purpose::Restart => {
                Self::failed(Some(NEVER_STARTED.to_owned()))
            }
            HealthState::Healthy | HealthState::NoCheck if !is_due && !reports.iter().any(|(_, it)| it.is_changing) => {
                Self::idle(RolloutState::Done)
            }
            _ => Self::busy(RolloutState::Fetching, facts.activity, Purpose::Restart),
        }
    }

    /// Its part in the drain or undrain whose mark has the time `at_ms`.
    pub(super) fn in_drain(machine: &Machine, at_ms: u64) -> Self {
        if machine.drain_mark().at_ms < at_ms {
            return Self::waiting(None);
        }
        let Some(drain) = machine.drain().filter(|it| it.state != DrainState::Drained) else {
            return Self::idle(RolloutState::Done);
        };
        match drain {
            _ if !machine.is_online() => Self::absent(machine),
            _ if drain.error.is_some() => Self::failed(drain.error),
            _ if drain.wait.is_some() || machine.is_held() => Self::waiting(drain.wait),
            _ => {
                let activity = ActivityOut { purpose: Purpose::Drain, ..ActivityOut::of(ActivityState::Updating) };
                Self { state: RolloutState::Fetching, activity }
            }
        }
    }
}

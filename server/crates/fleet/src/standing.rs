//! Combines all that is known about one machine and one name into its state. Every view is a projection of this.
//! Internal.

use shared::wire::deploy_report::{Activity, DeploymentReport, Health};
use shared::wire::fleet::RolloutState;
use shared::wire::release_status::ReleaseState;
use shared::wire::rollout::{Rollout, State, Trial, TrialState};
use shared::wire::trial::Progress;
use shared::wire::turn::Need;

#[derive(Debug, Clone, Copy)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts, not states")]
pub struct Facts<'a> {
    pub presence: Presence,
    /// The machine's reported result for the version. `record` has later changes, such as a failed health check.
    pub result: RolloutState,
    /// Whether that report is a failure, even if the machine has gone offline.
    pub has_failed: bool,
    /// Whether it has the version's content.
    pub holds: bool,
    /// `None` if it does not deploy the name, or has moved on to a newer version.
    pub record: Option<&'a DeploymentReport>,
    pub part: Option<Part<'a>>,
    /// Whether it is held, and deploys the name.
    pub is_held: bool,
    /// Whether the version has failed in another machine's turn, so that this one gets none.
    pub is_halted: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Presence {
    Online,
    /// It has not reported since the server started, a few seconds ago.
    Reconnecting,
    Offline,
}

/// A machine's part in a rollout on top of the version.
#[derive(Debug, Clone, Copy)]
pub struct Part<'a> {
    pub rollout: &'a Rollout,
    pub trial: &'a Trial,
    /// The machine's latest trial report on its present connection.
    pub progress: Option<&'a Progress>,
    /// Whether its latest record has the candidate.
    pub runs_candidate: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Standing {
    /// With regard to the version. It is done only while the machine runs it and is healthy.
    pub delivery: RolloutState,
    /// With regard to the name, including the rollout.
    pub release: ReleaseState,
}

impl Facts<'_> {
    pub fn standing(&self) -> Standing {
        if self.is_held {
            return Standing { delivery: RolloutState::Skipped, release: ReleaseState::Pending };
        }
        let is_online = self.presence == Presence::Online;
        let is_waiting = is_online && self.record.is_some_and(|record| record.claim.need == Need::Wanted);
        let is_unhealthy = self.record.is_some_and(|record| record.health > Health::Unknown);
        let delivery = match self.result {
            RolloutState::Done if self.record.is_none_or(is_working) => RolloutState::Done,
            RolloutState::Done if !is_online => RolloutState::Offline,
            RolloutState::Done if is_unhealthy => RolloutState::Failed,
            RolloutState::Done => RolloutState::Fetching,
            result => result,
        };
        let is_stuck = is_waiting && self.is_halted && delivery == RolloutState::Fetching;
        let delivery = if is_stuck { RolloutState::Pending } else { delivery };
        let of_version = match delivery {
            RolloutState::Offline if self.has_failed || is_unhealthy => ReleaseState::Failed,
            _ if !is_online => self.presence.absence(),
            RolloutState::Failed => ReleaseState::Failed,
            RolloutState::Done => ReleaseState::Live,
            _ if is_waiting => ReleaseState::Ready,
            RolloutState::Fetching if self.holds => ReleaseState::Deploying,
            RolloutState::Fetching => ReleaseState::Downloading,
            RolloutState::Pending | RolloutState::Legacy | RolloutState::Offline | RolloutState::Skipped => {
                ReleaseState::Pending
            }
        };
        let says_less = |state: &ReleaseState| match state {
            ReleaseState::Downloading | ReleaseState::Ready => of_version == ReleaseState::Failed,
            ReleaseState::Deploying => is_waiting || of_version == ReleaseState::Failed,
            _ => false,
        };
        let of_rollout = self.part.and_then(|part| part.state(self.presence)).filter(|state| !says_less(state));
        Standing { delivery, release: of_rollout.unwrap_or(of_version) }
    }
}

/// Returns whether the machine runs a version, and that is known to work.
pub(crate) fn is_working(record: &DeploymentReport) -> bool {
    record.health == Health::Passed
        && record.candidate().is_none()
        && record.activity != Activity::Reverting
        && record.claim.need != Need::Wanted
}

impl Presence {
    fn absence(self) -> ReleaseState {
        if self == Self::Reconnecting { ReleaseState::Reconnecting } else { ReleaseState::Offline }
    }
}

impl Part<'_> {
    /// Returns whether the machine has yet to leave the candidate. The trials of an inactive rollout can be out of date.
    pub fn is_on_candidate(self) -> bool {
        self.runs_candidate || (self.trial.may_run_candidate() && self.rollout.is_active() && !self.trial.is_away)
    }

    /// Returns `None` if the rollout no longer matters to the machine.
    pub fn state(self, presence: Presence) -> Option<ReleaseState> {
        let is_open = self.rollout.is_open();
        Some(match self.trial.state {
            TrialState::Failed { .. } => ReleaseState::Failed,
            TrialState::Confirmed if matches!(self.rollout.state, State::Promoted(_)) => ReleaseState::Healthy,
            _ if !is_open && !self.is_on_candidate() => return None,
            _ if presence != Presence::Online => presence.absence(),
            _ if !is_open => ReleaseState::Deploying,
            TrialState::Confirmed if self.trial.is_passing(self.progress) => ReleaseState::Healthy,
            TrialState::Trying(_) | TrialState::Confirmed => ReleaseState::Trying,
            TrialState::Preparing => ReleaseState::Downloading,
            TrialState::Ready | TrialState::Reverted => ReleaseState::Ready,
        })
    }
}

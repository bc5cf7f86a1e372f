//! Combines all that is known about one machine and one version into its state. Every view is a projection of this.

use grapevine_control::wire::delivery::SkipCause;
use grapevine_control::wire::deploy_report::{DeploymentReport, Health};
use grapevine_control::wire::release_status::ReleaseState;
use grapevine_control::wire::rollout::{Rollout, State, Trial, TrialState};
use grapevine_control::wire::trial::Progress;
use grapevine_control::wire::turn::Need;
use shared::wire::fleet::RolloutState;
use shared::wire::status::Phase;

/// The default describes an online machine that only stores the file, and has not reported the version.
#[derive(Debug, Clone, Copy, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts, not states")]
pub(crate) struct Facts<'a> {
    pub(crate) presence: Presence,
    /// Whether the machine is ephemeral and has stopped.
    pub(crate) has_departed: bool,
    /// Whether the server refuses its reports, because its peer is too old.
    pub(crate) is_legacy: bool,
    /// What it has reported about the version. `record` has later changes, such as a failed health check.
    pub(crate) phase: Option<Phase>,
    pub(crate) other: Other,
    /// Whether it has the version's content.
    pub(crate) holds: bool,
    /// Whether its filter leaves the file out.
    pub(crate) is_unselected: bool,
    /// Whether it may not read the confidential name.
    pub(crate) is_excluded: bool,
    pub(crate) deploys: bool,
    /// Whether it was asked to retry the version, and has not responded.
    pub(crate) is_retrying: bool,
    /// `None` if it does not deploy the name, or has moved on to a newer version.
    pub(crate) record: Option<&'a DeploymentReport>,
    /// Whether the version was unhealthy here and has not recovered, whatever the machine runs now.
    pub(crate) is_unrecovered: bool,
    pub(crate) part: Option<Part<'a>>,
    /// Whether it is held, and deploys the name.
    pub(crate) is_held: bool,
    /// Whether the version has failed in another machine's turn, so that this one gets none.
    pub(crate) is_halted: bool,
    /// Whether the version is a fleet configuration whose changes wait for a turn.
    pub(crate) is_held_up: bool,
    /// Whether it is healthy on the candidate that has become the version, or has just accepted that.
    pub(crate) is_promoted: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Presence {
    #[default]
    Online,
    /// It has not reported since the server started, a few seconds ago.
    Reconnecting,
    Offline,
}

/// A version on the machine that prevents it from accepting this one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Other {
    #[default]
    None,
    Newer,
    /// One that is not in this server's catalogue.
    Conflicting,
}

/// A machine's part in a rollout on top of the version.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Part<'a> {
    pub(crate) rollout: &'a Rollout,
    pub(crate) trial: &'a Trial,
    /// The machine's latest trial report on its present connection.
    pub(crate) progress: Option<&'a Progress>,
    /// Whether its latest record has the candidate.
    pub(crate) runs_candidate: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Standing {
    /// With regard to the version. It is done only while the machine runs it and is healthy.
    pub(crate) delivery: RolloutState,
    /// Set exactly if `delivery` is skipped.
    pub(crate) skipped: Option<SkipCause>,
    /// With regard to the name, including the rollout.
    pub(crate) release: ReleaseState,
    /// How the version has fared, for its history. A later hold, trial or outage does not change it.
    pub(crate) fate: Option<Fate>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fate {
    WentLive,
    /// It went live, became unhealthy, and has not recovered.
    Relapsed,
    Failed,
    Offline,
}

impl Facts<'_> {
    pub(crate) fn standing(&self) -> Standing {
        let skipped = self.skip_cause();
        let delivery = if skipped.is_some() { RolloutState::Skipped } else { self.delivery() };
        let fate = match self.phase {
            Some(Phase::Done) if self.is_unrecovered => Some(Fate::Relapsed),
            Some(Phase::Done) => Some(Fate::WentLive),
            Some(Phase::DownloadFailed | Phase::ExportFailed) => Some(Fate::Failed),
            _ => matches!(delivery, RolloutState::Offline | RolloutState::Legacy).then_some(Fate::Offline),
        };
        let release = if self.is_held { ReleaseState::Pending } else { self.release(delivery) };
        Standing { delivery, skipped, release, fate }
    }

    fn skip_cause(&self) -> Option<SkipCause> {
        if self.is_held {
            Some(SkipCause::Held)
        } else if self.is_excluded {
            (!self.deploys).then_some(SkipCause::NotAReader)
        } else if self.phase.map_or(self.is_unselected, |phase| phase == Phase::Skipped) {
            Some(SkipCause::NotSelected)
        } else if self.has_departed {
            (!(self.has_finished() && self.is_working())).then_some(SkipCause::Departed)
        } else {
            None
        }
    }

    /// Returns the state of a machine that is expected.
    fn delivery(&self) -> RolloutState {
        if self.is_legacy {
            return RolloutState::Legacy;
        }
        if self.is_excluded {
            return RolloutState::Failed;
        }
        let has_finished = self.has_finished() && !self.is_retrying;
        if has_finished && self.is_working() {
            return RolloutState::Done;
        }
        if !self.is_online() {
            return RolloutState::Offline;
        }
        let has_failed = if has_finished { self.is_unhealthy() } else { self.has_failed() && !self.is_retrying };
        if has_failed || self.other == Other::Conflicting {
            return RolloutState::Failed;
        }
        let is_stuck = self.is_waiting() && self.is_halted;
        if self.phase.is_none() || self.other == Other::Newer || is_stuck {
            RolloutState::Pending
        } else {
            RolloutState::Fetching
        }
    }

    fn release(&self, delivery: RolloutState) -> ReleaseState {
        let of_version = match delivery {
            RolloutState::Offline if self.has_failed() || self.is_unhealthy() => ReleaseState::Failed,
            _ if !self.is_online() => self.presence.absence(),
            RolloutState::Failed => ReleaseState::Failed,
            RolloutState::Done => ReleaseState::Live,
            _ if self.is_promoted => ReleaseState::Healthy,
            _ if self.is_waiting() => ReleaseState::Ready,
            RolloutState::Fetching if self.holds => ReleaseState::Deploying,
            RolloutState::Fetching => ReleaseState::Downloading,
            RolloutState::Pending | RolloutState::Legacy | RolloutState::Offline | RolloutState::Skipped => {
                ReleaseState::Pending
            }
        };
        let says_less = |state: &ReleaseState| match state {
            ReleaseState::Downloading | ReleaseState::Ready => of_version == ReleaseState::Failed,
            ReleaseState::Deploying => self.is_waiting() || of_version == ReleaseState::Failed,
            _ => false,
        };
        // The failure of an aborted candidate belongs to its rollout once the machine has left it.
        let part = self.part.filter(|part| !part.rollout.is_undone() || part.is_on_candidate());
        part.and_then(|part| part.state(self.presence)).filter(|state| !says_less(state)).unwrap_or(of_version)
    }

    /// Returns whether the machine has reported that every step succeeded.
    pub(crate) fn has_finished(&self) -> bool {
        self.phase == Some(Phase::Done) && self.other != Other::Conflicting
    }

    fn has_failed(&self) -> bool {
        self.phase.is_some_and(Phase::is_failure)
    }

    fn is_online(&self) -> bool {
        self.presence == Presence::Online
    }

    fn is_working(&self) -> bool {
        self.record.is_none_or(DeploymentReport::is_working)
    }

    pub(crate) fn is_unhealthy(&self) -> bool {
        self.record.is_some_and(|record| record.health > Health::Unknown)
    }

    pub(crate) fn is_waiting(&self) -> bool {
        self.is_online() && (self.is_held_up || self.record.is_some_and(|record| record.claim.need == Need::Wanted))
    }
}

impl Presence {
    fn absence(self) -> ReleaseState {
        if self == Self::Reconnecting { ReleaseState::Reconnecting } else { ReleaseState::Offline }
    }
}

impl Part<'_> {
    /// Returns whether the machine has yet to leave the candidate. The trials of an inactive rollout can be out of date.
    pub(crate) fn is_on_candidate(self) -> bool {
        self.runs_candidate || (self.trial.may_run_candidate() && self.rollout.is_active() && !self.trial.is_away)
    }

    /// Returns `None` if the rollout no longer matters to the machine.
    pub(crate) fn state(self, presence: Presence) -> Option<ReleaseState> {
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

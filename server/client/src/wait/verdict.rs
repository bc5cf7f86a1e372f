//! Judges what a wait has found, which sets the exit status of `push`, `promote`, `rollback` and `status`.

use std::time::Duration;

use grapevine_control::wire::delivery::DeliveryOut;
use grapevine_control::wire::rollout::StagesState;
use grapevine_control::wire::service_status::{RestartState, ServiceStatus};
use grapevine_control::wire::verdict::VerdictState;
use grapevine_control::wire::wait::Wait;
use shared::format::counted;
use shared::wire::fleet::{MachineState, RolloutCounts, RolloutState};

use crate::wait::quorum::Quorum;

/// The conditions of a wait. The default does not wait, and needs every machine.
#[derive(Debug, Clone, Copy, Default)]
pub struct Terms {
    pub limit: Option<Duration>,
    pub min: Option<Quorum>,
    /// Whether the `legacy` machines are skipped.
    pub accept_legacy: bool,
    /// Whether the command has published the version. It then shows its progress, and ends once machines keep failing.
    pub has_published: bool,
}

/// Why a command has not succeeded. Of several files, the first in this order counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum Verdict {
    #[error("stopped waiting")]
    Interrupted,
    #[error("there are no files, or you do not have access to any")]
    NoFiles,
    #[error("the staged rollout was aborted")]
    Aborted,
    #[error("a newer version superseded this one")]
    Superseded,
    #[error("the version failed on at least one machine")]
    Failed,
    #[error("the restart failed on at least one machine")]
    RestartFailed,
    #[error("the machine's {0} is failing; it keeps trying")]
    StepFailed(&'static str),
    #[error("another order has replaced this one")]
    Countermanded,
    #[error("the service is not healthy and up to date on every machine")]
    NotLive,
    #[error("--min {required} cannot be met with {} expected", counted((*expected).into(), "machine"))]
    TooFewMachines { required: u32, expected: u32 },
    #[error("timed out waiting for the machines")]
    TimedOut,
    #[error("the delivery is incomplete")]
    InProgress,
}

impl Verdict {
    pub fn exit_status(self) -> u8 {
        match self {
            Self::NoFiles
            | Self::Aborted
            | Self::Failed
            | Self::RestartFailed
            | Self::StepFailed(_)
            | Self::NotLive
            | Self::InProgress => 1,
            Self::TooFewMachines { .. } | Self::TimedOut => 3,
            Self::Superseded | Self::Countermanded => 4,
            Self::Interrupted => 130,
        }
    }
}

impl Terms {
    /// Judges a delivery, and the rollout on top of it.
    ///
    /// # Errors
    /// Returns why that is no success so far.
    pub fn verdict(self, delivery: &DeliveryOut) -> Result<(), Verdict> {
        Err(match delivery.stages.as_ref().map(|stages| stages.state) {
            Some(StagesState::Promoted) | None if self.accepts_removal(delivery) => return Ok(()),
            Some(StagesState::Aborted) => Verdict::Aborted,
            Some(StagesState::Superseded) => Verdict::Superseded,
            Some(StagesState::Running | StagesState::Paused) => self.unfinished(),
            Some(StagesState::Promoted) | None => {
                if (self.min.is_none() && delivery.complete) || self.quorum().is_met(&delivery.counts) {
                    return Ok(());
                } else if delivery.superseded {
                    Verdict::Superseded
                } else if delivery.counts.failed > 0 {
                    Verdict::Failed
                } else {
                    self.shortfall(&delivery.counts).unwrap_or(self.unfinished())
                }
            }
        })
    }

    /// A removed name is no failure, unless the command has just published it or asks for a number of machines.
    fn accepts_removal(self, delivery: &DeliveryOut) -> bool {
        delivery.removed && !delivery.superseded && !self.has_published && self.shortfall(&delivery.counts).is_none()
    }

    /// Judges a service by the server's verdict.
    ///
    /// # Errors
    /// Returns why that is no success so far.
    pub fn verdict_of_service(self, ServiceStatus { verdict, .. }: &ServiceStatus) -> Result<(), Verdict> {
        let counts = RolloutCounts { expected: verdict.total(), done: verdict.live(), ..RolloutCounts::default() };
        // A rollout that has just begun is not yet the state of any machine.
        let is_staged = verdict.count(verdict.state) == 0;
        match verdict.state {
            _ if self.quorum().is_met(&counts) && !is_staged => Ok(()),
            VerdictState::Failed | VerdictState::Unhealthy => Err(Verdict::NotLive),
            _ => Err(self.shortfall(&counts).unwrap_or(self.unfinished_service())),
        }
    }

    /// # Errors
    /// Returns why the service's latest restart is no success so far.
    pub fn verdict_of_restart(self, service: &ServiceStatus) -> Result<(), Verdict> {
        match restart_counts(service) {
            counts if self.quorum().is_met(&counts) => Ok(()),
            counts if counts.failed > 0 => Err(Verdict::RestartFailed),
            counts => Err(self.shortfall(&counts).unwrap_or(self.unfinished())),
        }
    }

    pub(crate) fn unfinished_service(self) -> Verdict {
        if self.limit.is_some() { Verdict::TimedOut } else { Verdict::NotLive }
    }

    pub(super) fn quorum(self) -> Quorum {
        self.min.unwrap_or(Quorum::ALL)
    }

    pub(super) fn unfinished(self) -> Verdict {
        if self.limit.is_some() { Verdict::TimedOut } else { Verdict::InProgress }
    }

    /// Explains that `--min` cannot be met unless more machines join, if that is so.
    pub(super) fn shortfall(self, counts: &RolloutCounts) -> Option<Verdict> {
        let Some(Quorum::Machines(required)) = self.min else { return None };
        (required > counts.expected).then_some(Verdict::TooFewMachines { required, expected: counts.expected })
    }
}

/// Counts the machines as a delivery does. Those that get no turn are pending.
pub(crate) fn restart_counts(service: &ServiceStatus) -> RolloutCounts {
    let mut counts = RolloutCounts::default();
    for machine in &service.machines {
        counts.add(match machine.restart {
            None => RolloutState::Skipped,
            Some(RestartState::Done) => RolloutState::Done,
            Some(_) if machine.machine_state != MachineState::Online => RolloutState::Offline,
            Some(RestartState::Failed) => RolloutState::Failed,
            Some(_)
                if machine.state == VerdictState::Drained || machine.wait.as_ref().is_some_and(Wait::is_blocked) =>
            {
                RolloutState::Pending
            }
            Some(RestartState::Waiting | RestartState::Restarting) => RolloutState::Fetching,
        });
    }
    counts
}

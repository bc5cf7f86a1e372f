//! Judges what a wait has found, which sets the exit status of its command.

use std::time::Duration;

use grapevine_control::wire::delivery::DeliveryOut;
use grapevine_control::wire::operation::{Operation, OperationKind, OperationOutcome, OperationState};
use grapevine_control::wire::rollout::StagesState;
use grapevine_control::wire::verdict::{self, VerdictState};
use shared::format::counted;
use shared::wire::fleet::RolloutCounts;

use crate::wait::quorum::Quorum;

/// The conditions of a wait. The default does not wait, and needs every machine.
#[derive(Debug, Clone, Copy, Default)]
pub struct Terms {
    pub until: Until,
    pub min: Option<Quorum>,
    /// Whether the `legacy` machines are skipped.
    pub accept_legacy: bool,
    /// Whether the command has published the version. It then shows its progress, and ends once machines keep failing.
    pub has_published: bool,
}

/// When a wait gives up.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Until {
    /// It reads its subject only once.
    #[default]
    Now,
    Time(Duration),
    /// At a pause, or after five minutes without progress.
    Stall,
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
    #[error("no machine is left to make the change")]
    NoMachine,
    #[error("another operation has replaced this one")]
    Countermanded,
    #[error("the service is not healthy and up to date on every machine")]
    NotLive,
    #[error("--min {required} cannot be met with {} expected", counted((*expected).into(), "machine"))]
    TooFewMachines { required: u32, expected: u32 },
    #[error("timed out waiting for the machines")]
    TimedOut,
    #[error("the rollout is paused")]
    Paused,
    #[error("stopped waiting after five minutes without progress")]
    Stalled,
    #[error("the operation is still open")]
    Open,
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
            | Self::NoMachine
            | Self::NotLive
            | Self::Open
            | Self::InProgress => 1,
            Self::TooFewMachines { .. } | Self::TimedOut | Self::Paused | Self::Stalled => 3,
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

    /// Judges a deployed artifact. Its health decides, and without `--min` the other machines need the version too.
    ///
    /// # Errors
    /// Returns why that is no success so far.
    pub fn verdict_of_deployed(self, delivery: &DeliveryOut, health: &verdict::Verdict) -> Result<(), Verdict> {
        let delivered = if self.min.is_some() { Ok(()) } else { self.verdict(delivery) };
        [delivered, self.verdict_of_health(health)].into_iter().filter_map(Result::err).min().map_or(Ok(()), Err)
    }

    /// Judges a service or a deployed artifact by the server's verdict.
    ///
    /// # Errors
    /// Returns why that is no success so far.
    pub fn verdict_of_health(self, verdict: &verdict::Verdict) -> Result<(), Verdict> {
        let counts = RolloutCounts { expected: verdict.total(), done: verdict.live(), ..RolloutCounts::default() };
        // A rollout that has just begun is not yet the state of any machine.
        let is_staged = verdict.count(verdict.state) == 0;
        match verdict.state {
            _ if self.quorum().is_met(&counts) && !is_staged => Ok(()),
            VerdictState::Aborted => Err(Verdict::Aborted),
            VerdictState::Failed | VerdictState::Unhealthy => Err(Verdict::NotLive),
            _ => Err(self.shortfall(&counts).unwrap_or(self.unfinished_service())),
        }
    }

    /// # Errors
    /// Returns why the operation is no success so far.
    pub fn verdict_of_operation(self, operation: &Operation) -> Result<(), Verdict> {
        let counts = self.counted(operation.counts);
        let is_lenient = self.min.is_some() || counts != operation.counts;

        Err(match (operation.outcome, operation.kind) {
            (OperationOutcome::Aborted, _) => Verdict::Aborted,
            _ if is_lenient && self.quorum().is_met(&counts) => return Ok(()),
            (OperationOutcome::Succeeded, _) => return self.shortfall(&counts).map_or(Ok(()), Err),
            (OperationOutcome::Superseded, kind) if kind.is_release() && operation.stage.is_none() => {
                Verdict::Superseded
            }
            (OperationOutcome::Superseded, _) => Verdict::Countermanded,
            (OperationOutcome::Failed, _) if operation.failed.is_empty() => Verdict::NoMachine,
            (OperationOutcome::Open, _) if operation.state == OperationState::Paused && self.until == Until::Stall => {
                Verdict::Paused
            }
            (OperationOutcome::Open, _) if operation.stage.is_some() || operation.failed.is_empty() => {
                let shortfall = self.shortfall(&counts).filter(|_| operation.stage.is_none());
                shortfall.unwrap_or(if self.until == Until::Now { Verdict::Open } else { self.unfinished() })
            }
            (_, OperationKind::Restart) => Verdict::RestartFailed,
            (_, OperationKind::Drain) => Verdict::StepFailed("drain"),
            (_, OperationKind::Undrain) => Verdict::StepFailed("return to service"),
            _ => Verdict::Failed,
        })
    }

    pub(super) fn counted(self, counts: RolloutCounts) -> RolloutCounts {
        if self.accept_legacy { counts.without_legacy() } else { counts }
    }

    fn unfinished_service(self) -> Verdict {
        if self.until == Until::Now { Verdict::NotLive } else { self.unfinished() }
    }

    pub(crate) fn quorum(self) -> Quorum {
        self.min.unwrap_or(Quorum::ALL)
    }

    pub(crate) fn unfinished(self) -> Verdict {
        match self.until {
            Until::Now => Verdict::InProgress,
            Until::Time(_) => Verdict::TimedOut,
            Until::Stall => Verdict::Stalled,
        }
    }

    /// Explains that `--min` cannot be met unless more machines join, if that is so.
    pub(super) fn shortfall(self, counts: &RolloutCounts) -> Option<Verdict> {
        let Some(Quorum::Machines(required)) = self.min else { return None };
        (required > counts.expected).then_some(Verdict::TooFewMachines { required, expected: counts.expected })
    }
}

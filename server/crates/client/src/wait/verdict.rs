//! Judges what a wait has found, which sets the exit status of `push`, `promote`, `rollback` and `status`.

use std::time::Duration;

use grapevine_control::wire::delivery::DeliveryOut;
use grapevine_control::wire::rollout::StagesState;
use shared::format::counted;
use shared::wire::fleet::RolloutCounts;

use crate::wait::quorum::Quorum;

/// The conditions of a wait. The default does not wait, and needs every machine.
#[derive(Debug, Clone, Copy, Default)]
pub struct Terms {
    pub limit: Option<Duration>,
    pub min: Option<Quorum>,
    /// Whether a legacy machine with a full copy counts as done.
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
            Self::NoFiles | Self::Aborted | Self::Failed | Self::InProgress => 1,
            Self::TooFewMachines { .. } | Self::TimedOut => 3,
            Self::Superseded => 4,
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

//! A deployment's part in the latest rollout that it knows.

use grapevine_control::wire::deploy_state::Soak;
use grapevine_control::wire::trial::{Failure, Progress, RolloutId, TrialReport};
use shared::format::truncated;
use shared::ids::FileId;
use shared::wire::status::MAX_TEXT_BYTES;

#[derive(Debug, Default)]
pub(super) struct Participation {
    pub(super) report: Option<TrialReport>,
    pub(super) last_attempt: u32,
    /// The terms of that attempt.
    pub(super) soak: Option<Soak>,
    /// When the candidate must be left, unless a server confirms its trial first.
    pub(super) deadline_ms: u64,
    /// A failure that is not reported yet, because the candidate may get another attempt beside other versions.
    pub(super) setback: Option<String>,
    pub(super) has_unpacked: bool,
    /// Whether it will not try the candidate again.
    pub(super) has_left: bool,
}

impl Participation {
    pub(super) fn new(file: &FileId, rollout: RolloutId, progress: Progress) -> Self {
        let last_attempt = match progress {
            Progress::Trying { attempt } | Progress::Healthy { attempt } => attempt,
            Progress::Failed(Failure { expired, .. }) => expired.unwrap_or(0),
            Progress::Preparing | Progress::Ready { .. } | Progress::Ended => 0,
        };
        let has_left = matches!(progress, Progress::Failed(Failure { expired: None, .. }) | Progress::Ended);
        Self {
            report: Some(TrialReport { file: file.clone(), rollout, progress }),
            last_attempt,
            has_left,
            ..Self::default()
        }
    }

    /// Keeps the end of an earlier sequence's trial, whose grant the server no longer counts.
    pub(super) fn after(former: Option<TrialReport>) -> Self {
        let spent = former.filter(|it| is_spent(&it.progress));
        spent.map_or_default(|it| Self::new(&it.file, it.rollout, it.progress))
    }

    pub(super) fn rollout(&self) -> RolloutId {
        self.report.as_ref().map_or(0, |report| report.rollout)
    }

    pub(super) fn progress(&self) -> Option<&Progress> {
        self.report.as_ref().map(|report| &report.progress)
    }

    pub(super) fn set_progress(&mut self, progress: Progress) {
        if let Some(report) = &mut self.report {
            report.progress = progress;
        }
    }
}

pub(super) fn is_spent(progress: &Progress) -> bool {
    matches!(progress, Progress::Failed(_) | Progress::Ended)
}

pub(super) fn headline(message: &str) -> &str {
    truncated(message.lines().next().unwrap_or_default(), MAX_TEXT_BYTES)
}

pub(super) fn failure(reason: &str, expired: Option<u32>) -> Progress {
    Progress::Failed(Failure { is_reverted: false, expired, reason: truncated(reason, MAX_TEXT_BYTES).to_owned() })
}

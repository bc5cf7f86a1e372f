//! The one word for a machine's state under a name.

use grapevine_control::wire::release_status::{ReleaseMachine, ReleaseOut, ReleaseState, TrialOut};
use grapevine_control::wire::verdict::VerdictState;

/// The server's verdict or, where that is only "changing" or "live", the detail behind it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Label {
    Verdict(VerdictState),
    Step(ReleaseState),
    Starting,
    Reverted,
    Refused,
}

impl Label {
    pub(super) fn of(machine: &ReleaseMachine) -> Self {
        match (machine.verdict, machine.trial) {
            (VerdictState::Live | VerdictState::RollingOut | VerdictState::Changing, _) if machine.drained => {
                Self::Verdict(VerdictState::Drained)
            }
            (VerdictState::Live, Some(TrialOut::Failed)) => Self::Reverted,
            (VerdictState::Live, Some(TrialOut::Rejected)) => Self::Refused,
            (VerdictState::RollingOut | VerdictState::Changing | VerdictState::Unknown, _) => match machine.state {
                ReleaseState::Trying if machine.soak_ends_at.is_none() => Self::Starting,
                step => Self::Step(step),
            },
            (verdict, _) => Self::Verdict(verdict),
        }
    }

    pub(super) fn word(self) -> &'static str {
        match self {
            Self::Verdict(verdict) => verdict.word(),
            Self::Starting => "starting",
            Self::Reverted => "reverted",
            Self::Refused => "refused",
            Self::Step(ReleaseState::Failed) => "failed",
            Self::Step(ReleaseState::Healthy) => "healthy",
            Self::Step(ReleaseState::Trying) => "soaking",
            Self::Step(ReleaseState::Deploying) => "deploying",
            Self::Step(ReleaseState::Live) => "live",
            Self::Step(ReleaseState::Ready) => "ready",
            Self::Step(ReleaseState::Downloading) => "downloading",
            Self::Step(ReleaseState::Pending) => "pending",
            Self::Step(ReleaseState::Reconnecting) => "reconnecting",
            Self::Step(ReleaseState::Offline) => "offline",
        }
    }
}

pub fn machine_label(machine: &ReleaseMachine) -> &'static str {
    Label::of(machine).word()
}

/// Counts the machines by their word, for a release that does not list them.
pub fn overall_counts(release: &ReleaseOut) -> Vec<(&'static str, u32)> {
    use ReleaseState::{Deploying, Downloading, Healthy, Pending, Ready, Trying};

    let steps = [Healthy, Trying, Deploying, Ready, Downloading, Pending]
        .map(|step| (Label::Step(step).word(), release.count(step)));
    let in_steps: u32 = steps.iter().map(|(_, count)| count).sum();

    let mut counts = Vec::new();
    for (&state, &count) in &release.verdict.counts {
        // The steps can include machines with another verdict, such as drained ones.
        if matches!(state, VerdictState::RollingOut | VerdictState::Changing) && count == in_steps {
            counts.extend(steps.into_iter().filter(|(_, count)| *count > 0));
        } else {
            counts.push((state.word(), count));
        }
    }
    counts
}

//! Says who keeps a change waiting, and what an admin can do about that machine.

use grapevine_control::wire::wait::{Wait, WaitReason, Waiter};
use shared::format::printable;

use super::named;
use crate::model::headline::capitalised;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Remedy {
    Undrain,
    Hold,
    Forget,
}

impl Remedy {
    /// Returns the remedies that [`Wait::describe`] gives as commands.
    pub fn all_for(reason: WaitReason) -> &'static [Self] {
        match reason {
            WaitReason::Drained => &[Self::Undrain, Self::Hold],
            WaitReason::Offline => &[Self::Hold, Self::Forget],
            WaitReason::Unhealthy | WaitReason::Unconfirmed | WaitReason::Failed | WaitReason::Halted => &[Self::Hold],
            WaitReason::Limit
            | WaitReason::Zone
            | WaitReason::Soak
            | WaitReason::Outdated
            | WaitReason::Reconnecting
            | WaitReason::Configuration
            | WaitReason::Other => &[],
        }
    }

    pub fn label(self, machine: &str) -> String {
        let verb = match self {
            Self::Undrain => "Undrain",
            Self::Hold => "Hold",
            Self::Forget => "Forget",
        };
        format!("{verb} {}", printable(machine))
    }

    pub fn consequence(self) -> &'static str {
        match self {
            Self::Undrain => "Its services get users again once they are healthy.",
            Self::Hold => "It stays as it is, and the change continues on the other machines.",
            Self::Forget => "The change continues on the other machines. It reappears if it reports again.",
        }
    }

    pub fn done(self, machine: &str) -> String {
        let state = match self {
            Self::Undrain => "undraining",
            Self::Hold => "held",
            Self::Forget => "forgotten",
        };
        format!("{} is {state}.", printable(machine))
    }
}

/// Like [`Wait::describe`], without the commands.
pub fn describe(wait: &Wait) -> String {
    let cause = match wait.reason {
        WaitReason::Unhealthy => "unhealthy machines go first",
        WaitReason::Unconfirmed => "no recent health check has passed",
        WaitReason::Drained => "drained",
        WaitReason::Offline => "not online, and possibly out of service",
        WaitReason::Failed | WaitReason::Halted => "a change has failed there",
        _ => return capitalised(&wait.describe(Waiter::Release, |command, _| command)),
    };
    format!("Blocked by {} ({cause})", named(&wait.machines))
}

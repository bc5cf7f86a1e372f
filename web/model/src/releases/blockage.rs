//! Says who keeps a change waiting, and what an admin can do about that machine.

use grapevine_control::wire::wait::{Complication, Wait, WaitReason};
use shared::format::printable;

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
            | WaitReason::NoMachine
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

/// Explains a wait. It names no command, because the page offers each [`Remedy`] as a button.
pub fn describe(wait: &Wait) -> String {
    let advice = match wait.complication {
        Some(Complication::SharedServiceName) => {
            ". It deploys other artifacts. If it is another environment, hold it and rename its service."
        }
        Some(Complication::MutualFailure) => {
            ". A hold lets another machine try the fix, with one more instance out of service."
        }
        Some(Complication::Other) | None => "",
    };
    capitalised(&wait.cause()) + advice
}

//! Decides which controls to offer, from the right that the server reports and the token's scope.

use shared::wire::accounts::Right;

/// A group of controls that the server allows or refuses together.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Control {
    /// Also discards an aborted candidate.
    RollBack,
    Lock,
    Unlock,
    /// Pauses, resumes, aborts or hurries a change.
    Steer,
    /// Also promotes, and retries an aborted rollout.
    Publish,
    Policy,
}

impl Control {
    pub fn is_allowed(self, right: Right, is_scoped: bool) -> bool {
        match self {
            Self::RollBack | Self::Lock => right >= Right::Operate,
            Self::Unlock | Self::Steer => right >= Right::Operate && !is_scoped,
            Self::Publish => right >= Right::Publish,
            Self::Policy => right == Right::Own && !is_scoped,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Control::{Lock, Policy, Publish, RollBack, Steer, Unlock};
    use super::*;

    const ALL: [Control; 6] = [RollBack, Lock, Unlock, Steer, Publish, Policy];

    fn allowed(right: Right, is_scoped: bool) -> Vec<Control> {
        ALL.into_iter().filter(|control| control.is_allowed(right, is_scoped)).collect()
    }

    #[test]
    fn each_right_adds_to_the_controls_of_the_one_before() {
        assert_eq!(allowed(Right::See, false), []);
        assert_eq!(allowed(Right::Operate, false), [RollBack, Lock, Unlock, Steer]);
        assert_eq!(allowed(Right::Publish, false), [RollBack, Lock, Unlock, Steer, Publish]);
        assert_eq!(allowed(Right::Own, false), ALL);
    }

    #[test]
    fn scoped_token_may_lock_but_not_unlock() {
        assert_eq!(allowed(Right::Own, true), [RollBack, Lock, Publish]);
        assert_eq!(allowed(Right::See, true), []);
    }
}

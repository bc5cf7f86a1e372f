//! Recognises the peers that are too old. A server refuses their reports, and lists their machines as `legacy`.
//!
//! Such a peer stays in the overlay, because gossip has no software version. It is listed so that a wait fails, instead
//! of leaving the machine out.

use shared::format::printable;

/// The major and minor version of the oldest peer whose reports are accepted.
const OLDEST: (u64, u64) = (0, 7);

/// A `version` that does not begin with two numbers is no release, and passes.
pub(crate) fn is_too_old(version: &str) -> bool {
    let mut numbers = version.split('.').map_while(|part| part.parse().ok());
    numbers.next().zip(numbers.next()).is_some_and(|version| version < OLDEST)
}

/// Continues a sentence whose subject is the machine.
pub(crate) fn upgrade_notice(version: &str) -> String {
    let (major, minor) = OLDEST;
    format!("runs Grapevine {}, and the server needs {major}.{minor}.0 or later; upgrade it", printable(version))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_compared_as_numbers() {
        assert!(["0.1.0", "0.6.0", "0.6.12+tag"].into_iter().all(is_too_old));
        assert!(!["0.7.0", "0.8.0", "0.10.0", "1.0.0", "", "dev"].into_iter().any(is_too_old));
    }
}

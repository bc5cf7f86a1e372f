//! The abilities that a peer reports, so that a server need not infer them from a version number.

use serde::{Deserialize, Serialize};

/// The position of a variant is its bit on the wire, so a new one goes last.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ability {
    ReadsConfidential,
    /// It sends a record of each deployment, asks for turns and obeys holds.
    TakesTurns,
    /// It is configured to export files or to run a hook.
    Exports,
    /// It unpacks a directory of more than 64 GiB.
    UnpacksLargeDirectories,
    /// It reports its services, and keeps a slot until it is back.
    KeepsSlots,
    /// It keeps sets together, and obeys restarts and drains.
    ObeysOrders,
    /// It shortens a port drain under `--now`.
    Hurries,
}

/// A set in which a server ignores the bits that it does not know.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Abilities(u64);

impl Abilities {
    /// Returns those of a peer of this build.
    pub fn own(exports: bool) -> Self {
        [
            Ability::ReadsConfidential,
            Ability::TakesTurns,
            Ability::UnpacksLargeDirectories,
            Ability::KeepsSlots,
            Ability::ObeysOrders,
            Ability::Hurries,
        ]
        .into_iter()
        .chain(exports.then_some(Ability::Exports))
        .collect()
    }

    /// Returns those of a peer that states none, as none does up to Grapevine 0.4.0. It may export.
    pub fn of_version(version: &str) -> Self {
        let abilities: &[_] = match version.get(.."0.0.".len()) {
            Some("0.1." | "0.2.") => &[Ability::Exports],
            Some("0.3.") => &[Ability::Exports, Ability::ReadsConfidential],
            // A machine that reconnects must not seem to have left its drain until it states its abilities.
            Some(later) if later >= "0.6." => {
                &[Ability::Exports, Ability::ReadsConfidential, Ability::TakesTurns, Ability::ObeysOrders]
            }
            _ => &[Ability::Exports, Ability::ReadsConfidential, Ability::TakesTurns],
        };
        abilities.iter().copied().collect()
    }

    pub fn has(self, ability: Ability) -> bool {
        (self.0 >> ability as u32) & 1 == 1
    }
}

impl FromIterator<Ability> for Abilities {
    fn from_iter<I: IntoIterator<Item = Ability>>(abilities: I) -> Self {
        Self(abilities.into_iter().fold(0, |bits, ability| bits | (1 << ability as u32)))
    }
}

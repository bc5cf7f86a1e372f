//! A group of machines between which traffic is cheap, such as a data centre.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

pub const MAX_BYTES: usize = 63;

/// The name of a zone, in lower case.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct Zone(String);

/// A 24-bit hash of a zone's name, which is never 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ZoneId(u32);

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a zone has 1 to {MAX_BYTES} ASCII letters, digits, `.`, `_` and `-`, such as eu-west-1a")]
pub struct InvalidZone;

impl Zone {
    pub fn id(&self) -> ZoneId {
        let [a, b, c, ..] = *blake3::hash(self.0.as_bytes()).as_bytes();
        ZoneId(u32::from_be_bytes([0, a, b, c]).max(1))
    }
}

impl ZoneId {
    /// Reads the upper 24 bits of a word whose lowest byte holds flags.
    pub fn from_bits(bits: u32) -> Option<Self> {
        Some(Self(bits >> 8)).filter(|zone| zone.0 != 0)
    }

    pub fn to_bits(zone: Option<Self>) -> u32 {
        zone.map_or(0, |zone| zone.0 << 8)
    }
}

impl FromStr for Zone {
    type Err = InvalidZone;

    fn from_str(text: &str) -> Result<Self, InvalidZone> {
        let name = text.trim_start_matches('\u{feff}').trim();
        let is_word = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
        (is_word && (1..=MAX_BYTES).contains(&name.len())).then(|| Self(name.to_ascii_lowercase())).ok_or(InvalidZone)
    }
}

impl TryFrom<String> for Zone {
    type Error = InvalidZone;

    fn try_from(text: String) -> Result<Self, InvalidZone> {
        text.parse()
    }
}

impl fmt::Display for Zone {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ordinary_variations_give_the_same_zone() {
        let zone: Zone = "eu-west-1a".parse().unwrap();
        assert_eq!("\u{feff} EU-West-1a\r\n".parse(), Ok(zone.clone()));
        assert_eq!(ZoneId::from_bits(ZoneId::to_bits(Some(zone.id())) | 0xff), Some(zone.id()));
        assert_eq!(ZoneId::from_bits(0xff), None);
        for text in ["", " ", "eu west", "a,b", "zone=a", "\u{1b}[2J", &"z".repeat(MAX_BYTES + 1)] {
            assert_eq!(text.parse::<Zone>(), Err(InvalidZone), "{text:?}");
        }
    }
}

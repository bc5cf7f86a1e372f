//! The ID of an operation.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// Tells an ID from a version number.
const PREFIX: &str = "op-";
const RADIX: u32 = 36;

/// The time at which the operation began, in Unix milliseconds, or more if an earlier one has that. Unlike a counter, it is
/// not issued again after a restore from a backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct OperationId(pub u64);

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("expected the ID of an operation, such as op-mxkq3z7c")]
pub struct InvalidOperationId;

impl fmt::Display for OperationId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let radix = u64::from(RADIX);
        let rests = std::iter::successors(Some(self.0), |rest| Some(rest / radix).filter(|rest| *rest > 0));
        let digits: Vec<_> =
            rests.filter_map(|rest| char::from_digit(u32::try_from(rest % radix).ok()?, RADIX)).collect();
        write!(f, "{PREFIX}{}", digits.iter().rev().collect::<String>())
    }
}

impl FromStr for OperationId {
    type Err = InvalidOperationId;

    fn from_str(text: &str) -> Result<Self, InvalidOperationId> {
        let text = text.trim().to_ascii_lowercase();
        let digits = text.strip_prefix(PREFIX).ok_or(InvalidOperationId)?;
        u64::from_str_radix(digits, RADIX).map(Self).map_err(|_invalid| InvalidOperationId)
    }
}

impl TryFrom<String> for OperationId {
    type Error = InvalidOperationId;

    fn try_from(text: String) -> Result<Self, InvalidOperationId> {
        text.parse()
    }
}

impl From<OperationId> for String {
    fn from(id: OperationId) -> Self {
        id.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_is_short_and_survives_being_typed() {
        let id = OperationId(1_799_366_400_000);
        assert_eq!(id.to_string().len(), "op-mxkq3z7c".len());
        for id in [id, OperationId(0), OperationId(u64::MAX)] {
            assert_eq!(format!(" {id}\r\n").to_uppercase().parse(), Ok(id));
        }
        for text in ["", "7", "op-", "op-a b", "mxkq3z7c", "op-zzzzzzzzzzzzzz"] {
            assert_eq!(text.parse::<OperationId>(), Err(InvalidOperationId), "{text}");
        }
    }
}

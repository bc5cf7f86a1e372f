//! JSON parsing.

use serde::de::DeserializeOwned;
use serde_json::{Error, Value};

/// Parses `text` through a [`Value`], so that each type's `Deserialize` code is compiled for one deserializer only.
///
/// # Errors
///
/// Fails if `text` is not valid JSON for `T`.
pub fn read<T: DeserializeOwned>(text: &str) -> Result<T, Error> {
    T::deserialize(serde_json::from_str::<Value>(text)?)
}

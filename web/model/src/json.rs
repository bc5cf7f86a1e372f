//! JSON parsing.

use serde::de::DeserializeOwned;
use serde_json::Error;

/// Parses `text` as JSON.
///
/// # Errors
/// Fails if `text` is not valid JSON for `T`.
pub fn read<T: DeserializeOwned>(text: &str) -> Result<T, Error> {
    serde_json::from_str(text)
}

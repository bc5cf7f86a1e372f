//! The binary encoding of messages and files, which is postcard.

use std::convert::Infallible;

use postcard::{DeserializerError, SerializerError, UnexpectedEnd};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BinaryError {
    #[error("failed to encode a value")]
    Encode(#[from] SerializerError<Infallible, Infallible>),
    #[error("invalid or truncated data")]
    Decode(#[from] DeserializerError<UnexpectedEnd, Infallible>),
}

pub fn encode(value: &impl Serialize) -> Result<Vec<u8>, BinaryError> {
    Ok(postcard::to_vec(value)?)
}

pub fn append(buffer: &mut Vec<u8>, value: &impl Serialize) -> Result<(), BinaryError> {
    Ok(postcard::to_extend(value, buffer)?)
}

/// Ignores trailing bytes, which are the fields of a newer version.
pub fn decode<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, BinaryError> {
    Ok(postcard::from_bytes(bytes)?)
}

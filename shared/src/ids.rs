//! Validated identifiers for peers, files, users, versions and blobs, with their parsing and formatting.

use std::cmp::Ordering;
use std::fmt;
use std::marker::PhantomData;
use std::str::FromStr;
use std::sync::Arc;

use serde::de::Visitor;
use serde::{Deserialize, Serialize};

/// An error parsing an identifier. The `what` fields name the kind of identifier.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum IdError {
    #[error("{what} must not be empty")]
    Empty { what: &'static str },
    #[error("{what} is {len} bytes long; at most {max} are allowed")]
    TooLong { what: &'static str, len: usize, max: usize },
    #[error("{what} must not contain {found:?}")]
    BadCharacter { what: &'static str, found: char },
    #[error("{what} must be 64 hexadecimal digits")]
    NotAHash { what: &'static str },
    #[error("a version must be a whole number from 1 to {}", Version::MAX.0)]
    NotAVersion,
}

fn check(what: &'static str, text: &str, max: usize) -> Result<(), IdError> {
    if text.is_empty() {
        return Err(IdError::Empty { what });
    }
    if text.len() > max {
        return Err(IdError::TooLong { what, len: text.len(), max });
    }
    let is_plain = text.bytes().all(|byte| matches!(byte, b' '..=b'~'));
    match text.chars().find(|c| !is_plain && c.is_control()) {
        Some(found) => Err(IdError::BadCharacter { what, found }),
        None => Ok(()),
    }
}

/// Deserializes a string ID without an intermediate allocation.
struct TextIdVisitor<T>(PhantomData<T>);

impl<T: FromStr<Err = IdError>> Visitor<'_> for TextIdVisitor<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string")
    }

    fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<T, E> {
        text.parse().map_err(E::custom)
    }
}

macro_rules! text_id {
    ($(#[$doc:meta])* $name:ident, $what:literal, $max:literal) => {
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(Arc<str>);

        impl $name {
            /// Maximum length in bytes.
            pub const MAX_BYTES: usize = $max;

            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl FromStr for $name {
            type Err = IdError;

            fn from_str(text: &str) -> Result<Self, IdError> {
                check($what, text, Self::MAX_BYTES)?;
                Ok(Self(text.into()))
            }
        }

        impl Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_str(&self.0)
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                deserializer.deserialize_str(TextIdVisitor(PhantomData))
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }
    };
}

text_id!(
    /// An opaque file ID, stable across versions and deletion. The API generates `UUIDv7` values; `--inject` accepts
    /// any string.
    FileId,
    "a file id",
    128
);
text_id!(
    /// The name that identifies a user.
    UserId,
    "a user id",
    128
);

text_id!(
    /// The name of a cluster. Peers reject connections from other clusters.
    ClusterName,
    "a cluster name",
    64
);

impl Default for ClusterName {
    fn default() -> Self {
        Self("grapevine".into())
    }
}

/// A file's version number. Starts at 1, increases with each change and never decreases.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "u64")]
pub struct Version(pub u64);

impl TryFrom<u64> for Version {
    type Error = IdError;

    fn try_from(number: u64) -> Result<Self, IdError> {
        if (Self::FIRST.0..=Self::MAX.0).contains(&number) { Ok(Self(number)) } else { Err(IdError::NotAVersion) }
    }
}

impl Version {
    pub const FIRST: Self = Self(1);
    /// The largest version that fits in a signed 64-bit `SQLite` column.
    pub const MAX: Self = Self(i64::MAX as u64);

    /// The version after this one; `None` at [`Version::MAX`].
    pub fn next(self) -> Option<Self> {
        (self < Self::MAX).then(|| Self(self.0 + 1))
    }

    /// The version before this one; `None` at [`Version::FIRST`].
    pub fn previous(self) -> Option<Self> {
        (self > Self::FIRST).then(|| Self(self.0 - 1))
    }
}

impl FromStr for Version {
    type Err = IdError;

    fn from_str(text: &str) -> Result<Self, IdError> {
        text.parse::<u64>().map_err(|_digits| IdError::NotAVersion)?.try_into()
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Compares lexicographically. The first eight bytes almost always decide, which saves a call to `memcmp`.
#[inline]
fn compare_hashes(a: &[u8; 32], b: &[u8; 32]) -> Ordering {
    let prefix = |hash: &[u8; 32]| hash.first_chunk().map(|bytes| u64::from_be_bytes(*bytes));
    prefix(a).cmp(&prefix(b)).then_with(|| a.cmp(b))
}

fn to_hex(bytes: &[u8]) -> String {
    let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
    digits.filter_map(|digit| char::from_digit(digit.into(), 16)).collect()
}

fn from_hex(what: &'static str, text: &str) -> Result<[u8; 32], IdError> {
    let digits = text.as_bytes();
    if digits.len() != 64 || !digits.iter().all(u8::is_ascii_hexdigit) {
        return Err(IdError::NotAHash { what });
    }
    let mut bytes = [0; 32];
    for (byte, pair) in bytes.iter_mut().zip(digits.chunks(2)) {
        let pair = std::str::from_utf8(pair).map_err(|_utf8| IdError::NotAHash { what })?;
        *byte = u8::from_str_radix(pair, 16).map_err(|_digits| IdError::NotAHash { what })?;
    }
    Ok(bytes)
}

/// Deserializes a hash as one byte string. Decoding byte by byte would dominate the cost of a message.
struct HashVisitor;

impl Visitor<'_> for HashVisitor {
    type Value = [u8; 32];

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("32 bytes")
    }

    fn visit_bytes<E: serde::de::Error>(self, bytes: &[u8]) -> Result<[u8; 32], E> {
        bytes.try_into().map_err(|_length| E::invalid_length(bytes.len(), &self))
    }
}

macro_rules! hash_id {
    ($(#[$doc:meta])* $name:ident, $what:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, Hash)]
        pub struct $name(pub [u8; 32]);

        impl Ord for $name {
            #[inline]
            fn cmp(&self, other: &Self) -> Ordering {
                compare_hashes(&self.0, &other.0)
            }
        }

        impl PartialOrd for $name {
            fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
                Some(self.cmp(other))
            }
        }

        impl $name {
            /// Returns the first ten hexadecimal digits of the hash, for logs and the dashboard.
            pub fn short(&self) -> String {
                to_hex(&self.0[..5])
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&to_hex(&self.0))
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!(stringify!($name), "({})"), self.short())
            }
        }

        impl FromStr for $name {
            type Err = IdError;

            fn from_str(text: &str) -> Result<Self, IdError> {
                from_hex($what, text).map(Self)
            }
        }

        impl Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                if serializer.is_human_readable() {
                    serializer.collect_str(self)
                } else {
                    serializer.serialize_bytes(&self.0)
                }
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                if deserializer.is_human_readable() {
                    String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
                } else {
                    deserializer.deserialize_bytes(HashVisitor).map(Self)
                }
            }
        }
    };
}

hash_id!(
    /// A peer's address-independent ID: the hash of its public key.
    PeerId,
    "a peer id"
);
hash_id!(
    /// The BLAKE3 hash of a file's content.
    ContentHash,
    "a content hash"
);
hash_id!(
    /// The BLAKE3 hash of a manifest's root.
    ManifestHash,
    "a manifest hash"
);
hash_id!(
    /// The BLAKE3 hash of a chunk.
    ChunkHash,
    "a chunk hash"
);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hash_round_trips_through_hex() {
        let hash = ContentHash(*blake3::hash(b"grapevine").as_bytes());
        assert_eq!(hash.to_string().parse(), Ok(hash));
        assert_eq!(hash.short(), hash.to_string()[..10]);
    }

    #[test]
    fn hashes_are_ordered_like_their_bytes() {
        let with = |index: usize, byte: u8| std::array::from_fn(|at| if at == index { byte } else { 7 });
        let hashes: Vec<[u8; 32]> = (0..32).flat_map(|index| [0, 7, 255].map(|byte| with(index, byte))).collect();
        for (a, b) in hashes.iter().flat_map(|a| hashes.iter().map(move |b| (a, b))) {
            assert_eq!(PeerId(*a).cmp(&PeerId(*b)), a.cmp(b));
        }
    }

    #[test]
    fn invalid_ids_are_rejected() {
        assert_eq!("".parse::<FileId>(), Err(IdError::Empty { what: "a file id" }));
        assert_eq!("a\nb".parse::<UserId>(), Err(IdError::BadCharacter { what: "a user id", found: '\n' }));
        assert!("x".repeat(129).parse::<FileId>().is_err());
        assert!("zz".repeat(32).parse::<PeerId>().is_err());
        assert!("é".repeat(32).parse::<PeerId>().is_err());
        assert!("0".parse::<Version>().is_err());
        assert!("9223372036854775808".parse::<Version>().is_err());
        assert_eq!(Version::MAX.next(), None);
    }
}

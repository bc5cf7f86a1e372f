//! Kinds of blob damage.

use std::fmt;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;

/// The reason a stored blob cannot be served.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BlobFault {
    Missing,
    /// The file has the wrong size.
    Length {
        /// Actual size in bytes.
        found: u64,
        /// Expected size in bytes.
        expected: u64,
    },
    /// The path is a directory, symlink or other special file.
    NotAFile,
    /// The data does not match its hash.
    Bytes {
        /// The inode that was read. The path may refer to a different one by now.
        read: Inode,
    },
}

/// Identifies a file independently of its path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Inode {
    device: u64,
    number: u64,
}

impl Inode {
    pub fn of(file: &Metadata) -> Self {
        Self { device: file.dev(), number: file.ino() }
    }
}

impl fmt::Display for BlobFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Missing => f.write_str("blob not found"),
            Self::Length { found, expected } => write!(f, "blob has {found} bytes instead of {expected}"),
            Self::NotAFile => f.write_str("blob is not a regular file"),
            Self::Bytes { .. } => f.write_str("blob does not match its hash"),
        }
    }
}

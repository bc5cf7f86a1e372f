//! The result of [`crate::store::Store::create`].

use crate::store::metadata::FileRecord;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Created {
    /// The file at its first version.
    pub file: FileRecord,
    /// Whether an earlier upload with the same idempotency key had already created the file.
    pub is_repeated: bool,
}

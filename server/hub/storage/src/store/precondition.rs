//! Version preconditions for conditional writes, evaluated inside the write's transaction.

use shared::ids::Version;

use crate::store::error::StoreError;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Versions {
    Any,
    OneOf(Vec<Version>),
}

impl Versions {
    pub fn contains(&self, version: Version) -> bool {
        match self {
            Self::Any => true,
            Self::OneOf(versions) => versions.contains(&version),
        }
    }
}

/// Restricts which version of a file a write may replace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Precondition {
    /// The current version must be in this set (`If-Match`).
    pub these: Versions,
    /// The current version must not be in this set (`If-None-Match`).
    pub others: Versions,
}

impl Precondition {
    /// A precondition that always holds.
    pub const ANY: Self = Self { these: Versions::Any, others: Versions::OneOf(Vec::new()) };

    /// Evaluates the precondition against the file's current version.
    ///
    /// # Errors
    /// Returns [`StoreError::VersionMismatch`] if it does not hold.
    pub(crate) fn check(&self, current: Version) -> Result<(), StoreError> {
        let holds = self.these.contains(current) && !self.others.contains(current);
        if holds { Ok(()) } else { Err(StoreError::VersionMismatch { current }) }
    }

    /// Returns whether the precondition held for the version before `current`. If so, the request may be a retry whose
    /// first response was lost (RFC 9110, section 13.1.1).
    pub(crate) fn was_met_before(&self, current: Version) -> bool {
        current.previous().is_some_and(|previous| self.check(previous).is_ok())
    }
}

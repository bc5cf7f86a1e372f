//! The result of [`crate::store::Store::publish`] and [`crate::store::Store::roll_back`].

use shared::wire::queue::ChangeKind;

use crate::store::commit::{Effect, Outcome};
use crate::store::metadata::FileRecord;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Published {
    /// The latest version.
    pub file: FileRecord,
    /// `None` if that version already had the content.
    pub change: Option<ChangeKind>,
}

impl Published {
    pub(super) fn of(Outcome { file, effect, .. }: Outcome) -> Self {
        let change = match effect {
            Effect::Created => Some(ChangeKind::Uploaded),
            Effect::Updated => Some(ChangeKind::Updated),
            Effect::Unchanged | Effect::Staged(_) => None,
        };
        Self { file, change }
    }
}

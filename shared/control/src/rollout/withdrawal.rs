//! Decides whether a rollback has withdrawn some content from a name. It stays withdrawn until it is published again.

use crate::wire::operation::{Operation, OperationKind, Subject};

/// One content hash, and the operations of its file, newest first. An operation keeps the hash after its version is pruned.
#[derive(Debug, Clone, Copy)]
pub struct Trail<'a> {
    pub operations: &'a [Operation],
    pub file: &'a str,
    pub hash: &'a str,
}

impl Trail<'_> {
    /// Returns the last version with the content, given the last `retained` one. If a rollback is the next version, and
    /// [stands](Self::stands), the content is withdrawn.
    pub fn last_version(&self, retained: Option<u64>) -> Option<u64> {
        let last = |(_, it): (_, &Subject)| {
            let replaced = it.replaced_hash.as_ref().filter(|hash| *hash == self.hash).map(|_| it.version - 1);
            if it.content_hash == self.hash { Some(it.version) } else { replaced }
        };
        self.published().filter_map(last).max().max(retained)
    }

    /// Returns whether the `rollback` with this version has worked, or still may. A retry is a later operation with the same
    /// version, so the failure of a needless one changes nothing.
    pub fn stands(&self, rollback: u64) -> bool {
        let attempts =
            self.published().filter(|(it, own)| it.kind == OperationKind::Rollback && own.version == rollback);
        let mut attempts = attempts.map(|(it, _)| it);
        attempts.next().is_none_or(|latest| !latest.needs_retry()) || attempts.any(Operation::has_worked)
    }

    fn published(&self) -> impl Iterator<Item = (&Operation, &Subject)> {
        let published = self.operations.iter().filter(|it| it.stage.is_none());
        published.filter_map(|it| Some((it, it.artifact(self.file)?)))
    }
}

//! Resolves duplicate peer IDs, typically caused by copying a data directory.
//!
//! Each `Hello` carries the start time of the sender's incarnation. Of two live peers with one ID, the younger goes on
//! standby, probes the older periodically and rejoins once the older stops responding.
//!
//! A third peer that is linked to one and dialled by the other passes on the first one's address
//! ([`super::find_duplicate_identity`]), so that the two connect and confirm the conflict. Otherwise they discover each
//! other through census records.

use crate::gossip::runtime::Runtime;
use crate::wire::census::Record;
use crate::wire::peer::Incarnation;

/// Classifies the sender of a `Hello` that carries this node's own ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SameId {
    /// This node dialled itself.
    Itself,
    /// The sender started earlier, so this node goes on standby.
    Older,
    /// The sender started later and must go on standby.
    Younger,
}

/// Compares this node's incarnation with that of a sender with the same ID. The smaller incarnation is older.
pub(crate) fn classify(theirs: Option<Incarnation>, mine: Incarnation) -> SameId {
    match theirs {
        Some(theirs) if theirs < mine => SameId::Older,
        Some(theirs) if theirs > mine => SameId::Younger,
        Some(_) | None => SameId::Itself,
    }
}

/// Whether a census record with this node's ID comes from a younger incarnation that may still be running.
pub(crate) fn is_from_younger_duplicate(record: &Record, rt: &Runtime) -> bool {
    let incarnation = Incarnation { started: record.started, source: record.source };
    incarnation > rt.life && !record.left && !rt.leaving
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::broadcast::Source;

    #[test]
    fn older_incarnation_wins() {
        let incarnation = |started, source| Incarnation { started, source: Source(source) };
        assert_eq!(classify(Some(incarnation(1, 9)), incarnation(2, 0)), SameId::Older);
        assert_eq!(classify(Some(incarnation(2, 1)), incarnation(2, 0)), SameId::Younger);
        assert_eq!(classify(Some(incarnation(2, 0)), incarnation(2, 0)), SameId::Itself);
        assert_eq!(classify(None, incarnation(2, 0)), SameId::Itself);
    }
}

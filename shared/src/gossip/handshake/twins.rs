//! Resolves duplicate peer IDs, typically caused by copying a data directory.
//!
//! Each `Hello` carries the start time of the sender's incarnation. Of two live peers with one ID, the younger goes on
//! standby, probes the older periodically and rejoins once the older stops responding.
//!
//! A third peer that is linked to one and dialled by the other passes on the first one's address ([`super::twin_of`]),
//! so that the two connect and confirm the conflict. Otherwise they discover each other through census records.

use crate::gossip::runtime::Runtime;
use crate::wire::census::Record;
use crate::wire::peer::Incarnation;

/// Classifies the sender of a `Hello` that carries this node's own ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Myself {
    /// This node dialled itself.
    Itself,
    /// The sender started earlier, so this node goes on standby.
    Older,
    /// The sender started later and must go on standby.
    Younger,
}

/// Compares this node's incarnation with that of a sender with the same ID. The smaller incarnation is older.
pub fn meet(theirs: Option<Incarnation>, mine: Incarnation) -> Myself {
    match theirs {
        Some(theirs) if theirs < mine => Myself::Older,
        Some(theirs) if theirs > mine => Myself::Younger,
        Some(_) | None => Myself::Itself,
    }
}

/// Whether a census record with this node's ID comes from a younger incarnation that may still be running.
pub fn is_of_younger(record: &Record, rt: &Runtime) -> bool {
    let life = Incarnation { started: record.started, source: record.source };
    life > rt.life && !record.left && !rt.leaving
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::broadcast::Source;

    #[test]
    fn older_incarnation_wins() {
        let life = |started, source| Incarnation { started, source: Source(source) };
        assert_eq!(meet(Some(life(1, 9)), life(2, 0)), Myself::Older);
        assert_eq!(meet(Some(life(2, 1)), life(2, 0)), Myself::Younger);
        assert_eq!(meet(Some(life(2, 0)), life(2, 0)), Myself::Itself);
        assert_eq!(meet(None, life(2, 0)), Myself::Itself);
    }
}

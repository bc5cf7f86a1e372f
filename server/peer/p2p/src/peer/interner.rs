//! Interns file updates and census records, so that the peers of one process share one allocation for each.

use std::sync::Arc;

use grapevine_net::connection::codec::Decoded;
use parking_lot::Mutex;
use shared::gossip::census::short_id;
use shared::wire::census::Record;
use shared::wire::peer::{Payload, PeerMessage};
use shared::wire::update::FileUpdate;

/// Log2 of the slots per table (16,384). A collision evicts the older value, which is then no longer deduplicated.
const SLOT_BITS: u32 = 14;
/// Fibonacci hashing multiplier: 2^64 divided by the golden ratio (Knuth, TAOCP volume 3, section 6.4).
const HASH_MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;

/// A fixed-size interner for file updates and census records. Clones share state.
#[derive(Debug, Clone)]
pub struct Interner {
    slots: Arc<Mutex<Slots>>,
}

#[derive(Debug)]
struct Slots {
    updates: Vec<Option<Arc<FileUpdate>>>,
    records: Vec<Option<Arc<Record>>>,
}

impl Default for Interner {
    fn default() -> Self {
        let slots = Slots { updates: vec![None; 1 << SLOT_BITS], records: vec![None; 1 << SLOT_BITS] };
        Self { slots: Arc::new(Mutex::new(slots)) }
    }
}

impl Interner {
    /// Replaces decoded updates and records with their interned copies.
    pub(crate) fn share(&self, decoded: &mut Decoded) {
        let Decoded::Messages(messages) = decoded else { return };
        let Slots { updates, records } = &mut *self.slots.lock();
        for message in messages {
            match message {
                PeerMessage::Broadcast { payload: Payload::Update(update), .. } => intern_update(updates, update),
                PeerMessage::Broadcast { payload: Payload::Record(record), .. } => intern_record(records, record),
                PeerMessage::State { entries, .. } => {
                    for update in entries {
                        intern_update(updates, update);
                    }
                }
                PeerMessage::Broadcast { payload: Payload::Signed(signed), .. } => {
                    intern_update(updates, &mut Arc::make_mut(signed).update);
                }
                PeerMessage::SignedState { entries, .. } => {
                    for signed in entries {
                        intern_update(updates, &mut Arc::make_mut(signed).update);
                    }
                }
                PeerMessage::Records { entries, .. } => {
                    for record in entries {
                        intern_record(records, record);
                    }
                }
                _ => {}
            }
        }
    }
}

fn intern_update(slots: &mut [Option<Arc<FileUpdate>>], update: &mut Arc<FileUpdate>) {
    share(slots, update.stamp.0 ^ update.version.0, update);
}

fn intern_record(slots: &mut [Option<Arc<Record>>], record: &mut Arc<Record>) {
    share(slots, short_id(record.peer), record);
}

fn share<T: Eq>(slots: &mut [Option<Arc<T>>], number: u64, value: &mut Arc<T>) {
    let slot = usize::try_from(number.wrapping_mul(HASH_MULTIPLIER) >> (u64::BITS - SLOT_BITS)).unwrap_or(0);
    match slots.get_mut(slot) {
        Some(Some(known)) if known == value => *value = known.clone(),
        Some(slot) => *slot = Some(value.clone()),
        None => {}
    }
}

#[cfg(test)]
mod tests {
    use shared::hybrid_clock::Stamp;
    use shared::ids::{PeerId, Version};
    use shared::wire::broadcast::{MessageId, Source};

    use super::*;

    fn intern_version(version: u64, interner: &Interner) -> Arc<FileUpdate> {
        let update = Arc::new(FileUpdate::injected("f".parse().unwrap(), Version(version), Stamp(7), PeerId([1; 32])));
        let id = MessageId { source: Source(1), seq: version };
        let message = PeerMessage::Broadcast { id, hops: 0, payload: Payload::Update(update) };
        let mut decoded = Decoded::Messages(vec![message]);
        interner.share(&mut decoded);
        match decoded {
            Decoded::Messages(mut messages) => match messages.pop() {
                Some(PeerMessage::Broadcast { payload: Payload::Update(update), .. }) => update,
                other => panic!("{other:?}"),
            },
            Decoded::Lines(lines) => panic!("{lines:?}"),
        }
    }

    #[test]
    fn equal_updates_share_one_allocation() {
        let interner = Interner::default();
        let first = intern_version(1, &interner);
        assert!(Arc::ptr_eq(&first, &intern_version(1, &interner)));
        let other = intern_version(2, &interner);
        assert_eq!(other.version, Version(2));
        assert!(!Arc::ptr_eq(&first, &other));
    }
}

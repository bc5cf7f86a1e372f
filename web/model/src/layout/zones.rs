//! Assigns the peers to slots, so that each zone is one arc of the circle.

use std::collections::BTreeSet;

use shared::format::printable;
use shared::ids::PeerId;
use shared::wire::zone::Zone;

use crate::layout::{count, rows};
use crate::small_map::SmallMap;

/// More zones than this cannot be told apart on the map.
const MAX_ZONES: usize = 12;
/// Up to this number of peers, there is room between two zones without an empty slot.
const MAX_WITHOUT_GAPS: u32 = 12;

/// The zones that the map shades.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Zones {
    names: Vec<String>,
    /// Indices into `names`.
    members: SmallMap<PeerId, usize>,
}

/// The slots of one zone.
#[derive(Debug, Clone)]
pub(crate) struct Sector {
    pub(super) name: String,
    pub(super) first: u32,
    pub(super) last: u32,
}

#[derive(Default)]
pub(super) struct Seating {
    pub(super) slots: SmallMap<PeerId, u32>,
    pub(super) sectors: Vec<Sector>,
    /// Includes the empty slots between zones.
    pub(super) count: u32,
}

impl Zones {
    pub fn of(machines: &[(PeerId, Zone)]) -> Self {
        let names: BTreeSet<_> = machines.iter().map(|(_, zone)| zone.to_string()).collect();
        if names.len() > MAX_ZONES {
            return Self::default();
        }

        let mut members = SmallMap::new();
        for (peer, zone) in machines {
            members.put(*peer, names.range(..zone.to_string()).count());
        }
        Self { names: names.iter().map(|name| printable(name)).collect(), members }
    }

    /// Keeps the order of `peers` within each zone. Peers without a zone come last.
    pub(super) fn seat(&self, peers: &[PeerId]) -> Seating {
        let total = count(peers.len());
        let gap = if total <= MAX_WITHOUT_GAPS { 0 } else { 2 * rows(total) - 1 };
        let no_zone = self.names.len();

        let mut seating = Seating::default();
        for zone in 0..=no_zone {
            let first = if seating.count == 0 { 0 } else { seating.count + gap };
            let members = peers.iter().filter(|peer| self.members.get(peer).copied().unwrap_or(no_zone) == zone);
            for (slot, peer) in (first..).zip(members) {
                seating.slots.put(*peer, slot);
                seating.count = slot + 1;
            }
            if let Some(name) = self.names.get(zone)
                && seating.count > first
            {
                seating.sectors.push(Sector { name: name.clone(), first, last: seating.count - 1 });
            }
        }
        seating
    }
}

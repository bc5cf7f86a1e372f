//! Propagation traces: which neighbour delivered each recent update to each peer. Stored separately because the event
//! log rolls over quickly.

use std::collections::BTreeMap;
use std::iter::successors;

use serde::{Deserialize, Serialize};

use crate::ids::{FileId, PeerId, Version};
use crate::wire::overview::Overview;

const MAX_TRACES: usize = 20;
/// Maximum number of links across all traces, so that they do not dominate snapshots of large overlays. The newest
/// trace is always kept.
const MAX_TRACE_LINKS: usize = 2000;

/// The propagation trace of one file version through the overlay.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PropagationTrace {
    pub file: FileId,
    pub version: Version,
    /// The `(sender, receiver)` links that carried the update, sorted by receiver.
    pub links: Vec<(PeerId, PeerId)>,
    /// The first peer that received the update from the bridge.
    pub entry: Option<PeerId>,
    /// The hop counts that receivers reported. `links` has gaps where a peer that does not report relayed the update.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub hop_counts: BTreeMap<PeerId, u16>,
}

impl PropagationTrace {
    /// Returns the number of hops the update took to reach `peer`, or `None` if unknown.
    pub fn hops(&self, peer: PeerId) -> Option<u64> {
        let sender = |receiver: &PeerId| {
            let index = self.links.binary_search_by_key(receiver, |(_, receiver)| *receiver).ok()?;
            self.links.get(index).map(|(sender, _)| *sender)
        };
        let mut path = successors(Some(peer), sender).take(self.links.len()).zip(0..);
        if let Some(hops) = path.find_map(|(peer, steps)| Some(u64::from(*self.hop_counts.get(&peer)?) + steps)) {
            return Some(hops);
        }
        let hops = successors(sender(&peer), sender).take(self.links.len()).count();
        // Without a bridge, as in the simulator, the root is the peer that sent the update without receiving it.
        let passed_on = || self.links.iter().any(|(sender, _)| *sender == peer);
        let is_root = || self.entry.map_or_else(passed_on, |entry| entry == peer);
        u64::try_from(hops).ok().filter(|hops| *hops > 0 || is_root())
    }
}

impl Overview {
    /// Returns the propagation trace of a file version, if still retained.
    pub fn trail(&self, file: &FileId, version: Version) -> Option<&PropagationTrace> {
        self.trails.iter().find(|trace| trace.file == *file && trace.version == version)
    }

    pub(super) fn record_hop_count(&mut self, file: &FileId, version: Version, peer: PeerId, hops: Option<u16>) {
        let trace = self.trails.iter_mut().find(|trace| trace.file == *file && trace.version == version);
        if let Some((trace, hops)) = trace.zip(hops) {
            trace.hop_counts.entry(peer).or_insert(hops);
        }
    }

    /// Records that `peer` first received a version from `from`, or from the bridge if `None`. Only each file's latest
    /// version is traced.
    pub(super) fn record_hop(&mut self, file: &FileId, version: Version, peer: PeerId, from: Option<PeerId>) {
        let known = self.trails.iter().position(|trace| trace.file == *file);
        let known = known.and_then(|known| self.trails.get_mut(known));
        let trace = match known {
            Some(trace) if trace.version > version => return,
            Some(trace) => trace,
            None => {
                if self.trails.len() == MAX_TRACES {
                    self.trails.remove(0);
                }
                let (links, hop_counts) = (Vec::new(), BTreeMap::new());
                self.trails.push(PropagationTrace { file: file.clone(), version, links, entry: None, hop_counts });
                let Some(trace) = self.trails.last_mut() else { return };
                trace
            }
        };
        if trace.version < version {
            (trace.version, trace.entry) = (version, None);
            trace.links.clear();
            trace.hop_counts.clear();
        }
        match from {
            Some(from) => {
                if let Err(index) = trace.links.binary_search_by_key(&peer, |(_, receiver)| *receiver) {
                    trace.links.insert(index, (from, peer));
                }
            }
            None => trace.entry = trace.entry.or(Some(peer)),
        }
        let links: usize = self.trails.iter().map(|trace| trace.links.len()).sum();
        if links > MAX_TRACE_LINKS && self.trails.len() > 1 {
            self.trails.remove(0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_sender_of_latest_version_is_recorded() {
        let (mut known, file) = (Overview::new(10, true), "f".parse().unwrap());
        let [a, b, c] = [1, 2, 3].map(|n| PeerId([n; 32]));
        for (peer, from) in [(b, Some(a)), (b, Some(c)), (c, Some(b)), (a, None), (b, None)] {
            known.record_hop(&file, Version(1), peer, from);
        }
        let first = known.trail(&file, Version(1)).unwrap();
        assert_eq!((first.links.as_slice(), first.entry), ([(a, b), (b, c)].as_slice(), Some(a)));
        known.record_hop(&file, Version(2), a, Some(c));
        known.record_hop(&file, Version(1), a, Some(b));
        assert_eq!(known.trail(&file, Version(2)).unwrap().links, [(c, a)]);
        assert_eq!(known.trail(&file, Version(1)), None);
    }

    #[test]
    fn hops_are_counted_from_the_entry_peer() {
        let [a, b, c] = [1, 2, 3].map(|n| PeerId([n; 32]));
        let (file, links) = ("f".parse().unwrap(), vec![(a, b), (b, c)]);
        let trace = PropagationTrace { file, version: Version(1), links, entry: None, hop_counts: BTreeMap::new() };
        assert_eq!([a, b, c].map(|peer| trace.hops(peer)), [Some(0), Some(1), Some(2)]);
        let trace = PropagationTrace { entry: Some(c), ..trace };
        assert_eq!(trace.hops(a), None, "a peer with no recorded sender should have no hop count");
    }

    #[test]
    fn oldest_traces_are_evicted() {
        let mut known = Overview::new(10, true);
        let [a, b] = [1, 2].map(|n| PeerId([n; 32]));
        for number in 0..=MAX_TRACES {
            known.record_hop(&number.to_string().parse().unwrap(), Version(1), a, Some(b));
        }
        assert_eq!(known.trail(&"0".parse().unwrap(), Version(1)), None);
        assert!(known.trail(&"1".parse().unwrap(), Version(1)).is_some());
        let last = MAX_TRACES.to_string().parse().unwrap();
        for number in 0..=u16::try_from(MAX_TRACE_LINKS).unwrap() {
            let [high, low] = number.to_be_bytes();
            let mut receiver = [high; 32];
            receiver[31] = low;
            known.record_hop(&last, Version(1), PeerId(receiver), Some(b));
        }
        let [only] = known.trails.as_slice() else { panic!("{} versions", known.trails.len()) };
        assert_eq!((&only.file, only.links.len()), (&last, MAX_TRACE_LINKS + 1));
    }
}

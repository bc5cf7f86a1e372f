//! Range-based set reconciliation (Meyer, 2022, section 3). Two peers compare range fingerprints, split the ranges that
//! differ and exchange item sets for small ones, so the cost depends on the size of the difference.
//!
//! Ranges are prefixes of hashed entry names ([`super::fingerprint_tree`]). Both sides therefore split at the same
//! boundaries and need no session state. Entries are sent only on request, one page at a time, to avoid flooding either
//! side.

use std::collections::BTreeSet;

use crate::gossip::fingerprint_tree::{Entry, FULL_RANGE, FingerprintTree};
use crate::wire::peer::{Claim, Key, MAX_CLAIMS, MAX_ENTRIES, MAX_KEYS, PeerMessage, Prefix, Set, Wanted};

/// Soft limit on the keys listed in response to one message. A normal message has up to 256 ranges of about 32 keys
/// each. The next reconciliation covers any remainder.
const MAX_ANSWER_KEYS: usize = 16 * MAX_KEYS;

/// The response to a neighbour's `Reconcile` message.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Answer {
    /// Fingerprints and item sets to send back.
    pub claims: Vec<Claim>,
    /// Entries to request from the neighbour.
    pub wanted: Vec<Wanted>,
}

/// Returns the fingerprint of the whole set, which opens a reconciliation.
pub fn initial_claim<T: Entry>(tree: &FingerprintTree<T>) -> Claim {
    Claim::Fingerprint(FULL_RANGE, tree.total())
}

/// Compares a neighbour's fingerprints and item sets with the local set and builds the response.
pub fn answer<T: Entry>(tree: &FingerprintTree<T>, claims: &[Claim]) -> Answer {
    let mut answer = Answer::default();
    let mut listed = 0;
    for claim in claims {
        if listed >= MAX_ANSWER_KEYS {
            break;
        }
        let answered = answer.claims.len();
        match claim {
            Claim::Fingerprint(range, theirs) => {
                let mine = tree.short(*range);
                if mine == Some(*theirs) {
                    continue;
                }
                if theirs.count > 0 && tree.range(*range, Key(0)).next().is_none() {
                    answer.wanted.push(Wanted::Range(*range, Key(0)));
                } else if theirs.count == 0 {
                    answer
                        .claims
                        .extend(mine.map(|mine| Claim::Fingerprint(*range, mine)).or_else(|| item_set(tree, *range)));
                } else {
                    split_range(tree, *range, &mut answer);
                }
            }
            Claim::ItemSet(range, theirs) => compare_item_set(tree, *range, theirs, &mut answer),
            Claim::Missing(theirs) => request_missing(tree, theirs, &mut answer),
        }
        listed += answer.claims.iter().skip(answered).map(keys_in).sum::<usize>();
    }
    answer
}

fn keys_in(claim: &Claim) -> usize {
    match claim {
        Claim::Fingerprint(..) => 0,
        Claim::ItemSet(_, keys) | Claim::Missing(keys) => keys.len(),
    }
}

/// Responds with the fingerprints of the subranges of `range`, or with its item set if it is a leaf.
fn split_range<T: Entry>(tree: &FingerprintTree<T>, range: Prefix, answer: &mut Answer) {
    let parts: Vec<Claim> = range
        .children()
        .filter_map(|part| tree.short(part).map(|fingerprint| Claim::Fingerprint(part, fingerprint)))
        .collect();
    if !parts.is_empty() {
        return answer.claims.extend(parts);
    }
    match item_set(tree, range) {
        Some(all) => answer.claims.push(all),
        // Too many keys to list, as with names crafted to share a hash prefix. Fetch the whole range.
        None => answer.wanted.push(Wanted::Range(range, Key(0))),
    }
}

fn item_set<T: Entry>(tree: &FingerprintTree<T>, range: Prefix) -> Option<Claim> {
    let all: Vec<(Key, u64)> = tree.range(range, Key(0)).take(MAX_KEYS + 1).map(|(key, hash, _)| (key, hash)).collect();
    (all.len() <= MAX_KEYS).then_some(Claim::ItemSet(range, all))
}

/// Compares a neighbour's item set for `range` with the local one. Requests the entries this node lacks and lists those
/// the neighbour lacks.
fn compare_item_set<T: Entry>(tree: &FingerprintTree<T>, range: Prefix, theirs: &[(Key, u64)], answer: &mut Answer) {
    request_missing(tree, theirs, answer);
    let known: BTreeSet<&(Key, u64)> = theirs.iter().collect();
    let extra: Vec<(Key, u64)> = tree
        .range(range, Key(0))
        .map(|(key, hash, _)| (key, hash))
        .filter(|entry| !known.contains(entry))
        .take(MAX_KEYS)
        .collect();
    if !extra.is_empty() {
        answer.claims.push(Claim::Missing(extra));
    }
}

fn request_missing<T: Entry>(tree: &FingerprintTree<T>, theirs: &[(Key, u64)], answer: &mut Answer) {
    let lacking = theirs.iter().filter(|(key, hash)| tree.hash_of(*key) != Some(*hash)).map(|(key, _)| *key);
    for key in lacking {
        match answer.wanted.last_mut() {
            Some(Wanted::Keys(keys)) if keys.len() < MAX_ENTRIES => keys.push(key),
            _ => answer.wanted.push(Wanted::Keys(vec![key])),
        }
    }
}

/// Returns one page of the requested entries and, if more remain, the cursor of the next page.
pub fn page<T: Entry>(tree: &FingerprintTree<T>, wanted: &Wanted) -> (Vec<T>, Option<(Prefix, Key)>) {
    match wanted {
        Wanted::Keys(keys) => (keys.iter().take(MAX_ENTRIES).filter_map(|key| tree.get(*key).cloned()).collect(), None),
        Wanted::Range(range, from) => {
            let mut rest = tree.range(*range, *from);
            let entries = rest.by_ref().take(MAX_ENTRIES).map(|(_, _, entry)| entry.clone()).collect();
            (entries, rest.next().map(|(key, _, _)| (*range, key)))
        }
    }
}

/// Packs `claims` into `Reconcile` messages within the size limits.
pub fn messages(set: Set, claims: Vec<Claim>) -> impl Iterator<Item = PeerMessage> {
    let mut claims = claims.into_iter();
    std::iter::from_fn(move || {
        let mut keys = 0;
        let mut part = Vec::new();
        while part.len() < MAX_CLAIMS && keys < MAX_KEYS {
            let Some(claim) = claims.next() else { break };
            keys += keys_in(&claim);
            part.push(claim);
        }
        (!part.is_empty()).then_some(PeerMessage::Reconcile(set, part))
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use proptest::prelude::{Strategy, prop_assert, prop_assert_eq, proptest};

    use super::*;
    use crate::gossip::anti_entropy::fetch::{Fetch, Page};
    use crate::gossip::catalogue::Catalogue;
    use crate::gossip::io::LinkId;
    use crate::hybrid_clock::Stamp;
    use crate::ids::{PeerId, Version};
    use crate::time::Instant;
    use crate::wire::frame::encode;
    use crate::wire::update::FileUpdate;

    fn update(file: u64, version: u64) -> Arc<FileUpdate> {
        let id = format!("0193a5c0-7b1e-7000-8000-{file:012}").parse().unwrap();
        Arc::new(FileUpdate::injected(id, Version(version), Stamp(version), PeerId([7; 32])))
    }

    /// Cost of one reconciliation: one-way trips, total bytes and bytes of entries alone.
    #[derive(Debug, Default)]
    struct Cost {
        half_trips: usize,
        bytes: usize,
        entries: usize,
    }

    /// Reconciles two catalogues to completion and returns the cost.
    fn reconcile(a: &mut Catalogue, b: &mut Catalogue) -> Cost {
        let mut cost = Cost::default();
        let sides = [a, b];
        let mut fetches = [Fetch::default(), Fetch::default()];
        let mut in_flight = vec![PeerMessage::Reconcile(Set::Catalogue, vec![initial_claim(sides[0])])];
        let mut sender = 0;
        let mut quiet = 0;
        while quiet < 2 {
            quiet = if in_flight.is_empty() { quiet + 1 } else { 0 };
            cost.half_trips += usize::from(!in_flight.is_empty());
            let receiver = 1 - sender;
            let mut replies = Vec::new();
            for message in in_flight {
                cost.bytes += encode(&message).unwrap().len();
                match message {
                    PeerMessage::Reconcile(set, claims) => {
                        let answer = answer(sides[receiver], &claims);
                        replies.extend(messages(set, answer.claims));
                        fetches[receiver].request(LinkId(1), set, answer.wanted, Instant::START);
                    }
                    PeerMessage::Request(_, wanted) => replies.extend(wanted.iter().map(|wanted| {
                        let (entries, rest) = page(sides[receiver], wanted);
                        PeerMessage::State { entries, rest }
                    })),
                    PeerMessage::State { entries, rest } => {
                        for entry in entries {
                            cost.entries += postcard::to_vec(&entry).unwrap().len();
                            sides[receiver].merge(entry);
                        }
                        let page = Page { set: Set::Catalogue, rest, news: true };
                        fetches[receiver].came(LinkId(1), page, Instant::START);
                    }
                    other => panic!("{other:?}"),
                }
            }
            while let Some((_, set, wanted)) = fetches[receiver].poll_request() {
                replies.push(PeerMessage::Request(set, vec![wanted]));
            }
            in_flight = replies;
            sender = receiver;
        }
        cost
    }

    fn files() -> impl Strategy<Value = Vec<(u64, u64)>> {
        proptest::collection::vec((0..400_u64, 1..4_u64), 0..300)
    }

    proptest! {
        #[test]
        fn convergence_any_two_sets_become_their_union(a in files(), b in files()) {
            let set = |files: &[(u64, u64)]| files.iter().map(|(file, version)| update(*file, *version)).collect();
            let (mut left, mut right): (Catalogue, Catalogue) = (set(&a), set(&b));
            let mut union = left.clone();
            for entry in right.iter() {
                union.merge(entry.clone());
            }
            reconcile(&mut left, &mut right);
            prop_assert!(left == union);
            prop_assert!(right == union);
            prop_assert_eq!(left.total(), right.total());
        }
    }

    #[test]
    fn ten_of_100_000_files_cost_six_round_trips_and_64_kib_at_most() {
        let mut a: Catalogue = (0..100_000).map(|file| update(file, 1)).collect();
        let mut b = a.clone();
        for file in 0..5 {
            a.merge(update(file * 17_000, 2));
            b.merge(update(1_000_000 + file, 1));
        }
        let cost = reconcile(&mut a, &mut b);
        println!("{cost:?}");
        assert_eq!(a, b);
        assert!(cost.half_trips <= 12 && cost.bytes <= 64 * 1024, "{cost:?}");
    }

    #[test]
    fn one_of_a_million_files_costs_20_kb_at_most() {
        let mut a: Catalogue = (0..1_000_000).map(|file| update(file, 1)).collect();
        let mut b = a.clone();
        a.merge(update(123_456, 2));
        let cost = reconcile(&mut a, &mut b);
        println!("{cost:?}");
        assert_eq!(a, b);
        assert!(cost.bytes <= 20_000, "{cost:?}");
    }

    #[test]
    fn initial_sync_overhead_is_at_most_30_percent() {
        let mut a: Catalogue = (0..100_000).map(|file| update(file, 1)).collect();
        let mut b = Catalogue::default();
        let cost = reconcile(&mut a, &mut b);
        println!("{cost:?}");
        assert_eq!(a, b);
        assert!(cost.bytes * 10 <= cost.entries * 13, "{cost:?}");
    }
}

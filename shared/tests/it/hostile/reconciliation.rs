//! Hostile set reconciliation: impossible claims, repeated requests and endless paging.

use std::sync::Arc;
use std::time::Duration;

use shared::gossip::catalogue::Catalogue;
use shared::gossip::config::Config;
use shared::gossip::fingerprint_tree::FULL_RANGE;
use shared::gossip::io::{LinkId, Output};
use shared::gossip::reconcile::initial_claim;
use shared::wire::peer::{
    Claim, Fingerprint, Key, MAX_CLAIMS, MAX_ENTRIES, MAX_WANTED, PeerMessage, Prefix, Set, Wanted,
};

use crate::hostile::harness::{Harness, bytes, sent, update};

/// Maximum requests a node has in flight.
const WINDOW: usize = MAX_WANTED;
/// Maximum requests a node queues.
const MAX_QUEUED: usize = 4096;
/// Maximum bytes a node may send in response to one message.
const OUTPUT_MAX: usize = 1 << 20;

/// Builds a node with `files` catalogue entries and returns the attacker's link to it.
fn with_files(files: u64) -> (Harness, LinkId) {
    let mut harness = Harness::new(Config::default());
    let link = harness.neighbour(5);
    for from in (0..files).step_by(MAX_ENTRIES) {
        let numbers = from..files.min(from + 256);
        let entries = numbers.map(|number| Arc::new(update(&format!("file-{number:06}"), 1))).collect();
        harness.deliver(link, PeerMessage::State { entries, rest: None });
    }
    assert_eq!(harness.node.catalogue().len(), usize::try_from(files).unwrap());
    (harness, link)
}

fn entries_sent(outputs: &[Output]) -> usize {
    let entries = |(_, message): (&[LinkId], &PeerMessage)| match message {
        PeerMessage::State { entries, .. } => entries.len(),
        _ => 0,
    };
    sent(outputs).map(entries).sum()
}

#[test]
fn bounded_output_of_full_range_requests() {
    let (mut harness, link) = with_files(2000);
    let requests = vec![Wanted::Range(FULL_RANGE, Key(0)); MAX_WANTED];
    let outputs = harness.deliver(link, PeerMessage::Request(Set::Catalogue, requests));
    assert_eq!(entries_sent(&outputs), MAX_WANTED * MAX_ENTRIES);
    assert!(bytes(&outputs) <= OUTPUT_MAX, "{} bytes", bytes(&outputs));
    harness.assert_healthy();
}

#[test]
fn bounded_output_of_repeated_key_requests() {
    let (mut harness, link) = with_files(2000);
    let key = shared::gossip::fingerprint_tree::key_of(b"file-000001");
    let requests = vec![Wanted::Keys(vec![key; MAX_ENTRIES]); MAX_WANTED];
    let outputs = harness.deliver(link, PeerMessage::Request(Set::Catalogue, requests));
    assert!(bytes(&outputs) <= OUTPUT_MAX, "{} entries", entries_sent(&outputs));
    harness.assert_healthy();
}

#[test]
fn bounded_output_of_empty_claims() {
    let (mut harness, link) = with_files(2000);
    let nothing = vec![Claim::ItemSet(FULL_RANGE, Vec::new()); MAX_CLAIMS];
    let outputs = harness.deliver(link, PeerMessage::Reconcile(Set::Catalogue, nothing));
    println!("response to {MAX_CLAIMS} empty claims: {} bytes", bytes(&outputs));
    assert!(bytes(&outputs) <= OUTPUT_MAX, "{} bytes", bytes(&outputs));
    for depth in 0..5 {
        let differ = Fingerprint { count: 1, sum: 1 };
        let claims = vec![Claim::Fingerprint(Prefix { depth, digits: 0 }, differ); MAX_CLAIMS];
        let outputs = harness.deliver(link, PeerMessage::Reconcile(Set::Catalogue, claims));
        println!("response to {MAX_CLAIMS} mismatched fingerprints at depth {depth}: {} bytes", bytes(&outputs));
        assert!(bytes(&outputs) <= OUTPUT_MAX, "{} bytes", bytes(&outputs));
    }
    harness.assert_healthy();
}

#[test]
fn invalid_ranges_are_harmless() {
    for set in [Set::Catalogue, Set::Census] {
        let (mut harness, link) = with_files(500);
        for depth in 0..=u8::MAX {
            for digits in [0, 1, 1 << (depth % 64), u64::MAX] {
                let range = Prefix { depth, digits };
                let mut claims =
                    vec![Claim::ItemSet(range, vec![(Key(0), 0), (Key(u128::MAX), u64::MAX), (Key(0), 1)])];
                for count in [0, 1, u32::MAX] {
                    claims.push(Claim::Fingerprint(range, Fingerprint { count, sum: u64::MAX }));
                }
                let outputs = harness.deliver(link, PeerMessage::Reconcile(set, claims));
                assert!(bytes(&outputs) <= 1 << 20);
                let requests = [Key(0), Key(1), Key(u128::MAX)].map(|from| Wanted::Range(range, from));
                let outputs = harness.deliver(link, PeerMessage::Request(set, requests.to_vec()));
                assert!(entries_sent(&outputs) <= 3 * MAX_ENTRIES);
                let rest = Some((range, Key(u128::MAX)));
                harness.deliver(link, PeerMessage::State { entries: Vec::new(), rest });
                harness.deliver(link, PeerMessage::Records { entries: Vec::new(), rest });
            }
        }
        harness.advance(Duration::from_secs(10));
        harness.assert_healthy();
    }
}

/// Counts the `Request` messages sent on `link`.
fn requests_to(outputs: &[Output], link: LinkId) -> usize {
    sent(outputs).filter(|(to, message)| *to == [link] && matches!(message, PeerMessage::Request(..))).count()
}

#[test]
fn bounded_memory_request_queue() {
    let (mut harness, link) = with_files(0);
    let mut in_flight = 0;
    for page in 0..1000_u32 {
        let keys = (0..1024).map(|n| (Key(u128::from(page * 1024 + n)), 1)).collect();
        let claims = vec![
            Claim::Missing(keys),
            Claim::Fingerprint(Prefix { depth: 4, digits: 0 }, Fingerprint { count: 1, sum: page.into() }),
        ];
        in_flight += requests_to(&harness.deliver(link, PeerMessage::Reconcile(Set::Catalogue, claims)), link);
    }
    assert_eq!(in_flight, WINDOW);
    let mut asked = in_flight;
    for _ in 0..2 * MAX_QUEUED {
        let outputs = harness.deliver(link, PeerMessage::State { entries: Vec::new(), rest: None });
        asked += requests_to(&outputs, link);
    }
    assert!(asked <= MAX_QUEUED + WINDOW, "{asked} requests were queued");
    assert!(asked > MAX_QUEUED / 2);
    harness.assert_healthy();
}

/// Asserts that the node requests an honest neighbour's file within `seconds`, while the attacker runs `meanwhile` once
/// per second.
fn check_others_are_fetched_from(mut harness: Harness, seconds: u64, mut meanwhile: impl FnMut(&mut Harness)) {
    let honest = harness.honest();
    let theirs: Catalogue = [Arc::new(update("theirs", 1))].into_iter().collect();
    let claim = || PeerMessage::Reconcile(Set::Catalogue, vec![initial_claim(&theirs)]);
    let mut wanted = false;
    for _ in 0..seconds {
        let mut outputs = harness.advance(Duration::from_secs(1));
        outputs.extend(harness.deliver(honest, claim()));
        meanwhile(&mut harness);
        wanted |= requests_to(&outputs, honest) > 0;
        // Respond to reconciliation with the honest neighbour's item set.
        if sent(&outputs).any(|(to, message)| to == [honest] && matches!(message, PeerMessage::Reconcile(..))) {
            let all = theirs.range(FULL_RANGE, Key(0)).map(|(key, hash, _)| (key, hash)).collect();
            let outputs =
                harness.deliver(honest, PeerMessage::Reconcile(Set::Catalogue, vec![Claim::ItemSet(FULL_RANGE, all)]));
            wanted |= requests_to(&outputs, honest) > 0;
        }
    }
    assert!(wanted, "the honest neighbour was never asked");
    harness.assert_healthy();
}

#[test]
fn endless_paging_does_not_starve_other_peers() {
    let (mut harness, link) = with_files(10);
    let claim = Claim::Missing(vec![(Key(7), 7)]);
    let outputs = harness.deliver(link, PeerMessage::Reconcile(Set::Catalogue, vec![claim]));
    assert_eq!(requests_to(&outputs, link), 1);
    let mut from = 0;
    check_others_are_fetched_from(harness, 40, |harness| {
        from += 1;
        let rest = Some((FULL_RANGE, Key(from)));
        harness.deliver(link, PeerMessage::State { entries: Vec::new(), rest });
    });
}

#[test]
fn unanswered_request_does_not_starve_other_peers() {
    let (mut harness, link) = with_files(10);
    let claim = Claim::Missing(vec![(Key(7), 7)]);
    harness.deliver(link, PeerMessage::Reconcile(Set::Catalogue, vec![claim]));
    check_others_are_fetched_from(harness, 10, |_| {});
}

#[test]
fn clients_are_not_reconciled_with() {
    let (mut harness, _) = with_files(10);
    let client = harness.client(6);
    let outputs =
        harness.deliver(client, PeerMessage::Reconcile(Set::Catalogue, vec![Claim::Missing(vec![(Key(7), 7)])]));
    assert_eq!(requests_to(&outputs, client), 0);
    harness.assert_healthy();
}

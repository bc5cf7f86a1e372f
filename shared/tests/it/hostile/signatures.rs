//! Neighbours and clients that send updates without a valid signature.

use std::sync::Arc;

use shared::gossip::close_reason::Refusal;
use shared::gossip::config::Config;
use shared::gossip::fingerprint_tree::Entry as _;
use shared::gossip::io::{Input, LinkId, NodeEvent, Output};
use shared::gossip::signatures::Verifier;
use shared::rng::Rng;
use shared::wire::peer::{Feature, Hello, Payload, PeerMessage, Purpose, SIGNATURES, Set, Wanted};
use shared::wire::signed::{Signature, SignedUpdate};

use crate::hostile::harness::{Harness, addr, broadcast, hello, peer, sent, update, update_broadcast};

/// Trusts one publisher, whose certificate is one byte and whose signature is the update's hash.
#[derive(Debug)]
struct Trusts(u8);

impl Verifier for Trusts {
    fn check_publisher(&self, certificate: &[u8]) -> Result<(), Refusal> {
        if certificate == [self.0] { Ok(()) } else { Err(Refusal::RevokedSigner) }
    }

    fn verify(&self, SignedUpdate { update, signature }: &SignedUpdate) -> Result<(), Refusal> {
        self.check_publisher(&signature.certificate)?;
        if *signature.bytes == update.hash().to_be_bytes() { Ok(()) } else { Err(Refusal::BadSignature) }
    }
}

fn signed(publisher: u8, version: u64) -> Arc<SignedUpdate> {
    let update = Arc::new(update("f", version));
    let signature = Signature { certificate: [publisher].into(), bytes: update.hash().to_be_bytes().into() };
    Arc::new(SignedUpdate { update, signature })
}

fn signing_hello(number: u32, purpose: Purpose) -> Hello {
    Hello { features: vec![Feature { name: SIGNATURES.to_owned(), version: 1 }], ..hello(number, purpose) }
}

/// Returns a node and its link to a neighbour that supports signatures. The honest neighbour does not.
fn node() -> (Harness, LinkId) {
    let mut harness = Harness::new(Config::default());
    let (link, _) = harness.greet(1, signing_hello(1, Purpose::Join));
    (harness, link)
}

fn trust(harness: &mut Harness, publisher: u8) {
    harness.feed(Input::RequireSignatures { verifier: Arc::new(Trusts(publisher)) });
}

fn version(harness: &Harness) -> Option<u64> {
    harness.node.catalogue().iter().next().map(|update| update.version.0)
}

fn page(entries: Vec<Arc<SignedUpdate>>) -> PeerMessage {
    PeerMessage::SignedState { entries, rest: None }
}

fn request_file(harness: &mut Harness, link: LinkId) -> Vec<PeerMessage> {
    let request = PeerMessage::Request(Set::Catalogue, vec![Wanted::Keys(vec![update("f", 1).key()])]);
    sent(&harness.deliver(link, request)).map(|(_, message)| message.clone()).collect()
}

#[test]
fn every_path_rejects_an_update_without_a_valid_signature() {
    let (mut harness, link) = node();
    trust(&mut harness, 1);
    let altered = Arc::new(SignedUpdate { update: update("f", 9).into(), signature: signed(1, 1).signature.clone() });
    let mut attempts = vec![
        (update_broadcast(1, 1, update("f", 1)), Refusal::Unsigned),
        (PeerMessage::State { entries: vec![update("f", 1).into()], rest: None }, Refusal::Unsigned),
        (PeerMessage::Submit { request: 1, update: update("f", 1).into(), content_at: None }, Refusal::Unsigned),
    ];
    for (signed, reason) in [(altered, Refusal::BadSignature), (signed(2, 1), Refusal::RevokedSigner)] {
        attempts.push((broadcast(1, 1, Payload::Signed(signed.clone())), reason));
        attempts.push((page(vec![signed.clone()]), reason));
        attempts.push((PeerMessage::SignedSubmit { request: 1, signed, content_at: Some(addr(77)) }, reason));
    }
    for (message, expected) in attempts {
        let outputs = harness.deliver(link, message);
        let Some(Output::Event(NodeEvent::Unverified { sender, reason, .. })) = outputs.first() else {
            panic!("{outputs:?}")
        };
        assert_eq!((*sender, *reason), (Some((peer(1), addr(1))), expected));
        assert!(sent(&outputs).all(|(to, _)| to == [link]), "forwarded: {outputs:?}");
    }
    assert_eq!((version(&harness), harness.node.stats().rejected.values().sum::<u64>()), (None, 9));
    assert!(!harness.dials.contains(&addr(77)));
}

#[test]
fn newest_signed_version_wins_in_any_order() {
    for seed in 0..50 {
        let (mut rng, (mut harness, link)) = (Rng::from_seed(seed), node());
        harness.deliver(link, update_broadcast(1, 1, update("f", 1 << 32)));
        trust(&mut harness, 1);
        let mut newest = None;
        for seq in 2..12 {
            let (publisher, number) = (1 + u8::from(rng.below(2) == 0), 1 + rng.below(9));
            harness.deliver(link, broadcast(1, seq, Payload::Signed(signed(publisher, number))));
            newest = newest.max((publisher == 1).then_some(number));
            assert_eq!(version(&harness), newest.or(Some(1 << 32)), "seed {seed}");
        }
    }
}

#[test]
fn revoked_entry_is_kept_but_not_shared_until_signed_again() {
    let (mut harness, link) = node();
    trust(&mut harness, 1);
    harness.deliver(link, page(vec![signed(1, 3)]));
    trust(&mut harness, 2);
    assert_eq!((version(&harness), harness.node.stale_signatures().count()), (Some(3), 1));
    assert_eq!(request_file(&mut harness, link), [page(Vec::new())]);
    let outputs = harness.deliver(link, page(vec![signed(2, 3)]));
    assert!(matches!(outputs.as_slice(), [Output::PersistSigned { .. }]), "applied again: {outputs:?}");
    assert_eq!(request_file(&mut harness, link), [page(vec![signed(2, 3)])]);
    assert_eq!(harness.node.stale_signatures().count(), 0);
}

#[test]
fn unsigned_submission_is_deferred_only_for_an_outdated_bridge() {
    let (mut harness, _) = node();
    trust(&mut harness, 1);
    let current = harness.greet(2, Hello { listen: None, ..signing_hello(2, Purpose::Submit) }).0;
    for (link, expected) in [(current, "refused"), (harness.client(3), "deferred")] {
        let outputs =
            harness.deliver(link, PeerMessage::Submit { request: 1, update: update("f", 1).into(), content_at: None });
        assert_eq!(sent(&outputs).map(|(_, message)| message.kind().name).collect::<Vec<_>>(), [expected]);
    }
}

#[test]
fn signed_version_may_exceed_the_step_limit() {
    let (mut harness, link) = node();
    trust(&mut harness, 1);
    harness.deliver(link, page(vec![signed(1, 1 << 40)]));
    assert_eq!(version(&harness), Some(1 << 40));
}

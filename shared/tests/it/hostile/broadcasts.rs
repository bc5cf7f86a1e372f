//! Hostile file updates and broadcast sequence numbers.

use std::sync::Arc;
use std::time::Duration;

use shared::gossip::close_reason::Refusal;
use shared::gossip::config::{Broadcast, Config, Limits, Retention};
use shared::gossip::io::{Input, NodeEvent, Output};
use shared::hybrid_clock::Stamp;
use shared::ids::Version;
use shared::wire::broadcast::{Announced, IdRange, Source};
use shared::wire::frame;
use shared::wire::peer::{Hello, Incarnation, MAX_RANGES, Payload, PeerMessage, Presence, Purpose};
use shared::wire::update::FileUpdate;

use crate::hostile::harness::{
    Harness, START_UNIX_MS, broadcast, bytes, hello, offences, own_addr, peer, sent, unknown, update, update_broadcast,
};

/// Delivers an update by broadcast, anti-entropy and client submission, and returns the rejection reasons.
fn refusals(harness: &mut Harness, update: &FileUpdate) -> Vec<Refusal> {
    let (link, client) = (harness.neighbour(5), harness.client(6));
    let mut outputs = harness.deliver(link, update_broadcast(5, 1, update.clone()));
    outputs.extend(harness.deliver(link, PeerMessage::State { entries: vec![Arc::new(update.clone())], rest: None }));
    let answers =
        harness.deliver(client, PeerMessage::Submit { request: 3, update: Arc::new(update.clone()), content_at: None });
    let is_answer = |message: &PeerMessage| {
        matches!(message, PeerMessage::Refused { request: 3, .. } | PeerMessage::Deferred { request: 3, .. })
    };
    assert!(sent(&answers).any(|(_, message)| is_answer(message)));
    outputs.extend(answers);
    assert_eq!(harness.node.catalogue().of_file(&update.file), None);
    let reason = |output: &Output| match output {
        Output::Event(NodeEvent::Rejected { reason, .. }) => Some(*reason),
        _ => None,
    };
    outputs.iter().filter_map(reason).collect()
}

#[test]
fn future_stamps_are_accepted_and_clock_skew_is_reported_once() {
    let ahead = u64::try_from(Limits::default().future.as_millis()).unwrap();
    let stamped = |file: &str, wall_ms: u64| FileUpdate { stamp: Stamp(wall_ms << 16), ..update(file, 1) };
    let clock_events = |outputs: &[Output]| {
        let clocks = outputs.iter().filter_map(|output| match output {
            Output::Event(NodeEvent::ClockWrong { .. }) => Some(true),
            Output::Event(NodeEvent::ClocksAgree) => Some(false),
            _ => None,
        });
        clocks.collect::<Vec<bool>>()
    };
    let mut harness = Harness::new(Config::default());
    let (link, client) = (harness.neighbour(5), harness.client(6));
    assert_eq!(
        clock_events(&harness.deliver(link, update_broadcast(5, 1, stamped("just", START_UNIX_MS + ahead)))),
        [false; 0]
    );
    assert_eq!(
        clock_events(&harness.deliver(link, update_broadcast(5, 2, stamped("pushed", START_UNIX_MS + 2 * ahead)))),
        [true]
    );
    let last = Arc::new(stamped("submitted", u64::MAX >> 16));
    let answers = harness.deliver(client, PeerMessage::Submit { request: 3, update: last, content_at: None });
    assert!(
        !sent(&answers)
            .any(|(_, message)| matches!(message, PeerMessage::Deferred { .. } | PeerMessage::Refused { .. }))
    );
    assert_eq!((clock_events(&answers), harness.node.catalogue().len()), (Vec::new(), 3));
    // The warning clears once time catches up or future stamps stop arriving.
    assert_eq!(clock_events(&harness.advance(Duration::from_millis(2 * ahead))), [false]);
    harness.assert_healthy();
}

#[test]
fn clock_adjustment_takes_effect() {
    let mut harness = Harness::new(Config::default());
    let ahead = u64::try_from(Limits::default().future.as_millis()).unwrap();
    let link = harness.neighbour(5);
    harness.feed(Input::Clock { wall_ms: START_UNIX_MS + 2 * ahead });
    let outputs = harness.deliver(
        link,
        update_broadcast(5, 1, FileUpdate { stamp: Stamp((START_UNIX_MS + 3 * ahead) << 16), ..update("f", 1) }),
    );
    let is_warning = |output: &Output| matches!(output, Output::Event(NodeEvent::ClockWrong { .. }));
    assert!(!outputs.iter().any(is_warning));
}

#[test]
fn version_jump_is_rejected_on_every_path() {
    for version in [Limits::default().version_step + 1, Version::MAX.0] {
        let mut harness = Harness::new(Config::default());
        assert_eq!(refusals(&mut harness, &update("f", version)), [Refusal::VersionJump; 3]);
        let honest = harness.honest();
        harness.deliver(honest, update_broadcast(7, 1, update("f", 2)));
        let known = harness.node.catalogue().of_file(&"f".parse().unwrap()).unwrap().version;
        assert_eq!(known, Version(2), "the file can still be changed");
        harness.assert_healthy();
    }
}

#[test]
fn bounded_memory_files() {
    let limits = Limits { files: 100, ..Limits::default() };
    let mut harness = Harness::new(Config { limits, ..Config::default() });
    harness.assert_healthy();
    let link = harness.neighbour(5);
    for number in 0..1000 {
        harness.deliver(link, update_broadcast(5, number + 1, update(&format!("f{number}"), 1)));
    }
    assert_eq!(harness.node.catalogue().len(), 100);
    harness.deliver(link, update_broadcast(5, 2000, update("honest-1", 2)));
    let known = harness.node.catalogue().of_file(&"honest-1".parse().unwrap()).unwrap().version;
    assert_eq!(known, Version(2), "known files should still accept updates");
}

/// Probes a node's duplicate detection from an attacker's link: a broadcast is forwarded only if the node considers it
/// new.
struct DedupProbe {
    harness: Harness,
    link: shared::gossip::io::LinkId,
}

impl DedupProbe {
    fn new(broadcast: Broadcast) -> Self {
        let mut harness = Harness::new(Config { broadcast, ..Config::default() });
        let link = harness.neighbour(5);
        Self { harness, link }
    }

    fn is_new(&mut self, source: u64, seq: u64) -> bool {
        let outputs = self.harness.deliver(self.link, broadcast(source, seq, Payload::Suspect(peer(77).into())));
        sent(&outputs).any(|(to, message)| to != [self.link] && matches!(message, PeerMessage::Broadcast { .. }))
    }
}

#[test]
fn bounded_memory_sources() {
    let mut probe = DedupProbe::new(Broadcast { sources: 8, ..Broadcast::default() });
    assert!(probe.is_new(1, 1));
    assert!(!probe.is_new(1, 1));
    for source in 2..100 {
        probe.harness.advance(Duration::from_millis(1));
        assert!(probe.is_new(source, 1));
    }
    assert!(!probe.is_new(99, 1));
    assert!(probe.is_new(1, 1), "the oldest source was not evicted");
    probe.harness.assert_healthy();
}

#[test]
fn bounded_memory_gaps() {
    let mut probe = DedupProbe::new(Broadcast { gaps: 8, ..Broadcast::default() });
    for seq in 1..=50 {
        assert!(probe.is_new(1, 2 * seq));
    }
    assert!(!probe.is_new(1, 1), "the oldest gap was not evicted");
    assert!(probe.is_new(1, 99));
    probe.harness.assert_healthy();
}

#[test]
fn bounded_memory_broadcast_cache() {
    let kept = Retention { count: 8, ..Broadcast::default().kept };
    let mut probe = DedupProbe::new(Broadcast { kept, ..Broadcast::default() });
    for seq in 1..=50 {
        assert!(probe.is_new(1, seq));
    }
    let mut pushed = |first, last| {
        let graft = PeerMessage::Graft(vec![IdRange { source: Source(1), first, last }]);
        let outputs = probe.harness.deliver(probe.link, graft);
        sent(&outputs).filter(|(_, message)| matches!(message, PeerMessage::Broadcast { .. })).count()
    };
    assert_eq!(pushed(0, u64::MAX), 8);
    assert_eq!(pushed(1, 42), 0, "old broadcasts were not evicted");
    probe.harness.assert_healthy();
}

#[test]
fn unknown_broadcast_is_forwarded_and_cached_but_not_persisted() {
    let mut harness = Harness::new(Config::default());
    let (sender, other) = (harness.neighbour(5), harness.neighbour(6));
    let msg = unknown(5, 1);
    let passed_on = |outputs: &[Output]| {
        let bytes = |message: &PeerMessage| frame::encode(message).unwrap();
        let PeerMessage::Broadcast { id, payload, .. } = msg.clone() else { panic!("{msg:?}") };
        let expected = bytes(&PeerMessage::Broadcast { id, hops: 1, payload });
        sent(outputs).filter(|(to, message)| to.contains(&other) && bytes(message) == expected).count()
    };
    let outputs = harness.deliver(sender, msg.clone());
    assert_eq!(passed_on(&outputs), 1, "{outputs:?}");
    assert!(!outputs.iter().any(|output| matches!(output, Output::Persist { .. })));
    assert_eq!(passed_on(&harness.deliver(sender, msg.clone())), 0);
    let graft = PeerMessage::Graft(vec![IdRange { source: Source(5), first: 1, last: 1 }]);
    assert_eq!(passed_on(&harness.deliver(other, graft.clone())), 1);
    harness.advance(Broadcast::default().kept.time + Duration::from_secs(1));
    assert_eq!(passed_on(&harness.deliver(other, graft)), 0);
}

#[test]
fn bounded_output_of_one_graft() {
    let mut probe = DedupProbe::new(Broadcast::default());
    let kept = u64::try_from(Broadcast::default().kept.count).unwrap();
    for seq in 1..=kept {
        assert!(probe.is_new(1, seq));
    }
    let everything = IdRange { source: Source(1), first: 0, last: u64::MAX };
    let outputs = probe.harness.deliver(probe.link, PeerMessage::Graft(vec![everything; MAX_RANGES]));
    let pushed = sent(&outputs).count();
    assert!(pushed <= Broadcast::default().kept.count + 8, "{pushed} messages, {} bytes", bytes(&outputs));
    probe.harness.assert_healthy();
}

#[test]
fn bounded_output_of_many_grafts_at_once() {
    let mut probe = DedupProbe::new(Broadcast::default());
    for seq in 1..=1000 {
        assert!(probe.is_new(1, seq));
    }
    let everything = IdRange { source: Source(1), first: 1, last: 1000 };
    let outputs = probe.harness.deliver_all(probe.link, vec![PeerMessage::Graft(vec![everything]); 256]);
    assert_eq!(offences(&outputs), ["too many requests at once"]);
    assert!(outputs.len() <= 20_000, "{} outputs", outputs.len());
    probe.harness.assert_healthy();
}

#[test]
fn extreme_sequence_numbers_are_harmless() {
    for seqs in [vec![0], vec![u64::MAX], vec![u64::MAX, 1, u64::MAX], vec![1, u64::MAX, u64::MAX - 1, 2]] {
        let mut probe = DedupProbe::new(Broadcast::default());
        for seq in &seqs {
            probe.is_new(1, *seq);
            probe.harness.deliver(probe.link, update_broadcast(1, *seq, update("f", 1)));
        }
        probe.harness.advance(Duration::from_secs(10));
        for (first, last) in [(0, 0), (0, u64::MAX), (5, 1), (u64::MAX, 0), (u64::MAX, u64::MAX)] {
            let range = IdRange { source: Source(1), first, last };
            probe.harness.deliver(probe.link, PeerMessage::IHave(vec![Announced { range, hops: u16::MAX }]));
            probe.harness.deliver(probe.link, PeerMessage::Graft(vec![range]));
            probe.harness.advance(Duration::from_secs(10));
        }
        probe.harness.assert_healthy();
    }
}

#[test]
fn duplicate_identity_defers_submissions_until_older_peer_is_gone() {
    let mut harness = Harness::new(Config::default());
    let life = Incarnation { started: 1, source: Source(1) };
    let presence = Some(Presence { life, sees: own_addr() });
    harness.greet(7, Hello { peer: peer(0), presence, ..hello(7, Purpose::Join) });
    // The node accepts links while it probes the older incarnation.
    harness.advance(Duration::from_secs(61));
    let client = harness.client(6);
    let submit = || PeerMessage::Submit { request: 3, update: Arc::new(update("f", 1)), content_at: None };
    let is_answered = |outputs: &[Output], wanted: fn(&PeerMessage) -> bool| sent(outputs).any(|(_, msg)| wanted(msg));
    let answers = harness.deliver(client, submit());
    assert!(is_answered(&answers, |msg| matches!(msg, PeerMessage::Deferred { request: 3, .. })), "{answers:?}");
    assert_eq!(harness.node.catalogue().len(), 0);
    harness.fail_dials();
    harness.advance(Duration::from_secs(10));
    let answers = harness.deliver(client, submit());
    assert!(is_answered(&answers, |msg| matches!(msg, PeerMessage::Accepted { request: 3 })), "{answers:?}");
}

#[test]
fn extreme_hop_counts_are_harmless() {
    let mut probe = DedupProbe::new(Broadcast::default());
    for (seq, hops) in [(1, u16::MAX), (2, u16::MAX - 1)] {
        let id = shared::wire::broadcast::MessageId { source: Source(1), seq };
        let payload = Payload::Update(Arc::new(update("f", seq)));
        probe.harness.deliver(probe.link, PeerMessage::Broadcast { id, hops, payload });
    }
    probe.harness.assert_healthy();
}

#[test]
fn bounded_output_of_false_announcements() {
    let mut probe = DedupProbe::new(Broadcast::default());
    for round in 0..200 {
        let range = |n| IdRange { source: Source(round * 100 + n), first: 1, last: u64::MAX - n };
        let all = (0..64).map(|n| Announced { range: range(n), hops: 0 }).collect();
        probe.harness.deliver(probe.link, PeerMessage::IHave(all));
    }
    let outputs = probe.harness.advance(Duration::from_mins(1));
    let grafts = sent(&outputs).filter(|(_, message)| matches!(message, PeerMessage::Graft(_))).count();
    // Each tracked gap gets at most 8 graft attempts.
    assert!(grafts <= 8 * Broadcast::default().gaps, "{grafts} grafts");
    probe.harness.assert_healthy();
}

//! Forged and out-of-range records in the census (the replicated peer directory).

use std::sync::Arc;
use std::time::Duration;

use shared::gossip::config::{CensusRate, Config, Limits};
use shared::wire::broadcast::Source;
use shared::wire::census::Record;
use shared::wire::frame::MAX_VERSION_BYTES;
use shared::wire::peer::{MAX_ENTRIES, MAX_RECORD_NEIGHBOURS, Payload, PeerMessage};

use crate::hostile::harness::{Harness, START_UNIX_MS, addr, broadcast, peer};

fn record(number: u32) -> Record {
    Record {
        peer: peer(number),
        source: Source(number.into()),
        started: START_UNIX_MS,
        serial: 1,
        addr: addr(number),
        left: false,
        active: Box::default(),
        passive: 0,
        files: 0,
        applied: 0,
        duplicates: 0,
        load: 0,
        version: "0.1.0".into(),
    }
}

/// Returns a record with the largest values the wire format allows.
fn extreme_record(number: u32) -> Record {
    Record {
        source: Source(u64::MAX),
        serial: u64::MAX,
        active: [u64::MAX; MAX_RECORD_NEIGHBOURS].into(),
        passive: u16::MAX,
        files: u32::MAX,
        applied: u64::MAX,
        duplicates: u64::MAX,
        load: u16::MAX,
        version: "x".repeat(MAX_VERSION_BYTES).into(),
        ..record(number)
    }
}

#[test]
fn bounded_memory_census_records() {
    let census = CensusRate { peers: 1000, ..CensusRate::default() };
    let mut harness = Harness::new(Config { census, ..Config::default() });
    let link = harness.neighbour(5);
    for page in 0..40 {
        let numbers = (page * 256..).take(MAX_ENTRIES);
        let entries = numbers.map(|number| Arc::new(record(number + 1000))).collect();
        harness.deliver(link, PeerMessage::Records { entries, rest: None });
    }
    for number in 0..1000_u32 {
        let payload = Payload::Record(Arc::new(record(number + 100_000)));
        harness.deliver(link, broadcast(5, u64::from(number) + 1, payload));
    }
    assert!(harness.node.census().records().len() <= 1000);
    harness.assert_healthy();
}

#[test]
fn stale_records_expire() {
    let mut harness = Harness::new(Config::default());
    let link = harness.neighbour(5);
    let entries = (1000..1256).map(|number| Arc::new(record(number))).collect();
    harness.deliver(link, PeerMessage::Records { entries, rest: None });
    assert!(harness.node.census().records().len() >= 256);
    harness.advance(CensusRate::default().keep + Duration::from_mins(10));
    assert!(harness.node.census().records().len() < 256, "{}", harness.node.census().records().len());
    harness.assert_healthy();
}

#[test]
fn expired_record_is_replaced_only_by_a_newer_one() {
    let mut harness = Harness::new(Config::default());
    let page = |serial| PeerMessage::Records { entries: vec![Arc::new(Record { serial, ..record(1000) })], rest: None };
    let link = harness.neighbour(5);
    harness.deliver(link, page(1));
    harness.advance(CensusRate::default().keep + Duration::from_mins(1));
    let link = harness.neighbour(6);
    for (serial, is_kept) in [(1, false), (2, true)] {
        harness.deliver(link, page(serial));
        assert_eq!(harness.node.census().of(peer(1000)).is_some(), is_kept);
    }
}

#[test]
fn extreme_record_values_are_harmless() {
    let mut harness = Harness::new(Config::default());
    let link = harness.neighbour(5);
    let odd = Record { addr: "0.0.0.0:0".parse().unwrap(), left: true, started: 0, ..extreme_record(8) };
    for (seq, record) in (1..).zip([extreme_record(5), extreme_record(6), odd, extreme_record(7)]) {
        harness.deliver(link, broadcast(5, seq, Payload::Record(Arc::new(record))));
    }
    harness.advance(Duration::from_mins(10));
    harness.assert_healthy();
}

#[test]
fn own_record_cannot_be_forged() {
    let mut harness = Harness::new(Config::default());
    harness.advance(Duration::from_secs(5));
    let link = harness.neighbour(5);
    harness.deliver(link, broadcast(5, 1, Payload::Record(Arc::new(extreme_record(0)))));
    harness.advance(Duration::from_secs(10));
    let own = harness.node.census().of(peer(0)).unwrap();
    assert!(own.serial < 100 && own.files < 100, "{own:?}");
    harness.assert_healthy();
}

#[test]
fn future_incarnation_does_not_replace_current_one() {
    let mut harness = Harness::new(Config::default());
    let link = harness.neighbour(5);
    let ahead = u64::try_from(Limits::default().future.as_millis()).unwrap();
    for (seq, started) in (1..).zip([START_UNIX_MS + ahead + 1000, u64::MAX]) {
        harness.deliver(link, broadcast(5, seq, Payload::Record(Arc::new(Record { started, ..extreme_record(7) }))));
    }
    let honest = harness.honest();
    harness.deliver(honest, broadcast(7, 1, Payload::Record(Arc::new(record(7)))));
    assert_eq!(harness.node.census().of(peer(7)).map(|record| record.serial), Some(1));
    harness.assert_healthy();
}

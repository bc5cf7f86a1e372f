//! Drives the roster with reports, without sockets.

use std::net::Ipv4Addr;
use std::time::Duration;

use grapevine_base::names::QualifiedName;
use grapevine_control::wire::ability::Abilities;
use grapevine_control::wire::delivery::DeliveryMachine;
use grapevine_control::wire::deploy_status::{Details, LiveRelease};
use grapevine_control::wire::roster::SharedRoster;
use grapevine_control::wire::status_message::ToServer;
use grapevine_control::wire::turn::{Hold, HoldMark};
use grapevine_control::wire::verdict::VerdictState;
use grapevine_net::pki::member_registry::EnrolledPeer;
use shared::gossip::close_reason;
use shared::gossip::close_reason::Refusal::RevokedSigner;
use shared::gossip::signatures::Verifier;
use shared::hybrid_clock::Stamp;
use shared::ids::{ClusterName, ContentHash};
use shared::rng::Rng;
use shared::wire::advert::Advert;
use shared::wire::broadcast::Source;
use shared::wire::census::Record;
use shared::wire::condition::Condition;
use shared::wire::fleet::{MachineState, RolloutState};
use shared::wire::roster::MachineSource;
use shared::wire::signed::SignedUpdate;
use shared::wire::status::{Arrival, DigestKey, Digests, FileReport, Hello, MachineInfo, NameKey, Phase};

use super::*;
use crate::file_states::FileStates;
use crate::roster::reports::{Refusal, Ticket};
use crate::store::{ROSTER_FILE, Store, member_names};
use crate::{ServiceDetail, ServicePart};

const SERVER: PeerId = PeerId([0; 32]);
const PEER: PeerId = PeerId([1; 32]);

fn roster(loaded: Loaded) -> Roster {
    Roster::new(Hub::new(1000, true), SERVER, loaded)
}

fn update(file: u64, version: u64) -> Arc<FileUpdate> {
    let update = FileUpdate::injected(format!("f{file}").parse().unwrap(), Version(version), Stamp(1), SERVER);
    let (owner, content) = ("alice".parse().ok(), Some(ContentHash([9; 32])));
    Arc::new(FileUpdate { owner, content, size_bytes: 10, ..update })
}

fn report(update: &FileUpdate, phase: Phase) -> FileReport {
    let (file, revision, arrival) = (update.file.clone(), Revision::of(update), Some(Arrival::default()));
    FileReport { file, revision, phase, arrival, progress: None, error: None }
}

fn hello(peer: PeerId, name: &str, port: u16) -> Hello {
    let addr = (Ipv4Addr::UNSPECIFIED, port).into();
    let info = MachineInfo { name: name.to_owned(), addr, ephemeral: false, ..Machine::unreported().info };
    Hello { cluster: ClusterName::default(), peer, incarnation: 1, info }
}

fn connect(roster: &mut Roster, hello: Hello) -> Result<(Ticket, Digests), Refusal> {
    roster.connect(hello, Some(Ipv4Addr::LOCALHOST.into()), None)
}

/// Responds to `theirs` as a machine with `files` would. Returns the number of files sent.
fn synchronise(roster: &mut Roster, ticket: Ticket, theirs: &Digests, mut files: Vec<FileReport>) -> usize {
    let key = |report: &FileReport| DigestKey::new(&report.file, report.revision);
    let buckets = theirs.difference(&files.iter().map(|report| (key(report), report.phase)).collect());
    files.retain(|report| key(report).is_in(buckets));
    let sent = files.len();
    roster.report(ticket, ToServer::Files(files)).unwrap();
    roster.report(ticket, ToServer::Synced { buckets }).unwrap();
    sent
}

fn join(roster: &mut Roster, files: Vec<FileReport>) -> (Ticket, usize) {
    let (ticket, digests) = connect(roster, hello(PEER, "web", 1)).unwrap();
    (ticket, synchronise(roster, ticket, &digests, files))
}

fn row(roster: &mut Roster, update: &FileUpdate) -> DeliveryMachine {
    let record = FileRecord::told(update, 0).unwrap();
    roster.delivery(&record, update.version).machines.remove(0)
}

fn save(roster: &mut Roster, store: &mut Store) {
    roster.take_changes(&mut store.pending);
    store.commit().unwrap();
}

#[test]
fn rollouts_match_the_machine_after_random_changes_restarts_and_data_loss() {
    let phases = [
        (Phase::Done, RolloutState::Done),
        (Phase::Stored, RolloutState::Fetching),
        (Phase::Skipped, RolloutState::Skipped),
        (Phase::ExportFailed, RolloutState::Failed),
    ];
    for seed in 0..8 {
        let (mut rng, dir) = (Rng::from_seed(seed), tempfile::tempdir().unwrap());
        let (mut store, loaded) = Store::open(dir.path()).unwrap();
        let (mut server, mut latest) = (roster(loaded), BTreeMap::new());
        let mut held = BTreeMap::<u64, (FileReport, RolloutState)>::new();
        let mut ticket = join(&mut server, Vec::new()).0;
        for _ in 0..400 {
            let (file, action) = (rng.below(4), rng.below(40));
            let version = latest.entry(file).or_insert(1);
            *version += u64::from(rng.chance(1, 3));
            match action {
                0 => save(&mut server, &mut store),
                1 => server = roster(Store::open(dir.path()).unwrap().1),
                2 => drop(held.remove(&file)),
                3..20 => {
                    let (phase, state) = rng.pick(phases).unwrap();
                    let report = report(&update(file, (*version - rng.below(2)).max(1)), phase);
                    server.report(ticket, ToServer::Files(vec![report.clone()])).unwrap();
                    held.insert(file, (report, state));
                }
                _ => {}
            }
            for (file, version) in &latest {
                server.register(&update(*file, *version), true);
            }
            if matches!(action, 1 | 2) {
                ticket = join(&mut server, held.values().map(|(report, _)| report.clone()).collect()).0;
            }
            for (file, version) in &latest {
                let current = held.get(file).filter(|(report, _)| report.revision.version.0 == *version);
                let expected = current.map_or(RolloutState::Pending, |(_, state)| *state);
                assert_eq!(row(&mut server, &update(*file, *version)).state, expected, "seed {seed}");
                let position = server.position(&FileRecord::told(&update(*file, *version), 0).unwrap()).unwrap();
                assert_eq!(server.complete_positions().contains(position), expected == RolloutState::Done);
            }
            let states: Vec<_> = latest.iter().map(|(file, at)| row(&mut server, &update(*file, *at)).state).collect();
            let count = |wanted: &[RolloutState]| states.iter().filter(|state| wanted.contains(state)).count() as u64;
            let summary = server.summary();
            assert_eq!(summary.incomplete, summary.files - count(&[RolloutState::Done, RolloutState::Skipped]));
            assert_eq!((summary.files, summary.failed), (states.len() as u64, count(&[RolloutState::Failed])));
        }
    }
}

#[test]
fn summary_expects_only_the_files_that_a_filter_selects() {
    let mut server = roster(Loaded::default());
    let mut filtered = hello(PEER, "web", 1);
    filtered.info.patterns = Some(vec!["*.conf".to_owned()]);
    connect(&mut server, filtered).unwrap();
    for (file, name, incomplete) in [(0, "a.txt", 0), (1, "a.conf", 1)] {
        server.register(&Arc::new(FileUpdate { name: name.to_owned(), ..(*update(file, 1)).clone() }), true);
        assert_eq!(server.summary().incomplete, incomplete);
    }
}

#[test]
fn entries_cover_the_fleet_only_with_every_reported_version() {
    let (mut server, updates) = (roster(Loaded::default()), (0..300).map(|file| update(file, 1)).collect::<Vec<_>>());
    assert!(!server.is_covered_by(&[]), "no machine has reported");
    let files: Vec<_> = updates.iter().map(|update| report(update, Phase::Done)).collect();
    let ticket = join(&mut server, files.clone()).0;
    for (count, update) in updates.iter().enumerate() {
        assert!(!server.is_covered_by(&updates[..count]), "{count}");
        server.register(update, true);
    }
    let digests = server.report(ticket, ToServer::Heartbeat).unwrap().unwrap();
    synchronise(&mut server, ticket, &digests, files);
    assert!(server.is_covered_by(&updates) && !server.is_covered_by(&updates[1..]));
}

#[derive(Debug)]
struct TrustsAll;

impl Verifier for TrustsAll {
    fn check_publisher(&self, _certificate: &[u8]) -> Result<(), close_reason::Refusal> {
        Ok(())
    }

    fn verify(&self, _signed: &SignedUpdate) -> Result<(), close_reason::Refusal> {
        Ok(())
    }
}

#[test]
fn machine_with_a_forged_version_is_not_done() {
    for reaches_server in [true, false] {
        let (mut server, genuine, forged) = (roster(Loaded::default()), update(0, 1), update(0, 9));
        server.register(&genuine, true);
        let ticket = join(&mut server, vec![report(&genuine, Phase::Done)]).0;
        if reaches_server {
            server.register(&forged, true);
        }
        server.set_trust(Trust::new(Arc::new(TrustsAll)));
        server.register_from(&genuine, Some([1].into()), true);
        // From a lagging local peer.
        server.register(&forged, true);
        for (held, state) in [(&forged, RolloutState::Failed), (&genuine, RolloutState::Done)] {
            server.report(ticket, ToServer::Files(vec![report(held, Phase::Done)])).unwrap();
            assert_eq!(row(&mut server, &genuine).state, state);
            server.publish();
            let view = server.hub.read(|overview| overview.files[&genuine.file].clone());
            assert_eq!(view.version, genuine.version);
            assert_eq!(view.rollout.unwrap().is_complete(), state == RolloutState::Done);
        }
    }
}

#[test]
fn restart_resends_only_the_changed_bucket() {
    let (dir, updates) = (tempfile::tempdir().unwrap(), (0..2000).map(|file| update(file, 1)).collect::<Vec<_>>());
    let mut files: Vec<_> = updates.iter().map(|update| report(update, Phase::Done)).collect();
    let restart = |files: &[FileReport]| {
        let (mut store, loaded) = Store::open(dir.path()).unwrap();
        let mut server = roster(loaded);
        for update in &updates {
            server.register(update, false);
        }
        let sent = join(&mut server, files.to_vec()).1;
        save(&mut server, &mut store);
        assert!(server.machines[&PEER].files.encode_phases().len() < 100);
        (sent, server.list()[0].files_behind)
    };
    assert_eq!(restart(&files), (2000, Some(0)));
    assert_eq!(restart(&files), (0, Some(0)));
    files[7].phase = Phase::ExportFailed;
    assert!(matches!(restart(&files), (1..60, Some(1))));
}

#[test]
fn reports_far_ahead_of_the_server_are_requested_again() {
    let (mut server, updates) = (roster(Loaded::default()), (0..300).map(|file| update(file, 1)).collect::<Vec<_>>());
    let files: Vec<_> = updates.iter().map(|update| report(update, Phase::Done)).collect();
    let ticket = join(&mut server, files.clone()).0;
    assert_eq!(server.report(ticket, ToServer::Heartbeat), Ok(None));
    for update in &updates {
        server.register(update, true);
    }
    let digests = server.report(ticket, ToServer::Heartbeat).unwrap().unwrap();
    synchronise(&mut server, ticket, &digests, files);
    assert_eq!(server.list()[0].files_behind, Some(0));
}

#[test]
fn same_version_with_other_content_is_a_failure() {
    let (mut server, ours) = (roster(Loaded::default()), update(1, 2));
    server.register(&ours, true);
    let theirs = FileUpdate { content: Some(ContentHash([8; 32])), ..(*ours).clone() };
    join(&mut server, vec![report(&theirs, Phase::Done)]);
    let row = row(&mut server, &ours);
    assert_eq!((row.state, row.held_bytes), (RolloutState::Failed, Some(0)));
    assert!(row.detail.contains("conflicting v2"), "{}", row.detail);
}

#[test]
fn reconnection_replaces_a_connection_but_a_clone_does_not() {
    let mut server = roster(Loaded::default());
    let (old, new) = (join(&mut server, Vec::new()).0, join(&mut server, Vec::new()).0);
    assert_eq!(server.report(old, ToServer::Heartbeat), Err(Refusal::Replaced));
    server.disconnect(old, MachineState::Offline);
    let clone = Hello { incarnation: 2, ..hello(PEER, "clone", 2) };
    assert_eq!(connect(&mut server, clone).unwrap_err(), Refusal::Duplicate);
    assert_eq!(server.report(new, ToServer::Heartbeat), Ok(None));
    assert_eq!(server.list()[0].addr, "127.0.0.1:1".parse().ok());
}

#[test]
fn names_are_unique_and_printable() {
    let mut server = roster(Loaded::default());
    for (id, name, port) in [(1, "a", 1), (2, "b", 1), (3, "b", 2), (4, "b", 2), (5, "c\x1b[2J", 1), (6, " ", 1)] {
        connect(&mut server, hello(PeerId([id; 32]), name, port)).unwrap();
    }
    let names: Vec<_> = server.list().into_iter().map(|machine| machine.name).collect();
    assert_eq!(names, ["a", "b:1", "b:2#0303030303", "b:2#0404040404", "c\u{FFFD}[2J", "127.0.0.1"]);
}

fn old_hello() -> Hello {
    let mut hello = hello(PEER, "web", 1);
    hello.info.version = "0.6.0".to_owned();
    hello
}

#[test]
fn old_peer_is_refused_and_never_done_until_it_is_upgraded() {
    let (mut server, file) = (roster(Loaded::default()), update(1, 1));
    server.register(&file, true);
    let ticket = join(&mut server, vec![report(&file, Phase::Done)]).0;
    server.disconnect(ticket, MachineState::Offline);

    let notice = "runs Grapevine 0.6.0, and the server needs 0.7.0 or later; upgrade it";
    assert_eq!(connect(&mut server, old_hello()).unwrap_err().to_string(), format!("this machine {notice}"));
    let delivery = server.delivery(&FileRecord::told(&file, 0).unwrap(), file.version);
    assert_eq!((delivery.complete, delivery.counts.legacy, delivery.machines[0].detail.as_str()), (false, 1, notice));
    assert!(server.complete_positions().is_empty());
    let accepted = delivery.without_legacy().counts;
    assert_eq!((accepted.expected, accepted.done, accepted.skipped), (0, 0, 1));

    join(&mut server, vec![report(&file, Phase::Done)]);
    assert_eq!((row(&mut server, &file).state, server.list()[0].legacy), (RolloutState::Done, false));
}

#[test]
fn legacy_machine_is_stored_once_and_survives_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let (mut store, loaded) = Store::open(dir.path()).unwrap();
    let mut server = roster(loaded);
    connect(&mut server, old_hello()).unwrap_err();
    save(&mut server, &mut store);
    connect(&mut server, old_hello()).unwrap_err();
    assert!(server.unsaved.is_empty());

    let listed = roster(Store::open(dir.path()).unwrap().1).list().remove(0);
    assert_eq!((listed.name.as_str(), listed.legacy, listed.state), ("web", true, MachineState::Offline));
    assert_eq!(serde_json::from_str::<MachineSource>("\"legacy\"").unwrap(), MachineSource::Legacy);
}

fn record(version: &str) -> Record {
    Record {
        peer: PEER,
        source: Source(1),
        started: 1,
        serial: 1,
        addr: (Ipv4Addr::LOCALHOST, 1).into(),
        left: false,
        active: [].into(),
        passive: 0,
        files: 0,
        applied: 0,
        duplicates: 0,
        load: 0,
        version: version.into(),
    }
}

#[test]
fn census_brings_back_neither_a_local_peer_nor_a_forgotten_machine() {
    let mut advert = Advert::default();
    let remote = record(&advert.tag("0.10.0", false));
    advert.set_hosted();
    let local = record(&advert.tag("0.10.0", false));

    let mut server = roster(Loaded::default());
    server.recorded(&local);
    assert_eq!((server.list(), server.is_gone(&local)), (Vec::new(), true));
    assert!(!server.is_gone(&record(&advert.tag("0.10.0", true))), "the map shows other servers");

    server.recorded(&remote);
    assert_eq!((server.list().len(), server.is_gone(&remote)), (1, false));
    server.forget(PEER);
    assert!(server.is_gone(&remote));
}

#[test]
fn census_lists_an_old_peer_as_legacy_and_a_silent_one_as_offline() {
    let (mut server, file) = (roster(Loaded::default()), update(1, 1));
    for (version, state) in [("0.1.0", RolloutState::Legacy), ("0.10.0", RolloutState::Offline)] {
        server.recorded(&record(version));
        assert!(!server.expire(Duration::ZERO, |_| false));
        assert_eq!(row(&mut server, &file).state, state);
    }

    server.forget(PEER);
    server.recorded(&record("0.1.0"));
    assert_eq!(server.list(), []);
    server.recorded(&Record { started: u64::MAX, ..record("0.1.0") });
    assert_eq!(row(&mut server, &file).state, RolloutState::Legacy, "it has started since it was forgotten");
}

#[test]
fn stopped_machine_that_returns_with_an_old_peer_is_expected_again() {
    let (mut server, file) = (roster(Loaded::default()), update(1, 1));
    server.set_enrolled(vec![EnrolledPeer { machine: PEER, name: "web".to_owned(), ephemeral: true }]);
    let ticket = join(&mut server, Vec::new()).0;
    server.disconnect(ticket, MachineState::Stopped);
    server.register(&file, true);
    assert_eq!(row(&mut server, &file).state, RolloutState::Skipped);

    connect(&mut server, old_hello()).unwrap_err();
    assert_eq!(row(&mut server, &file).state, RolloutState::Legacy);
}

#[test]
fn legacy_machine_keeps_its_service_incomplete_and_confirms_no_hold() {
    let (mut server, mut hello) = (roster(Loaded::default()), old_hello());
    let name = QualifiedName { owner: "ci".parse().unwrap(), name: "site".parse().unwrap() };
    hello.info.deployments.push(name.key());
    connect(&mut server, hello).unwrap_err();

    let parts = [ServicePart { name, release: None, is_visible: true }];
    let status = server.service_status("shop", &parts, &[], ServiceDetail::Machines);
    assert_eq!(status.verdict.state, VerdictState::Offline);
    assert!(status.machines[0].detail.as_ref().unwrap().ends_with("upgrade it"));

    server.set_hold(PEER, Hold { mark: HoldMark { at_ms: 1, is_held: true }, ..Hold::default() });
    assert!(!server.list()[0].hold.as_ref().unwrap().confirmed);
}

#[test]
fn hosts_agree_that_a_machine_is_legacy_until_it_is_upgraded() {
    let [mut first, mut second] = [(); 2].map(|()| roster(Loaded::default()));
    first.set_enrolled(vec![EnrolledPeer { machine: PEER, name: "web".to_owned(), ephemeral: false }]);
    let mut shared = first.merge(&SharedRoster::new());
    second.merge(&shared);
    let listed = |host: &mut Roster| host.list().pop().map(|machine| (machine.legacy, machine.version)).unwrap();

    connect(&mut first, old_hello()).unwrap_err();
    shared.extend(first.merge(&shared));
    for host in [&mut second, &mut first] {
        assert!(host.merge(&shared).is_empty());
        assert_eq!(listed(host), (true, Some("0.6.0".to_owned())));
    }

    let mut upgraded = old_hello();
    upgraded.info.version = "0.8.0".to_owned();
    connect(&mut second, upgraded).unwrap();
    shared.extend(second.merge(&shared));
    assert!(first.merge(&shared).is_empty());
    assert_eq!(listed(&mut first), (false, Some("0.8.0".to_owned())));
}

#[test]
fn ephemeral_machine_does_not_expire_while_it_has_a_neighbour() {
    let (mut server, mut hello) = (roster(Loaded::default()), hello(PEER, "web", 1));
    hello.info.ephemeral = true;
    let ticket = connect(&mut server, hello.clone()).unwrap().0;
    server.disconnect(ticket, MachineState::Offline);
    for link in [Some(hello.info.addr), None] {
        server.set_neighbour(PEER, link);
        server.refresh_links();
        assert_eq!(server.expire(Duration::ZERO, |_| false), link.is_none());
    }
}

#[test]
fn failed_deletion_is_counted() {
    let mut server = roster(Loaded::default());
    let tombstone = Arc::new(FileUpdate { deleted: true, content: None, ..(*update(1, 2)).clone() });
    server.register(&tombstone, true);
    join(&mut server, vec![report(&tombstone, Phase::ExportFailed)]);
    assert_eq!(server.list()[0].files_failed, 1);
}

#[test]
fn overview_keeps_remote_progress_for_recent_files_only() {
    let mut server = roster(Loaded::default());
    let ticket = join(&mut server, Vec::new()).0;
    for update in (0..100).map(|file| update(file, 1)) {
        server.register(&update, true);
        server.report(ticket, ToServer::Files(vec![report(&update, Phase::Done)])).unwrap();
    }
    server.publish();
    let files = server.hub.read(|overview| overview.files.clone());
    let detailed: Vec<_> = files.values().filter(|view| view.is_current_at(&PEER) || view.rollout.is_some()).collect();
    assert_eq!(detailed.len(), 32);
    assert!(detailed.iter().all(|view| view.is_whole_at(&PEER) && view.rollout.unwrap().is_complete()));
}

#[test]
fn damaged_database_is_quarantined() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join(ROSTER_FILE), [7; 4096]).unwrap();
    let (mut store, loaded) = Store::open(dir.path()).unwrap();
    let mut server = roster(loaded);
    join(&mut server, Vec::new());
    save(&mut server, &mut store);
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 2);
    assert_eq!(roster(Store::open(dir.path()).unwrap().1).list()[0].state, MachineState::Offline);
}

#[test]
fn rejection_names_its_sender_where_known() {
    let (mut server, other, unknown) = (roster(Loaded::default()), PeerId([2; 32]), PeerId([3; 32]));
    let ticket = join(&mut server, Vec::new()).0;
    connect(&mut server, hello(other, "db", 2)).unwrap();
    for (id, name) in [(other, "db"), (SERVER, "the server"), (unknown, &unknown.short())] {
        let sender = Some((id, (Ipv4Addr::LOCALHOST, 7).into()));
        let rejections = Some(Rejections { count: 5, sender, reason: "two\nlines".to_owned() });
        server.report(ticket, ToServer::Info(MachineInfo { rejections, ..hello(PEER, "web", 1).info })).unwrap();
        let listed: Vec<_> = server.list().into_iter().map(|out| (out.rejected_updates, out.last_rejection)).collect();
        assert_eq!(listed, [(5, Some(format!("from {name} (127.0.0.1:7): two lines"))), (0, None)]);
    }
}

#[test]
fn origin_rejections_raise_a_condition_until_they_stop() {
    let mut server = roster(Loaded::default());
    join(&mut server, Vec::new());
    (0..500).for_each(|_| server.origin_rejected(Some((PEER, (Ipv4Addr::LOCALHOST, 7).into())), RevokedSigner));
    server.publish();
    let active = || server.hub.read(|overview| overview.conditions.get(&Condition::UpdatesRejected).cloned());
    assert_eq!(active(), None, "only periodic maintenance publishes rejections");
    server.publish_origin_rejections(Instant::now());
    let expected = "the server rejected 500 updates, most recently from web (127.0.0.1:7): the signer was revoked";
    assert_eq!(active().unwrap().detail, expected);
    server.publish_origin_rejections(Instant::now() + rejections::CLEAR_AFTER);
    assert_eq!(active(), None);
}

#[test]
fn other_hosts_learn_of_a_machine_that_reported_only_between_two_exchanges() {
    let [mut first, mut second] = [(); 2].map(|()| roster(Loaded::default()));
    first.set_enrolled(vec![EnrolledPeer { machine: PEER, name: "vm".to_owned(), ephemeral: false }]);
    let mut shared = first.merge(&SharedRoster::new());
    second.merge(&shared);
    let (ticket, _) = join(&mut first, Vec::new());
    first.disconnect(ticket, MachineState::Stopped);
    shared.extend(first.merge(&shared));
    assert!(second.merge(&shared).is_empty() && first.merge(&shared).is_empty());
    let machine = &second.machines()[&PEER];
    assert_eq!((machine.source, machine.info.name.as_str()), (MachineSource::Remote, "web"));
}

#[test]
fn host_that_a_dying_machine_has_only_greeted_adopts_the_reports_of_another() {
    let [mut first, mut second] = [(); 2].map(|()| roster(Loaded::default()));
    let file = update(1, 1).file.clone();
    let live = vec![LiveRelease { file: file.clone(), version: Version(1) }];
    let (ticket, _) = join(&mut first, Vec::new());
    first.report(ticket, ToServer::Details(Details { live, disks: Vec::new(), zone: None })).unwrap();
    first.disconnect(ticket, MachineState::Stopped);
    let mut reports = first.last_reports(PEER).unwrap();
    reports.last_seen_ms -= 1000;

    let (ticket, digests) = connect(&mut second, hello(PEER, "web", 1)).unwrap();
    second.report(ticket, ToServer::Abilities(Abilities::own(false))).unwrap();
    synchronise(&mut second, ticket, &digests, Vec::new());
    second.disconnect(ticket, MachineState::Offline);
    assert_eq!(second.last_reports(PEER), None);
    assert_eq!(Machine::restore(second.machines()[&PEER].stored(), FileStates::default()).reported_ms, None);

    second.adopt_reports(PEER, reports.clone());
    assert_eq!(second.running(&file), [(Version(1), 1)].into());
    assert_eq!(second.machines()[&PEER].state, MachineState::Offline, "it has crashed since it was stopped");

    // Reading the same reports again does not undo what such a connection has said.
    second.entry(PEER).live.insert(file.clone(), [Version(2)].into());
    second.adopt_reports(PEER, reports);
    assert_eq!(second.running(&file), [(Version(2), 1)].into());
}

#[test]
fn machine_that_unpacks_before_its_turn_is_not_updating() {
    let (mut server, file) = (roster(Loaded::default()), update(1, 1));
    server.register(&file, true);
    let mut hello = hello(PEER, "web", 1);
    hello.info.deployments.push(key_of(&file).unwrap());
    let (ticket, digests) = connect(&mut server, hello).unwrap();
    synchronise(&mut server, ticket, &digests, vec![report(&file, Phase::Stored)]);

    let activity = row(&mut server, &file).facts.unwrap().activity;
    assert_eq!((activity.is_changing(), activity.describe().as_deref()), (false, Some("unpacking")));
}

#[test]
fn version_that_was_unhealthy_stays_failed_after_a_restart() {
    let name = NameKey::new(&"ci".parse().unwrap(), "site");
    let mut machine = Machine::unreported();
    machine.info.deployments.push(name);
    machine.unrecovered.insert(name, Version(2));
    let stored = serde_json::to_string(&machine.stored()).unwrap();
    let restored = Machine::restore(serde_json::from_str(&stored).unwrap(), FileStates::default());
    assert_eq!(restored.unrecovered, machine.unrecovered);
}

fn names(roster: &mut Roster) -> Vec<String> {
    roster.list().into_iter().map(|machine| machine.name).collect()
}

#[test]
fn machine_keeps_its_name_without_its_neighbours_after_a_restart_and_on_another_host() {
    for (port, name) in [(9201, "vm:9203"), (9203, "vm:9203#0101010101")] {
        let dir = tempfile::tempdir().unwrap();
        let (mut store, loaded) = Store::open(dir.path()).unwrap();
        let mut server = roster(loaded);
        let mut other = roster(Loaded::default());
        server.connect(hello(PEER, "vm", 9203), Some(Ipv4Addr::LOCALHOST.into()), Some(PEER)).unwrap();
        save(&mut server, &mut store);
        let shared = server.merge(&SharedRoster::new());
        other.merge(&shared);

        connect(&mut server, hello(PeerId([2; 32]), "vm", port)).unwrap();
        server.publish();
        server.forget(PeerId([2; 32]));
        assert_eq!(names(&mut server), [name]);
        other.merge(&server.merge(&shared));
        assert_eq!(names(&mut other), [name]);

        save(&mut server, &mut store);
        assert_eq!(member_names(dir.path()).unwrap(), [name, "vm"].map(|name| (name.to_owned(), PEER)));
        let mut server = roster(Store::open(dir.path()).unwrap().1);
        for (reported, expected) in [("vm", name), ("web", "web")] {
            connect(&mut server, hello(PEER, reported, 9203)).unwrap();
            assert_eq!(names(&mut server), [expected]);
        }
    }
}

#[test]
fn replacement_inherits_the_name_of_a_dead_machine() {
    let mut server = roster(Loaded::default());
    let ticket = join(&mut server, Vec::new()).0;
    server.disconnect(ticket, MachineState::Offline);
    connect(&mut server, hello(PeerId([2; 32]), "web", 1)).unwrap();
    assert_eq!(names(&mut server), ["web:1#0101010101", "web:1#0202020202"]);

    server.forget(PEER);
    assert_eq!(names(&mut server), ["web"]);
}

/// For the simulation.
impl Roster {
    pub(crate) fn index(&self) -> &VersionIndex {
        &self.index
    }

    pub(crate) fn take_index(&mut self) -> VersionIndex {
        std::mem::take(&mut self.index)
    }

    pub(crate) fn has_changed_files(&self) -> bool {
        self.files_changed
    }
}

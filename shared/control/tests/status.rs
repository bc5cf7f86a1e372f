//! The encoding and limits of the status protocol. The fuzz corpus doubles as its snapshot.
#![cfg(test)]

use std::fmt::Debug;
use std::fs;
use std::path::Path;

use grapevine_control::wire::ability::Abilities;
use grapevine_control::wire::deploy_report::{Activity, Content, Definition, DeploymentReport, Health};
use grapevine_control::wire::deploy_status::{Details, Disk, LiveRelease};
use grapevine_control::wire::prefetch::{MAX_UPLOADS, Upload};
use grapevine_control::wire::service::{Membership, Presence};
use grapevine_control::wire::set::Tie;
use grapevine_control::wire::slot::{
    Cause, Change, Grant, Made, Maintenance, NameReport, Outage, Proof, ServiceReport, SlotReport,
};
use grapevine_control::wire::status_message::{MAX_POLICY_BYTES, ToMachine, ToServer};
use grapevine_control::wire::trial::{self, Candidate, Failure, Offer, Order, RolloutEnd, TrialReport};
use grapevine_control::wire::turn::{Claim, HoldMark, Need, PolicyRecord, TurnOrder};
use grapevine_control::wire::urgency::Urgent;
use grapevine_control::wire::vitals::{Check, MAX_ERROR_BYTES, Vitals};
use shared::hybrid_clock::Stamp;
use shared::ids::{FileId, PeerId, Version};
use shared::wire::fleet::MachineCondition;
use shared::wire::status::{
    Arrival, DigestKey, FileReport, Hello, MAX_DEPLOYMENTS, MAX_FRAME_BYTES, MAX_ITEMS, MAX_NAME_BYTES, MAX_TEXT_BYTES,
    MachineInfo, Message, NameKey, Phase, Progress, Rejections, Revision, StatusError, paginate,
};
use shared::wire::update::FileUpdate;

const PEER: PeerId = PeerId([7; 32]);

/// Asserts that a file of the corpus equals `input`. Delete a stale file to have it written again.
fn check(name: &str, input: &[u8]) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../fuzz/corpus/status").join(name);
    if !path.exists() {
        fs::write(&path, input).unwrap();
        panic!("wrote {}; commit it", path.display());
    }
    assert!(fs::read(&path).unwrap() == input, "the encoding differs from {}", path.display());
}

fn info() -> MachineInfo {
    MachineInfo {
        name: "web-1".to_owned(),
        version: "0.2.0".to_owned(),
        addr: "192.0.2.1:9001".parse().unwrap(),
        ephemeral: false,
        stores_content: true,
        patterns: Some(vec!["*.conf".to_owned()]),
        download_limit: Some(1000),
        free_bytes: Some(2000),
        neighbours: vec![PEER],
        conditions: vec![MachineCondition { name: "peer_alone".to_owned(), detail: "no neighbour".to_owned() }],
        rejections: Some(rejections(4)),
        deployments: vec![NameKey::new(&"ci".parse().unwrap(), "web/nginx")],
    }
}

fn rejections(reason_bytes: usize) -> Rejections {
    Rejections { count: 3, sender: Some((PEER, "192.0.2.2:9001".parse().unwrap())), reason: "r".repeat(reason_bytes) }
}

/// A report in which every number has its longest encoding.
fn file(sources: usize, error_bytes: usize) -> FileReport {
    let (stored_after_ms, done_after_ms) = (Some(u32::MAX - 1), Some(u32::MAX));
    FileReport {
        file: "f".parse().unwrap(),
        revision: Revision { version: Version::MAX, content: [3; 8] },
        phase: Phase::ExportFailed,
        arrival: Some(Arrival {
            age_ms: u64::MAX,
            from: Some(PEER),
            hops: Some(u16::MAX),
            stored_after_ms,
            done_after_ms,
        }),
        progress: Some(Progress { held_bytes: u64::MAX - 1, bytes_per_second: u64::MAX, sources: vec![PEER; sources] }),
        error: Some("e".repeat(error_bytes)),
    }
}

fn details(releases: usize, disks: usize) -> ToServer {
    let release = LiveRelease { file: "f".repeat(FileId::MAX_BYTES).parse().unwrap(), version: Version(1 << 52) };
    let disk = Disk { directory: "d".repeat(MAX_NAME_BYTES), free_bytes: u64::MAX, size_bytes: u64::MAX };
    ToServer::Details(Details { live: vec![release; releases], disks: vec![disk; disks], zone: None })
}

fn failed_trial(reason: String) -> ToServer {
    let progress = trial::Progress::Failed(Failure { is_reverted: true, expired: Some(1), reason });
    ToServer::Trial(TrialReport { file: "f".parse().unwrap(), rollout: 7, progress })
}

fn policy(proof: String) -> PolicyRecord {
    PolicyRecord { at_ms: 4, file: "f".parse().unwrap(), policy: "null".to_owned(), proof }
}

fn unhealthy(reason: String) -> DeploymentReport {
    DeploymentReport {
        name: info().deployments[0],
        runs: Some(Content { file: "f".parse().unwrap(), version: Version(2), rollout: Some(7) }),
        activity: Activity::Reverting,
        health: Health::Unhealthy(reason),
        drift: Some("1 file".to_owned()),
        claim: Claim { number: 5, need: Need::Failed(Version(2)), budget_ms: 9000 },
        hold: HoldMark { at_ms: 3, is_held: true },
        policy: Some(policy("AA==".to_owned()).into()),
        awaited: Some("o/u".to_owned()),
        definitions: vec![Definition::new("o/n", "/p", "n.toml")],
        memberships: vec![Membership {
            group: info().deployments[0],
            service: Some("shop".to_owned()),
            policy: Some("{}".to_owned()),
            presence: Presence::Leaving,
            after: info().deployments,
            omitted: vec!["o/m".to_owned()],
            is_drained: true,
        }],
        warnings: vec!["old".to_owned()],
    }
}

fn upload() -> Upload {
    let update = FileUpdate::injected("f".parse().unwrap(), Version(2), Stamp(3), PEER);
    Upload { number: 1, update, readers: "a=b".parse().ok() }
}

fn offer(update: FileUpdate) -> ToMachine {
    let candidate = Candidate { rollout: 7, base: Version(1), update };
    let order = Order::Try { attempt: 1, is_confirmed: false };
    ToMachine::Offer(Box::new(Offer { candidate, order, remaining_ms: 9000, soak_ms: 2000 }))
}

/// Checks one message of each kind, in order, against the corpus.
fn check_all<M: Message + PartialEq + Debug>(direction: &str, messages: Vec<M>) {
    assert_eq!(messages.len(), usize::from(M::KINDS));
    for (kind, message) in (0..).zip(messages) {
        let frame = message.encode().unwrap();
        check(&format!("{direction}-{kind}"), &frame);
        assert_eq!(M::decode(&[&frame[..], b"later fields"].concat()), Ok(Some(message)));
        assert!(M::decode(&frame[..frame.len() - 1]).is_err());
    }
    for kind in M::KINDS..128 {
        assert_eq!(M::decode(&[kind, 1, 2]), Ok(None));
    }
    assert!(M::decode(&[128, 1, 2]).is_err());
}

const CHANGE: Change = Change { version: Version(2), cause: Cause::Undo(7), settings: Some(3) };

fn service() -> ServiceReport {
    let made = Some(Made { change: CHANGE, proof: Proof::Soaked });
    let vitals = Some(Vitals { check: Check::Failed, error: Some("refused".to_owned()), ..Vitals::default() });
    let names = vec![NameReport {
        wants: Some(CHANGE),
        after: vec![0],
        made,
        vitals,
        ..NameReport::new(info().deployments[0])
    }];
    let declared = vec!["shop".to_owned()];
    ServiceReport {
        drain: HoldMark::default(),
        maintenance: Maintenance::Drained,
        drain_failure: None,
        declared,
        names,
        slot: Some(4),
        request: Some(5),
        is_retry: true,
        outage: Some(Outage::Failed),
    }
}

#[test]
fn corpus_has_every_message_to_a_server() {
    let live = vec![LiveRelease { file: "f".parse().unwrap(), version: Version::MAX }];
    let disks = vec![Disk { directory: "data".to_owned(), free_bytes: 1, size_bytes: 2 }];
    let messages = vec![
        ToServer::Hello(Hello { cluster: "prod".parse().unwrap(), peer: PEER, incarnation: 9, info: info() }),
        ToServer::Info(info()),
        ToServer::Files(vec![file(1, 4)]),
        ToServer::Synced { buckets: 5 },
        ToServer::Heartbeat,
        ToServer::Goodbye,
        ToServer::Details(Details { live, disks, zone: "eu-1".parse().ok() }),
        ToServer::Join { canary_for: info().deployments },
        failed_trial("late".to_owned()),
        ToServer::Deployment(unhealthy("down".to_owned())),
        ToServer::Abilities(postcard::from_bytes(&[0b1111]).unwrap()),
        ToServer::Slots(SlotReport { serial: 9, services: vec![service()], unread: info().deployments }),
    ];
    check_all("report", messages);
}

#[test]
fn corpus_has_every_message_to_a_machine() {
    let FileReport { file, revision, phase, .. } = file(1, 4);
    let ToMachine::Offer(admitted) = offer(upload().update) else { unreachable!() };
    let messages = vec![
        ToMachine::Welcome { server: PEER },
        ToMachine::Sync([(DigestKey::new(&file, revision), phase)].into_iter().collect()),
        ToMachine::Refused { reason: "full".to_owned() },
        ToMachine::Retry { file: file.clone(), revision },
        offer(upload().update),
        ToMachine::End(RolloutEnd { file, rollout: 7, has_moved_on: true }),
        ToMachine::Uploads(vec![upload()]),
        ToMachine::Turn(TurnOrder { name: info().deployments[0], delay_ms: Some(300), granted: 5 }),
        ToMachine::Hold(HoldMark { at_ms: 3, is_held: true }),
        ToMachine::Policy(info().deployments[0], policy("AA==".to_owned()).into()),
        ToMachine::Unsettled(info().deployments[0], true),
        ToMachine::Grant(Grant { request: 5, serial: 9, names: info().deployments, soak_ms: Some(300) }),
        ToMachine::Admission(admitted.clone()),
        ToMachine::Settled(info().deployments[0], CHANGE),
        ToMachine::SetOffer { offer: admitted, has_slot: true, set: info().deployments },
        ToMachine::Ties(
            info().deployments[0],
            Version(2),
            vec![Tie { name: info().deployments[0], file: "key".parse().unwrap(), version: Version(3) }],
        ),
        ToMachine::Restart("shop".to_owned(), 7),
        ToMachine::Drain(HoldMark { at_ms: 9, is_held: true }),
        ToMachine::Urgent(Urgent::Version(info().deployments[0], Version(2))),
    ];
    check_all("server", messages);
}

#[test]
fn peer_states_every_ability_that_a_server_of_0_7_0_requires() {
    let bits = [false, true].map(|exports| postcard::to_vec(&Abilities::own(exports)).unwrap());
    assert_eq!(bits, [[0b111_1011], [0b111_1111]]);
}

fn assert_oversized<M: Message + Debug>(message: &M) {
    let decoded = M::decode(&postcard::to_vec(message).unwrap());
    assert!(matches!(decoded, Err(StatusError::Limit { .. })), "{decoded:?}");
}

#[test]
fn oversized_fields_are_rejected() {
    let long_text = || "t".repeat(MAX_TEXT_BYTES + 1);
    assert_oversized(&ToServer::Info(MachineInfo { name: "n".repeat(MAX_NAME_BYTES + 1), ..info() }));
    assert_oversized(&ToServer::Info(MachineInfo { neighbours: vec![PEER; MAX_ITEMS + 1], ..info() }));
    assert_oversized(&ToServer::Info(MachineInfo { rejections: Some(rejections(MAX_TEXT_BYTES + 1)), ..info() }));
    assert_oversized(&ToServer::Files(vec![file(MAX_ITEMS + 1, 0)]));
    assert_oversized(&ToServer::Files(vec![file(0, MAX_TEXT_BYTES + 1)]));
    assert_oversized(&details(MAX_DEPLOYMENTS + 1, 0));
    assert_oversized(&details(0, MAX_ITEMS + 1));
    assert_oversized(&ToServer::Join { canary_for: info().deployments.repeat(MAX_DEPLOYMENTS + 1) });
    assert_oversized(&failed_trial(long_text()));
    assert_oversized(&ToServer::Deployment(unhealthy(long_text())));
    let long_policy = Box::new(policy("A".repeat(MAX_POLICY_BYTES)));
    assert_oversized(&ToMachine::Policy(info().deployments[0], long_policy.clone()));
    assert_oversized(&ToServer::Deployment(DeploymentReport { policy: Some(long_policy), ..unhealthy(String::new()) }));
    assert_oversized(&offer(FileUpdate { name: long_text(), ..upload().update }));
    assert_oversized(&ToMachine::Uploads(vec![upload(); MAX_UPLOADS + 1]));
    assert_oversized(&ToMachine::Refused { reason: long_text() });
}

#[test]
fn largest_details_fit_in_a_frame() {
    assert!(details(MAX_DEPLOYMENTS, MAX_ITEMS).encode().unwrap().len() <= MAX_FRAME_BYTES);
}

#[test]
fn pages_fit_in_frames_and_lose_nothing() {
    for report in [file(0, 0), file(MAX_ITEMS, MAX_TEXT_BYTES)] {
        let mut count = 0;
        for page in paginate(vec![report; 2000]) {
            count += page.len();
            assert!(ToServer::Files(page).encode().unwrap().len() <= MAX_FRAME_BYTES);
        }
        assert_eq!(count, 2000);
    }
}

#[test]
fn slots_of_the_most_services_with_the_longest_names_fit_in_a_frame() {
    let now_ms = 1 << 42;
    let version = Version(1 << 20);
    let change = Change { version, cause: Cause::Undo(now_ms), settings: Some(u64::MAX) };
    let made = Some(Made { change, proof: Proof::None });
    let name = NameReport {
        live: Some(version),
        wants: Some(change),
        made,
        rejected: Some(version),
        vitals: Some(Vitals { error: Some("e".repeat(MAX_ERROR_BYTES)), ..Vitals::default() }),
        ..service().names.remove(0)
    };
    let declared = vec!["s".repeat(shared::wire::status::MAX_NAME_BYTES)];
    let service = ServiceReport { declared, names: vec![name], slot: Some(now_ms), request: Some(now_ms), ..service() };

    let report = |count| SlotReport { serial: now_ms, services: vec![service.clone(); count], unread: Vec::new() };
    assert!(ToServer::Slots(report(MAX_DEPLOYMENTS).fitted()).encode().unwrap().len() <= MAX_FRAME_BYTES);
    assert_eq!(report(100).fitted(), report(100));
}

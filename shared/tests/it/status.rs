//! The encoding and limits of the status protocol. The fuzz corpus doubles as its snapshot.

use shared::hybrid_clock::Stamp;
use shared::ids::{PeerId, Version};
use shared::wire::deploy_status::{DeployReport, DeployRequest, Details, Disk, Extended, LiveRelease};
use shared::wire::fleet::MachineCondition;
use shared::wire::prefetch::{Upload, Uploads};
use shared::wire::status::{
    Arrival, DigestKey, FileReport, Hello, MAX_FRAME_BYTES, MAX_ITEMS, MAX_NAME_BYTES, MAX_TEXT_BYTES, MachineInfo,
    Message, NameKey, Phase, Progress, Rejections, Report, Revision, ServerMessage, StatusError, pages,
};
use shared::wire::trial::{self, Candidate, Failure, Order, TrialReport, TrialRequest};
use shared::wire::update::FileUpdate;

use crate::corpus::check;

const PEER: PeerId = PeerId([7; 32]);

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

fn check_all<M: Message + PartialEq + std::fmt::Debug>(direction: &str, messages: Vec<M>) {
    assert_eq!(messages.len(), usize::from(M::KINDS));
    for message in messages {
        let frame = message.encode().unwrap();
        check("status", &format!("{direction}-{}", frame[0]), &frame);
        assert_eq!(M::decode(&[&frame[..], b"later fields"].concat()), Ok(Some(message)));
        assert!(M::decode(&frame[..frame.len() - 1]).is_err());
    }
    assert_eq!(M::decode(&[M::KINDS, 1, 2]), Ok(None));
}

#[test]
fn corpus_has_every_status_message() {
    let hello = Report::Hello(Hello { cluster: "prod".parse().unwrap(), peer: PEER, incarnation: 9, info: info() });
    let file = file(1, 4);
    let revision = file.revision;
    let synced = Report::Synced { buckets: 5 };
    let digests = [(DigestKey::new(&file.file, file.revision), file.phase)].into_iter().collect();
    let files = Report::Files(vec![file]);
    let released = [hello, Report::Info(info()), files, synced, Report::Heartbeat, Report::Goodbye];
    let live = vec![LiveRelease { file: "f".parse().unwrap(), version: revision.version }];
    let disks = vec![Disk { directory: "data".to_owned(), free_bytes: 1, size_bytes: 2 }];
    let progress = trial::Progress::Failed(Failure { is_reverted: true, expired: Some(1), reason: "late".to_owned() });
    let join = TrialReport::Join { canary_for: info().deployments };
    let trials = [join, TrialReport::Trial { file: "f".parse().unwrap(), rollout: 7, progress }];
    let details = DeployReport::Details(Details { live, disks, zone: "eu-1".parse().ok() });
    check_all("report", extended(extended(released, [details]), trials));
    let refused = ServerMessage::Refused { reason: "full".to_owned() };
    let released = [ServerMessage::Welcome { server: PEER }, ServerMessage::Sync(digests), refused];
    let update = FileUpdate::injected("f".parse().unwrap(), Version(2), Stamp(3), PEER);
    let retry = DeployRequest::Retry { file: update.file.clone(), revision };
    let end = TrialRequest::End { file: update.file.clone(), rollout: 7, has_moved_on: true };
    let uploads = Uploads::InProgress(vec![Upload { number: 1, update: update.clone(), readers: "a=b".parse().ok() }]);
    let candidate = Box::new(Candidate { rollout: 7, base: Version(1), update });
    let order = Order::Try { attempt: 1, is_confirmed: false };
    let offer = TrialRequest::Offer { candidate, order, remaining_ms: 9000, soak_ms: 2000 };
    check_all("server", extended(extended(extended(released, [retry]), [offer, end]), [uploads]));
}

fn extended<R, A>(released: impl IntoIterator<Item = R>, added: impl IntoIterator<Item = A>) -> Vec<Extended<R, A>> {
    released.into_iter().map(Extended::Released).chain(added.into_iter().map(Extended::Added)).collect()
}

#[test]
fn oversized_fields_are_rejected() {
    let reports = [
        Report::Info(MachineInfo { name: "n".repeat(MAX_NAME_BYTES + 1), ..info() }),
        Report::Info(MachineInfo { neighbours: vec![PEER; MAX_ITEMS + 1], ..info() }),
        Report::Info(MachineInfo { rejections: Some(rejections(MAX_TEXT_BYTES + 1)), ..info() }),
        Report::Files(vec![file(MAX_ITEMS + 1, 0)]),
        Report::Files(vec![file(0, MAX_TEXT_BYTES + 1)]),
    ];
    for report in reports {
        let decoded = Report::decode(&postcard::to_stdvec(&report).unwrap());
        assert!(matches!(decoded, Err(StatusError::Limit { .. })), "{decoded:?}");
    }
}

#[test]
fn pages_fit_in_frames_and_lose_nothing() {
    for report in [file(0, 0), file(MAX_ITEMS, MAX_TEXT_BYTES)] {
        let mut count = 0;
        for page in pages(vec![report; 2000]) {
            assert!(page.encode().unwrap().len() <= MAX_FRAME_BYTES);
            let Report::Files(files) = page else { panic!("{page:?}") };
            count += files.len();
        }
        assert_eq!(count, 2000);
    }
}

//! Invalid status reports from a cluster member.

use grapevine_base::identity::Key;
use grapevine_control::wire::readiness::ReadyOut;
use grapevine_fleet::link::Link;
use grapevine_net::connection::Connection;
use grapevine_net::dial::Resolver;
use grapevine_net::pki::Cluster;
use grapevine_net::pki::certificates::LeafKind;
use grapevine_testbed::fleet::Fleet;
use shared::ids::{ClusterName, PeerId};
use shared::wire::fleet::MachineState;
use shared::wire::status::{FIRST_BYTE, Hello, MAX_FRAME_BYTES, MachineInfo, Message as _, Report, ServerMessage};

fn hello(peer: PeerId, incarnation: u64) -> Report {
    let info = MachineInfo {
        name: "scripted".to_owned(),
        version: "1".to_owned(),
        addr: ([127, 0, 0, 1], 0).into(),
        ephemeral: false,
        stores_content: true,
        patterns: None,
        download_limit: None,
        free_bytes: None,
        neighbours: Vec::new(),
        conditions: Vec::new(),
        rejections: None,
        deployments: Vec::new(),
    };
    Report::Hello(Hello { cluster: ClusterName::default(), peer, incarnation, info })
}

fn length_prefix(length: usize) -> Vec<u8> {
    u32::try_from(length).unwrap().to_be_bytes().to_vec()
}

fn frame(body: &[u8]) -> Vec<u8> {
    [&length_prefix(body.len()), body].concat()
}

#[tokio::test(flavor = "multi_thread")]
async fn malformed_oversized_and_impersonating_reports_are_refused_and_counted() {
    let fleet = Fleet::cluster(0, &[]);
    // With the victim offline, only authentication stands between the member and the victim's entry.
    fleet.peers(1).await[0].kill();
    let victim = fleet.wait_for_machine("web-01", MachineState::Offline).await;
    let (dir, server) = (fleet.enrol(&[]), fleet.server.addr.parse().unwrap());
    let key = Key::of(dir.path(), false).unwrap();
    let credentials = Cluster::of(dir.path()).unwrap().unwrap().credentials(&key, LeafKind::Peer).unwrap();

    let invalid = [
        (frame(&[0, 0xff]), "malformed"),
        (length_prefix(MAX_FRAME_BYTES + 1), "exceeds the limit"),
        (frame(&Report::Heartbeat.encode().unwrap()), "out of sequence"),
        (frame(&hello(victim.id, 1).encode().unwrap()), "certificate"),
    ];
    for (count, (bytes, reason)) in (1..).zip(invalid) {
        let mut connection = Connection::dial(&server, &Resolver::System, &credentials).await.unwrap();
        connection.write_all(&[vec![FIRST_BYTE], bytes].concat()).await.unwrap();
        let line = fleet.server.process().wait_for_log(format!("({count} so far)"));
        assert!(line.contains(reason), "{line}");
        assert_eq!(fleet.get::<ReadyOut>("/ready").await.refused_reports, count);
    }

    let (mut link, _) = Link::dial(&server, &credentials).await.unwrap();
    link.send(&hello(key.peer(), 1)).await.unwrap();
    assert!(matches!(link.receive().await.unwrap(), ServerMessage::Sync(_)), "a valid report must be accepted");
    let (mut clone, _) = Link::dial(&server, &credentials).await.unwrap();
    clone.send(&hello(key.peer(), 2)).await.unwrap();
    assert!(
        matches!(clone.receive().await.unwrap(), ServerMessage::Refused { reason } if reason.contains("same identity"))
    );
    assert_eq!(fleet.wait_for_machine("scripted", MachineState::Online).await.id, key.peer());
    assert_eq!(fleet.wait_for_machine("web-01", MachineState::Offline).await.last_seen, victim.last_seen);
}

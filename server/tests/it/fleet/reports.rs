//! Status reports that a server refuses.

use grapevine_base::identity::Key;
use grapevine_control::wire::readiness::ReadyOut;
use grapevine_control::wire::status_message::{ToMachine, ToServer};
use grapevine_net::connection::Connection;
use grapevine_net::dial::Resolver;
use grapevine_net::pki::Cluster;
use grapevine_net::pki::certificates::LeafKind;
use grapevine_net::pki::credentials::Credentials;
use grapevine_p2p::peer::status::dial_server;
use grapevine_testbed::client::Workspace;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::wait::eventually;
use shared::ids::{ClusterName, PeerId};
use shared::wire::fleet::MachineState;
use shared::wire::status::{FIRST_BYTE, Hello, MAX_FRAME_BYTES, MachineInfo, Message as _};
use tempfile::TempDir;

fn hello(peer: PeerId, incarnation: u64) -> ToServer {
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
    ToServer::Hello(Hello { cluster: ClusterName::default(), peer, incarnation, info })
}

/// Returns a cluster member that has yet to start: its directory, ID and credentials.
fn member(fleet: &Fleet) -> (TempDir, PeerId, Credentials) {
    let dir = fleet.enrol(&[]);
    let key = Key::of(dir.path(), false).unwrap();
    let credentials = Cluster::of(dir.path()).unwrap().unwrap().credentials(&key, LeafKind::Peer).unwrap();
    (dir, key.peer(), credentials)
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
    let (_dir, id, credentials) = member(&fleet);
    let server = fleet.server.addr.parse().unwrap();

    let invalid = [
        (frame(&[0, 0xff]), "malformed"),
        (length_prefix(MAX_FRAME_BYTES + 1), "exceeds the limit"),
        (frame(&ToServer::Heartbeat.encode().unwrap()), "out of sequence"),
        (frame(&hello(victim.id, 1).encode().unwrap()), "certificate"),
    ];
    for (count, (bytes, reason)) in (1..).zip(invalid) {
        let mut connection = Connection::dial(&server, &Resolver::System, &credentials).await.unwrap();
        connection.write_all(&[vec![FIRST_BYTE], bytes].concat()).await.unwrap();
        let line = fleet.server.process().wait_for_log(format!("({count} so far)"));
        assert!(line.contains(reason), "{line}");
        assert_eq!(fleet.get::<ReadyOut>("/ready").await.refused_reports, count);
    }

    let (mut link, _) = dial_server(&server, &credentials).await.unwrap();
    link.send(&hello(id, 1)).await.unwrap();
    assert!(matches!(link.receive().await.unwrap(), ToMachine::Sync(_)), "a valid report must be accepted");
    let (mut clone, _) = dial_server(&server, &credentials).await.unwrap();
    clone.send(&hello(id, 2)).await.unwrap();
    assert!(
        matches!(clone.receive().await.unwrap(), ToMachine::Refused { reason } if reason.contains("same identity"))
    );
    assert_eq!(fleet.wait_for_machine("scripted", MachineState::Online).await.id, id);
    assert_eq!(fleet.wait_for_machine("web-01", MachineState::Offline).await.last_seen, victim.last_seen);
}

#[tokio::test(flavor = "multi_thread")]
async fn old_peer_is_told_to_upgrade_and_no_wait_counts_it_as_done() {
    const NOTICE: &str = "runs Grapevine 0.6.0, and the server needs 0.7.0 or later; upgrade it";
    let fleet = Fleet::cluster(1, &[]);
    let workspace = Workspace::new(&fleet);
    let (_dir, id, credentials) = member(&fleet);
    let ToServer::Hello(mut old) = hello(id, 1) else { unreachable!() };
    old.info.version = "0.6.0".to_owned();

    for _retry in 0..2 {
        let (mut link, _) = dial_server(&fleet.server.addr.parse().unwrap(), &credentials).await.unwrap();
        link.send(&ToServer::Hello(old.clone())).await.unwrap();
        assert!(matches!(link.receive().await.unwrap(), ToMachine::Refused { reason } if reason.ends_with(NOTICE)));
    }
    fleet.server.process().wait_for_log(NOTICE);
    assert!(workspace.run("machines").contains("legacy: upgrade it"));

    workspace.write("app", "content");
    workspace.run("push app --wait 1m --accept-legacy");
    workspace.run("status --accept-legacy");
    workspace.expect(1, "status");
    let waited = workspace.expect(3, "status app --wait 1s");
    assert!(waited.stdout.contains("1 of 2 machines done, 1 legacy") && waited.stdout.contains(NOTICE), "{waited:?}");
    assert!(waited.stderr.contains(&format!("which {NOTICE}")), "{waited:?}");
    assert_eq!(fleet.server.process().count(NOTICE), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn machine_that_has_never_reported_is_not_called_too_old() {
    let fleet = Fleet::cluster(0, &[]);
    let workspace = Workspace::new(&fleet);
    let (_dir, id, _credentials) = member(&fleet);
    eventually("the machine is listed", async || workspace.run("machines --json").contains(&id.to_string())).await;

    for order in ["hold", "drain"] {
        workspace.refuses(&format!("machines {order} {id}"), "has never reported; start its peer");
    }
}

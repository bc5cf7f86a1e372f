//! Peers detect damage to their stored records and fetch them again.

use std::fs;

use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::node::Node;
use grapevine_testbed::process::{applied, grapevine};
use rusqlite::Connection;
use shared::wire::fleet::RolloutState::Done;

/// Flips one bit of a stored file name.
fn damage(peer: &Node) {
    let db = Connection::open(peer.dir().join("peer.sqlite")).unwrap();
    let flip = "UPDATE catalogue SET body = replace(body, 'nginx.', 'oginx.') WHERE body LIKE '%nginx.%'";
    assert_eq!(db.execute(flip, []), Ok(1));
}

fn assert_fsck(peer: &Node, flags: &[&str], status: i32, text: &str) {
    let (code, output, _) = grapevine(&[&["fsck", "--data-dir", peer.dir().to_str().unwrap()], flags].concat());
    assert!(code == status && output.contains(text), "{code}: {output}");
}

#[tokio::test]
async fn damaged_record_is_reported_dropped_and_fetched_again() {
    for start in [Fleet::open, Fleet::cluster] {
        let (mut fleet, export) = (start(0, &[]), tempfile::tempdir().unwrap());
        let mut peer = fleet.peer("web", &["--export", export.path().to_str().unwrap()]);
        let (file, other) = (fleet.upload("nginx.conf", b"one").await, fleet.upload("other.conf", b"two").await);
        fleet.wait_for_states(&file, &[("web", Done)]).await;
        fleet.wait_for_states(&other, &[("web", Done)]).await;
        peer.stop();
        fleet.server.stop();
        damage(&peer);
        assert_fsck(&peer, &[], 1, "peer.sqlite: 1 damaged record");

        peer.restart();
        peer.process().wait_for_log("dropped 1 damaged record");
        peer.stop();
        assert_fsck(&peer, &[], 0, "0 problems found");
        assert_eq!(fs::read(export.path().join("alice/nginx.conf")).unwrap(), b"one");
        assert!(!export.path().join("alice/oginx.conf").exists());

        fleet.server.restart();
        peer.restart();
        peer.process().wait_for_log(applied(file.id.as_str()));
        assert_eq!(peer.process().count(applied(other.id.as_str())), 0, "intact records are kept");
        peer.stop();
        damage(&peer);
        assert_fsck(&peer, &["--repair"], 0, "1 repaired");
        assert_fsck(&peer, &[], 0, "0 problems found");
    }
}

//! Data directories and peers from before release 0.1.0.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;

use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::node::Node;
use grapevine_testbed::wait::TIMEOUT;
use reqwest::Method;
use rusqlite::Connection;
use shared::ids::PeerId;
use shared::wire::fleet::RolloutState;
use shared::wire::queue::FileEvent;
use shared::wire::rest::FileOut;
use shared::wire::update::FileUpdate;

const SCHEMA_0: &str = include_str!("catalogues/0.sql");
/// The file `a.txt` of that catalogue, whose versions are `one` and `two`.
const FILE: &str = "/files/01a22169-b558-7066-ba35-05f2529066e3";

/// Stops the server and gives it an early build's catalogue. Returns the updates that the early build published.
fn install_catalogue(server: &mut Node) -> Vec<FileUpdate> {
    server.stop();
    fs::remove_file(server.dir().join("grapevine.db")).unwrap();
    for content in ["one", "two", "shared"] {
        let name = blake3::hash(content.as_bytes()).to_hex();
        fs::write(server.dir().join("contents").join(name.as_str()), content).unwrap();
    }
    let catalogue = catalogue(server.dir());
    catalogue.execute_batch(SCHEMA_0).unwrap();
    let mut take = catalogue.prepare("DELETE FROM outbox RETURNING event").unwrap();
    let events = take.query_map([], |row| row.get::<_, String>(0)).unwrap();
    events.filter_map(|event| FileEvent::read(event.unwrap().as_bytes()).unwrap().to_update()).collect()
}

fn catalogue(dir: &Path) -> Connection {
    Connection::open(dir.join("grapevine.db")).unwrap()
}

/// Stores `updates` in a stopped peer, with an origin ID that wins every tie.
fn install_updates(peer: &Node, mut updates: Vec<FileUpdate>) {
    let state = Connection::open(peer.dir().join("peer.sqlite")).unwrap();
    updates.sort_by_key(|update| update.version);
    for update in updates {
        let update = FileUpdate { origin: PeerId([0xff; 32]), ..update };
        let row = [update.file.as_str(), &serde_json::to_string(&update).unwrap()];
        state.execute("INSERT OR REPLACE INTO catalogue (file, body) VALUES (?1, ?2)", row).unwrap();
    }
}

async fn downloadable_versions(fleet: &Fleet, file: &FileOut) -> Vec<u64> {
    let mut versions = Vec::new();
    for version in 1..=file.version {
        let response = fleet.request(Method::GET, &format!("{FILE}?version={version}")).send().await.unwrap();
        versions.extend(response.status().is_success().then_some(version));
    }
    versions
}

#[tokio::test]
async fn inherited_versions_are_pruned_only_on_request() {
    let mut fleet = Fleet::open(0, &[]);
    install_catalogue(&mut fleet.server);
    fleet.server.restart();
    let mut file: FileOut = fleet.get(&format!("{FILE}/meta")).await;
    for version in 3..=14 {
        file = fleet.replace(&file, &[version]).await;
        if version == 5 {
            fleet.server.kill();
            fleet.server.restart();
        }
    }
    assert_eq!(downloadable_versions(&fleet, &file).await, (1..=2).chain(5..=14).collect::<Vec<_>>());
    fleet.server.stop();
    fleet.server.restart_with(&["--keep-versions", "10"]);
    file = fleet.replace(&file, b"last").await;
    assert_eq!(downloadable_versions(&fleet, &file).await, (6..=15).collect::<Vec<_>>());
}

#[test]
fn both_ends_learn_of_a_protocol_version_mismatch() {
    const MISMATCH: &str = "peer protocol version 2.0 is incompatible with 2.";
    let peer = Node::peer(tempfile::tempdir().unwrap(), "web", &[]);
    // A bridge's hello in protocol 2.0: kind, version, cluster, ID, no address, purpose, not durable.
    let hello = [&[0, 2, 0, 9][..], b"grapevine", &[32], &[7; 32], &[0, 1, 0]].concat();
    let mut stream = TcpStream::connect(&peer.addr).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.write_all(&[&u32::try_from(hello.len()).unwrap().to_be_bytes(), &hello[..]].concat()).unwrap();
    let mut response = Vec::new();
    stream.read_to_end(&mut response).unwrap();
    assert!(String::from_utf8_lossy(&response).contains(MISMATCH), "{response:?}");
    peer.process().wait_for_log(MISMATCH);
}

mod slow {
    use super::*;

    #[tokio::test]
    async fn inherited_files_reach_peers_whatever_the_former_origin() {
        for was_migrated in [false, true] {
            let mut fleet = Fleet::open(0, &[]);
            let export = tempfile::tempdir().unwrap();
            let mut peer = fleet.peer("web", &["--export", export.path().to_str().unwrap()]);
            peer.stop();
            install_updates(&peer, install_catalogue(&mut fleet.server));
            if was_migrated {
                // Without the former origin, the server migrates as 0.1.0 did: new manifests, unchanged timestamps.
                catalogue(fleet.server.dir()).execute("UPDATE meta SET key = 'hidden' WHERE key = 'node'", []).unwrap();
                fleet.server.restart();
                fleet.server.process().wait_for_log("built manifests for existing blobs");
                fleet.server.stop();
                catalogue(fleet.server.dir()).execute("UPDATE meta SET key = 'node' WHERE key = 'hidden'", []).unwrap();
            }
            fleet.server.restart();
            peer.restart();
            let file: FileOut = fleet.get(&format!("{FILE}/meta")).await;
            fleet.wait_for_states(&file, &[("web", RolloutState::Done)]).await;
            assert_eq!(fs::read_to_string(export.path().join("alice/a.txt")).unwrap(), "two");
        }
    }
}

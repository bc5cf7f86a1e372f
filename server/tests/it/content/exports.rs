//! The `--export` directory and the `--on-held` hook.

use std::fs;

use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::node::Node;
use grapevine_testbed::process::{Process, write_script};
use grapevine_testbed::wait::{eventually, wait_for_content};
use shared::wire::event::PeerState;
use shared::wire::rest::{FileOut, TopologyOut};
use tempfile::TempDir;

/// Starts an exporting peer and returns it with its export directory.
async fn exporting(fleet: &Fleet) -> (Node, TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let peer = Node::join(&[fleet.origin_port().await], &["--export", dir.path().to_str().unwrap()]);
    (peer, dir)
}

#[tokio::test(flavor = "multi_thread")]
async fn export_tracks_versions_and_preserves_local_edits() {
    let fleet = Fleet::open(0, &[]);
    let (_peer, dir) = exporting(&fleet).await;
    let path = dir.path().join("alice/a");
    let file = fleet.upload("a", b"one").await;
    wait_for_content(&path, b"one").await;
    fleet.put(&file.id, 1, "a", b"two").await;
    wait_for_content(&path, b"two").await;
    fs::write(&path, b"a person's").unwrap();
    fleet.put(&file.id, 2, "a", b"three").await;
    wait_for_content(&path, b"three").await;
    wait_for_content(&dir.path().join("alice/a.mine"), b"a person's").await;
    fleet.delete(&file.id, 3).await;
    eventually("the deleted file leaves the export directory", async || !path.exists()).await;
    wait_for_content(&dir.path().join("alice/a.mine"), b"a person's").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_file_is_exported_once_with_several_local_peers() {
    let dir = tempfile::tempdir().unwrap();
    let fleet = Fleet::open(3, &["--export", dir.path().to_str().unwrap()]);
    let bytes = b"the same".to_vec();
    for name in ["a", "b"] {
        fleet.upload(name, &bytes).await;
        wait_for_content(&dir.path().join("alice").join(name), &bytes).await;
    }
    // A rejoining peer that still holds the old version must not export it.
    let file = fleet.upload("c", b"one").await;
    super::wait_for_replicas(&fleet, 3, &file.id).await;
    let topology: TopologyOut = fleet.get("/topology").await;
    let peer = topology.peers.into_iter().find(|peer| peer.state == PeerState::Up).unwrap().id;
    fleet.act(&peer, "kill").await;
    fleet.put(&file.id, 1, "a", b"two").await;
    let exported = || -> Vec<Vec<u8>> {
        fs::read_dir(dir.path().join("alice"))
            .unwrap()
            .filter_map(|entry| fs::read(entry.unwrap().path()).ok())
            .collect()
    };
    eventually("the new version is exported", async || exported().contains(&b"two".to_vec())).await;
    fleet.act(&peer, "rejoin").await;
    super::wait_for_replicas(&fleet, 3, &file.id).await;
    assert!(!exported().contains(&b"one".to_vec()), "the old version was exported again");
}

#[tokio::test(flavor = "multi_thread")]
async fn export_directory_is_locked() {
    let fleet = Fleet::open(0, &[]);
    let (_peer, dir) = exporting(&fleet).await;
    let data = tempfile::tempdir().unwrap();
    let [data, dir] = [&data, &dir].map(|dir| dir.path().to_str().unwrap());
    let other = Process::start(&["peer", "--port", "0", "--data-dir", data, "--export", dir]);
    other.wait_for_log("another grapevine process is exporting");
}

#[tokio::test(flavor = "multi_thread")]
async fn export_does_not_follow_symlinks_and_disambiguates_names() {
    let fleet = Fleet::open(0, &[]);
    let (_peer, dir) = exporting(&fleet).await;
    let outside = tempfile::tempdir().unwrap();
    std::os::unix::fs::symlink(outside.path(), dir.path().join("alice")).unwrap();
    fleet.upload("Notes.txt", b"one").await;
    // The symlink counts as a local edit: it is renamed and never followed.
    wait_for_content(&dir.path().join("alice/Notes.txt"), b"one").await;
    assert_eq!(fs::read_link(dir.path().join("alice.mine")).unwrap(), outside.path());
    assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 0);
    let second = fleet.upload("notes.txt", b"two").await;
    let tail = |file: &FileOut| file.id[file.id.len() - 12..].to_owned();
    wait_for_content(&dir.path().join(format!("alice/notes ({}).txt", tail(&second))), b"two").await;
    wait_for_content(&dir.path().join("alice/Notes.txt"), b"one").await;
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn corrupt_blob_is_refetched_before_export() {
        let fleet = Fleet::open(0, &[]);
        let (mut peer, dir) = exporting(&fleet).await;
        let file = fleet.upload("a", b"one").await;
        wait_for_content(&dir.path().join("alice/a"), b"one").await;
        peer.kill();
        fs::write(peer.blob_path(&file), b"two").unwrap();
        fs::remove_dir_all(dir.path().join("alice")).unwrap();
        peer.restart();
        peer.process().wait_for_log("is corrupt and will be downloaded again");
        wait_for_content(&dir.path().join("alice/a"), b"one").await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn hook_runs_once_per_version_and_retries_on_failure() {
        let fleet = Fleet::open(0, &[]);
        let dir = tempfile::tempdir().unwrap();
        let (program, log) = (dir.path().join("reload"), dir.path().join("log"));
        // The hook fails on its first run. Shell syntax in a file name must not be interpreted.
        let script = format!(
            "#!/bin/sh\nprintf '%s|%s|%s\\n' \"$2\" \"$3\" \"$(cat \"$GRAPEVINE_PATH\")\" >> '{log}'\n[ \"$(wc -l < '{log}')\" -gt 1 ]\n",
            log = log.display()
        );
        write_script(&program, script);
        let flags = ["--on-held", program.to_str().unwrap(), "--on-held-limit", "30"];
        let mut peer = Node::join(&[fleet.origin_port().await], &flags);
        let name = "$(reboot); a";
        let file = fleet.upload(name, b"one").await;
        let first = format!("1|{name}|one\n").repeat(2);
        wait_for_content(&log, first.as_bytes()).await;
        peer.process().wait_for_log("ran hook");
        peer.kill();
        peer.restart();
        fleet.put(&file.id, 1, "a", b"two").await;
        wait_for_content(&log, format!("{first}2|a|two\n").as_bytes()).await;
    }
}

//! Checks that the data directories and backups of each release open whole. [`super::rollouts`], [`super::turns`],
//! [`super::services`], [`super::slots`] and [`super::reloads`] run the servers of releases 0.3.0 to 0.7.0, which need
//! their peers.

use std::fs;
use std::os::unix::fs::MetadataExt as _;

use grapevine_testbed::wait::eventually;
use reqwest::Method;
use serde_json::Value;

use super::installation::{Installation, Server};
use super::{RELEASES, Release, V0_1, V0_2, V0_3, assert_contains, elements, fields};
use crate::support::app::form;

const EXPORTED_FILES: [&str; 2] = ["alice/notes.txt", "bob/large.txt"];
const KEYS: [&str; 3] = ["server/identity.key", "server/peers/1/identity.key", "peer/identity.key"];

fn fsck(installation: &Installation) {
    installation.run("fsck --data-dir server");
    installation.run("fsck --data-dir peer");
}

async fn wait_for_file(installation: &Installation, name: &str, content: &str) {
    eventually(name, async || fs::read_to_string(installation.path(name)).is_ok_and(|found| found == content)).await;
}

fn assert_same_output(installation: &Installation, data_dir: &str) {
    let commands = fields(&installation.expected["commands"]).filter(|(args, _)| args.ends_with(data_dir));
    let commands: Vec<_> = commands.collect();
    assert_ne!(commands.len(), 0);
    for (args, expected) in commands {
        let actual: Value = serde_json::from_str(&installation.run(args)).unwrap();
        assert_contains(&actual, expected, args);
    }
}

fn restore_backup(installation: &Installation) {
    installation.run("backup --verify backup");
    installation.run("restore backup --data-dir server");
    installation.run("fsck --data-dir server");
    assert_same_output(installation, "server");
}

/// Copies the directories of `release`, and replaces that of the server with its restored backup.
pub(super) fn with_restored_server(release: Release) -> Installation {
    let installation = Installation::of(release);
    fs::remove_dir_all(installation.path("server")).unwrap();
    installation.add(release, "backup.tar.gz");
    restore_backup(&installation);
    installation
}

/// A restored server refuses writes until every machine has reported, and some in the fixtures never return.
pub(super) async fn recover(server: &Server) {
    let recovery = server.request("admin", Method::POST, "/recover").send().await.unwrap();
    assert!(recovery.status().is_success(), "{recovery:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn server_keeps_accounts_files_history_and_shares() {
    for installation in [V0_1, V0_2].map(Installation::of) {
        let server = installation.serve();
        installation.assert_served_whole(&server).await;
        let large = server.get("bob", &installation.file_route("large")).await;
        assert_eq!(large.text().await.unwrap(), installation.read("export/bob/large.txt"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_verifies_and_restores() {
    let installation = Installation::unpack(V0_2, "backup.tar.gz", "expected.json");
    restore_backup(&installation);
    installation.assert_served_whole(&installation.serve()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn updated_backup_of_either_format_keeps_its_state() {
    for release in [V0_2, V0_3] {
        let installation = Installation::of(release);
        installation.add(release, "backup.tar.gz");
        let _server = installation.serve();
        assert!(installation.run("backup backup --data-dir server").contains("1 earlier state"));
        installation.run("backup --verify backup");
        installation.run("restore backup --state 1 --data-dir earlier");
        installation.run("fsck --data-dir earlier");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn peer_keeps_its_files_without_a_server() {
    for installation in RELEASES.into_iter().map(Installation::of) {
        let _peer = installation.start("peer --port 0 --data-dir peer --export new-export");
        for owner in ["alice", "bob"] {
            for file in fs::read_dir(installation.path("export").join(owner)).unwrap() {
                let name = format!("export/{owner}/{}", file.unwrap().file_name().display());
                wait_for_file(&installation, &format!("new-{name}"), &installation.read(&name)).await;
            }
        }
        assert!(!installation.path("new-export/alice/deleted.txt").exists());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn peer_rejoins_and_exports_only_new_changes() {
    rejoin(V0_1, &["signatures_optional"]).await;
    rejoin(V0_2, &[]).await;
}

async fn rejoin(release: Release, expected_conditions: &[&str]) {
    let installation = Installation::of(release);
    let exports = || {
        EXPORTED_FILES.map(|name| {
            let path = installation.path("export").join(name);
            let metadata = fs::metadata(&path).unwrap();
            (metadata.ino(), metadata.modified().unwrap(), blake3::hash(&fs::read(path).unwrap()))
        })
    };
    let exports_before = exports();
    let keys_before = KEYS.map(|key| installation.read(key));
    let server = installation.serve();
    let contact = server.contact();
    // The peer has no working renewal address yet, so it must authenticate with the fixture's certificate.
    let peer = installation.start(&format!("peer --port 0 --peer {contact} --data-dir peer --export export"));

    let upload = server.request("alice", Method::POST, "/files").multipart(form("uploaded", "new.txt", "new"));
    assert_eq!(upload.send().await.unwrap().status(), 201);
    wait_for_file(&installation, "export/alice/new.txt", "new").await;
    assert!(!installation.path("export/alice/deleted.txt").exists());
    assert_eq!(exports(), exports_before, "unchanged files were exported again");

    let update = server.request("alice", Method::PUT, &installation.file_route("notes")).header("if-match", "\"3\"");
    assert_eq!(update.multipart(form("uploaded", "notes.txt", "version 4")).send().await.unwrap().status(), 200);
    wait_for_file(&installation, "export/alice/notes.txt", "version 4").await;
    let readiness = server.json("admin", "/ready").await;
    // A low limit on open files depends on the test machine, not on the data.
    let names = elements(&readiness["conditions"]).map(|condition| condition["name"].as_str().unwrap());
    assert_eq!(names.filter(|name| *name != "few_open_files").collect::<Vec<_>>(), expected_conditions, "{readiness}");

    assert!(peer.terminate().success());
    installation.run(&format!("cluster renew {contact} --data-dir peer"));
    assert!(server.process.terminate().success());
    fsck(&installation);
    assert_eq!(KEYS.map(|key| installation.read(key)), keys_before);
}

mod slow {
    use super::*;

    #[test]
    fn identities_and_members_are_preserved() {
        for installation in RELEASES.into_iter().map(Installation::of) {
            fsck(&installation);
            assert_same_output(&installation, "server");
            assert_same_output(&installation, "peer");
        }
    }
}

//! Silent corruption is found, shown in status and repaired, and never gets a receipt.

use std::fs;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::wait::wait_for_content;
use shared::wire::fleet::RolloutState::{Done, Fetching};
use shared::wire::receipts::ReceiptsOut;
use shared::wire::rest::{FileOut, HoldersOut};

use super::{MIB, copies, random_bytes};

const SCRUB: [&str; 2] = ["--scrub-interval", "1s"];

fn blob(data_dir: &Path, file: &FileOut) -> PathBuf {
    data_dir.join("contents").join(&file.content_hash)
}

/// Overwrites three bytes without changing the size or modification time.
fn rot(path: &Path) {
    let file = fs::File::options().write(true).open(path).unwrap();
    let before = file.metadata().unwrap();
    file.write_all_at(b"rot", before.len() / 2).unwrap();
    file.set_modified(before.modified().unwrap()).unwrap();
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn machine_is_not_done_until_its_blob_is_repaired_in_place() {
        let (fleet, bytes) = (Fleet::cluster(0, &[]), random_bytes(1, 3 * MIB));
        let peer = fleet.peer("web", &[SCRUB, ["--disk-quota", "3MiB"]].concat());
        let file = fleet.upload("a", &bytes).await;
        fleet.wait_for_states(&file, &[("web", Done)]).await;
        let (source, hidden) = (blob(fleet.server.dir(), &file), fleet.server.dir().join("hidden"));
        let path = blob(peer.dir(), &file);
        let inode = path.metadata().unwrap().ino();
        // The origin peer withdraws the blob within a second, after which there is no source.
        fs::rename(&source, &hidden).unwrap();
        let holders = format!("/files/{}/holders", file.id);
        fleet.wait_for(&holders, |found: &HoldersOut| found.holders.len() == 1).await;
        rot(&path);
        let rollout = fleet.wait_for_states(&file, &[("web", Fetching)]).await;
        assert_ne!(rollout.machines[0].held_bytes, Some(bytes.len() as u64));
        fs::rename(&hidden, &source).unwrap();
        fleet.wait_for_states(&file, &[("web", Done)]).await;
        assert!(fs::read(&path).unwrap() == bytes);
        assert_eq!(path.metadata().unwrap().ino(), inode);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn server_repairs_every_hard_link_and_reports_old_versions() {
        let (fleet, bytes) = (Fleet::cluster(3, &SCRUB), random_bytes(2, 3 * MIB));
        let _peer = fleet.peer("web", &[]);
        let old = fleet.upload("a", b"first version").await;
        let file = fleet.replace(&old, &bytes).await;
        fleet
            .wait_for_rollout(&file, |rollout| rollout.machines.iter().filter(|one| one.state == Done).count() == 4)
            .await;
        let dir = fleet.server.dir();
        rot(&blob(dir, &file));
        rot(&blob(dir, &old));
        fleet.server.process().wait_for_log(format!("cannot serve the content of {} v1", old.id));
        let peers = fs::read_dir(dir.join("peers")).unwrap().map(|entry| entry.unwrap().path());
        for dir in peers.filter(|peer| peer.join("contents").exists()).chain([dir.to_owned()]) {
            wait_for_content(&blob(&dir, &file), &bytes).await;
        }
        fleet.server.process().wait_for_log("is no longer missing or damaged");
        assert!(copies(dir, &file.content_hash).1.len() <= 2, "each local peer made its own copy");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn corrupt_blob_gets_no_receipt_until_it_is_repaired() {
        let (fleet, bytes) = (Fleet::cluster(0, &[]), random_bytes(3, 3 * MIB));
        let peer = fleet.peer("web", &["--scrub-limit", "0"]);
        let file = fleet.upload("a", &bytes).await;
        fleet.wait_for_states(&file, &[("web", Done)]).await;
        rot(&blob(peer.dir(), &file));
        let path = format!("/files/{}/receipts", file.id);
        let issued = fleet.wait_for(&path, |issued: &ReceiptsOut| issued.asked == 2).await;
        assert!(issued.receipts.len() < 2);
        fleet.wait_for(&path, |issued: &ReceiptsOut| issued.receipts.len() == 2).await;
        wait_for_content(&blob(peer.dir(), &file), &bytes).await;
    }
}

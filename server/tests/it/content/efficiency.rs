//! Transferred bytes and disk use, with separate processes in a cluster.

use std::fs;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::Path;

use futures_util::{StreamExt as _, stream};
use grapevine_base::log_lines::Line;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::node::Node;
use grapevine_testbed::wait::{TIMEOUT, eventually};
use shared::ids::Version;
use shared::wire::fleet::RolloutState::Done;
use shared::wire::rest::FileOut;

use crate::content::{MIB, random_bytes};
use crate::small_changes::stored_bytes;

fn fetched_bytes(node: &Node, file: &FileOut) -> usize {
    let line = node.process().wait_for_log(Line::Holds(&file.id.parse().unwrap(), Version(file.version)));
    line.split("fetched_bytes=").nth(1).unwrap().split(' ').next().unwrap().parse().unwrap()
}

fn allocated_bytes(path: &Path) -> usize {
    usize::try_from(path.metadata().unwrap().blocks() * 512).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn local_peer_with_a_remote_neighbour_downloads_nothing() {
    let fleet = Fleet::cluster(1, &[]);
    let peer = fleet.peer("web", &[]);
    peer.process().wait_for_log_count("[P2P] connected", 2, TIMEOUT);
    let file = fleet.upload("app", &random_bytes(1, 4 * MIB)).await;
    assert_eq!((fetched_bytes(&fleet.server, &file), fetched_bytes(&peer, &file)), (0, 4 * MIB));
}

#[tokio::test(flavor = "multi_thread")]
async fn linked_export_shares_the_blob_or_falls_back_to_a_copy() {
    let fleet = Fleet::cluster(0, &[]);
    let [near, far] = [tempfile::tempdir(), tempfile::tempdir_in("/dev/shm")].map(Result::unwrap);
    let peers = [("near", &near), ("far", &far)]
        .map(|(name, dir)| fleet.peer(name, &["--export-links", "--export", dir.path().to_str().unwrap()]));
    let mut file = fleet.upload("app", b"one").await;
    for content in ["two", "three"] {
        file = fleet.replace(&file, content.as_bytes()).await;
        fleet.wait_for_states(&file, &[("far", Done), ("near", Done)]).await;
        let [linked, copied] = [&near, &far].map(|dir| dir.path().join("alice/app"));
        assert_eq!([&linked, &copied].map(|path| fs::read_to_string(path).unwrap()), [content; 2]);
        let blob = peers[0].dir().join("contents").join(&file.content_hash).metadata().unwrap();
        assert_eq!((linked.metadata().unwrap().ino(), blob.mode() & 0o777), (blob.ino(), 0o444));
        assert_eq!((copied.metadata().unwrap().nlink(), near.path().join("alice").read_dir().unwrap().count()), (1, 1));
    }
    let restricted = near.path().join("alice/app");
    fs::set_permissions(&restricted, fs::Permissions::from_mode(0o400)).unwrap();
    fleet.wait_for_states(&fleet.upload("twin", b"three").await, &[("far", Done), ("near", Done)]).await;
    assert_eq!(restricted.metadata().map(|found| (found.mode() & 0o777, found.nlink())).unwrap(), (0o400, 2));
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn text_is_compressed_also_after_incompressible_data() {
        let (fleet, export) = (Fleet::cluster(0, &[]), tempfile::tempdir().unwrap());
        let peer = fleet.peer("web", &["--export", export.path().to_str().unwrap()]);
        let text = (0..).flat_map(|line| format!("line {line} of the log\n").into_bytes()).take(20 * MIB);
        let content: Vec<u8> = random_bytes(1, 2 * MIB).into_iter().chain(text).collect();
        let file = fleet.upload("log", &content).await;
        fleet.wait_for_states(&file, &[("web", Done)]).await;
        assert!((2 * MIB..7 * MIB).contains(&fetched_bytes(&peer, &file)), "{}", fetched_bytes(&peer, &file));
        assert!(fs::read(export.path().join("alice/log")).unwrap() == content);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn zeros_neither_travel_nor_take_space() {
        let (fleet, out) = (Fleet::cluster(0, &[]), tempfile::tempdir().unwrap());
        let [export, live] = ["export", "live"].map(|name| out.path().join(name).display().to_string());
        let peer = fleet.peer("web", &["--export", &export, "--deploy", &format!("alice/image={live}")]);
        let content = [random_bytes(1, MIB), vec![0; 20 * MIB], random_bytes(2, MIB), vec![0; 20 * MIB]].concat();
        let file = fleet.upload("image", &content).await;
        fleet.wait_for_states(&file, &[("web", Done)]).await;
        assert!(fetched_bytes(&peer, &file) < 3 * MIB);
        assert!(stored_bytes(peer.dir()) < 3 << 20, "the peer's blob has no holes");
        let blob = fleet.server.dir().join("contents").join(&file.content_hash);
        for path in [blob, out.path().join("export/alice/image"), live.into()] {
            assert!(fs::read(&path).unwrap() == content, "{} differs", path.display());
            assert!(allocated_bytes(&path) < 6 * MIB, "{} takes {} bytes", path.display(), allocated_bytes(&path));
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn corrupt_large_blob_is_repaired_before_it_is_exported() {
        let (fleet, export) = (Fleet::cluster(0, &[]), tempfile::tempdir().unwrap());
        let mut peer = fleet.peer("web", &[]);
        let mut content = vec![0; usize::try_from(grapevine_tree::direct::MIN_BYTES).unwrap()];
        content.extend(random_bytes(1, MIB + 1));
        let file = fleet.upload("image", &content).await;
        let blob = peer.dir().join("contents").join(&file.content_hash);
        eventually("the blob is stored", async || blob.exists()).await;
        peer.stop();
        fs::OpenOptions::new().write(true).open(&blob).unwrap().write_all_at(b"rot", 5000).unwrap();
        peer.restart_with(&["--export", export.path().to_str().unwrap()]);
        peer.process().wait_for_log("is corrupt and will be downloaded again");
        let exported = export.path().join("alice/image");
        eventually("the file is exported", async || exported.exists()).await;
        assert!(fs::read(exported).unwrap() == content);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn backlog_is_exported_whole_around_a_local_file() {
        const FILES: usize = 300;
        let (fleet, export) = (Fleet::cluster(0, &[]), tempfile::tempdir().unwrap());
        let fleet = &fleet;
        let upload = async |number: usize| fleet.upload(&format!("f{number}"), number.to_string().as_bytes()).await;
        let files: Vec<_> = stream::iter(0..FILES).map(upload).buffered(16).collect().await;
        // The blobs are stored first, so that every export is due at once.
        let mut peer = fleet.peer("web", &[]);
        for file in &files {
            fleet.wait_for_states(file, &[("web", Done)]).await;
        }
        peer.stop();
        let dir = export.path().join("alice");
        fs::create_dir(&dir).unwrap();
        fs::write(dir.join("f7"), "mine").unwrap();
        peer.restart_with(&["--export", export.path().to_str().unwrap()]);
        let is_exported = |number: usize| {
            fs::read(dir.join(format!("f{number}"))).is_ok_and(|found| found == number.to_string().as_bytes())
        };
        eventually("every file is exported", async || (0..FILES).all(is_exported)).await;
        if grapevine_tree::bulk_sync::is_supported(&fs::File::open(&dir).unwrap()) {
            peer.process().wait_for_log("files in one batch");
        }
        peer.stop();
        assert_eq!(
            (fs::read_dir(&dir).unwrap().count(), fs::read(dir.join("f7.mine")).unwrap()),
            (FILES + 1, b"mine".into())
        );
    }
}

//! Blob storage under power loss, separate mounts, duplicate content and quotas.

use std::fs;
use std::os::unix::fs::symlink;

use futures_util::future::join_all;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::node::Node;
use grapevine_testbed::wait::eventually;
use shared::wire::rest::FileOut;

use super::{MIB, random_bytes, wait_for_replicas};

#[tokio::test(flavor = "multi_thread")]
async fn local_peers_replicate_across_mounts() {
    let mut fleet = Fleet::open(3, &[]);
    fleet.server.stop();
    let contents = fleet.server.dir().join("contents");
    let mount = tempfile::tempdir_in("/dev/shm").unwrap();
    fs::remove_dir_all(&contents).unwrap();
    symlink(mount.path(), &contents).unwrap();
    fleet.server.restart();
    for (name, bytes) in [("small", b"grapevine".to_vec()), ("large", random_bytes(41, 3 * MIB))] {
        let file = fleet.upload(name, &bytes).await;
        wait_for_replicas(&fleet, 3, &file.id).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn files_with_identical_content_are_all_held() {
    let fleet = Fleet::open(3, &[]);
    let uploads = (0..20).map(async |number| fleet.upload(&number.to_string(), b"the same").await);
    for file in join_all(uploads).await {
        wait_for_replicas(&fleet, 3, &file.id).await;
    }
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn small_files_do_not_pile_up_in_memory_while_the_disk_refuses_them() {
        let fleet = Fleet::open(0, &[]);
        let peer = Node::join(&[fleet.origin_port().await], &[]);
        peer.wait_for_file(&fleet.upload("before", b"before").await, b"before");
        let partial = peer.dir().join("contents/partial");
        fs::remove_dir(&partial).unwrap();
        fs::write(&partial, "").unwrap();

        let mut files = Vec::new();
        for name in ["a", "b"] {
            let file = fleet.upload(name, name.as_bytes()).await;
            peer.process().wait_for_log(format!("cannot download {} v1: failed to write to disk", file.id));
            files.push((file, name));
        }
        assert_eq!(peer.process().count(format!("holds {}", files[1].0.id)), 0);

        fs::remove_file(&partial).unwrap();
        for (file, name) in &files {
            peer.wait_for_blob(file, name.as_bytes());
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn empty_manifest_is_rebuilt() {
        let fleet = Fleet::open(0, &[]);
        let bytes = random_bytes(40, 3 * MIB);
        let file = fleet.upload("a", &bytes).await;
        fs::write(fleet.server.dir().join("contents/manifests").join(&file.content_hash), "").unwrap();
        Node::join(&[fleet.origin_port().await], &[]).wait_for_file(&file, &bytes);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn old_version_is_kept_until_new_one_arrives_across_a_crash() {
        let fleet = Fleet::open(0, &[]);
        let mut peer = Node::join(&[fleet.origin_port().await], &["--download-limit", "4MiB"]);
        let (old, new) = (random_bytes(17, MIB), random_bytes(18, 24 * MIB));
        let first = fleet.upload("a", &old).await;
        peer.wait_for_file(&first, &old);
        let second = fleet.put(&first.id, 1, "a", &new).await;
        let partial = peer.dir().join("contents/partial");
        eventually("the download starts", async || fs::read_dir(&partial).unwrap().next().is_some()).await;
        peer.kill();
        peer.restart();
        let is_there = async || {
            let is_former_there = peer.blob_path(&first).exists();
            let is_new_there = peer.blob_path(&second).exists();
            assert!(is_former_there || is_new_there, "neither version is stored");
            is_new_there
        };
        eventually("the new version is stored", is_there).await;
        eventually("the old version is removed", async || !peer.blob_path(&first).exists()).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn old_version_is_kept_when_new_one_exceeds_quota() {
        let fleet = Fleet::open(0, &[]);
        let mut peer = Node::join(&[fleet.origin_port().await], &["--disk-quota", "16MiB"]);
        let mut former = Vec::new();
        for (seed, name) in [(60, "a"), (61, "b")] {
            let bytes = random_bytes(seed, 6 * MIB);
            let file = fleet.upload(name, &bytes).await;
            peer.wait_for_file(&file, &bytes);
            former.push(file);
        }
        peer.kill();
        let (one, other) = (random_bytes(62, 9 * MIB), random_bytes(63, 9 * MIB));
        let new = [fleet.put(&former[0].id, 1, "a", &one).await, fleet.put(&former[1].id, 1, "a", &other).await];
        peer.restart();
        let has = |files: &[FileOut]| files.iter().filter(|file| peer.blob_path(file).exists()).count();
        eventually("one new version is stored", async || has(&new) == 1).await;
        peer.process().wait_for_log("not enough disk space or quota");
        assert_eq!((has(&new), has(&former)), (1, 1));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn old_version_is_kept_while_new_one_has_no_source() {
        let mut fleet = Fleet::open(0, &[]);
        let port = fleet.origin_port().await;
        let metadata_peer = Node::join(&[port], &["--content", "none"]);
        let mut peer = Node::join(&[port], &["--disk-quota", "16MiB"]);
        let old = random_bytes(64, 8 * MIB);
        let first = fleet.upload("a", &old).await;
        peer.wait_for_file(&first, &old);
        peer.kill();
        fleet.put(&first.id, 1, "a", &random_bytes(65, 12 * MIB)).await;
        let applied_line = format!("event applied {} -> v2", first.id);
        metadata_peer.process().wait_for_log(&applied_line);
        fleet.server.kill();
        *peer.args.iter_mut().find(|arg| arg.ends_with(&format!(":{port}"))).unwrap() = metadata_peer.addr.clone();
        peer.restart();
        peer.process().wait_for_logs(&[applied_line.as_str(), "cannot download"]);
        assert!(peer.blob_path(&first).exists(), "neither version is stored");
    }
}

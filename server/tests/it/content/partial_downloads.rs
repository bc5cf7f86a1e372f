//! Partial downloads count towards free space and quotas exactly once, and give way when they block a download.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::node::Node;
use grapevine_testbed::wait::eventually;
use shared::wire::fleet::RolloutState::{Done, Failed};

use super::{MIB, random_bytes};
use crate::support::disk::small_disk;

/// Returns the size on disk of each partial file.
fn partial_sizes(peer: &Node) -> Vec<u64> {
    let paths = fs::read_dir(partial_dir(peer)).into_iter().flatten().map(|entry| entry.unwrap().path());
    paths
        .filter(|path| path.extension().is_none())
        .filter_map(|path| Some(path.metadata().ok()?.blocks() * 512))
        .collect()
}

fn partial_dir(peer: &Node) -> PathBuf {
    peer.dir().join("contents/partial")
}

async fn wait_for_partial_mib(peer: &Node, mib: u64) {
    eventually("the download is under way", async || partial_sizes(peer).iter().sum::<u64>() >= mib << 20).await;
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn download_resumes_on_a_disk_too_small_for_a_second_copy() {
        let Some(disk) = small_disk(10) else { return };
        let fleet = Fleet::cluster(0, &[]);
        let dir = fleet.enrol(&[]);
        std::os::unix::fs::symlink(disk, dir.path().join("contents")).unwrap();
        let mut peer = Node::peer(dir, "web", &[]);
        peer.kill();
        let file = fleet.upload("a", &random_bytes(1, 8 * MIB)).await;
        peer.restart_with(&["--download-limit", "2MiB"]);
        wait_for_partial_mib(&peer, 3).await;
        peer.kill();
        peer.restart();
        fleet.wait_for_states(&file, &[("web", Done)]).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn superseded_and_abandoned_partials_give_way() {
        let fleet = Fleet::cluster(0, &[]);
        let peer = fleet.peer("web", &["--disk-quota", "4MiB", "--download-limit", "2MiB"]);
        let first = fleet.upload("a", &random_bytes(2, 4 * MIB)).await;
        wait_for_partial_mib(&peer, 1).await;
        fs::write(partial_dir(&peer).join("0".repeat(64)), random_bytes(3, MIB)).unwrap();
        let second = fleet.replace(&first, &random_bytes(4, 4 * MIB)).await;
        fleet.wait_for_states(&second, &[("web", Done)]).await;
        assert_eq!(partial_sizes(&peer).len(), 0);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn one_of_two_partials_finishes_when_only_one_fits() {
        let fleet = Fleet::cluster(0, &[]);
        let mut peer = fleet.peer("web", &[]);
        peer.kill();
        let files = [fleet.upload("a", &random_bytes(5, MIB)).await, fleet.upload("b", &random_bytes(6, MIB)).await];
        peer.restart_with(&["--download-limit", "32KiB"]);
        eventually("both downloads have started", async || partial_sizes(&peer).len() == 2).await;
        peer.kill();
        for entry in fs::read_dir(partial_dir(&peer)).unwrap() {
            fs::write(entry.unwrap().path(), random_bytes(7, MIB / 2)).unwrap();
        }
        peer.restart_with(&["--disk-quota", "1MiB"]);
        let stored =
            || files.iter().filter(|file| peer.dir().join("contents").join(&file.content_hash).exists()).count();
        eventually("one file is stored", async || stored() == 1).await;
        assert_eq!(partial_sizes(&peer).len(), 0);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn lack_of_space_names_the_path_the_limit_and_its_flag() {
        let fleet = Fleet::cluster(0, &[]);
        let limits = [("a", ["--disk-quota", "1000"], "1.0 kB"), ("b", ["--keep-free", "9000000000000000"], "9.0 PB")];
        let peers = limits.map(|(name, flags, _)| fleet.peer(name, &flags));
        let file = fleet.upload("a", &[1; 2000]).await;
        let rollout = fleet.wait_for_states(&file, &[("a", Failed), ("b", Failed)]).await;
        for ((machine, peer), (_, [flag, _], limit)) in rollout.machines.iter().zip(&peers).zip(limits) {
            let error = machine.error.as_ref().unwrap();
            assert!(
                [peer.dir().to_str().unwrap(), "2.0 kB", limit, flag].iter().all(|part| error.contains(part)),
                "{error}"
            );
        }
    }
}

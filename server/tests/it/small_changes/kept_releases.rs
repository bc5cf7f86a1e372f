//! The releases on a machine are sources: returning to one downloads nothing, and they refill a lost blob.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::PathBuf;

use grapevine_testbed::client::Workspace;
use grapevine_testbed::deployment::Deployment;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::node::Node;
use grapevine_testbed::wait::eventually;

use crate::content::random_bytes;
use crate::small_changes::serving::serves;
use crate::small_changes::{archive, assert_live, linked_deployment, site_deployment, write_site};

const LARGE: usize = 9 << 20;

/// Pushes two versions that have no data in common, and leaves the first as the source. The peer then downloads so slowly
/// that it must take the first from its own disk.
async fn push_two(fleet: &Fleet, workspace: &Workspace, deployment: &Deployment, flags: &str) -> Node {
    let mut peer = fleet.new_machine("web").labels("role=web").deploy(deployment).start().await;
    write_site(workspace, LARGE);
    workspace.run(&format!("push site --wait 1m{flags}"));
    workspace.write("other/large/a", random_bytes(5000, LARGE));
    workspace.run("push other --name site --wait 1m");
    peer.stop();
    peer.restart_with(&["--download-limit=16KiB"]);
    workspace.run("status site --wait 1m");
    peer
}

fn release_of(workspace: &Workspace, version: &str) -> PathBuf {
    let paths = fs::read_dir(workspace.path(".live.releases")).unwrap().map(|entry| entry.unwrap().path());
    let is_it = |path: &PathBuf| path.file_name().unwrap().to_string_lossy().starts_with(version);
    paths.filter(|path| path.extension().is_none()).find(is_it).unwrap()
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn rollback_returns_to_the_kept_release_and_downloads_nothing() {
        for deployment in [site_deployment, linked_deployment] {
            let fleet = Fleet::cluster(0, &[]);
            let workspace = Workspace::new(&fleet);
            let deployment =
                deployment(&workspace).shell("check", &format!("echo >>{}", workspace.path("checks").display()));
            let peer = push_two(&fleet, &workspace, &deployment, "").await;
            let kept = release_of(&workspace, "v1-");
            workspace.run("rollback site --wait 1m");
            assert_eq!((workspace.path("live").canonicalize().unwrap(), workspace.read("checks").len()), (kept, 3));
            assert_live(&workspace);
            assert!(serves(&fleet, &peer, &archive(&workspace.path("site"))).await);
            let links = workspace.path("live/large/a").metadata().unwrap().nlink();
            assert_eq!(links, if deployment.flag().contains("hard-links") { 2 } else { 1 });
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn modified_release_supplies_its_intact_data_to_a_new_one() {
        let fleet = Fleet::cluster(0, &[]);
        let workspace = Workspace::new(&fleet);
        let _peer = push_two(&fleet, &workspace, &site_deployment(&workspace), " --readers role=web").await;
        let kept = release_of(&workspace, "v1-");
        fs::write(kept.join("d3/f60"), "edited").unwrap();
        workspace.run("rollback site --wait 1m");
        assert_ne!(workspace.path("live").canonicalize().unwrap(), kept);
        assert!(fs::read(workspace.path("live/d3/f60")).unwrap() == random_bytes(60, 15 << 10));
        assert_eq!(workspace.path("live/d3/f61").metadata().unwrap().mode() & 0o007, 0);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn rollback_sets_aside_what_was_added_to_the_kept_release() {
        let fleet = Fleet::cluster(0, &[]);
        let workspace = Workspace::new(&fleet);
        let peer = push_two(&fleet, &workspace, &site_deployment(&workspace).shell("check", "mkdir build"), "").await;
        let kept = release_of(&workspace, "v1-");
        fs::write(kept.join("d3/upload"), "data").unwrap();
        symlink("d3", kept.join("link")).unwrap();

        workspace.run("rollback site --wait 1m");
        assert_eq!(workspace.path("live").canonicalize().unwrap(), kept);
        fs::remove_dir(kept.join("build")).unwrap();
        assert_live(&workspace);
        peer.process().wait_for_log("displaced/added: d3/upload;");
        assert_eq!(fs::read_to_string(kept.with_extension("displaced").join("added/d3/upload")).unwrap(), "data");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn check_that_fails_in_the_kept_release_gets_a_new_one() {
        let fleet = Fleet::cluster(0, &[]);
        let workspace = Workspace::new(&fleet);
        let once_per_release = format!("mkdir {}-$(basename $(pwd -P))", workspace.path("checked").display());
        let _peer =
            push_two(&fleet, &workspace, &site_deployment(&workspace).shell("check", &once_per_release), "").await;
        workspace.run("rollback site --wait 1m");
        assert_eq!(workspace.path("live").canonicalize().unwrap(), release_of(&workspace, "v3-"));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn live_release_refills_a_lost_blob() {
        let fleet = Fleet::cluster(0, &[]);
        let workspace = Workspace::new(&fleet);
        let mut peer = fleet.new_machine("web").deploy(&site_deployment(&workspace)).start().await;
        write_site(&workspace, LARGE);
        workspace.run("push site --wait 1m");
        peer.stop();
        fs::remove_dir_all(peer.dir().join("contents")).unwrap();
        peer.restart_with(&["--download-limit=16KiB"]);
        let content = archive(&workspace.path("site"));
        eventually("the peer has the blob again", async || serves(&fleet, &peer, &content).await).await;
    }
}

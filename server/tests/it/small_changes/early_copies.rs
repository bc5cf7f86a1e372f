//! By default, a peer writes a release's large files while it downloads them.

use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use grapevine_testbed::client::Workspace;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::node::Node;
use grapevine_testbed::wait::eventually;

use crate::content::random_bytes;
use crate::small_changes::own_files::peer_on;
use crate::small_changes::serving::serves;
use crate::small_changes::{MIB, archive, assert_live, deploying_peer, edit_in_place, files_in, site_deployment};
use crate::support::disk::{leave_free, small_disk};

/// Not a whole number of disk blocks.
const LARGE: usize = (10 << 20) + 123;

/// Returns the early copies for the deployment `live` in `dir`.
fn early_copies(peer: &Node, dir: &Path) -> Vec<Metadata> {
    peer.process().unnamed_files(&dir.canonicalize().unwrap().join(".live.releases"))
}

/// Waits until the only early copy has this length and some data.
async fn wait_for_copy(peer: &Node, dir: &Path, len: usize) -> Metadata {
    let is_begun = |copy: &Metadata| copy.len() == len as u64 && copy.blocks() * 512 >= MIB;
    let is_only = async || matches!(early_copies(peer, dir).as_slice(), [copy] if is_begun(copy));
    eventually("one early copy has data", is_only).await;
    early_copies(peer, dir).into_iter().find(is_begun).unwrap()
}

/// Pushes `site` to a held machine, which downloads it and does not unpack it.
fn push_held(workspace: &Workspace, flags: &str) {
    workspace.run("machines hold web");
    workspace.run(&format!("push site{flags} --detach"));
}

fn unhold(workspace: &Workspace) {
    workspace.run("machines unhold web");
    workspace.run("status site --wait 1m");
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn release_takes_the_early_copy_and_shares_nothing_with_the_blob() {
        let fleet = Fleet::cluster(0, &[]);
        let workspace = Workspace::new(&fleet);
        let peer = fleet.new_machine("web").labels("role=web").deploy(&site_deployment(&workspace)).start().await;
        let mut content = random_bytes(1, LARGE);
        content[3_000_000..6_000_000].fill(0);
        workspace.write("site/before", "small");
        workspace.write("site/large", &content);
        push_held(&workspace, " --readers role=web");
        let copy = wait_for_copy(&peer, &workspace.path(""), LARGE).await;
        assert_eq!(copy.mode() & 0o077, 0);

        unhold(&workspace);
        let live = workspace.path("live/large").metadata().unwrap();
        assert_eq!((live.ino(), live.nlink(), live.mode() & 0o007), (copy.ino(), 1, 0));
        assert!(live.blocks() * 512 < 9 * MIB, "the zeros were written");
        assert!(fs::read(workspace.path("live/large")).unwrap() == content);
        assert!(early_copies(&peer, &workspace.path("")).is_empty());
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn only_new_files_of_the_latest_version_have_early_copies() {
        let fleet = Fleet::cluster(0, &[]);
        let workspace = Workspace::new(&fleet);
        let peer = deploying_peer(&fleet, &workspace, &[]).await;
        workspace.write("site/kept", random_bytes(1, LARGE));
        workspace.run("push site --wait 1m");

        workspace.run("machines hold web");
        for (seed, len) in [(2, LARGE + 1), (3, LARGE + 2)] {
            workspace.write("site/new", random_bytes(seed, len));
            workspace.run("push site --detach");
            wait_for_copy(&peer, &workspace.path(""), len).await;
        }
        unhold(&workspace);
        assert_live(&workspace);

        edit_in_place(&workspace.path("live/new"), b"edited", 5 * MIB);
        assert!(serves(&fleet, &peer, &archive(&workspace.path("site"))).await);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn crash_leaves_no_early_copy_and_damaged_chunks_reach_no_release() {
        let fleet = Fleet::cluster(0, &[]);
        let workspace = Workspace::new(&fleet);
        let mut peer = deploying_peer(&fleet, &workspace, &["--download-limit=1MiB"]).await;
        workspace.write("site/large", random_bytes(1, 3 * LARGE));
        workspace.run("push site --detach");
        wait_for_copy(&peer, &workspace.path(""), 3 * LARGE).await;
        let partial = peer.dir().join("contents/partial");
        let checkpoint = || {
            let mut paths = files_in(&partial).into_values().map(|(path, _)| path);
            paths.find(|path| path.extension().is_some_and(|it| it == "have"))
        };
        eventually("the download has saved its progress", async || checkpoint().is_some()).await;
        peer.kill();
        assert!(files_in(&workspace.path(".live.releases")).values().all(|(_, bytes)| *bytes < MIB));

        // The headers stay intact, so the resumed download begins another early copy.
        edit_in_place(&checkpoint().unwrap().with_extension(""), &vec![1; 2 * LARGE], 8192);
        peer.args.retain(|arg| !arg.starts_with("--download-limit"));
        peer.restart();
        workspace.run("status site --wait 1m");
        assert_live(&workspace);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn space_of_an_early_copy_forces_no_hard_links() {
        let Some(disk) = small_disk(96) else { return };
        let fleet = Fleet::open(0, &[]);
        let workspace = Workspace::new(&fleet);
        let peer = peer_on(&disk, &fleet, &workspace).await;
        workspace.write("site/large", random_bytes(1, LARGE));
        push_held(&workspace, "");
        wait_for_copy(&peer, &disk, LARGE).await;
        let is_stored = async || files_in(&peer.dir().join("contents/partial")).is_empty();
        eventually("the download is complete", is_stored).await;

        // A copy and the next download need slightly more than this.
        leave_free(&disk, "filler", 20 * MIB);
        unhold(&workspace);
        assert_live(&workspace);
        assert!(!workspace.path("live").canonicalize().unwrap().with_extension("linked").exists());
    }
}

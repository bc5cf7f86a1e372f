//! By default, a release shares no file with another release or with the peer's copy of its content.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, symlink};
use std::path::Path;

use grapevine_testbed::client::Workspace;
use grapevine_testbed::deployment::Deployment;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::node::Node;
use grapevine_testbed::prerequisites::missing;
use grapevine_testbed::wait::eventually;
use shared::wire::fleet::MachineState;

use crate::content::random_bytes;
use crate::small_changes::serving::serves;
use crate::small_changes::{
    MIB, archive, assert_live, deploying_peer, files_in, linking_peer, site_deployment, wait_for_spare, write_site,
};
use crate::support::disk::{DiskFiller, Mount, leave_free, small_disk};

const LARGE: usize = 10 << 20;
const LINKED: &str = "shares files through hard links";

fn has_one_link_each(tree: &Path) -> bool {
    files_in(tree).values().all(|(path, _)| path.symlink_metadata().unwrap().nlink() == 1)
}

fn push_change(workspace: &Workspace, text: &str) {
    workspace.write("site/changing", text);
    workspace.run("push site --wait 1m");
    assert_live(workspace);
}

/// Starts a peer that has both its data directory and the deployment of `site` on `disk`.
pub(super) async fn peer_on(disk: &Path, fleet: &Fleet, workspace: &Workspace) -> Node {
    symlink(disk.join("live"), workspace.path("live")).unwrap();
    let deployment = Deployment::new("alice/site", disk.join("live"));
    fleet.new_machine("web").inside(disk).deploy(&deployment).flags(&["--keep-free=0"]).start().await
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn failed_releases_change_neither_the_live_one_nor_the_blob() {
        let fleet = Fleet::cluster(0, &[]);
        let workspace = Workspace::new(&fleet);
        let vandal =
            |step| format!("test ! -e bad-{step} || {{ echo x >large/a; echo x >d0/f0; chmod -R g+w .; false; }}");
        let deployment =
            site_deployment(&workspace).shell("check", &vandal("check")).shell("reload", &vandal("reload"));
        // The peer serves only the blob of a version, which a failed candidate never becomes.
        let peer = fleet.new_machine("web").deploy(&deployment.with("policy", false)).start().await;
        write_site(&workspace, LARGE);
        workspace.run("push site --wait 1m");
        let changed = || files_in(&workspace.path("live/")).into_values().map(|(path, _)| path.metadata().unwrap());
        let times = || changed().map(|found| (found.ino(), found.ctime(), found.ctime_nsec())).collect::<Vec<_>>();
        let before = times();
        // A revert gives a new time to the files that differ from those of the failed release.
        let mut differing = ["live/large/a", "live/d0/f0"].map(|path| workspace.path(path).metadata().unwrap().ino());
        differing.sort_unstable();
        for (marker, renewed) in [("site/bad-check", [].as_slice()), ("site/bad-reload", differing.as_slice())] {
            workspace.write(marker, "");
            workspace.expect(1, "push site --wait 1m");
            assert!(serves(&fleet, &peer, &archive(&workspace.path("site"))).await);
            fs::remove_file(workspace.path(marker)).unwrap();
            assert_live(&workspace);
            let touched: Vec<_> =
                times().into_iter().filter(|it| !before.contains(it)).map(|(inode, ..)| inode).collect();
            assert_eq!(touched, renewed);
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn spare_makes_a_small_change_cheap_and_takes_no_file_that_is_open() {
        const OVERLAYFS: i128 = 0x794c_7630;
        if i128::from(rustix::fs::statfs(std::env::temp_dir()).unwrap().f_type) == OVERLAYFS {
            missing("a TMPDIR that is not on overlayfs");
        }
        let fleet = Fleet::cluster(0, &[]);
        let workspace = Workspace::new(&fleet);
        let peer = deploying_peer(&fleet, &workspace, &[]).await;
        write_site(&workspace, LARGE);
        workspace.write("site/last", "last");
        push_change(&workspace, "1");
        let modified = || workspace.path("live/large/a").metadata().unwrap().modified().unwrap();
        let first_time = modified();
        let outliving = File::options().write(true).open(workspace.path("live/d0/f0")).unwrap();
        let first_spare = wait_for_spare(&workspace).await.metadata().unwrap();
        workspace.write("live/d1/f20", "a local edit");
        push_change(&workspace, "2");
        assert_eq!(workspace.path("live").metadata().unwrap().ino(), first_spare.ino());
        for text in ["3", "4", "5"] {
            wait_for_spare(&workspace).await;
            let written = peer.process().io_bytes()[1];
            push_change(&workspace, text);
            wait_for_spare(&workspace).await;
            assert!(peer.process().io_bytes()[1] - written < 2 * MIB);
            outliving.write_all_at(text.as_bytes(), 0).unwrap();
            assert_live(&workspace);
            assert!(has_one_link_each(&workspace.path(".live.releases")) && modified() == first_time);
        }
        peer.process().wait_for_log("displaced/added: d1/f20;");

        let useless = File::open(wait_for_spare(&workspace).await).unwrap();
        fs::remove_dir_all(workspace.path("site")).unwrap();
        workspace.write("site/other", random_bytes(9, LARGE));
        push_change(&workspace, "6");
        assert_ne!(workspace.path("live").metadata().unwrap().ino(), useless.metadata().unwrap().ino());
        eventually("the unused spare is deleted", async || useless.metadata().unwrap().nlink() == 0).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn next_release_is_independent_of_linked_ones_and_causes_no_other_reload() {
        let fleet = Fleet::cluster(0, &[]);
        let workspace = Workspace::new(&fleet);
        let mut peer = linking_peer(&fleet, &workspace, &[]).await;
        write_site(&workspace, LARGE);
        push_change(&workspace, "1");
        push_change(&workspace, "2");
        let linked = workspace.path("live").canonicalize().unwrap();
        peer.stop();
        peer.args
            .iter_mut()
            .filter(|arg| arg.contains("hard-links"))
            .for_each(|arg| *arg = site_deployment(&workspace).flag());
        peer.restart();
        fleet.wait_for_machine("web", MachineState::Online).await;
        workspace.run("status site --wait 1m");
        assert_eq!(workspace.path("live").canonicalize().unwrap(), linked);
        assert!(!workspace.run("machines").contains(LINKED));
        push_change(&workspace, "3");
        assert!(has_one_link_each(&workspace.path("live/")));
        eventually("no file is placed", async || files_in(&workspace.path(".live.blobs")).is_empty()).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn emptied_deployment_returns_from_the_data_directory() {
        let mut fleet = Fleet::cluster(0, &[]);
        let workspace = Workspace::new(&fleet);
        let mut peer = deploying_peer(&fleet, &workspace, &[]).await;
        write_site(&workspace, LARGE);
        workspace.run("push site --wait 1m");
        peer.stop();
        fleet.server.stop();
        fs::remove_dir_all(workspace.path(".live.releases")).unwrap();
        assert!(!workspace.path(".live.blobs").exists());
        peer.restart();
        peer.process().wait_for_log("is live at");
        assert_live(&workspace);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn peer_links_and_says_so_while_copies_do_not_fit() {
        let Some(disk) = small_disk(64) else { return };
        let fleet = Fleet::open(0, &[]);
        let workspace = Workspace::new(&fleet);
        let _peer = peer_on(&disk, &fleet, &workspace).await;
        leave_free(&disk, "filler", 27 * MIB);
        let mut model = random_bytes(1, LARGE);
        workspace.write("site/model", &model);
        push_change(&workspace, "1");
        workspace.run("policy site --soak 0");
        // Each of these needs a new file beside the live one, for which a copy would have left no room.
        for edited in [1000, 2000] {
            model[edited] ^= 1;
            workspace.write("site/model", &model);
            push_change(&workspace, "2");
        }
        workspace.write("site/model", random_bytes(2, LARGE));
        push_change(&workspace, "3");
        eventually("the condition is raised", async || workspace.run("machines").contains(LINKED)).await;

        fs::remove_file(disk.join("filler")).unwrap();
        push_change(&workspace, "4");
        assert!(has_one_link_each(&workspace.path("live/")));
        eventually("the condition has ended", async || !workspace.run("machines").contains(LINKED)).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn version_that_does_not_fit_blocks_neither_a_rollback_nor_a_small_change() {
        let Some(disk) = small_disk(20) else { return };
        let fleet = Fleet::open(0, &[]);
        let workspace = Workspace::new(&fleet);
        let _peer = peer_on(&disk, &fleet, &workspace).await;
        workspace.write("site/model", random_bytes(1, 12 << 20));
        push_change(&workspace, "1");
        workspace.write("site/model", random_bytes(2, 12 << 20));
        assert_ne!(workspace.command("push site --wait 5s").output().unwrap().status.code(), Some(0));
        workspace.run("rollback site --to 1 --wait 1m");
        workspace.write("site/model", random_bytes(1, 12 << 20));
        push_change(&workspace, "2");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn full_disk_gives_up_the_spare_and_then_the_previous_release() {
        let Some(disk) = small_disk(96) else { return };
        let fleet = Fleet::open(0, &[]);
        let workspace = Workspace::new(&fleet);
        let peer = peer_on(&disk, &fleet, &workspace).await;
        workspace.write("site/model", random_bytes(1, LARGE));
        push_change(&workspace, "1");
        push_change(&workspace, "2");
        let spare = || workspace.path("live").canonicalize().unwrap().with_extension("next");
        eventually("the spare exists", async || spare().exists()).await;
        let filler = DiskFiller::fill(&disk);
        push_change(&workspace, "3");
        assert_eq!(peer.process().count("to make room"), 1, "the spare is one block too small for a release");
        drop(filler);

        let _filler = DiskFiller::fill(&disk);
        workspace.write("site/model", random_bytes(2, 4 << 20));
        push_change(&workspace, "4");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn file_systems_with_clones_store_one_copy_without_links() {
        let Some(disk) = small_disk(1) else { return };
        for kind in ["btrfs", "xfs"] {
            let fleet = Fleet::open(0, &[]);
            let workspace = Workspace::new(&fleet);
            let _mounted = Mount::image(kind, &workspace.path("image"), &disk);
            let _peer = peer_on(&disk, &fleet, &workspace).await;
            leave_free(&disk, "filler", 70 * MIB);
            workspace.write("site/model", random_bytes(1, 40 << 20));
            for text in ["1", "2", "3"] {
                push_change(&workspace, text);
                assert!(has_one_link_each(&disk.join(".live.releases")), "{kind}");
            }
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn lack_of_inodes_gives_up_the_previous_release_and_then_the_copies() {
        let Some(disk) = small_disk(1) else { return };
        for (percent, has_copies) in [(40, true), (60, false)] {
            let fleet = Fleet::open(0, &[]);
            let workspace = Workspace::new(&fleet);
            // A tmpfs would count each hard link as an inode.
            let _mounted = Mount::image_with("ext4", &["-N", "1000"], &workspace.path("image"), &disk);
            let _peer = peer_on(&disk, &fleet, &workspace).await;
            for number in 0..rustix::fs::statvfs(&disk).unwrap().f_favail * percent / 100 {
                workspace.write(&format!("site/f{number}"), "data");
            }

            for text in ["1", "2", "3", "4"] {
                push_change(&workspace, text);
            }
            assert_eq!(has_one_link_each(&workspace.path("live/")), has_copies, "{percent}%");
        }
    }
}

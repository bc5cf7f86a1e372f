//! With `hard-links`, a peer stores a large file once, in its release, and survives what services do to it.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::time::{Duration, UNIX_EPOCH};

use grapevine_blob::directory;
use grapevine_testbed::client::Workspace;
use grapevine_testbed::deployment::{Deployment, SHORT_TIMEOUT};
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::node::Node;
use grapevine_testbed::wait::eventually;
use shared::ids::ContentHash;
use shared::wire::fleet::MachineState;
use shared::wire::layout::Layout;

use crate::content::random_bytes;
use crate::small_changes::serving::serves;
use crate::small_changes::{
    MIB, archive, assert_live, edit_in_place, files_in, linked_deployment, linking_peer, stored_bytes, write_site,
};
use crate::support::disk::small_disk;

const LARGE: usize = 10 << 20;
const EDITED_AT: u64 = 5 * MIB;

/// Returns the space of the blobs and the live release, which counts a file with several links once.
fn used_bytes(peer: &Node, workspace: &Workspace) -> u64 {
    let dirs = [peer.dir().join("contents"), workspace.path(".live.blobs"), workspace.path("live/")];
    let files: std::collections::BTreeMap<_, _> = dirs.iter().flat_map(|dir| files_in(dir)).collect();
    files.values().map(|(_, bytes)| bytes).sum()
}

/// The small files of the site take 3 MiB, and are stored twice.
async fn wait_for_one_copy(peer: &Node, workspace: &Workspace) {
    eventually("each large file is stored once", async || used_bytes(peer, workspace) < 2 * LARGE as u64 + 8 * MIB)
        .await;
}

fn edit(workspace: &Workspace, path: &str) -> File {
    let file = File::options().read(true).write(true).open(workspace.path(path)).unwrap();
    file.write_all_at(b"edited", EDITED_AT).unwrap();
    file
}

fn is_edited(file: &File) -> bool {
    let mut bytes = [0; 6];
    file.read_exact_at(&mut bytes, EDITED_AT).unwrap();
    bytes == *b"edited"
}

async fn fill_disk_for_two_copies(policy: Option<&str>) {
    let Some(disk) = small_disk(28) else { return };
    let fleet = Fleet::open(0, &[]);
    let workspace = Workspace::new(&fleet);
    let live = disk.join("live");
    let deployment = Deployment::new("alice/model", &live).with("hard-links", true);
    let flags = ["--peer", &fleet.server.addr, &deployment.flag()];
    let peer = Node::peer(tempfile::tempdir_in(&disk).unwrap(), "web", &flags);
    fleet.wait_for_machine("web", MachineState::Online).await;
    workspace.write("model", random_bytes(0, LARGE));
    workspace.run("push model --wait 1m");
    if let Some(policy) = policy {
        workspace.run(policy);
    }
    for seed in 1..=3 {
        workspace.write("model", random_bytes(seed, LARGE));
        workspace.run("push model --wait 1m");
    }
    // Only the completed download shows that this version needs a copy.
    edit(&workspace, "model");
    workspace.run("push model --wait 1m");
    assert!(fs::read(&live).unwrap() == fs::read(workspace.path("model")).unwrap());
    assert!(stored_bytes(peer.dir()) < MIB);
}

#[tokio::test(flavor = "multi_thread")]
async fn writing_to_a_large_shared_file_leaves_the_blob_intact() {
    let fleet = Fleet::cluster(0, &[]);
    let workspace = Workspace::new(&fleet);
    let peer = fleet.new_machine("web").deploy(&linked_deployment(&workspace).with("shared", ["data"])).start().await;
    workspace.write("site/data/app.db", random_bytes(1, LARGE));
    workspace.run("push site --wait 1m");
    edit(&workspace, "live/data/app.db");
    assert!(serves(&fleet, &peer, &archive(&workspace.path("site"))).await);
}

fn hash_of(workspace: &Workspace) -> ContentHash {
    ContentHash(blake3::hash(&archive(&workspace.path("site"))).into())
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn large_files_are_stored_once_through_versions_candidates_and_rollbacks() {
        let fleet = Fleet::cluster(0, &[]);
        let workspace = Workspace::new(&fleet);
        let mut peer = linking_peer(&fleet, &workspace, &["--disk-quota", "40MiB"]).await;
        write_site(&workspace, LARGE);
        workspace.run("push site --wait 1m");
        wait_for_one_copy(&peer, &workspace).await;
        let inode = || workspace.path("live/large/a").metadata().unwrap().ino();
        let modified = || workspace.path("live/large/b").metadata().unwrap().mtime();
        let unchanged = inode();
        let before = modified();

        workspace.run("policy site --soak 0");
        workspace.write("site/d0/new", "moves all later files");
        edit(&workspace, "site/large/b");
        workspace.run("push site --wait 1m");
        assert_live(&workspace);
        assert!(inode() == unchanged && modified() > before);
        wait_for_one_copy(&peer, &workspace).await;

        fs::rename(workspace.path("site/large/a"), workspace.path("site/large/renamed")).unwrap();
        workspace.run("push site --wait 1m");
        wait_for_one_copy(&peer, &workspace).await;
        assert!(serves(&fleet, &peer, &archive(&workspace.path("site"))).await);

        workspace.run("rollback site --wait 1m");
        wait_for_one_copy(&peer, &workspace).await;
        peer.stop();
        assert!(workspace.run(&format!("fsck --data-dir {}", peer.dir().display())).contains("0 problems"));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn edit_is_drift_and_outlives_the_repair_of_the_blob() {
        let fleet = Fleet::cluster(0, &[]);
        let workspace = Workspace::new(&fleet);
        let mut peer = linking_peer(&fleet, &workspace, &["--scrub-interval", "1s", "--scrub-limit", "1GiB"]).await;
        write_site(&workspace, LARGE);
        workspace.run("push site --wait 1m");
        let content = archive(&workspace.path("site"));
        File::open(workspace.path("live/large/b")).unwrap().set_modified(UNIX_EPOCH).unwrap();
        assert!(serves(&fleet, &peer, &content).await, "a new time is no edit");

        peer.stop();
        let edited = edit(&workspace, "live/large/a");
        let report = workspace.run(&format!("fsck --data-dir {}", peer.dir().display()));
        assert!(report.contains("was modified through its release") && report.contains("0 problems"), "{report}");
        peer.restart();
        let drift = "alice/site has 1 file modified or deleted locally (large/a)";
        eventually("drift is reported", async || workspace.run("machines").contains(drift)).await;
        eventually("the blob has a file of its own", async || serves(&fleet, &peer, &content).await).await;
        assert!(is_edited(&File::open(workspace.path("live/large/a")).unwrap()));

        workspace.run("push site --wait 1m");
        assert_live(&workspace);
        assert!(is_edited(&edited));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn silent_damage_is_not_served_and_is_repaired() {
        let fleet = Fleet::cluster(0, &[]);
        let workspace = Workspace::new(&fleet);
        let mut peer = linking_peer(&fleet, &workspace, &[]).await;
        write_site(&workspace, LARGE);
        workspace.run("push site --wait 1m");
        let content = archive(&workspace.path("site"));
        edit_in_place(&workspace.path("live/large/a"), b"damage", EDITED_AT);
        assert!(!serves(&fleet, &peer, &content).await);
        peer.stop();
        peer.restart_with(&["--scrub-interval", "1s", "--scrub-limit", "1GiB"]);
        eventually("the scrub has the blob repaired", async || serves(&fleet, &peer, &content).await).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn confidential_single_file_on_another_mount_is_repaired_by_a_push() {
        let fleet = Fleet::cluster(0, &[]);
        let workspace = Workspace::new(&fleet);
        let disk = tempfile::tempdir_in("/dev/shm").unwrap();
        let live = disk.path().join("live");
        let peer = fleet
            .new_machine("web")
            .labels("role=gpu")
            .deploy(&Deployment::new("alice/model", &live).with("hard-links", true))
            .start()
            .await;
        let model = random_bytes(1, LARGE);
        workspace.write("model", &model);
        workspace.run("push model --readers role=gpu --wait 1m");
        assert_eq!(disk.path().join(".live.blobs").metadata().unwrap().mode() & 0o777, 0o700);
        for damage in [&b"short"[..], &vec![1; LARGE]] {
            let found = live.metadata().unwrap();
            assert_eq!([found.nlink(), u64::from(found.mode() & 0o7777)], [2, 0o640]);
            assert!(stored_bytes(peer.dir()) < MIB);
            fs::write(&live, damage).unwrap();
            workspace.run("push model --wait 1m");
            assert!(fs::read(&live).unwrap() == model);
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn failing_check_cannot_change_a_large_file_of_the_live_release() {
        let fleet = Fleet::cluster(0, &[]);
        let workspace = Workspace::new(&fleet);
        let check = "test ! -e bad || { echo x >large/a; chmod 600 large/b; false; }";
        let peer = fleet.new_machine("web").deploy(&linked_deployment(&workspace).shell("check", check)).start().await;
        write_site(&workspace, LARGE);
        workspace.run("push site --wait 1m");
        workspace.run("policy site --soak 0");
        workspace.write("site/bad", "");
        let report = workspace.expect(1, "push site --wait 1m").stdout;
        assert!(report.contains("check"), "{report}");
        fs::remove_file(workspace.path("site/bad")).unwrap();
        peer.process().wait_for_log("restored 2 files");
        assert_live(&workspace);

        workspace.write("site/good", "");
        workspace.run("push site --wait 1m");
        assert_live(&workspace);
        wait_for_one_copy(&peer, &workspace).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn killed_download_resumes_in_its_placed_files_and_a_lost_data_directory_leaks_nothing() {
        let fleet = Fleet::cluster(0, &[]);
        let workspace = Workspace::new(&fleet);
        workspace.write("site/large", random_bytes(1, LARGE));
        workspace.run("push site --detach");
        let mut peer = linking_peer(&fleet, &workspace, &["--download-limit=3MiB"]).await;
        let placed = || files_in(&workspace.path(".live.blobs"));
        eventually("half has arrived", async || placed().values().any(|(_, bytes)| *bytes > 5 * MIB)).await;
        assert!(stored_bytes(peer.dir()) < MIB);
        peer.kill();
        let begun = placed();
        peer.args.retain(|arg| !arg.starts_with("--download-limit"));
        peer.restart();
        workspace.run("status site --wait 1m");
        assert_live(&workspace);
        assert!(begun.contains_key(&workspace.path("live/large").metadata().unwrap().ino()));
        assert!(peer.process().io_bytes()[1] < 9 * MIB, "it has started again");

        peer.stop();
        fs::remove_dir_all(peer.dir().join("contents")).unwrap();
        peer.restart();
        workspace.write("site/large", random_bytes(2, LARGE));
        workspace.run("push site --wait 1m");
        eventually("only the latest version has placed files", async || placed().len() == 1).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn disk_for_two_copies_takes_every_new_version() {
        fill_disk_for_two_copies(None).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn disk_for_two_copies_takes_every_candidate() {
        fill_disk_for_two_copies(Some("policy model --soak 0")).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn appending_keeps_a_local_edit_of_the_previous_version_out_of_the_copy() {
        let fleet = Fleet::cluster(0, &[]);
        let workspace = Workspace::new(&fleet);
        let peer = linking_peer(&fleet, &workspace, &[]).await;
        // Large enough for direct I/O.
        let mut content = random_bytes(1, 33 << 20);
        workspace.write("site/large", &content);
        workspace.run("push site --wait 1m");
        edit(&workspace, "live/large").set_len(30 * MIB).unwrap();
        content.extend(b"appended");
        workspace.write("site/large", &content);
        workspace.run("push site --wait 1m");
        assert_live(&workspace);
        assert!(stored_bytes(peer.dir()) < 6 * MIB);
        assert!(serves(&fleet, &peer, &archive(&workspace.path("site"))).await);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn old_placed_file_is_verified_before_a_release_takes_it() {
        let fleet = Fleet::cluster(0, &[]);
        let workspace = Workspace::new(&fleet);
        let mut peer = linking_peer(&fleet, &workspace, &[]).await;
        workspace.run("machines hold web");
        workspace.write("site/large", random_bytes(1, LARGE));
        workspace.run("push site --detach");
        let layout =
            directory::layered_path(&peer.dir().join("contents"), hash_of(&workspace)).join(directory::LAYOUT_FILE);
        eventually("the blob is stored", async || layout.exists()).await;
        peer.stop();

        let (stored, mut placed) = Layout::decode(&fs::read(&layout).unwrap()).unwrap();
        placed[0].modified -= Duration::from_hours(1);
        fs::write(&layout, stored.encode(&placed)).unwrap();
        let (path, _) = files_in(&workspace.path(".live.blobs")).into_values().next().unwrap();
        edit_in_place(&path, b"damage", EDITED_AT);
        File::open(&path).unwrap().set_modified(UNIX_EPOCH + placed[0].modified).unwrap();
        peer.restart();
        workspace.run("machines unhold web");
        workspace.run("status site --wait 1m");
        assert_live(&workspace);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn touched_file_is_still_stored_once() {
        let fleet = Fleet::cluster(0, &[]);
        let workspace = Workspace::new(&fleet);
        let peer = linking_peer(&fleet, &workspace, &[]).await;
        write_site(&workspace, LARGE);
        workspace.run("push site --wait 1m");
        let touched = File::open(workspace.path("live/large/a")).unwrap();
        touched.set_modified(UNIX_EPOCH).unwrap();
        workspace.write("site/new", "new");
        workspace.run("push site --wait 1m");
        assert_eq!(workspace.path("live/large/a").metadata().unwrap().ino(), touched.metadata().unwrap().ino());
        wait_for_one_copy(&peer, &workspace).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn large_files_need_no_room_in_the_data_directory() {
        let Some(disk) = small_disk(16) else { return };
        let fleet = Fleet::open(0, &[]);
        let workspace = Workspace::new(&fleet);
        let flags = ["--peer", &fleet.server.addr, &linked_deployment(&workspace).flag()];
        let _peer = Node::peer(tempfile::tempdir_in(&disk).unwrap(), "web", &flags);
        fleet.wait_for_machine("web", MachineState::Online).await;
        for seed in [1, 3] {
            workspace.write("site/a", random_bytes(seed, 2 * LARGE));
            workspace.write("site/b", random_bytes(seed + 1, LARGE));
            workspace.run("push site --wait 1m");
            assert_live(&workspace);
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn damage_is_repaired_by_replacement_however_long_that_takes() {
        let mut fleet = Fleet::cluster(0, &[]);
        let workspace = Workspace::new(&fleet);
        let log = workspace.path("loaded");
        let reload = format!("if test -e bad; then echo converted >large/a; fi; wc -c <large/a >>{}", log.display());
        let deployment = linked_deployment(&workspace).shell("reload", &reload).with("timeout", SHORT_TIMEOUT);
        let mut peer = fleet.new_machine("web").deploy(&deployment).flags(&["--download-limit=4MiB"]).start().await;
        workspace.write("site/large/a", random_bytes(1, LARGE));
        workspace.run("push site --wait 1m");
        let first = workspace.path("live").canonicalize().unwrap();
        let opened = File::open(workspace.path("live/large/a")).unwrap();
        workspace.run("policy site --soak 1h");
        workspace.write("site/bad", "");
        workspace.run("push site --detach");
        eventually("the candidate has written", async || workspace.read("loaded").ends_with("\n10\n")).await;
        workspace.run("rollout abort site");
        eventually("the machine has reverted", async || workspace.read("loaded").ends_with("\n10\n10\n")).await;
        peer.process().wait_for_log("another release has changed large/a through a hard link");
        fleet.server.kill();
        peer.kill();
        peer.restart();
        fleet.server.restart();
        fleet.wait_for_machine("web", MachineState::Online).await;
        let is_reloaded = async || workspace.read("loaded").ends_with(&format!("\n10\n{LARGE}\n"));
        eventually("the service has the published file", is_reloaded).await;
        fs::remove_file(workspace.path("site/bad")).unwrap();
        assert_live(&workspace);
        assert_eq!(opened.metadata().unwrap().len(), 10, "the file was rewritten in place");
        assert_eq!(fs::read(first.with_extension("displaced").join("large/a")).unwrap(), b"converted\n");
    }
}

//! The export directory follows the catalogue through name collisions, mounts, full disks and local changes.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, chown, symlink};
use std::path::Path;
use std::process::Command;

use grapevine_control::wire::machine::MachineOut;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::node::Node;
use grapevine_testbed::process::{Process, write_script};
use grapevine_testbed::wait::eventually;
use reqwest::Method;
use shared::wire::fleet::RolloutState;
use shared::wire::rest::FileOut;

use crate::support::disk::small_disk;

fn exporter(fleet: &Fleet, dir: &Path, flags: &[&str]) -> Node {
    fleet.peer("web", &[&["--export", dir.to_str().unwrap()], flags].concat())
}

/// Creates a hook that appends the content of each exported file to `hook.log`.
fn logging_hook(dir: &Path) -> String {
    let hook = dir.join("hook");
    write_script(&hook, "#!/bin/sh\ncat \"$GRAPEVINE_PATH\" >> \"$0.log\"\n");
    hook.to_str().unwrap().to_owned()
}

async fn wait_for_hook_log(hook: &str, expected: &str) {
    let matches = async || fs::read_to_string(format!("{hook}.log")).is_ok_and(|log| log == expected);
    eventually(&format!("the hook has read {expected}"), matches).await;
}

/// Waits until Alice's directory holds exactly these files, each given as `NAME=CONTENT`.
async fn wait_for_files(dir: &Path, expected: &[&str]) {
    let describe = |entry: fs::DirEntry| {
        format!("{}={}", entry.file_name().display(), fs::read_to_string(entry.path()).unwrap_or_default())
    };
    eventually(&format!("the export is {expected:?}"), async || {
        let mut files: Vec<_> = fs::read_dir(dir.join("alice")).into_iter().flatten().flatten().map(describe).collect();
        files.sort();
        files == expected
    })
    .await;
}

async fn done(fleet: &Fleet, file: FileOut) -> FileOut {
    fleet.wait_for_states(&file, &[("web", RolloutState::Done)]).await;
    file
}

async fn delete(fleet: &Fleet, file: &FileOut) {
    let request = fleet.request(Method::DELETE, &format!("/files/{}", file.id));
    request.header("If-Match", format!("\"{}\"", file.version)).send().await.unwrap().error_for_status().unwrap();
}

fn renamed(file: FileOut, name: &str) -> FileOut {
    FileOut { filename: name.to_owned(), ..file }
}

#[tokio::test(flavor = "multi_thread")]
async fn vacated_name_passes_to_the_next_file_and_runs_its_hook() {
    let (fleet, dir) = (Fleet::cluster(0, &[]), tempfile::tempdir().unwrap());
    let hook = logging_hook(dir.path());
    let peer = exporter(&fleet, dir.path(), &["--on-held", &hook]);
    let first = done(&fleet, fleet.upload("b.conf", b"1").await).await;
    let second = done(&fleet, fleet.upload("b.conf", b"2").await).await;
    done(&fleet, fleet.upload("b.conf", b"3").await).await;
    delete(&fleet, &first).await;
    wait_for_hook_log(&hook, "1232").await;
    peer.process().wait_for_log("to alice/b.conf; check its owner and permissions");
    assert_eq!(fs::read(dir.path().join("alice/b.conf")).unwrap(), b"2");
    fleet.replace(&renamed(second, ".env"), b"4").await;
    wait_for_files(dir.path(), &["_.env=4", "b.conf=3"]).await;
    peer.process().wait_for_log("exported \".env\" as alice/_.env");
}

#[tokio::test(flavor = "multi_thread")]
async fn filter_selects_by_name_and_keeps_earlier_exports() {
    let (fleet, dir) = (Fleet::cluster(0, &[]), tempfile::tempdir().unwrap());
    let mut peer = exporter(&fleet, dir.path(), &[]);
    let live = done(&fleet, fleet.upload("live.tar", b"1").await).await;
    peer.stop();
    peer.restart_with(&["--content", "*.conf"]);
    let live = fleet.replace(&live, b"2").await;
    fleet.wait_for_states(&live, &[("web", RolloutState::Skipped)]).await;
    fleet.upload("same-blob.txt", b"3").await;
    done(&fleet, fleet.upload("a.conf", b"3").await).await;
    wait_for_files(dir.path(), &["a.conf=3", "live.tar=1"]).await;
    delete(&fleet, &live).await;
    wait_for_files(dir.path(), &["a.conf=3"]).await;
}

#[test]
fn unusable_export_directory_is_a_usage_error() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
    fs::write(path("file"), "").unwrap();
    symlink("data", path("link")).unwrap();
    for (export, cause) in [
        ("data", "it is the data directory"),
        ("file", "file is not a directory"),
        ("file/out", "file is not a directory"),
        ("link/contents/out", "reserved for blobs"),
    ] {
        let peer = Process::start(&["peer", "--port", "0", "--data-dir", &path("data"), "--export", &path(export)]);
        peer.wait_for_log(cause);
        assert_eq!(peer.wait().code(), Some(2), "{export}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn new_versions_and_renames_keep_owner_mode_and_attributes() {
    const ACL: &str = "system.posix_acl_access";
    /// `user::rw- user:33:r-- group::--- mask::r-- other::---` in the kernel's encoding.
    const ENTRIES: [u32; 11] = [2, 0x6_0001, !0, 0x4_0002, 33, 0x4, !0, 0x4_0010, !0, 0x20, !0];
    let (fleet, dir) = (Fleet::cluster(0, &[]), tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap());
    let _peer = exporter(&fleet, dir.path(), &[]);
    let mut file = done(&fleet, fleet.upload("a", b"1").await).await;
    let path = |name: &str| dir.path().join("alice").join(name);
    xattr::set(path("a"), "user.label", b"kept").unwrap();
    xattr::set(path("a"), ACL, ENTRIES.map(u32::to_le_bytes).as_flattened()).unwrap();
    if rustix::process::geteuid().is_root() {
        chown(path("a"), Some(33), Some(33)).unwrap();
    }
    let attributes = |name: &str| {
        let found = fs::metadata(path(name)).unwrap();
        (found.uid(), found.gid(), found.mode(), [ACL, "user.label"].map(|key| xattr::get(path(name), key).unwrap()))
    };
    let before = attributes("a");
    for (name, content) in [("a", b"2"), ("b", b"2"), ("c", b"3")] {
        file = done(&fleet, fleet.replace(&renamed(file, name), content).await).await;
        assert_eq!(attributes(name), before, "{name}");
    }
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn local_edit_fails_the_rollout_until_the_file_is_restored() {
        let (fleet, dir) = (Fleet::cluster(0, &[]), tempfile::tempdir().unwrap());
        let peer = exporter(&fleet, dir.path(), &[]);
        let file = done(&fleet, fleet.upload("a", b"1").await).await;
        let has_drifted = |machines: &[MachineOut]| {
            let mut conditions = machines.iter().flat_map(|machine| &machine.conditions);
            conditions.any(|condition| condition.name == "export_drift" && condition.detail.contains("alice/a"))
        };
        fs::write(dir.path().join("alice/a"), "edit").unwrap();
        fleet.wait_for_machines(has_drifted).await;
        peer.process().wait_for_log("alice/a was modified locally");
        wait_for_files(dir.path(), &["a=edit"]).await;
        let rollout = fleet.wait_for_states(&file, &[("web", RolloutState::Failed)]).await;
        assert!(format!("{rollout:?}").contains("default owner and permissions"), "{rollout:?}");
        fs::remove_file(dir.path().join("alice/a")).unwrap();
        fleet.wait_for_machines(|machines| !has_drifted(machines)).await;
        wait_for_files(dir.path(), &["a=1"]).await;
        let file = done(&fleet, file).await;
        for (content, state) in [("edit", RolloutState::Failed), ("1", RolloutState::Done)] {
            fs::write(dir.path().join("alice/a"), content).unwrap();
            fleet.wait_for_states(&file, &[("web", state)]).await;
        }
        assert_eq!(peer.process().count("permissions; retrying"), 0);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn file_that_does_not_fit_fails_alone_until_space_is_freed() {
        let Some(disk) = small_disk(4) else { return };
        let fleet = Fleet::cluster(0, &[]);
        let _peer = exporter(&fleet, &disk, &["--keep-free", "2MiB"]);
        fs::write(disk.join("ballast"), vec![1; 3 << 19]).unwrap();
        let big = fleet.upload("big", &vec![b'x'; 1 << 20]).await;
        let rollout = fleet.wait_for_states(&big, &[("web", RolloutState::Failed)]).await;
        assert!(format!("{rollout:?}").contains("alice/big: not enough disk space"), "{rollout:?}");
        assert!(format!("{rollout:?}").contains("after subtracting --keep-free"), "{rollout:?}");
        fleet.upload("small", b"1").await;
        wait_for_files(&disk, &["small=1"]).await;
        fs::remove_file(disk.join("ballast")).unwrap();
        done(&fleet, big).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn disk_catches_up_when_it_is_mounted_again() {
        let Some(disk) = small_disk(4) else { return };
        let (fleet, dir) = (Fleet::cluster(0, &[]), tempfile::tempdir().unwrap());
        let (hook, out) = (logging_hook(dir.path()), dir.path().join("out"));
        let mount = || assert!(Command::new("mount").arg("--bind").args([&disk, &out]).status().unwrap().success());
        let unmount = || assert!(Command::new("umount").arg("--lazy").arg(&out).status().unwrap().success());
        fs::create_dir(&out).unwrap();
        mount();
        let mut peer = exporter(&fleet, &out, &["--on-held", &hook]);
        let obsolete = done(&fleet, fleet.upload("obsolete", b"0").await).await;
        let file = done(&fleet, fleet.upload("a", b"1").await).await;

        peer.stop();
        unmount();
        peer.restart();
        peer.process().wait_for_log("is a different directory than before");
        delete(&fleet, &obsolete).await;
        let file = done(&fleet, fleet.replace(&file, b"2").await).await;
        mount();
        wait_for_files(&disk, &["a=2"]).await;
        wait_for_hook_log(&hook, "0122").await;

        unmount();
        done(&fleet, fleet.replace(&file, b"3").await).await;
        peer.kill();
        mount();
        peer.restart();
        wait_for_files(&disk, &["a=3"]).await;
        wait_for_hook_log(&hook, "012233").await;
        unmount();
    }
}

//! Versions arrive where file systems or sandboxes lack Linux's fast paths.

use std::fs;
use std::os::unix::fs::symlink;
use std::process::Command;

use grapevine_base::log_lines::READY;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::prerequisites::program;
use grapevine_testbed::process::Process;
use shared::wire::fleet::RolloutState::Done;

use super::{MIB, random_bytes};

/// Uploads two versions that share chunks, and waits until both local peers have each.
async fn replicate_an_edit(fleet: &Fleet) {
    let bytes = random_bytes(1, 2 * MIB);
    let wait = async |file| {
        fleet
            .wait_for_rollout(file, |rollout| rollout.machines.iter().filter(|one| one.state == Done).count() == 2)
            .await
    };
    let first = fleet.upload("a", &bytes).await;
    wait(&first).await;
    let second = fleet.replace(&first, &[&bytes, &b"more"[..]].concat()).await;
    wait(&second).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn edits_reach_local_peers_on_another_file_system() {
    let (mount, mut fleet) = (tempfile::tempdir_in("/dev/shm").unwrap(), Fleet::cluster(2, &[]));
    fleet.server.stop();
    let peers = fleet.server.dir().join("peers");
    assert!(Command::new("mv").args([&peers, mount.path()]).status().unwrap().success());
    symlink(mount.path().join("peers"), &peers).unwrap();
    fleet.server.restart();
    replicate_an_edit(&fleet).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn edits_arrive_without_optional_system_calls() {
    const CALLS: &str = "copy_file_range,sendfile,syncfs,linkat,fallocate";
    // Only unencrypted connections use `sendfile`.
    let mut fleet = Fleet::open(2, &[]);
    fleet.server.stop();
    let (dir, port) = (fleet.server.dir(), |addr: &str| addr.rsplit(':').next().unwrap().to_owned());
    fs::remove_file(dir.join("reserve")).unwrap();
    let mut strace = Command::new(program("strace"));
    strace.args(["-Dfqq", "--seccomp-bpf", &format!("--trace={CALLS}"), &format!("--inject={CALLS}:error=ENOSYS")]);
    strace.arg(env!("CARGO_BIN_EXE_grapevine")).args(["serve", "--peers", "2", "--data-dir"]).arg(dir);
    let server = Process::start_via(strace, &["--port", &port(&fleet.url), "--peer-port", &port(&fleet.server.addr)]);
    server.wait_for_log(READY);
    replicate_an_edit(&fleet).await;
    server.wait_for_logs(&["copy_file_range(", "sendfile(", "linkat(", "fallocate(", "reserved 32 MiB"]);
}

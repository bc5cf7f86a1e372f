//! Hooks that cannot start, write coloured output or leave processes behind.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use grapevine_testbed::fleet::{FailingHook, Fleet};
use grapevine_testbed::process::Process;

use crate::cluster::path;
use crate::support::unshare::unshare;

fn write_hook(dir: &Path, script: &str, mode: u32) -> String {
    let hook = dir.join("hook");
    fs::write(&hook, script).unwrap();
    fs::set_permissions(&hook, Permissions::from_mode(mode)).unwrap();
    hook.display().to_string()
}

#[test]
fn unusable_hook_is_refused_at_start() {
    let dir = tempfile::tempdir().unwrap();
    let assert_refused = |hook: &str, cause: &str| {
        let peer = Process::start(&["peer", "--port", "0", "--data-dir", path(&dir), "--on-held", hook]);
        peer.wait_for_log(cause);
        assert_eq!(peer.wait().code(), Some(2));
    };
    assert_refused(path(&dir), "is a directory");
    for (script, mode, cause) in [
        ("#!/bin/sh\n", 0o644, "chmod +x"),
        ("#!/bin/sh\r\ntrue\r\n", 0o755, "CRLF"),
        ("\u{feff}#!/bin/sh\n", 0o755, "BOM"),
        ("#!/absent/sh\n", 0o755, "interpreter /absent/sh is missing"),
        ("true\n", 0o755, "names no interpreter"),
    ] {
        assert_refused(&write_hook(dir.path(), script, mode), cause);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rollout_reports_plain_output_and_later_damage_to_the_hook() {
    let fleet = Fleet::cluster(1, &[]);
    let hook = FailingHook::new("\x1b]0;title\x07\x1b[1;31mÄrger\x1b[0m with amqp://me:password@broker");
    let _peer = fleet.peer("web", &hook.flags());
    let expect = async |name: &str, cause: &str| {
        let file = fleet.upload(name, name.as_bytes()).await;
        fleet.wait_for_rollout(&file, |rollout| format!("{rollout:?}").contains(cause)).await;
    };
    expect("a", ")\\nÄrger with amqp://me:…@broker").await;
    fs::write(hook.flags()[1], "#!/bin/sh\r\n").unwrap();
    expect("b", "CRLF").await;
    fs::write(hook.flags()[1], "#!/usr/bin/env absent\n").unwrap();
    expect("c", "interpreter absent is missing").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pid_1_reaps_orphans_and_preserves_exit_statuses() {
    let start = |args: &[&str]| {
        let mut command = unshare(&["--pid", "--kill-child"]);
        command.arg(env!("CARGO_BIN_EXE_grapevine"));
        Process::start_via(command, args)
    };
    let invalid = start(&["peer", "--port", "invalid"]);
    assert_eq!(invalid.wait().code(), Some(2));

    let fleet = Fleet::cluster(1, &[]);
    let dir = fleet.enrol(&[]);
    // `kill -0` succeeds for a zombie, so the loop ends only when the orphan has been reaped.
    let script = r#"#!/bin/sh
        [ "$GRAPEVINE_NAME" = stop ] && kill -TERM 1
        orphan=$(sleep 0.1 & echo $!)
        while kill -0 "$orphan" 2>/dev/null; do sleep 0.05; done
        exit 7"#;
    let hook = write_hook(dir.path(), script, 0o755);
    let peer = start(&["peer", "--port", "0", "--data-dir", path(&dir), "--on-held", &hook]);
    fleet.upload("a", b"a").await;
    peer.wait_for_log("exit status: 7");
    fleet.upload("stop", b"stop").await;
    assert!(peer.wait().success());
}

//! Credentials that were pasted, saved by an editor or put in the wrong place.

use std::ffi::OsString;
use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

use grapevine_storage::accounts::add_user;
use grapevine_storage::accounts::tokens::{TokenTerms, create_token};
use grapevine_testbed::fleet::{Fleet, cluster_command};
use grapevine_testbed::prerequisites::program;
use grapevine_testbed::process::Process;
use shared::wire::accounts::UserRole;

use crate::cluster::{path, path_of};

const GRAPEVINE: &str = env!("CARGO_BIN_EXE_grapevine");

fn pasted(text: &str) -> String {
    let (start, end) = text.split_at(text.len() - 20);
    format!("\u{feff}\"{start}\r\n  {end}\"\r\n")
}

fn save_as_utf16(file: &Path) {
    let text = format!("\u{feff}{}", fs::read_to_string(file).unwrap().replace('\n', "\r\n"));
    fs::write(file, text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>()).unwrap();
}

/// Returns the `cluster join` command that `cluster invite` prints.
fn invite(fleet: &Fleet) -> String {
    cluster_command(fleet.server.dir(), &["invite", "--address", &fleet.server.addr]).lines().next().unwrap().to_owned()
}

#[test]
fn pasted_invitation_and_token_are_accepted() {
    let (fleet, dir, ann) = (Fleet::cluster(1, &[]), tempfile::tempdir().unwrap(), "ann".parse().unwrap());
    cluster_command(dir.path(), &["join", &pasted(&invite(&fleet))]);

    let data = fleet.server.dir();
    add_user(data, &ann, UserRole::Admin, false).unwrap();
    let token = pasted(&format!("Bearer {}", create_token(data, &ann, TokenTerms::default()).unwrap()));
    save_as_utf16(&data.join("users.json"));
    let is_accepted = || Process::start(&["machines", "--url", &fleet.url, "--token", &token]).wait().success();
    assert!(is_accepted());
    assert!(Process::start(&["token", "revoke", &token, "--data-dir", path_of(data)]).wait().success());
    assert!(!is_accepted());
}

#[test]
fn cluster_files_and_recovery_key_survive_a_windows_editor() {
    let (dir, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let run = |args: &[&str]| cluster_command(dir.path(), args);
    run(&["init"]);
    run(&["rotate"]);
    let before = run(&["status", "--json"]);
    for file in ["identity.key", "cluster/authority.key", "cluster/member.json"] {
        save_as_utf16(&dir.path().join(file));
    }
    assert_eq!(run(&["status", "--json"]), before);

    let (backup, key) = (dir.path().join("backup"), dir.path().join("key"));
    fs::write(&key, pasted(run(&["backup", path_of(&backup)]).lines().next().unwrap())).unwrap();
    save_as_utf16(&key);
    let args = ["cluster", "restore", path_of(&backup), "--data-dir", path(&other)];
    let restored = Command::new(GRAPEVINE).args(args).stdin(File::open(key).unwrap()).output().unwrap();
    assert!(restored.status.success(), "{restored:?}");

    run(&["rotate"]);
    let chain = fs::read_to_string(dir.path().join("cluster/authority.key")).unwrap();
    assert_eq!(chain.matches("BEGIN CERTIFICATE").count(), 2);
}

#[test]
fn misplaced_secrets_are_not_echoed() {
    const SECRET: &str = "S3cretS3cretS3cret";
    let dir = tempfile::tempdir().unwrap();
    let assert_hidden = |command: &str, value: &str| {
        let done = Command::new(GRAPEVINE).current_dir(&dir).args(command.split(' ')).arg(value).output().unwrap();
        assert!(done.status.code() == Some(2) && !format!("{done:?}").contains(SECRET), "{command}: {done:?}");
    };
    let url = format!("amqp://me:{SECRET}@localhost");
    for value in [
        format!("gvt_0123456789ab_{SECRET}"),
        format!("gv1.{SECRET}\n{SECRET}"),
        format!("gvk1.{SECRET}"),
        format!("-----BEGIN PRIVATE KEY-----\n{SECRET}\n-----END PRIVATE KEY-----"),
        url.clone(),
    ] {
        for command in ["cluster", "serve --port", "serve --tls-key key --tls-cert", "--config", "token revoke"] {
            assert_hidden(command, &value);
        }
    }
    assert_hidden("token revoke gvt_0123456789ab_wrapped", SECRET);
    let settings = server::config::load(["grapevine", "serve", "--amqp-url", &url].map(OsString::from), |_| None);
    assert!(!format!("{:?}", settings.unwrap()).contains(SECRET));
}

#[test]
fn join_names_a_wrong_clock_and_keeps_the_invitation() {
    let (fleet, dir) = (Fleet::cluster(1, &[]), tempfile::tempdir().unwrap());
    let invitation = invite(&fleet);
    for offset in ["-2d", "+400d"] {
        let mut command = Command::new(program("faketime"));
        command.args(["--exclude-monotonic", "-f", offset, GRAPEVINE]);
        let join = Process::start_via(command, &["cluster", "join", &invitation, "--data-dir", path(&dir)]);
        join.wait_for_log("check the clocks of both machines");
        assert_eq!(join.wait().code(), Some(1));
    }
    cluster_command(dir.path(), &["join", &invitation]);
}

//! One configuration file used by several commands: data directories, home directories and file filters.

use std::ffi::OsString;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use grapevine_testbed::fleet::{Fleet, states};
use grapevine_testbed::ports::free_ports;
use grapevine_testbed::process::Process;
use shared::wire::fleet::MachineState;
use shared::wire::fleet::RolloutState::{Done, Offline, Skipped};

/// Starts a command in `dir`, with the home directory `dir/home` and the configuration file `~/g.toml`.
fn start(dir: &Path, args: &str) -> Process {
    let mut command = Command::new("env");
    command.current_dir(dir).env("HOME", dir.join("home")).args(["RUST_LOG=", env!("CARGO_BIN_EXE_grapevine")]);
    Process::start_via(command, &args.split(' ').chain(["--config=~/g.toml"]).collect::<Vec<_>>())
}

fn machine(config: &str) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir(dir.path().join("home")).unwrap();
    fs::write(dir.path().join("home/g.toml"), config).unwrap();
    dir
}

#[tokio::test]
async fn user_add_protects_the_server_of_the_same_file() {
    let [port] = free_ports();
    let dir = machine(&format!("[serve]\ndata_dir = '~/data'\non-held = '~/hook'\nport = {port}\npeer-port = 0"));
    symlink("/bin/true", dir.path().join("home/hook")).unwrap();
    assert!(start(dir.path(), "user add ann --role admin").wait().success());
    let server = start(dir.path(), "serve --peers 1");
    let url = format!("http://127.0.0.1:{port}");
    server.wait_for_log(&url);
    let request = reqwest::Client::new().get(format!("{url}/files")).header("X-User-Id", "ann");
    assert_eq!(request.send().await.unwrap().status(), 401);
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "files were created outside the home directory");
}

#[test]
fn existing_directory_named_tilde_stays_in_use() {
    let dir = machine("data-dir = '~/data'");
    fs::create_dir_all(dir.path().join("~/data")).unwrap();
    let command = start(dir.path(), "user add ann --role admin");
    command.wait_for_log("means ./~/data");
    assert!(command.wait().success() && !dir.path().join("home/data").exists());
}

#[test]
fn administrative_commands_inherit_the_data_directory() {
    const DEFAULT: &str = "grapevine-data";
    let file = tempfile::NamedTempFile::new().unwrap();
    for (config, server, peer, machine) in [
        ("data-dir = 'top'", "top", "top", "top"),
        ("serve.data-dir = 's'", "s", "", "s"),
        ("peer.data-dir = 'p'", DEFAULT, "p", "p"),
        ("serve.port = 1\npeer.data-dir = 'p'", DEFAULT, "p", DEFAULT),
        ("data-dir = 'top'\nserve.data-dir = 's'", "s", "top", "s"),
        ("serve.data-dir = 's'\nfsck.data-dir = 'own'\ncluster.init.data-dir = 'own'", "s", "", "own"),
    ] {
        fs::write(file.path(), config).unwrap();
        for (line, expected) in [
            ("serve", server),
            ("user add ann", server),
            ("token list", server),
            ("peer --port 1", peer),
            ("cluster init", machine),
            ("fsck", machine),
            ("fsck --data-dir given", "given"),
        ] {
            let args = ["grapevine"].into_iter().chain(line.split(' ')).map(OsString::from);
            let variable = |name: &str| (name == "GRAPEVINE_CONFIG").then(|| file.path().into());
            let parsed = format!("{:?}", server::config::load(args, variable).unwrap().cli).replace("Some(", "");
            let expected = if expected.is_empty() { "None".to_owned() } else { format!("{expected:?}") };
            assert!(parsed.contains(&format!("data_dir: {expected}")), "{config}: {parsed}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn peers_and_server_agree_on_content_lists() {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(file.path(), "[peer]\ncontent = ['*.conf', '*.{tar,zip}', 'caf\u{e9}']").unwrap();
    let fleet = Fleet::cluster(0, &[]);
    let mut peers = [
        ("a", fleet.peer("a", &["--config", file.path().to_str().unwrap()])),
        ("b", fleet.peer("b", &["--content", "*.conf, *.{tar,zip}", "--content", "caf?"])),
    ];
    let files = [("a.conf", Done), ("b.zip", Done), ("cafe\u{301}", Done), ("d.iso", Skipped)];
    for (name, state) in files {
        fleet.wait_for_states(&fleet.upload(name, name.as_bytes()).await, &[("a", state), ("b", state)]).await;
    }
    for (name, peer) in &mut peers {
        peer.kill();
        fleet.wait_for_machine(name, MachineState::Offline).await;
    }
    for (name, state) in files {
        let state = if state == Done { Offline } else { Skipped };
        let rollout = fleet.rollout(&fleet.upload(name, b"new").await).await;
        assert_eq!(states(&rollout), [("a", state), ("b", state)], "{name}");
    }
}

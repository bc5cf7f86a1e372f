//! The `status`, `machines` and `watch` commands against a server and peers in separate processes.

use std::process::Command;

use grapevine_control::wire::delivery::DeliveryOut;
use grapevine_control::wire::machine::MachineOut;
use grapevine_testbed::fleet::{FailingHook, Fleet};
use grapevine_testbed::process::Process;
use reqwest::Method;
use shared::wire::fleet::{MachineState, RolloutState};

use crate::support::app::form;

mod mock_server;

const BINARY: &str = env!("CARGO_BIN_EXE_grapevine");

fn command(url: &str, args: &str) -> Command {
    let mut command = Command::new(BINARY);
    command.args(args.split(' ')).args(["--url", url]).env_clear();
    command
}

/// Asserts the exit status, and returns standard output and standard error.
#[track_caller]
fn run(url: &str, args: &str, status: i32) -> (String, String) {
    let done = command(url, args).output().unwrap();
    let [stdout, stderr] = [done.stdout, done.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
    assert_eq!(done.status.code(), Some(status), "{args}: {stdout}{stderr}");
    assert!(stdout.chars().chain(stderr.chars()).all(|c| c == '\n' || !c.is_control()), "{stdout:?}{stderr:?}");
    (stdout, stderr)
}

#[track_caller]
fn assert_error(url: &str, args: &str, status: i32, expected: &str) {
    let (stdout, stderr) = run(url, args, status);
    assert!(stdout.is_empty() && stderr.lines().count() == 1 && stderr.contains(expected), "{args}: {stdout}{stderr}");
}

/// Starts a command whose log includes its standard output.
fn start(url: &str, args: &str) -> Process {
    Process::shell(&format!("RUST_LOG=grapevine_client=debug exec '{BINARY}' {args} --url {url} >&2"))
}

fn start_waiting(url: &str, file: &str) -> Process {
    let status = start(url, &format!("status {file} --wait 1h"));
    status.wait_for_log("waiting for");
    status
}

#[tokio::test]
async fn file_is_found_by_id_name_or_owner_and_name() {
    let fleet = Fleet::open(0, &[]);
    let url = &fleet.url;
    assert_eq!(run(url, "status", 1).0, "no files; no machines in the roster\n");
    let (older, newer) = (fleet.upload("a&b", b"1").await, fleet.upload("a&b", b"2").await);
    // Without machines, no rollout is complete.
    let find =
        |file: &str| serde_json::from_str::<DeliveryOut>(&run(url, &format!("status {file} --json"), 1).0).unwrap();
    assert_error(url, "status a&b --version 1", 2, &format!("{}, {}", newer.id, older.id));
    assert_eq!(find(&older.id).id, older.id);

    let as_bob = reqwest::Client::new().post(format!("{url}/files")).header("X-User-Id", "bob");
    as_bob.multipart(form("uploaded", "a&b", "3")).send().await.unwrap().error_for_status().unwrap();
    assert_error(url, "status a&b", 2, "alice/a&b or bob/a&b");
    assert_eq!(find("bob/a&b").owner_id, "bob");
    assert_eq!(find("a&b --user bob").owner_id, "bob");
    for missing in ["a", "..", "alice/", "carol/a&b", "00000000-0000-7000-8000-000000000000"] {
        assert_error(url, &format!("status {missing} --wait 1m"), 2, &format!("{missing:?}"));
    }
    assert_error(url, "status bob/a&b --version 2", 2, "no version 2; the latest is 1");
}

#[tokio::test]
async fn wait_ends_when_the_version_is_superseded_or_deleted() {
    for kept in ["1", "2"] {
        let fleet = Fleet::open(0, &["--keep-versions", kept]);
        let file = fleet.upload("app.conf", b"1").await;
        let status = start_waiting(&fleet.url, "app.conf");
        fleet.replace(&file, b"2").await;
        status.wait_for_log("app.conf v1 (superseded)");
        assert_eq!(status.wait().code(), Some(4));

        let status = start_waiting(&fleet.url, "app.conf");
        fleet.request(Method::DELETE, &format!("/files/{}", file.id)).header("If-Match", "*").send().await.unwrap();
        status.wait_for_log("was deleted");
        assert_eq!(status.wait().code(), Some(1));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn machines_lists_rejections_without_naming_files() {
    let mut fleet = Fleet::cluster(0, &[]);
    let updates: Vec<_> = (1..=200).map(|number| format!("secret{number}:1")).collect();
    let mut peer = fleet.peer("web", &["--inject", &updates.join(",")]);
    fleet.wait_for_machines(|machines| machines.iter().any(|machine| machine.rejected_updates == 200)).await;
    // The last report outlives both processes.
    peer.kill();
    fleet.server.stop();
    fleet.server.restart();
    let (table, _) = run(&fleet.url, "machines", 0);
    assert!(table.contains("web rejected 200 updates, most recently from itself: the update is unsigned"), "{table}");
    assert!(!run(&fleet.url, "machines --json", 0).0.contains("secret"));
}

mod slow {
    use super::*;

    #[tokio::test]
    async fn status_lists_failures_first_with_hook_output() {
        let (fleet, hook) = (Fleet::open(0, &[]), FailingHook::new("syntax error\n\x1b[2Jin line 3\n"));
        let mut peers = fleet.peers(2).await;
        let _failing = fleet.peer("worker-10", &hook.flags());
        peers[1].kill();
        let file = fleet.upload("app.conf", b"1").await;
        let states =
            [("worker-10", RolloutState::Failed), ("web-02", RolloutState::Offline), ("web-01", RolloutState::Done)];
        fleet.wait_for_states(&file, &states).await;

        let (text, _) = run(&fleet.url, "status app.conf --wait 100ms", 1);
        let starts = [
            "alice/app.conf v1: 1 of 3 machines done, 1 failed, 1 offline",
            "  worker-10  failed   ",
            "      | syntax error",
            "      | ",
            "  web-02     offline  ",
            "  web-01     done     ",
        ];
        assert_eq!(text.lines().count(), starts.len(), "{text}");
        assert!(text.lines().zip(starts).all(|(line, start)| line.starts_with(start)), "{text}");
        let rollout: DeliveryOut = serde_json::from_str(&run(&fleet.url, "status app.conf --json", 1).0).unwrap();
        assert_eq!((rollout.id, rollout.done, rollout.machines.len()), (file.id, 1, 3));

        let closed_pipe = std::io::pipe().unwrap().1;
        assert_eq!(command(&fleet.url, "status app.conf").stdout(closed_pipe).output().unwrap().status.code(), Some(1));
    }

    #[tokio::test]
    async fn forgetting_an_offline_machine_completes_the_rollout() {
        let fleet = Fleet::open(0, &[]);
        let (url, mut peers) = (&fleet.url, fleet.peers(2).await);
        let old = fleet.upload("old", b"1").await;
        fleet.upload("new", b"2").await;
        run(url, "status --wait 1m", 0);
        peers[1].kill();
        let offline = fleet.wait_for_machine("web-02", MachineState::Offline).await;
        fleet.wait_for_rollout(&fleet.replace(&old, b"3").await, |rollout| rollout.done == 1).await;

        run(url, "status old", 1);
        run(url, "status old --wait 100ms", 3);
        let expected = [
            "1 of 2 files complete; 1 of 2 machines online, 1 offline",
            "  alice/old  v2  1 of 2 machines done, 1 offline",
            "  alice/new  v1  2 of 2 machines done",
        ];
        assert_eq!(run(url, "status --wait 100ms", 3).0.lines().collect::<Vec<_>>(), expected);
        let (table, _) = run(url, "machines", 0);
        assert!(table.lines().nth(2).unwrap().starts_with("web-02  offline  "), "{table}");

        assert_error(url, "machines forget web-01", 1, "online");
        assert_error(url, "machines forget web", 2, "did you mean web-01 or web-02?");
        let (json, _) = run(url, &format!("machines --json forget {}", offline.id.short()), 0);
        assert_eq!(serde_json::from_str::<MachineOut>(&json).unwrap().id, offline.id);
        assert_error(url, "machines forget web-02", 2, "no machine has the name");
        run(url, "status old", 0);
    }

    #[tokio::test]
    async fn wait_survives_a_server_restart() {
        let mut fleet = Fleet::open(0, &[]);
        fleet.upload("app.conf", b"1").await;
        let before = start_waiting(&fleet.url, "app.conf");
        fleet.server.kill();
        let during = start(&fleet.url, "status app.conf --wait 1h");
        before.wait_for_log("retrying");
        during.wait_for_log("retrying");
        assert!(run(&fleet.url, "status app.conf --wait 100ms", 1).1.contains("Connection refused"));
        fleet.server.restart();
        let _peer = fleet.peer("web-1", &[]);
        for status in [before, during] {
            status.wait_for_log("app.conf v1: 1 of 1 machine done");
            assert!(status.wait().success());
        }
    }

    #[tokio::test]
    async fn watch_names_machines_and_keeps_the_released_json_format() {
        let fleet = Fleet::open(0, &[]);
        let _first = fleet.peers(1).await;
        let [text, json, fleet_json] =
            ["watch", "watch --json", "watch --json --fleet"].map(|args| start(&fleet.url, args));
        text.wait_for_log("1 of 1 machine online");
        json.wait_for_log(r#""format":8"#);
        fleet_json.wait_for_log(r#""format":9"#);
        let _second = fleet.peer("db", &[]);
        text.wait_for_log("machine db is online");
        let file = fleet.upload("app.conf", b"1").await;
        text.wait_for_logs(&["web-01 finished", "db finished", "v1: 2 of 2 machines done"]);
        assert_eq!(text.count("machines done"), 1);
        fleet_json.wait_for_log("machine_changed");
        json.wait_for_log(&file.id);
        assert_eq!(json.count("machine_changed"), 0);
    }
}

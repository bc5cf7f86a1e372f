//! `serve --demo`.

use std::collections::BTreeMap;
use std::fs;
use std::process::Command;

use grapevine_base::log_lines::READY;
use grapevine_control::wire::release_status::{ReleaseOut, ReleaseState};
use grapevine_control::wire::rollout::StagesState;
use grapevine_testbed::client::Workspace;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::prerequisites::{program, require};
use grapevine_testbed::process::Process;
use grapevine_testbed::wait::eventually;
use reqwest::{Client, StatusCode};
use serde_json::Value;
use shared::wire::accounts::UserRole;

use crate::access::add_user_with_token;
use crate::support::unshare::unshare;

/// Starts the demonstration, and waits until the sample site is live.
pub(crate) async fn start(machines: u32) -> (Fleet, String) {
    let mut fleet = Fleet::open(machines, &["--demo"]);
    fleet.user = "demo";
    let path = wait_until_live(&fleet, machines, 1).await;
    assert_eq!(fleet.server.process().count("failed to write"), 0);
    (fleet, path)
}

/// Returns the path of the site's release in the API.
async fn wait_until_live(fleet: &Fleet, machines: u32, version: u64) -> String {
    let is_live = |all: &Vec<ReleaseOut>| {
        all.iter()
            .any(|site| site.version == version && site.counts == BTreeMap::from([(ReleaseState::Live, machines)]))
    };
    format!("/files/{}/release", fleet.wait_for("/releases", is_live).await[0].id)
}

/// Returns the URL of a machine's site, which ends with a slash.
pub(crate) async fn site(fleet: &Fleet, machine: &str) -> String {
    reqwest::get(format!("{}/demo/{machine}", fleet.url)).await.unwrap().url().to_string()
}

pub(crate) async fn fetch(url: &str) -> Option<String> {
    Client::new().get(url).send().await.ok()?.error_for_status().ok()?.text().await.ok()
}

fn workspace(fleet: &Fleet, page: &str) -> Workspace {
    let workspace = Workspace::new(fleet);
    workspace.write("site/index.html", page);
    workspace.write("site/healthz", "ok");
    workspace
}

fn push(workspace: &Workspace, flags: &str) {
    let output = workspace.command(&format!("push site --user demo {flags}")).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[tokio::test(flavor = "multi_thread")]
async fn machines_serve_the_site_receive_other_files_and_keep_a_push_across_a_restart() {
    let (mut fleet, _) = start(2).await;
    let names: Vec<_> = fleet.machines().await.into_iter().map(|machine| machine.name).collect();
    assert_eq!(names, ["web-1", "web-2"]);
    let sample = fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../demo/site/index.html")).unwrap();
    assert_eq!(fetch(&site(&fleet, "web-2").await).await, Some(sample));

    assert_eq!(fleet.post("/peers").await.status(), StatusCode::CREATED);
    wait_until_live(&fleet, 3, 1).await;
    assert!(fetch(&site(&fleet, "web-3").await).await.is_some());
    let file = fleet.upload("notes", b"other").await;
    fleet.wait_for_rollout(&file, |delivery| delivery.counts.done == 3).await;

    push(&workspace(&fleet, "second"), "--now --wait 1m");
    fleet.server.restart();
    wait_until_live(&fleet, 2, 2).await;
    assert_eq!(fetch(&site(&fleet, "web-1").await).await.as_deref(), Some("second"));
    assert_eq!(fleet.get_response("/demo/web-9").await.status(), StatusCode::NOT_FOUND);
}

#[tokio::test(flavor = "multi_thread")]
async fn demonstration_is_left_out_of_a_server_that_others_can_use() {
    let with_accounts = tempfile::tempdir().unwrap();
    add_user_with_token(with_accounts.path(), "ann", UserRole::Admin);
    for (fleet, reason) in [
        (Fleet::cluster(1, &["--demo"]), "is in a cluster"),
        (Fleet::start(with_accounts, false, 1, &["--demo"]), "has accounts"),
    ] {
        fleet.server.process().wait_for_log(format!("leaving out the demonstration, because this server {reason}"));
        assert!(!fleet.server.dir().join("peers/1/site").exists());
    }
    let plain = Fleet::open(1, &[]);
    assert_eq!(plain.get::<Value>("/me").await.get("demo"), None);
    assert_eq!(plain.get::<Value>("/rollouts").await, Value::Array(Vec::new()));
}

#[test]
fn demonstration_is_left_out_beyond_loopback() {
    require(&["ip"]);
    for flag in ["--host", "--peer-host"] {
        let mut command = unshare(&["--net"]);
        let dir = tempfile::tempdir().unwrap();
        command.current_dir(&dir).args([
            "sh",
            "-c",
            "ip link set lo up && exec \"$@\"",
            "sh",
            env!("CARGO_BIN_EXE_grapevine"),
        ]);
        let args = ["serve", "--demo", "--peers", "0", "--allow-unauthenticated", flag, "0.0.0.0"];
        let server = Process::start_via(command, &args);
        server.wait_for_log("leaving out the demonstration, because this server listens beyond loopback");
    }
}

/// Returns a `grapevine` command that has no `/proc`, and whose Linux-only calls fail as they do on macOS. strace cannot
/// refuse a single flag, so `O_TMPFILE` and `O_DIRECT` still work.
fn without_linux() -> Command {
    const CALLS: &str = "copy_file_range,/fadvise64,fallocate,memfd_create,prctl,sendfile,statx,syncfs";
    let mut command = unshare(&["--mount"]);
    command.args(["sh", "-c", "mount -t tmpfs none /proc && exec \"$@\"", "sh", &program("strace")]);
    command.args(["-Dfqq", "-o/dev/null", "--seccomp-bpf", &format!("--trace={CALLS}")]);
    command.args([&format!("--inject={CALLS}:error=ENOSYS"), env!("CARGO_BIN_EXE_grapevine")]);
    command
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn site_serves_nothing_outside_its_release_and_runs_no_scripts() {
        require(&["curl"]);
        let (fleet, _) = start(1).await;
        let workspace = workspace(&fleet, "<script></script>");
        workspace.write("secret", "secret");
        workspace.write("site/my page", "mine");
        std::os::unix::fs::symlink(workspace.path("secret"), workspace.path("site/link")).unwrap();
        push(&workspace, "--now --wait 1m");
        let site = site(&fleet, "web-1").await;
        let response = reqwest::get(&site).await.unwrap();
        assert!(response.headers()["content-security-policy"].to_str().unwrap().starts_with("default-src 'none'"));
        assert_eq!(fetch(&format!("{site}link")).await, None);
        assert_eq!(fetch(&format!("{site}my%20page")).await.as_deref(), Some("mine"));
        let escape = format!("{site}{}{}", "../".repeat(20), workspace.path("secret").display());
        let output = Command::new("curl").args(["-s", "--path-as-is", &escape]).output().unwrap();
        assert_eq!(output.stdout, b"not found\n");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn site_refuses_a_foreign_host() {
        let (fleet, _) = start(1).await;
        let site = site(&fleet, "web-1").await;
        for (host, status) in [("localhost:8080", 200), ("other.example", 403), ("127.0.0.1.example", 403)] {
            let response = Client::new().get(&site).header("host", host).send().await.unwrap();
            assert_eq!(response.status().as_u16(), status, "{host}");
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn machine_killed_in_its_trial_aborts_the_rollout_which_a_retry_completes() {
        let (fleet, path) = start(2).await;
        push(&workspace(&fleet, "second"), "-m Second --detach");
        let is_trying = |release: &ReleaseOut| release.count(ReleaseState::Trying) == 1;
        let machines = fleet.wait_for(&path, is_trying).await.machines;
        let [canary, other] = [site(&fleet, &machines[0].name).await, site(&fleet, &machines[1].name).await];
        fleet.act(&machines[0].id.to_string(), "kill").await;
        let release = fleet.wait_for(&path, |it: &ReleaseOut| it.count(ReleaseState::Offline) == 1).await;
        assert_eq!(release.stages.map(|stages| (stages.state, stages.stage)), Some((StagesState::Running, 1)));
        assert_eq!(fetch(&canary).await, None);
        fleet.wait_for(&path, |it: &ReleaseOut| it.open_stages().is_none()).await;
        assert!(fetch(&other).await.unwrap().contains("the first release"));

        fleet.act(&machines[0].id.to_string(), "rejoin").await;
        let is_back = async || fetch(&canary).await.is_some_and(|page| page.contains("the first release"));
        eventually("the canary has reverted", is_back).await;
        wait_until_live(&fleet, 2, 1).await;
        assert_eq!(fleet.post(&path.replace("release", "retry")).await.status(), StatusCode::ACCEPTED);
        wait_until_live(&fleet, 2, 2).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn push_deployment_and_pull_work_without_linux_calls_or_proc() {
        let mut fleet = Fleet::open(2, &[]);
        fleet.user = "demo";
        fleet.server.stop();
        let port = |addr: &str| addr.rsplit(':').next().unwrap().to_owned();
        let mut serve = without_linux();
        serve.args(["serve", "--demo", "--peers", "2", "--data-dir"]).arg(fleet.server.dir());
        let server =
            Process::start_via(serve, &["--port", &port(&fleet.url), "--peer-port", &port(&fleet.server.addr)]);
        server.wait_for_log(READY);
        wait_until_live(&fleet, 2, 1).await;

        let workspace = workspace(&fleet, "second");
        let run = |args: &str| {
            let mut client = without_linux();
            client.args(args.split(' ')).args(["--user", "demo"]).current_dir(workspace.path(""));
            client.env("GRAPEVINE_URL", &fleet.url).env("XDG_CACHE_HOME", workspace.path("cache"));
            let output = client.output().unwrap();
            assert!(output.status.success(), "{args}: {output:?}");
        };

        // The second push shares chunks with the first.
        let mut text: String = (0..400_000).map(|number: u32| number.to_string()).collect();
        for _ in 0..2 {
            text.push('!');
            workspace.write("site/large", &text);
            run("push site --now --wait 1m");
            let url = site(&fleet, "web-2").await + "large";
            assert!(fetch(&url).await.is_some_and(|served| served == text));
        }

        run("push site/large");
        run("pull large file");
        run("pull site tree");
        assert!(workspace.read("file") == text && workspace.read("tree/large") == text);
    }
}

//! Real services behind nginx, under constant requests.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use grapevine_testbed::client::Workspace;
use grapevine_testbed::deployment::Deployment;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::nginx::Nginx;
use grapevine_testbed::node::Node;
use grapevine_testbed::ports::free_ports;
use grapevine_testbed::prerequisites::require;
use grapevine_testbed::process::write_script;
use grapevine_testbed::wait::eventually;
use serde_json::json;
use tokio::task::JoinSet;

/// Serves the release's `page` until its PID file is gone. A page of `crash` ends it after its first health check.
const APP: &str = r#"
import os, pathlib, socket, sys, time

time.sleep(0.3)  # a slow start, so that overlapping restarts lose requests
page = pathlib.Path("page").read_bytes()
pid_file = pathlib.Path(sys.argv[2])
with socket.create_server(("127.0.0.1", int(sys.argv[1]))) as server:
    server.settimeout(0.1)
    pid_file.write_text(str(os.getpid()))
    while pid_file.exists():
        try:
            connection, _ = server.accept()
        except socket.timeout:
            continue
        with connection:
            request = connection.recv(65536)
            connection.sendall(b"HTTP/1.0 200 OK\r\nContent-Length: %d\r\n\r\n%s" % (len(page), page))
        if page == b"crash" and request.startswith(b"GET /health"):
            break
pathlib.Path(sys.argv[2] + ".stopped").touch()
"#;

/// Takes the port and the machine's directory, and logs when the service is down. It does not start the page `late` on
/// the third machine.
const RESTART: &str = r#"#!/bin/sh -e
cd "$2/live"
echo "$(basename "$2") $(cat page)" >>"$2/../reloads"
echo down >>"$2/../outages"
trap 'echo up >>"$2/../outages"' EXIT
if [ -e "$2/pid" ]; then
    rm "$2/pid"
    until [ -e "$2/pid.stopped" ]; do sleep 0.05; done
    rm "$2/pid.stopped"
fi
if [ "$(cat page)" = late ] && [ "$(grep -c late "$2/../reloads")" = 3 ]; then exit 1; fi
python3 -S app.py "$1" "$2/pid" >/dev/null 2>&1 &
until [ -s "$2/pid" ]; do sleep 0.05; done
"#;

/// Ephemeral machines that deploy the code `site` and its `key`, and a client that requests the site through nginx.
struct Site {
    peers: Vec<Node>,
    workspace: Workspace,
    is_over: Arc<AtomicBool>,
    client: JoinSet<BTreeSet<String>>,
    _nginx: Nginx,
}

impl Site {
    async fn start<const MACHINES: usize>(fleet: &Fleet, policy: &str) -> Self {
        require(&["curl", "python3"]);
        let workspace = Workspace::new(fleet);
        write_script(workspace.path("restart"), RESTART);
        workspace.write("site/app.py", APP);
        workspace.write("site/page", "one");
        let [front] = free_ports();
        let ports = free_ports::<MACHINES>();
        let mut peers = Vec::new();
        for (index, port) in ports.iter().enumerate() {
            let name = format!("web-{index}");
            let reload = json!([workspace.path("restart"), port, workspace.path(&name)]);
            let url = format!("http://127.0.0.1:{port}/health");
            let [site, key] = [("alice/site", "live"), ("alice/key", "key")].map(|(file, path)| {
                Deployment::new(file, workspace.path(&name).join(path))
                    .with("reload", &reload)
                    .with("health", ["curl", "-fsS", "--noproxy", "*", &url])
            });
            peers.push(fleet.new_machine(&name).ephemeral().deploy(&site).deploy(&key).start().await);
        }
        workspace.run("push site --wait 2m");
        workspace.run(&format!("policy site {policy}"));
        let upstream = ports.map(|port| format!("server 127.0.0.1:{port} max_fails=0;")).concat();
        let http = format!(
            "upstream web {{ {upstream} }} server {{ listen 127.0.0.1:{front}; location / {{ proxy_pass http://web; }} }}"
        );
        let nginx = Nginx::start(&http, front).await;
        let is_over = Arc::new(AtomicBool::new(false));
        let mut client = JoinSet::new();
        client.spawn(request_until(front, Arc::clone(&is_over)));
        let site = Self { peers, workspace, is_over, client, _nginx: nginx };
        site.take_restarts();
        site
    }

    fn push(&self, page: &str, flags: &str, status: i32) -> String {
        self.workspace.write("site/page", page);
        self.workspace.expect(status, &format!("push site{flags}")).stdout
    }

    /// Returns the number of restarts since the last call, and the most services that were down at once.
    fn take_restarts(&self) -> (usize, i32) {
        let outages = self.workspace.read("outages");
        self.workspace.write("outages", "");
        let step = |down: &mut i32, line| {
            *down += if line == "down" { 1 } else { -1 };
            Some(*down)
        };
        (outages.matches("down").count(), outages.lines().scan(0, step).max().unwrap_or(0))
    }

    async fn wait_for_pause(&self) {
        let is_paused = async || self.workspace.expect(1, "status site").stdout.contains("paused because");
        eventually("the rollout pauses", is_paused).await;
    }

    /// Returns the pages that were served. Panics if a request has failed.
    async fn finish(mut self) -> BTreeSet<String> {
        self.is_over.store(true, Ordering::Relaxed);
        self.client.join_next().await.unwrap().unwrap()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn restarts_and_a_crashing_release_cause_no_failed_request() {
    let fleet = Fleet::cluster(0, &[]);
    let site = Site::start::<5>(&fleet, "--stages 1,50%,100% --max-parallel 2 --soak 500ms").await;
    assert_eq!(site.push("two", " --wait 2m", 0), "site v2: 5 of 5 machines done\n");
    let report = site.push("crash", " --wait 2m", 1);
    assert!(
        report.contains("failed: health: curl: ") && report.ends_with("aborted; all 5 machines are on v2\n"),
        "{report}"
    );
    let reloads = site.workspace.read("reloads");
    let count = |page: &str| reloads.lines().filter(|line| line.ends_with(page)).count();
    assert_eq!(["one", "two", "crash"].map(count), [5, 6, 1], "{reloads}");
    let pages = site.finish().await;
    assert!(pages.contains("one") && pages.contains("two"), "{pages:?}");
}

/// Returns the pages that were served. Panics at the first failed request.
async fn request_until(port: u16, is_over: Arc<AtomicBool>) -> BTreeSet<String> {
    let client = reqwest::Client::new();
    let mut pages = BTreeSet::new();
    while !is_over.load(Ordering::Relaxed) {
        let response = client.get(format!("http://127.0.0.1:{port}/")).send().await.unwrap();
        pages.insert(response.error_for_status().unwrap().text().await.unwrap());
        // A restart takes at least 300 ms, so each meets many requests.
        tokio::time::sleep(Duration::from_millis(15)).await;
    }
    pages
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn every_way_back_restarts_one_machine_at_a_time_and_causes_no_failed_request() {
        let fleet = Fleet::cluster(0, &[]);
        let mut site = Site::start::<3>(&fleet, "--stages 2,pause --soak 0").await;
        site.push("two", " --detach", 0);
        site.wait_for_pause().await;
        assert_eq!(site.take_restarts(), (2, 1));
        site.workspace.run("policy site --stages 1");
        site.push("three", " --wait 2m", 0);
        assert_eq!(site.take_restarts(), (3, 1), "a second push");

        assert!(site.push("late", " --wait 2m", 1).ends_with("aborted; all 3 machines are on v2\n"));
        assert_eq!(site.take_restarts(), (6, 1), "a late abort");

        site.workspace.run("rollback site --to 1 --wait 2m");
        assert_eq!(site.take_restarts(), (3, 1), "a rollback");

        site.workspace.run("policy site --stages 100%,pause");
        site.push("four", " --detach", 0);
        site.wait_for_pause().await;
        site.peers[0].stop();
        site.workspace.run("rollout resume site");
        assert!(site.workspace.run("status site --wait 2m").contains("site v4: 2 of 2 machines done"), "a scale-in");
        assert!(site.finish().await.is_superset(&["one", "two", "three", "late"].map(str::to_owned).into()));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn key_and_code_of_one_service_roll_out_together() {
        let fleet = Fleet::cluster(0, &[]);
        let site = Site::start::<3>(&fleet, "--stages 1 --soak 500ms").await;
        site.workspace.write("key", "first");
        // The first version of a name has no policy, so hold all but one machine at a time.
        for action in ["hold", "unhold"] {
            for index in 0..3 {
                site.workspace.run(&format!("machines {action} web-{index}"));
                if action == "unhold" {
                    site.workspace.run(if index == 0 { "push key --wait 2m" } else { "status key --wait 2m" });
                }
            }
        }
        site.workspace.run("policy key --stages 1 --soak 500ms");
        site.workspace.write("key", "second");
        site.workspace.run("push key --detach");
        site.push("two", " --wait 2m", 0);
        assert!(site.workspace.run("status key --wait 2m").contains("key v2: 3 of 3 machines done"));
        assert_eq!(site.take_restarts().0, 9);
        assert!(site.finish().await.contains("two"));
    }
}

//! The operations listener, readiness, metrics and `--no-experiments`, with real processes.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::{env, fs};

use grapevine_api::metrics::families::FAMILIES;
use grapevine_control::wire::readiness::OpsReady;
use grapevine_control::wire::readiness::ReadyOut;
use grapevine_testbed::client::Workspace;
use grapevine_testbed::fleet::{FailingHook, Fleet, cluster_command};
use grapevine_testbed::ports::free_ports;
use grapevine_testbed::process::Process;
use grapevine_testbed::rabbit::{Access, SharedRabbit};
use grapevine_testbed::wait::eventually;
use reqwest::Method;
use shared::wire::condition::{Condition, Severity};
use shared::wire::fleet::MachineState;
use shared::wire::identity::IdentityOut;

use crate::support::app::assert_problem;

mod prometheus;

/// The address of an operations listener.
pub(crate) struct Ops(String);

impl Ops {
    pub(crate) fn new() -> Self {
        let [port] = free_ports();
        Self(format!("127.0.0.1:{port}"))
    }

    pub(crate) fn flags(&self) -> [&str; 2] {
        ["--ops-listen", &self.0]
    }

    pub(crate) async fn get(&self, path: &str) -> reqwest::Response {
        reqwest::get(format!("http://{}{path}", self.0)).await.unwrap()
    }

    async fn text(&self, path: &str) -> String {
        self.get(path).await.text().await.unwrap()
    }

    pub(crate) async fn ready(&self) -> OpsReady {
        let response = self.get("/ready").await;
        let (status, report): (_, OpsReady) = (response.status(), response.json().await.unwrap());
        assert_eq!(status, if report.ready { 200 } else { 503 });
        report
    }

    /// Waits until the process is not ready for `reason`, or is ready if that is `None`.
    pub(crate) async fn wait_for(&self, reason: Option<&str>) {
        eventually(&format!("the reason is {reason:?}"), async || self.ready().await.reason.as_deref() == reason).await;
    }

    /// Returns the value of each series.
    pub(crate) async fn metrics(&self) -> BTreeMap<String, f64> {
        let text = self.text("/metrics").await;
        let samples = text.lines().filter(|line| !line.starts_with('#')).map(|line| line.rsplit_once(' ').unwrap());
        samples.map(|(series, value)| (series.to_owned(), value.parse().unwrap())).collect()
    }

    pub(crate) async fn wait_for_values(&self, expected: &[(&str, u32)]) {
        for (series, value) in expected {
            let has_value = async || self.metrics().await.get(*series) == Some(&f64::from(*value));
            eventually(&format!("{series} is {value}"), has_value).await;
        }
    }
}

#[tokio::test]
async fn metrics_on_the_api_need_a_token_and_cover_the_https_certificate() {
    let (ops, dir, [port]) = (Ops::new(), tempfile::tempdir().unwrap(), free_ports());
    let fleet = Fleet::open(0, &[]);
    let (workspace, data) = (Workspace::new(&fleet), fleet.server.dir().display());
    workspace.run(&format!("user add root --role admin --data-dir {data}"));
    workspace.run(&format!("user add prometheus --role monitor --data-dir {data}"));
    let token = workspace.run(&format!("token create prometheus --data-dir {data}"));
    let scrape = || reqwest::Client::new().get(format!("{}/metrics", fleet.url));
    assert_problem(scrape().send().await.unwrap(), 401, "no-token").await;
    let text = scrape().bearer_auth(token.trim()).send().await.unwrap().text().await.unwrap();
    assert!(text.contains(r#"grapevine_http_requests_total{operation="probe",code="401"} 1"#), "{text}");
    assert!(!text.contains("certificate="), "{text}");

    let args =
        format!("serve --peers 0 --peer-port 0 --port {port} --tls-self-signed --data-dir {}", dir.path().display());
    let server = Process::start(&args.split(' ').chain(ops.flags()).collect::<Vec<_>>());
    server.wait_for_log("https://");
    let metrics = ops.metrics().await;
    let expiry = metrics[r#"grapevine_certificate_expiry_timestamp_seconds{certificate="https"}"#];
    assert!(expiry > metrics["process_start_time_seconds"] + 86_400.0);
    workspace.refuses(&format!("peer --port 0 --ops-listen {}", ops.0), "(--ops-listen)");
}

#[tokio::test]
async fn first_peer_of_an_overlay_is_ready() {
    let ops = Ops::new();
    let peer = Process::start(&[&["peer", "--port", "0"][..], &ops.flags()].concat());
    peer.wait_for_log("[Ops]");
    ops.wait_for(None).await;
}

#[tokio::test]
async fn readiness_does_not_wait_for_the_write_lock() {
    let fleet = Fleet::cluster(0, &[]);
    let database = rusqlite::Connection::open(fleet.server.dir().join("grapevine.db")).unwrap();
    database.execute_batch("BEGIN IMMEDIATE").unwrap();
    assert!(fleet.get::<ReadyOut>("/ready").await.ready);
}

#[tokio::test]
async fn no_experiments_refuses_faults_peer_actions_and_the_lab() {
    let fleet = Fleet::cluster(1, &["--no-experiments"]);
    let peer = fleet.machines().await.remove(0).id;
    for (method, path) in [
        (Method::POST, "/faults".to_owned()),
        (Method::DELETE, "/faults".to_owned()),
        (Method::POST, "/lab/runs".to_owned()),
        (Method::POST, "/peers".to_owned()),
        (Method::POST, format!("/peers/{peer}/actions")),
        (Method::DELETE, format!("/peers/{peer}")),
    ] {
        assert_problem(fleet.request(method, &path).send().await.unwrap(), 403, "no-experiments").await;
    }
    assert!(fleet.get::<IdentityOut>("/me").await.no_experiments);
    fleet.get::<serde_json::Value>("/peers").await;
    let file = fleet.upload("a", b"1").await;
    fleet.wait_for_rollout(&file, |rollout| rollout.complete).await;
}

#[test]
fn metrics_reference_is_up_to_date() {
    const HEADER: &str = "| Metric | Type | Labels | Commands | Meaning |\n|---|---|---|---|---|\n";
    let rows = FAMILIES.iter().map(|family| {
        let (labels, commands) = (family.labels.join(", "), family.commands.join(", "));
        format!("| `{}` | {} | {labels} | {commands} | {} |\n", family.name, family.kind().as_str(), family.help)
    });
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/metrics.md");
    let page = fs::read_to_string(&path).unwrap();
    // The table ends the page.
    let expected = [page.split(HEADER).next().unwrap(), HEADER, &rows.collect::<Vec<_>>().concat()].concat();
    if env::var_os("GRAPEVINE_UPDATE_DOCS").is_some_and(|value| value == "1") {
        return fs::write(&path, &expected).unwrap();
    }
    assert!(page == expected, "docs/reference/metrics.md is out of date; run this test with GRAPEVINE_UPDATE_DOCS=1");
}

mod slow {
    use super::*;

    #[tokio::test]
    async fn server_metrics_follow_rollouts_without_exposing_names() {
        let (ops, hook) = (Ops::new(), FailingHook::new("secret-error"));
        let fleet = Fleet::cluster(0, &ops.flags());
        let (mut good, _bad) = (fleet.peer("secret-good", &[]), fleet.peer("secret-bad", &hook.flags()));
        fleet
            .wait_for_machines(|machines| machines.iter().filter(|m| m.state == MachineState::Online).count() == 2)
            .await;
        fleet.upload("secret.txt", b"1").await;
        let failed = r#"grapevine_condition_active{condition="rollout_failed",severity="warning"}"#;
        ops.wait_for_values(&[
            (r#"grapevine_http_requests_total{operation="upload",code="201"}"#, 1),
            ("grapevine_upload_duration_seconds_count", 1),
            ("grapevine_bridge_forwarded_total", 1),
            ("grapevine_outbox_messages", 0),
            ("grapevine_files", 1),
            ("grapevine_rollouts_incomplete", 1),
            ("grapevine_rollouts_failed", 1),
            ("grapevine_rollout_done_seconds_count", 1),
            (failed, 1),
        ])
        .await;
        let metrics = ops.metrics().await;
        assert!(metrics["grapevine_rollout_oldest_incomplete_age_seconds"] > 0.0);
        let now = f64::from(u32::try_from(grapevine_base::clock::now_ms() / 1000).unwrap());
        let days =
            (metrics[r#"grapevine_certificate_expiry_timestamp_seconds{certificate="member"}"#] - now) / 86_400.0;
        assert!((364.0..366.0).contains(&days), "{days}");

        let on_api = fleet.get::<ReadyOut>("/ready").await.conditions.remove(0);
        let on_ops = ops.ready().await.conditions.remove(0);
        assert_eq!((on_api.name, on_api.severity), (Condition::RolloutFailed, Severity::Warning));
        assert_eq!(
            (on_ops.name.as_str(), on_ops.severity, &on_ops.docs),
            (on_api.name.code(), on_api.severity, &on_api.docs)
        );
        assert!(on_api.detail.contains("secret-bad") && on_api.docs.ends_with("#rollout_failed"));
        for page in [
            ops.text(&on_ops.docs).await,
            fleet.request(Method::GET, &on_api.docs).send().await.unwrap().text().await.unwrap(),
        ] {
            assert!(page.contains(r#"id="rollout_failed""#));
        }
        for path in ["/metrics", "/ready", "/health", "/files", "/ws", "/machines"] {
            let text = ops.text(path).await;
            assert!(["secret", "alice", "127.0.0.1"].iter().all(|name| !text.contains(name)), "{path}: {text}");
        }
        assert_problem(ops.get("/files").await, 404, "rejected").await;

        hook.repair();
        let complete = [("grapevine_rollouts_incomplete", 0), ("grapevine_rollout_done_seconds_count", 2), (failed, 0)];
        ops.wait_for_values(&complete).await;
        good.kill();
        fleet.upload("b", b"2").await;
        ops.wait_for_values(&[(r#"grapevine_machines{state="offline"}"#, 1), ("grapevine_rollouts_incomplete", 1)])
            .await;
    }

    #[tokio::test]
    async fn peer_is_ready_after_its_initial_sync_and_stays_ready() {
        let (ops, hook, dir) = (Ops::new(), FailingHook::new("broken"), tempfile::tempdir().unwrap());
        let mut fleet = Fleet::cluster(0, &[]);
        fleet.upload("a", &[7; 1000]).await;
        let invitation = cluster_command(fleet.server.dir(), &["invite", "--address", &fleet.server.addr]);
        fleet.server.stop();
        let args = ["peer", "--port", "0", "--data-dir", dir.path().to_str().unwrap()];
        let args =
            [&args[..], &ops.flags(), &hook.flags(), &["--invitation", invitation.split_whitespace().nth(3).unwrap()]]
                .concat();
        let peer = Process::start(&args);
        peer.wait_for_log("waiting to join");
        ops.wait_for(Some("joining the cluster")).await;
        assert_eq!(ops.get("/health").await.status(), 200);

        fleet.server.restart();
        ops.wait_for(Some("a download, export, hook or deployment failed")).await;
        ops.wait_for_values(&[(r#"grapevine_peer_files{state="failed"}"#, 1), ("grapevine_ready", 0)]).await;
        hook.repair();
        ops.wait_for(None).await;
        ops.wait_for_values(&[
            ("grapevine_gossip_neighbours", 1),
            ("grapevine_gossip_updates_applied_total", 1),
            (r#"grapevine_transfer_downloads_total{result="completed"}"#, 1),
        ])
        .await;
        assert!(ops.metrics().await["grapevine_transfer_received_bytes_total"] > 0.0);
        fleet.server.stop();
        ops.wait_for_values(&[("grapevine_gossip_neighbours", 0), ("grapevine_ready", 1)]).await;

        assert!(peer.terminate().success());
        let peer = Process::start(&args);
        peer.wait_for_log("[Ops]");
        ops.wait_for(Some("waiting for a neighbour's catalogue")).await;
    }

    #[tokio::test]
    async fn peer_becomes_ready_although_its_hook_never_catches_up() {
        let (ops, fleet) = (Ops::new(), Fleet::cluster(0, &[]));
        let workspace = Workspace::new(&fleet);
        workspace.write("hook", "#!/bin/sh\nsleep 0.5\n");
        fs::set_permissions(workspace.path("hook"), fs::Permissions::from_mode(0o755)).unwrap();
        let mut file = fleet.upload("a", b"0").await;
        let _peer =
            fleet.peer("web", &[&["--on-held", workspace.path("hook").to_str().unwrap()][..], &ops.flags()].concat());
        while !ops.ready().await.ready {
            assert!(file.version < 600, "the peer never became ready");
            file = fleet.replace(&file, &file.version.to_le_bytes()).await;
            tokio::time::sleep(std::time::Duration::from_millis(100)).await;
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn bridge_is_ready_while_it_can_forward() {
        let (rabbit, ops, server_ops) = (SharedRabbit::lease(Access::DeadLetters).await, Ops::new(), Ops::new());
        let broker = ["--amqp-url", &rabbit.url(), "--queue", "monitored"];
        let fleet = Fleet::cluster(0, &[&["--no-bridge"][..], &broker, &server_ops.flags()].concat());
        let (mut entry, dir) = (fleet.peer("entry", &[]), fleet.enrol(&["--role", "bridge"]));
        entry.stop();
        fleet.upload("a", b"1").await;
        server_ops.wait_for_values(&[("grapevine_queue_messages", 1), ("grapevine_dead_letters", 0)]).await;
        let args = ["bridge", "--peer", &entry.addr, "--data-dir", dir.path().to_str().unwrap()];
        let bridge = Process::start(&[&args[..], &broker, &ops.flags()].concat());
        bridge.wait_for_log("[Ops]");
        ops.wait_for(Some("not connected to both the broker and an entry peer")).await;
        entry.restart();
        ops.wait_for(None).await;
        ops.wait_for_values(&[("grapevine_bridge_forwarded_total", 1)]).await;
        entry.kill();
        ops.wait_for_values(&[(r#"grapevine_component_up{component="bridge"}"#, 0), ("grapevine_ready", 0)]).await;
    }
}

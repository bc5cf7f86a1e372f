//! Checks the metrics, the alert rules and the Grafana dashboard's queries with a real Prometheus.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use grapevine_api::metrics::families::FAMILIES;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::ports::free_ports;
use grapevine_testbed::prerequisites::program;
use grapevine_testbed::process::Process;
use grapevine_testbed::wait::eventually;
use serde_json::{Value, json};

use super::Ops;

fn packaged(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../packaging/monitoring").join(name)
}

fn read(name: &str) -> String {
    fs::read_to_string(packaged(name)).unwrap()
}

fn assert_succeeds(command: &mut Command) {
    let output = command.output().unwrap();
    assert!(
        output.status.success(),
        "{}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
}

/// Returns the values of every `expr` key.
fn expressions(json: &Value) -> Vec<&str> {
    match json {
        Value::Array(items) => items.iter().flat_map(expressions).collect(),
        Value::Object(fields) => fields.values().flat_map(expressions).chain(json["expr"].as_str()).collect(),
        _ => Vec::new(),
    }
}

#[test]
fn alerts_and_dashboard_use_only_existing_metrics() {
    let text = ["alerts.yml", "grafana.json"].map(read).concat();
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    for word in words.filter(|word| word.starts_with("grapevine_") || word.starts_with("process_")) {
        let name = ["_bucket", "_count", "_sum"].iter().find_map(|suffix| word.strip_suffix(suffix)).unwrap_or(word);
        assert!(FAMILIES.iter().any(|family| family.name == name), "{word}");
    }
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn prometheus_scrapes_a_busy_cluster_and_runs_the_packaged_queries() {
        let (peer_ops, dir, [port]) = (Ops::new(), tempfile::tempdir().unwrap(), free_ports());
        let fleet = Fleet::cluster(1, &[]);
        let _peer = fleet.peer("web", &peer_ops.flags());
        let config = json!({
            "global": { "scrape_interval": "1s", "evaluation_interval": "1s" },
            "rule_files": [packaged("alerts.yml")],
            "scrape_configs": [{
                "job_name": "grapevine",
                "static_configs": [{ "targets": [fleet.url.trim_start_matches("http://"), peer_ops.0] }],
            }],
        });
        fs::write(dir.path().join("prometheus.yml"), config.to_string()).unwrap();
        let mut command = Command::new(program("prometheus"));
        command.current_dir(dir.path()).args(["--config.file=prometheus.yml", "--storage.tsdb.path=data"]);
        let prometheus = Process::start_via(command, &[&format!("--web.listen-address=127.0.0.1:{port}")]);
        prometheus.wait_for_log("Server is ready");
        let api = async |path: &str, query: &str| {
            let url =
                reqwest::Url::parse_with_params(&format!("http://127.0.0.1:{port}/api/v1/{path}"), [("query", query)]);
            let mut response: Value = reqwest::get(url.unwrap()).await.unwrap().json().await.unwrap();
            assert_eq!(response["status"], "success", "{query}: {response}");
            response["data"].take()
        };
        let has_result = async |query: &str| api("query", query).await["result"] != json!([]);

        for query in [
            "sum(up) == 2",
            r#"rate(grapevine_http_requests_total{operation="upload",code="201"}[1m]) > 0"#,
            "histogram_quantile(0.9, rate(grapevine_rollout_done_seconds_bucket[1m])) > 0",
            "count(rate(grapevine_gossip_updates_applied_total[1m]) > 0) == 2",
            "rate(grapevine_transfer_sent_bytes_total[1m]) > 0",
        ] {
            eventually(query, async || {
                fleet.upload("busy", uuid::Uuid::new_v4().as_bytes()).await;
                has_result(query).await
            })
            .await;
        }
        assert!(!has_result("min_over_time(up[5m]) == 0").await, "a scrape failed");
        assert!(!has_result("scrape_samples_scraped > 1000").await);
        eventually("the peer is ready", async || has_result("sum(grapevine_ready) == 2").await).await;

        let dashboard: Value = serde_json::from_str(&read("grafana.json")).unwrap();
        let queries = expressions(&dashboard);
        assert!(queries.len() > 20);
        for query in queries {
            api("query", &query.replace("$__rate_interval", "1m").replace("$instance", ".+")).await;
        }
        let groups = api("rules", "").await["groups"].take();
        for rule in groups.as_array().unwrap().iter().flat_map(|group| group["rules"].as_array().unwrap()) {
            assert!(rule["health"] == "ok" && rule["state"] != "firing", "{rule}");
        }

        // Each process exports exactly the documented metrics, apart from those that need an event or RabbitMQ.
        let optional = [
            "grapevine_queue_messages",
            "grapevine_gossip_updates_rejected_total",
            "grapevine_gossip_links_closed_total",
        ];
        let server_text = reqwest::get(format!("{}/metrics", fleet.url)).await.unwrap().text().await.unwrap();
        for (command, text) in [("serve", server_text), ("peer", peer_ops.text("/metrics").await)] {
            let exported = text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next());
            let documented =
                FAMILIES.iter().filter(|family| family.commands.contains(&command)).map(|family| family.name);
            assert_eq!(exported.chain(optional).collect::<BTreeSet<_>>(), documented.chain(optional).collect());
            fs::write(dir.path().join("scrape"), text).unwrap();
            let scrape = fs::File::open(dir.path().join("scrape")).unwrap();
            assert_succeeds(Command::new(program("promtool")).args(["check", "metrics"]).stdin(scrape));
        }
    }

    #[test]
    fn every_alert_passes_its_rule_tests() {
        assert_succeeds(Command::new(program("promtool")).args(["test", "rules"]).arg(packaged("alerts.test.yml")));
        let (rules, tests) = (read("alerts.yml"), read("alerts.test.yml"));
        let manual = fs::read_to_string(packaged("../../docs/operate/monitoring.md")).unwrap();
        let alerts: Vec<_> = rules.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")).collect();
        assert_ne!(alerts.len(), 0);
        let words: Vec<&str> = tests.split_whitespace().collect();
        for alert in alerts {
            // A test expects a firing alert either as a sample of `ALERTS` or with its annotations.
            let has_annotations = words.windows(4).any(|case| case == ["alertname:", alert, "exp_alerts:", "-"]);
            assert!(
                has_annotations || tests.contains(&format!("labels: '{{alertname=\"{alert}\"")),
                "{alert} never fires"
            );
            assert!(manual.contains(&format!("`{alert}`")), "{alert} is undocumented");
        }
    }
}

//! Runs the recipes that drain with commands and gate on metrics, with real nginx and Prometheus.

use std::fs;

use grapevine_testbed::deployment::Deployment;
use grapevine_testbed::nginx::Nginx;
use grapevine_testbed::ports::free_ports;
use grapevine_testbed::prerequisites::require;
use grapevine_testbed::process::Process;

use crate::manual::{Machine, examples, replace_ports, root};

/// Starts Prometheus with the samples of the last minutes, at its default scrape interval. The errors began with the latest.
fn start_prometheus(machine: &Machine, port: u16, errors_per_second: Option<u64>) -> Process {
    let now = grapevine_base::clock::now_ms() / 1000;
    let host = grapevine_net::pki::host_name();
    let sample = |minutes: u64| {
        let count = if minutes == 0 { 60 * errors_per_second? } else { errors_per_second.map(|_| 0)? };
        Some(format!("http_errors_total{{host=\"{host}\"}} {count} {}\n", now - 60 * minutes))
    };
    let samples: String = (0..5).rev().filter_map(sample).collect();
    fs::write(machine.path("samples"), format!("{samples}up 1 {now}\n# EOF\n")).unwrap();
    machine.run("rm -rf tsdb && touch prometheus.yml && promtool tsdb create-blocks-from openmetrics samples tsdb");
    let flags = format!("--config.file=prometheus.yml --storage.tsdb.path=tsdb --web.listen-address=127.0.0.1:{port}");
    machine.start(&format!("prometheus {flags}"), "Server is ready")
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn nginx_recipe_passes_over_a_machine_whose_service_has_crashed() {
        let [balancer, working, crashed, app, nobody] = free_ports();
        let page = fs::read_to_string(root().join("docs/guides/drain-commands.md")).unwrap();
        let recipe = |number| page.split("```nginx\n").nth(number).unwrap().split("```").next().unwrap();
        let machine =
            |port, app| format!("server {{ listen 127.0.0.1:{port}; {} }}", replace_ports(recipe(1), &[(8080, app)]));
        let front = recipe(2)
            .replace("10.0.0.11:8081", &format!("127.0.0.1:{working}"))
            .replace("10.0.0.12:8081", &format!("127.0.0.1:{crashed}"))
            .replace("0.0.0.0:8088", &format!("127.0.0.1:{balancer}"));
        let service = format!("server {{ listen 127.0.0.1:{app}; return 200; }}");
        let servers = [service, machine(working, app), machine(crashed, nobody), front];
        let _nginx = Nginx::start(&servers.concat(), balancer).await;

        for _ in 0..10 {
            let response = reqwest::Client::new().post(format!("http://127.0.0.1:{balancer}")).body("order").send();
            assert_eq!(response.await.unwrap().status(), 200);
        }
    }

    /// Uses nginx as the service and its proxy, and a real Prometheus.
    #[tokio::test(flavor = "multi_thread")]
    async fn recipes_drain_and_query() {
        require(&["prometheus", "promtool"]);
        let machine = Machine::new();
        let [api, local, _origin, app, front, prometheus] = free_ports();
        let ports = [(8080, app), (8081, front), (9090, prometheus)];
        let [definition, ready] = examples("docs/guides/drain-commands.md", &ports);
        let drain: String = definition.split_inclusive('\n').filter(|line| line.contains("drain = ")).collect();
        let [query] = examples("docs/guides/metrics-gate.md", &ports);
        let dir = machine.path("").display().to_string();
        let page = fs::read_to_string(root().join("docs/guides/drain-commands.md")).unwrap();
        let location = page.split("```nginx\n").nth(1).unwrap().split("```").next().unwrap();
        let location = replace_ports(location, &ports).replace("/srv/shop/", &dir);
        let service = format!("server {{ listen 127.0.0.1:{app}; if (-f {dir}sick) {{ return 301 /; }} return 200; }}");
        let _nginx = Nginx::start(&format!("{service} server {{ listen 127.0.0.1:{front}; {location} }}"), front).await;
        let with_errors = |per_second| start_prometheus(&machine, prometheus, per_second);
        let metrics = with_errors(Some(0));
        let _server = machine.serve(api, local);
        machine.run(&format!("GRAPEVINE_URL=http://127.0.0.1:{api} GRAPEVINE_USER=ci"));
        machine.run("mkdir site && echo one >site/page && grapevine push ./site --name web/site");
        let start_peer = |keys: &str| {
            let probe = format!("curl -s -o /dev/null -w %{{http_code}} http://127.0.0.1:{front} >{dir}status");
            let deployment = Deployment::new("ci/web/site", "live").with("timeout", 3).shell("reload", &probe);
            fs::write(machine.path("site.toml"), deployment.table() + keys).unwrap();
            let command =
                format!("grapevine peer --port 0 --peer 127.0.0.1:{local} --data-dir machine --config site.toml");
            machine.start(&command, "[Status] reporting")
        };

        assert!(query.ends_with(ready.as_str()), "{query}");
        let peer = start_peer(&format!("{}{query}", drain.replace("/srv/shop/", &dir)));
        machine.run("grapevine status web/site --wait 1m && grapevine policy web/site --soak 0");
        machine.run("echo two >site/page && grapevine push ./site --name web/site --wait 1m");
        assert_eq!(machine.read("status"), "503");
        machine.run(&format!("curl -s http://127.0.0.1:{front}"));
        drop(peer);

        drop(metrics);
        for errors in [Some(100), None] {
            let _metrics = with_errors(errors);
            let peer = start_peer(&query);
            peer.wait_for_log("is unhealthy");
        }
        machine.run("touch sick");
        let _peer = start_peer(&query);
        machine.run("until (grapevine status web/site || true) | grep 'status 301'; do sleep 0.1; done");
    }
}

//! Runs the examples of rollouts with one deploying peer, whose commands always succeed.

use std::fs;

use grapevine_testbed::deployment::Deployment;
use grapevine_testbed::nginx::Nginx;
use grapevine_testbed::ports::free_ports;
use grapevine_testbed::prerequisites::require;
use grapevine_testbed::process::{Process, write_script};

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
    async fn rollout_examples_promote_abort_and_bypass() {
        let machine = Machine::new();
        let [api, local, _origin] = free_ports();
        let [_status, promote, config, start, control, undo, bypass, hold, _, _, _, _, _, _, _list, _forget] =
            examples("docs/reference/rollouts.md", &[]);
        let _server = machine.serve(api, local);
        machine.run(&format!("GRAPEVINE_URL=http://127.0.0.1:{api} GRAPEVINE_USER=ci"));
        machine.run("mkdir site && echo one >site/page && grapevine push ./site --name web/site");
        let config = config.replace("/srv/", "srv/").replace("systemctl", "true");
        let config = config.replace("8080/healthz", &format!("{api}/ready"));
        fs::write(machine.path("site.toml"), config).unwrap();
        let command = format!("grapevine peer --port 0 --peer 127.0.0.1:{local} --data-dir machine --config site.toml");
        let command = format!("{command} --machine-name web-3");
        let _peer = machine.start(&command, "[Status] reporting");
        machine.wait_for_file("srv/site/live/page", "one\n").await;
        machine.run("grapevine status web/site --wait 1m");

        machine.run("echo two >site/page");
        let report = machine.run(&promote.replace("--soak 2m", "--soak 200ms"));
        assert!(report.ends_with("web/site v2: 2 of 2 machines done\n"), "{report}");
        assert_eq!(machine.read("srv/site/live/page"), "two\n");

        // The soak keeps the rollout in its first stage until it is aborted.
        machine.run("echo three >site/page && grapevine policy web/site --soak 1h");
        machine.run(&start);
        machine.wait_for_file("srv/site/live/page", "three\n").await;
        let report = machine.run(&control);
        assert!(report.contains("paused because an operator paused it"), "{report}");
        let aborted = "web/site: stage 1 of 3: ci aborted it\nweb/site: machines on the candidate revert to v2; \
                       follow them with `grapevine status web/site --wait`\n";
        assert!(report.ends_with(aborted), "{report}");
        machine.wait_for_file("srv/site/live/page", "two\n").await;

        let report = machine.run(&bypass);
        assert!(report.contains("web/site v3: 2 of 2 machines done\n"), "{report}");
        assert!(report.contains("web/site: no policy"), "{report}");
        assert!(machine.run(&undo).contains("web/site v5: published the content of v1"));
        machine.wait_for_file("srv/site/live/page", "one\n").await;
        assert_eq!(machine.run(&hold), "web-3: held: debugging a leak\nweb-3: not held; it catches up in its turn\n");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn nginx_recipe_passes_over_a_machine_whose_service_has_crashed() {
        let [balancer, working, crashed, app, nobody] = free_ports();
        let page = fs::read_to_string(root().join("docs/reference/rollouts.md")).unwrap();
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
    async fn recipes_drain_approve_query_explain_and_migrate() {
        require(&["prometheus", "promtool"]);
        let machine = Machine::new();
        let [api, local, _origin, app, front, prometheus] = free_ports();
        let ports = [(8080, app), (8081, front), (9090, prometheus)];
        let [_, _, _, _, _, _, _, _, drain, ready, approve, query, logs, migrate, _, _] =
            examples("docs/reference/rollouts.md", &ports);
        let dir = machine.path("").display().to_string();
        let page = fs::read_to_string(root().join("docs/reference/rollouts.md")).unwrap();
        let location = page.split("```nginx\n").nth(1).unwrap().split("```").next().unwrap();
        let location = replace_ports(location, &ports).replace("/srv/site/", &dir);
        let service = format!("server {{ listen 127.0.0.1:{app}; if (-f {dir}sick) {{ return 301 /; }} return 200; }}");
        let _nginx = Nginx::start(&format!("{service} server {{ listen 127.0.0.1:{front}; {location} }}"), front).await;
        let with_errors = |per_second| start_prometheus(&machine, prometheus, per_second);
        let metrics = with_errors(Some(0));
        write_script(machine.path("target/debug/journalctl"), "#!/bin/sh\necho cannot open the database\n");
        write_script(machine.path("migrate"), "#!/bin/sh\necho migrated >site/page\n");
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
        let peer = start_peer(&format!("{}{query}", drain.replace("/srv/site/", &dir)));
        machine.run("grapevine status web/site --wait 1m && grapevine policy web/site --stages 1,pause --soak 0");
        machine.run("echo two >site/page && grapevine push ./site --name web/site");
        machine.run("until (grapevine status web/site || true) | grep paused; do sleep 0.1; done");
        assert_eq!(machine.read("status"), "503");
        machine.run(&format!("curl -s http://127.0.0.1:{front}"));
        assert!(machine.run(&approve).contains("web/site v2: 2 of 2 machines done"));
        machine.run("grapevine policy web/site --stages 1");
        machine.run(&migrate);
        assert_eq!(machine.read("live/page"), "migrated\n");
        drop(peer);

        let failure =
            |text: &str| format!("until (grapevine status web/site || true) | grep '{text}'; do sleep 0.1; done");
        drop(metrics);
        for errors in [Some(100), None] {
            let _metrics = with_errors(errors);
            let peer = start_peer(&query);
            peer.wait_for_log("is unhealthy");
        }
        machine.run("touch sick");
        let peer = start_peer(&query);
        machine.run(&failure("status 301"));
        drop(peer);
        let _peer = start_peer(&logs);
        machine.run(&failure("cannot open the database"));
    }
}

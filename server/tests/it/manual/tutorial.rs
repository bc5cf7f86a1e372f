//! Runs the tutorial with a real nginx on each of three separate peers, while clients poll it.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use grapevine_base::log_lines::READY;
use grapevine_testbed::ports::free_ports;
use grapevine_testbed::process::Process;
use grapevine_testbed::wait::eventually;
use tokio::task::JoinHandle;

use crate::manual::{Machine, examples, replace_ports};

/// A machine with a running nginx, which is stopped on drop.
struct WebMachine {
    machine: Machine,
    port: u16,
    stop_nginx: String,
    peer: Option<Process>,
}

impl Drop for WebMachine {
    fn drop(&mut self) {
        let stopped = self.machine.bash().arg(&self.stop_nginx).status().is_ok_and(|status| status.success());
        assert!(stopped || std::thread::panicking(), "failed to stop nginx");
    }
}

async fn get(port: u16) -> reqwest::Result<String> {
    let client = reqwest::Client::builder().no_proxy().tls_certs_only([]).build()?;
    let request = client.get(format!("http://127.0.0.1:{port}/")).header("Connection", "close");
    request.send().await?.error_for_status()?.text().await
}

/// Requests the page until `is_over`. Returns the responses, or errors, without consecutive repeats.
#[expect(clippy::disallowed_methods, reason = "the test joins the task")]
fn poll(port: u16, is_over: Arc<AtomicBool>) -> JoinHandle<Vec<String>> {
    tokio::spawn(async move {
        let mut responses = Vec::new();
        while !is_over.load(Ordering::Relaxed) {
            responses.push(get(port).await.unwrap_or_else(|error| format!("{error:?}")));
            responses.dedup();
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        responses
    })
}

/// Returns the `/proc` directories of a machine's nginx workers.
fn workers(web: &WebMachine) -> Vec<PathBuf> {
    let parent = format!("PPid:\t{}\n", web.machine.read("nginx.pid").trim());
    let processes = fs::read_dir("/proc").unwrap().flatten().map(|entry| entry.path());
    processes.filter(|dir| fs::read_to_string(dir.join("status")).is_ok_and(|text| text.contains(&parent))).collect()
}

async fn wait_until_serving(machines: &[WebMachine], page: &str) {
    for web in machines {
        eventually(page, async || get(web.port).await.is_ok_and(|served| served == page)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn tutorial_fails_requests_only_on_the_machine_that_tries_the_bad_release() {
    let server = Machine::new();
    let [api, origin, ports @ ..] = free_ports::<8>();
    let [init, serve, invite, join, nginx, config, peer, first, curl, second, broken, roll_back, abort, stop] =
        examples("docs/TUTORIAL.md", &[(8000, api), (9001, origin)]);
    server.run(&format!("GRAPEVINE_URL=http://127.0.0.1:{api}\n{init}"));
    let _serving = server.start(&format!("{} --port {api} --peer-port {origin}", serve.trim_end()), READY);
    let invitation = server.run(&invite);
    assert!(invitation.starts_with(join.trim_end_matches(['…', '\n'])), "{invitation}");

    let mut machines = Vec::new();
    for (number, ports) in (1..).zip(ports.chunks(2)) {
        let machine = Machine::new();
        let substitutes = [(8080, ports[0]), (9011, ports[1])];
        machine.run(&invitation);
        machine.run(&replace_ports(&nginx, &substitutes));
        let mut web = WebMachine { machine, port: ports[0], stop_nginx: stop.clone(), peer: None };
        let config = replace_ports(&config, &substitutes).replace("web1", &format!("web{number}"));
        fs::write(web.machine.path("grapevine.toml"), config).unwrap();
        web.peer = Some(web.machine.start(&peer, "[P2P] connected"));
        machines.push(web);
    }

    // The initial workers have no site, and answer beside their successors for a moment.
    let initial: Vec<_> = machines.iter().flat_map(workers).collect();
    assert_eq!(server.run(&first), "web/nginx v1: 3 of 3 machines done\n");
    eventually("the initial workers exit", async || !initial.iter().any(|dir| dir.exists())).await;
    wait_until_serving(&machines, "version 1\n").await;
    assert_eq!(machines[0].machine.run(&replace_ports(&curl, &[(8080, machines[0].port)])), "version 1\n");
    let is_over = Arc::new(AtomicBool::new(false));
    let clients: Vec<_> = machines.iter().map(|web| poll(web.port, Arc::clone(&is_over))).collect();

    assert_eq!(server.run(&second), "web/nginx v2: 3 of 3 machines done\n");
    wait_until_serving(&machines, "version 2\n").await;

    let report = server.run(&broken);
    assert!(
        report.starts_with("web/nginx v3: 0 of 3 machines done, 3 failed\n") && report.ends_with("exit status 1\n"),
        "{report}"
    );
    let is_rejection = |line: &&str| {
        line.contains("web1, web2, web3  failed  check: nginx: [emerg] unknown directive \"lisen\"")
            && line.ends_with("(still on v2)")
    };
    assert_eq!(report.lines().filter(is_rejection).count(), 1, "{report}");
    assert!(machines.iter().all(|web| !web.machine.read("live/site.conf").contains("lisen")));

    assert!(server.run(&roll_back).ends_with("web/nginx v4: 3 of 3 machines done\n"));
    wait_until_serving(&machines, "version 1\n").await;
    is_over.store(true, Ordering::Relaxed);
    for client in clients {
        let responses = client.await.unwrap();
        assert!(responses.iter().any(|page| page == "version 2\n"), "{responses:?}");
        assert!(responses.iter().all(|page| ["version 1\n", "version 2\n"].contains(&&**page)), "{responses:?}");
    }

    assert_aborts_on_one_machine(&server, &machines, &abort).await;
}

/// The first failed health check ends the rollout, so the test does not wait for the documented soak.
async fn assert_aborts_on_one_machine(server: &Machine, machines: &[WebMachine], block: &str) {
    let is_over = Arc::new(AtomicBool::new(false));
    let clients: Vec<_> = machines.iter().map(|web| poll(web.port, Arc::clone(&is_over))).collect();
    let report = server.run(block);
    assert!(report.ends_with("web/nginx: aborted; all 3 machines are on v4\nexit status 1\n"), "{report}");
    wait_until_serving(machines, "version 1\n").await;
    is_over.store(true, Ordering::Relaxed);
    let mut spared = 0;
    for (number, client) in (1..).zip(clients) {
        let responses = client.await.unwrap();
        if !report.contains(&format!("web/nginx: stage 1 of 2: web{number} failed: health: curl: (22)")) {
            assert!(responses.iter().all(|page| page.starts_with("version ")), "{responses:?}");
            spared += 1;
        }
    }
    assert_eq!(spared, 2, "{report}");
}

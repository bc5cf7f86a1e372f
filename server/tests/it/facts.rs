//! What the commands say about health, releases and activity, in a change and in an outage.

use std::fs;

use grapevine_control::wire::deploy_status::VersionOut;
use grapevine_testbed::client::{Outcome, Workspace};
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::hooks::Hooks;
use grapevine_testbed::node::Node;
use grapevine_testbed::process::timers_divided_by;
use grapevine_testbed::wait::eventually;
use serde_json::json;

const MACHINES: [&str; 2] = ["web-2", "web-10"];
const ALL_STEPS: [&str; 4] = ["reload", "health", "drain", "undrain"];

/// The service `shop`, whose only artifact is `code`. Its machines change one at a time.
struct Shop {
    workspace: Workspace,
    peers: Vec<Node>,
}

impl Shop {
    async fn start(fleet: &Fleet, steps: &[&str], timeout: &str) -> Self {
        let workspace = Workspace::new(fleet);
        let hooks = Hooks::install(&workspace);
        let mut peers = Vec::new();
        for machine in MACHINES {
            let command = |step: &&str| format!("{step} = {}\n", json!(hooks.command(step, machine)));
            let deploy = json!([format!("alice/code={}", workspace.path(machine).join("live").display())]);
            let keys = format!("name = 'shop'\ntimeout = '{timeout}'\npolicy = {{ soak = '0s' }}\ndeploy = {deploy}");

            let file = format!("{machine}.toml");
            workspace
                .write(&file, format!("[[peer.service]]\n{keys}\n{}", steps.iter().map(command).collect::<String>()));
            let machine = fleet.new_machine(machine).variables([timers_divided_by(10)]);
            peers.push(machine.config(&workspace.path(&file)).start().await);
        }

        workspace.write("code/page", "one");
        workspace.run("push code --wait 1m");
        Self { workspace, peers }
    }

    /// Returns standard output and then standard error, with single spaces between the columns.
    fn output(&self, args: &str) -> String {
        let Outcome { stdout, stderr, .. } = self.workspace.command(args).output().unwrap().into();
        [stdout, stderr]
            .concat()
            .lines()
            .map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ") + "\n")
            .collect()
    }

    async fn wait_for(&self, args: &str, text: &str) -> String {
        let last = parking_lot::Mutex::new(String::new());
        let has_text = async || {
            let output = self.output(args);
            if std::mem::replace(&mut *last.lock(), output.clone()) != output {
                println!("$ {args}\n{output}");
            }
            output.contains(text)
        };
        eventually(&format!("{args} says {text:?}"), has_text).await;
        last.into_inner()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_machine_counts_in_a_restart_a_drain_and_an_outage() {
    let fleet = Fleet::open(0, &[]);
    let mut shop = Shop::start(&fleet, &ALL_STEPS, "1m").await;
    let expected = "shop: healthy on 2 of 2 machines\nruns: v1 on 2\nupdate to v1: finished\n\
                    MACHINE HEALTH RUNS ACTIVITY\nweb-2 healthy v1 -\nweb-10 healthy v1 -\n";
    shop.wait_for("status shop", expected).await;
    assert_eq!(shop.workspace.json::<Vec<VersionOut>>("history shop").len(), 1);

    shop.workspace.write("hold-reload", "");
    shop.workspace.run("restart shop --detach");
    let status = shop.wait_for("status shop", "restarting: reloading").await;
    let first = MACHINES.into_iter().find(|name| status.contains(&format!("{name} starting"))).unwrap();
    let summary =
        format!("shop: healthy on 1 of 2; 1 starting\nruns: v1 on 2\nrestart: 0 of 2 done; restarting {first}\n");
    assert!(status.starts_with(&summary), "{status}");
    for args in ["status shop", "status code"] {
        let status = shop.wait_for(args, &format!("waiting for {first}")).await;
        assert!(!status.contains("fetching"), "{status}");
    }
    fs::remove_file(shop.workspace.path("hold-reload")).unwrap();
    shop.wait_for("status shop", "restart: finished").await;

    shop.workspace.run("machines drain web-10 --wait 1m");
    shop.workspace.run("machines hold web-10");
    shop.wait_for("status shop", "shop: healthy on 1 of 2; 1 drained\nruns: v1 on 2; 1 held\n").await;
    shop.workspace.run("machines unhold web-10");
    shop.workspace.run("machines undrain web-10 --wait 1m");

    shop.peers.iter_mut().for_each(Node::kill);
    for args in ["status code", "status", "ls", "ls --all", "status shop"] {
        shop.wait_for(args, "healthy on 0 of 2; 2 offline").await;
    }
    assert!(shop.workspace.expect(1, "status code").stdout.starts_with("code: healthy on 0 of 2; 2 offline\n"));
    let delivery = shop.workspace.run("status code --version 1");
    assert!(delivery.starts_with("code v1: 2 of 2 machines done\n") && !delivery.contains("healthy"), "{delivery}");
}

#[tokio::test(flavor = "multi_thread")]
async fn service_without_a_check_is_not_called_healthy() {
    let fleet = Fleet::open(0, &[]);
    let shop = Shop::start(&fleet, &["reload"], "1m").await;
    let status = shop.wait_for("status shop", "shop: no check on 2 of 2 machines").await;
    assert!(!status.contains("healthy"), "{status}");
}

mod slow {
    use std::process::Command;

    use grapevine_testbed::deployment::Deployment;
    use grapevine_testbed::prerequisites::program;
    use grapevine_testbed::rabbit::{Access, SharedRabbit};

    use super::*;

    /// Runs its arguments with standard error on a terminal, and prints what that has received.
    const TERMINAL: &str = "import os, subprocess, sys
screen, terminal = os.openpty()
command = subprocess.Popen(sys.argv[1:], stderr=terminal, env={**os.environ, 'TERM': 'xterm'})
os.close(terminal)
try:
    while data := os.read(screen, 4096): sys.stdout.buffer.write(data)
except OSError: pass
command.wait()";

    #[tokio::test(flavor = "multi_thread")]
    async fn failing_candidate_shows_its_error_before_the_timeout_and_its_failure_once() {
        let fleet = Fleet::open(0, &[]);
        let shop = Shop::start(&fleet, &ALL_STEPS, "15s").await;
        shop.workspace.write("code/page", "bad");
        let Outcome { stdout, stderr, .. } = shop.workspace.expect(1, "push code --wait 1m");

        assert_eq!(stderr.matches("updating: starting; last error: connection refused; ").count(), 1, "{stderr}");
        assert!(stdout.contains("it did not pass within `timeout` (15s)"), "{stdout}");
        assert_eq!(stdout.matches("connection refused").count(), 1, "{stdout}");
        shop.wait_for("status shop", "rollout of v2: aborted in stage 1 of 2: web-").await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn terminal_gets_a_bar_and_the_changing_machines_in_place() {
        let fleet = Fleet::open(0, &[]);
        let shop = Shop::start(&fleet, &ALL_STEPS, "6s").await;
        shop.workspace.write("code/page", "bad");

        let model = shop.workspace.command("push code --wait 1m");
        let mut command = Command::new(program("python3"));
        command.args(["-c", TERMINAL]).arg(model.get_program()).args(model.get_args());
        command
            .envs(model.get_envs().filter_map(|(name, value)| Some((name, value?))))
            .current_dir(shop.workspace.path(""));
        let screen = Outcome::from(command.output().unwrap()).stdout;

        for text in ["    ] ", "code: stage 1 of 2", "last error: connection refused", "\x1b[2K"] {
            assert!(screen.contains(text), "{text:?}: {screen:?}");
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn hung_service_is_not_responding_long_before_its_timeout() {
        let fleet = Fleet::open(0, &[]);
        let shop = Shop::start(&fleet, &["reload", "health"], "1h").await;
        for machine in MACHINES {
            shop.workspace.write(&format!("{machine}/live/page"), "hang");
        }

        for args in ["status shop", "status code"] {
            let status = shop.wait_for(args, "healthy on 0 of 2; 2 not responding").await;
            assert!(!status.contains("fetching") && !status.contains("updating"), "{status}");
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn missing_program_fails_the_push_and_names_the_path() {
        let fleet = Fleet::open(0, &[]);
        let workspace = Workspace::new(&fleet);
        let deployment = Deployment::new("alice/code", workspace.path("live")).with("check", ["absent-npm", "test"]);
        let path = [("PATH".to_owned(), "/opt/nothing:/bin".to_owned())];
        let _peer = fleet.new_machine("web-1").variables(path).deploy(&deployment).start().await;

        workspace.write("code/page", "one");
        let report = workspace.expect(1, "push code --wait 1m").stdout;
        assert!(report.contains("absent-npm: program not found in the PATH /opt/nothing:/bin"), "{report}");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn new_machine_that_lacks_a_program_does_not_abort_an_open_rollout() {
        let fleet = Fleet::open(0, &[]);
        let shop = Shop::start(&fleet, &ALL_STEPS, "1m").await;
        shop.workspace.run("policy code --stages 1,pause,100%");
        shop.workspace.write("code/page", "two");
        shop.workspace.run("push code --detach");
        shop.wait_for("status shop", "rollout of v2: paused").await;

        let deployment = Deployment::new("alice/code", shop.workspace.path("live")).with("check", ["absent-npm"]);
        let _peer = fleet.new_machine("web-11").deploy(&deployment).start().await;
        shop.wait_for("status code", "healthy on 2 of 3").await;
        shop.workspace.run("rollout resume code");
        shop.wait_for("status shop", "runs: v2 on 2\nrollout of v2: failed on web-11: check: absent-npm").await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn new_machine_that_lacks_a_program_counts_in_its_service() {
        let fleet = Fleet::open(0, &[]);
        let shop = Shop::start(&fleet, &ALL_STEPS, "1m").await;
        let deploy = json!([format!("alice/code={}", shop.workspace.path("live").display())]);
        let config = format!("[[peer.service]]\nname = 'shop'\nreload = ['absent-npm']\ndeploy = {deploy}");
        shop.workspace.write("new.toml", config);
        let _peer = fleet.new_machine("web-11").config(&shop.workspace.path("new.toml")).start().await;

        let status = shop.wait_for("status shop", "absent-npm").await;
        assert!(status.starts_with("shop: healthy on 2 of 3; 1 not started\n"), "{status}");
        shop.workspace.expect(1, "status --service shop");

        shop.workspace.run("machines hold web-11");
        shop.wait_for("machines --json", "\"confirmed\":true").await;
        shop.workspace.run("restart shop --wait 1m");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn restart_of_a_service_does_not_await_another_with_the_same_artifact() {
        let fleet = Fleet::open(0, &[]);
        let shop = Shop::start(&fleet, &ALL_STEPS, "1m").await;
        let deploy = json!([format!("alice/code={}", shop.workspace.path("live").display())]);
        shop.workspace
            .write("jobs.toml", format!("[[peer.service]]\nname = 'jobs'\nreload = ['true']\ndeploy = {deploy}"));
        let _peer = fleet.new_machine("worker").config(&shop.workspace.path("jobs.toml")).start().await;
        shop.wait_for("status code", "v1 on 3").await;

        shop.workspace.run("restart shop --wait 1m");
        shop.wait_for("status code", "restart: finished").await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn restart_fails_at_once_if_its_drain_does() {
        let fleet = Fleet::open(0, &[]);
        let shop = Shop::start(&fleet, &ALL_STEPS, "1m").await;
        shop.workspace.write("refuse-drain", "no balancer");
        let Outcome { stdout, stderr, .. } = shop.workspace.expect(1, "restart shop --wait 1m");
        assert!(stdout.contains("drain: no balancer") && !stderr.contains("timed out"), "{stdout}{stderr}");
        assert!(shop.output("status shop").contains("restart: failed on web-"));

        fs::remove_file(shop.workspace.path("refuse-drain")).unwrap();
        shop.workspace.run("restart shop --wait 1m");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn push_names_the_alarm_of_rabbitmq() {
        let rabbit = SharedRabbit::lease(Access::Exclusive).await;
        let fleet = Fleet::open(1, &["--amqp-url", &rabbit.url(), "--queue", "facts"]);
        let workspace = Workspace::new(&fleet);
        workspace.write("notes", "one");
        workspace.run("push notes --wait 1m");

        rabbit.ctl(&["set_vm_memory_high_watermark", "0"]).await;
        workspace.write("notes", "two");
        let outcome = workspace.command("push notes --wait 10s").output();
        rabbit.ctl(&["set_vm_memory_high_watermark", "0.4"]).await;

        let Outcome { stderr, .. } = outcome.unwrap().into();
        assert_eq!(stderr.matches("RabbitMQ is blocking publishers: low on memory").count(), 1, "{stderr}");
    }
}

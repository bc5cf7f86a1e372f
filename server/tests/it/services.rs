//! Services of several names, on peers that are separate processes in a cluster. `manual::shop` has the usual changes.

use std::fs;
use std::process::Command;

use grapevine_control::wire::machine::MachineOut;
use grapevine_control::wire::notification::NotifyEvent::{Operation, Recovered, Unhealthy};
use grapevine_testbed::client::{Outcome, Workspace};
use grapevine_testbed::deployment::{Deployment, SHORT_TIMEOUT};
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::hooks::{Hooks, Run};
use grapevine_testbed::node::Node;
use grapevine_testbed::process::{binary, timers_divided_by};
use grapevine_testbed::wait::eventually;
use serde_json::json;

use crate::support::receiver::Receiver;

mod reporting;

/// Machines whose fleet configuration has `[[peer.deploy]]` tables with the same commands, or a declared service.
struct Site {
    workspace: Workspace,
    hooks: Hooks,
    machines: Vec<Node>,
}

impl Site {
    async fn start(fleet: &Fleet, count: usize) -> Self {
        let workspace = Workspace::new(fleet);
        let hooks = Hooks::install(&workspace);
        workspace.run("policy fleet --soak 200ms");
        let mut machines = Vec::new();
        for name in (1..=count).map(|number| format!("web-{number}")) {
            let machine = fleet.new_machine(&name).labels(&format!("host={name}")).variables([timers_divided_by(2)]);
            machines.push(machine.flags(&["--config-from", "alice/fleet"]).start().await);
        }
        Self { workspace, hooks, machines }
    }

    /// Each table is a name, the name of its symlink and further keys.
    fn write_tables(&self, tables: &[(&str, &str, &str)]) {
        let table = |machine: &str, (name, link, keys): &(&str, &str, &str)| {
            let deployment = Deployment::new(&format!("alice/{name}"), self.workspace.path(machine).join(link));
            let deployment = deployment.hooks(&self.hooks, machine, &["reload", "health", "drain", "undrain"]);
            format!(
                "{}{keys}\n",
                deployment.with("timeout", SHORT_TIMEOUT).with("labels", format!("host={machine}")).table()
            )
        };
        let machines = (1..=self.machines.len()).map(|number| format!("web-{number}"));
        let text: String = machines.flat_map(|machine| tables.iter().map(move |it| table(&machine, it))).collect();
        self.workspace.write("fleet/site.toml", text);
    }

    /// Returns a service for each machine, with the hooks of `steps`.
    fn service(&self, name: &str, names: &[&str], steps: &[&str], keys: &str) -> String {
        let table = |machine: String| {
            let command = |step: &&str| format!("{step} = {}\n", json!(self.hooks.command(step, &machine)));
            let commands: String = steps.iter().map(command).collect();
            let deployment =
                |name: &&str| format!("alice/{name}={}", self.workspace.path(&machine).join(name).display());
            let deployments = json!(names.iter().map(deployment).collect::<Vec<_>>());
            format!(
                "[[peer.service]]\nname = '{name}'\nlabels = 'host={machine}'\ndeploy = {deployments}\n{commands}{keys}\n"
            )
        };
        (1..=self.machines.len()).map(|number| table(format!("web-{number}"))).collect()
    }

    #[track_caller]
    fn define(&self, tables: &[(&str, &str, &str)], status: i32) -> String {
        self.write_tables(tables);
        self.workspace.expect(status, "push fleet --wait 1m").stdout
    }

    #[track_caller]
    fn push(&self, name: &str, page: &str, flags: &str, status: i32) -> String {
        self.workspace.write(&format!("{name}/page"), page);
        self.workspace.expect(status, &format!("push {name}{flags}")).stdout
    }

    /// Returns the reloads since the last call. Fails if two machines were drained at once, or one reloaded undrained.
    #[track_caller]
    fn take_reloads(&self) -> Vec<String> {
        let runs = self.hooks.take_runs();
        let mut drained = None;
        for Run { machine, step, .. } in &runs {
            match step.as_str() {
                "drain" => assert!(drained.replace(machine).is_none_or(|other| other == machine), "{runs:#?}"),
                "undrain" => assert_eq!(drained.take(), Some(machine), "{runs:#?}"),
                _ => assert_eq!(drained, Some(machine), "{runs:#?}"),
            }
        }
        runs.iter().filter(|run| run.step == "reload").map(|run| format!("{} {}", run.name, run.page)).collect()
    }

    async fn wait_for_status(&self, name: &str, text: &str) {
        let status = || Outcome::from(self.workspace.command(&format!("status {name}")).output().unwrap()).stdout;
        eventually(&format!("the status of {name} has {text:?}"), async || status().contains(text)).await;
    }
}

const CODE: (&str, &str, &str) = ("code", "live", "");
const ENV: (&str, &str, &str) = ("env", "env", "");

/// Deploys `tables`, publishes `code`, and gives it a policy of one machine at a time.
async fn serve(fleet: &Fleet, count: usize, tables: &[(&str, &str, &str)]) -> Site {
    let site = Site::start(fleet, count).await;
    site.define(tables, 0);
    site.push("code", "one", " --wait 1m", 0);
    site.workspace.run("policy code --stages 1 --soak 0");
    site.hooks.take_runs();
    site
}

/// Also runs on servers that share a database.
pub(crate) async fn names_of_a_service_share_one_limit(fleet: &Fleet) {
    let site = serve(fleet, 3, &[CODE, ENV]).await;
    let report = site.push("env", "bad", " --wait 1m", 1);
    assert!(report.contains("1 failed, 2 waiting"), "{report}");
    assert_eq!(site.take_reloads(), ["env bad", "code one"], "a first version that fails");

    site.push("env", "red", " --wait 1m", 0);
    site.workspace.run("policy env --stages 100% --max-parallel 3 --soak 0");
    site.push("code", "two", " --detach", 0);
    site.push("env", "blue", " --detach", 0);
    site.workspace.run("status --wait 1m");
    assert_eq!(site.take_reloads().len(), 9);
}

#[tokio::test(flavor = "multi_thread")]
async fn configuration_that_breaks_the_service_fails_at_one_machine() {
    let fleet = Fleet::cluster(0, &[]);
    let site = serve(&fleet, 3, &[CODE]).await;
    site.push("env", "bad", " --detach", 0);
    let report = site.define(&[CODE, ENV], 1);
    assert!(
        report.contains("aborted; all 3 machines are on v1")
            && report.contains("alice/env fails in the running service"),
        "{report}"
    );
    assert_eq!(site.take_reloads(), ["env bad", "code one"]);
    site.workspace.run("status code --wait 1m");
    assert_eq!(site.take_reloads(), [""; 0]);
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn names_share_the_strictest_limit() {
        names_of_a_service_share_one_limit(&Fleet::cluster(0, &[])).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn shared_data_follows_a_move_that_takes_turns_although_the_last_push_had_now() {
        let fleet = Fleet::cluster(0, &[]);
        let site = serve(&fleet, 2, &[("code", "live", "shared = 'uploads'")]).await;
        site.workspace.write("web-1/live/uploads/photo", "a customer's");
        site.push("code", "two", " --now --wait 1m", 0);
        site.hooks.take_runs();
        for (link, keys) in [
            ("current", "shared = 'uploads'"),
            ("live", "shared = 'uploads'"),
            ("live", "shared = 'uploads'\nmode = '0640'"),
        ] {
            site.define(&[("code", link, keys)], 0);
            assert_eq!(site.take_reloads(), ["code two"; 2], "{link} {keys}");
            assert_eq!(site.workspace.read(&format!("web-1/{link}/uploads/photo")), "a customer's");
            assert!(!site.workspace.path(&format!("web-1/.{link}.shared")).is_symlink());
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn shared_data_follows_a_table_that_was_omitted_or_shares_it_only_at_the_new_path() {
        let fleet = Fleet::cluster(0, &[]);
        let mut site = serve(&fleet, 2, &[CODE]).await;
        site.workspace.write("web-1/live/uploads/photo", "a customer's");
        site.define(&[("code", "second", "shared = 'uploads'")], 0);
        assert_eq!(site.workspace.read("web-1/second/uploads/photo"), "a customer's");

        site.define(&[], 0);
        site.machines[0].stop();
        site.machines[0].restart();
        site.hooks.take_runs();
        site.define(&[("code", "third", "shared = 'uploads'")], 0);
        assert_eq!(site.take_reloads(), ["code one"; 2]);
        assert_eq!(site.workspace.read("web-1/third/uploads/photo"), "a customer's");

        let report = site.define(&[("code", "third/live", "shared = 'uploads'")], 1);
        assert!(report.contains("third, which overlaps "), "{report}");
        let report = site.define(&[("code", "live/inner", "shared = 'uploads'")], 1);
        assert!(report.contains("the path is inside the release at "), "{report}");
        assert_eq!(site.workspace.read("web-1/third/uploads/photo"), "a customer's");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn move_to_a_path_with_an_old_release_reloads_the_service() {
        let fleet = Fleet::cluster(0, &[]);
        let site = serve(&fleet, 1, &[CODE, ("code", "second", "")]).await;
        site.define(&[("code", "second", "")], 0);
        site.hooks.take_runs();
        site.define(&[CODE], 0);
        assert_eq!(site.take_reloads(), ["code one"]);
        site.push("code", "two", " --wait 1m", 0);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn removal_of_a_service_undrains_another_in_turns_and_fails_if_it_cannot_stop() {
        let fleet = Fleet::cluster(0, &[]);
        let site = Site::start(&fleet, 2).await;
        let define = |keys: &str, status| {
            site.workspace.write("fleet/site.toml", site.service("site", &["env"], &["drain", "undrain"], ""));
            site.workspace
                .write("fleet/shop.toml", site.service("shop", &["code"], &["drain", "undrain", "health"], keys));
            site.workspace.expect(status, "push fleet --wait 1m").stdout
        };
        define("", 0);
        site.push("env", "red", " --wait 1m", 0);
        site.push("code", "one", " --wait 1m", 0);
        let report = define("removed = true\nstop = 'false'", 1);
        assert!(report.contains("alice/code was not removed: stop: "), "{report}");
        site.workspace.run("rollback fleet --wait 1m");
        site.workspace.run("status code --wait 1m");

        site.hooks.take_runs();
        define("removed = true\nstop = 'true'", 0);
        let undrains = || site.hooks.runs().iter().filter(|run| run.step == "undrain").count();
        eventually("both machines are undrained", async || undrains() == 2).await;
        assert_eq!(site.take_reloads(), [""; 0]);
        assert!(!site.workspace.path("web-1/code").is_symlink());
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn commands_of_a_service_run_in_its_first_release_and_an_outage_is_announced_once() {
        let receiver = Receiver::start().await;
        let fleet = Fleet::cluster(0, &["--notify", &receiver.url]);
        let site = Site::start(&fleet, 1).await;
        let steps = ["reload", "health", "drain", "undrain"];
        site.workspace.write("fleet/shop.toml", site.service("shop", &["code", "env"], &steps, ""));
        site.workspace.run("push fleet --wait 1m");
        site.push("code", "one", " --wait 1m", 0);
        site.push("env", "red", " --wait 1m", 0);
        site.hooks.take_runs();
        site.push("env", "blue", " --now --wait 1m", 0);
        assert!(site.hooks.runs().iter().all(|run| run.name == "code"), "{:#?}", site.hooks.runs());

        receiver.expect(&[Operation]).await;
        site.workspace.write("sick-web-1", "");
        let outage = receiver.expect(&[Operation, Unhealthy]).await;
        assert!(outage.text.contains("Service shop: "), "{outage:?}");
        fs::remove_file(site.workspace.path("sick-web-1")).unwrap();
        receiver.expect(&[Operation, Unhealthy, Recovered]).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn service_of_single_runs_has_no_default_policy() {
        let fleet = Fleet::cluster(0, &[]);
        let workspace = Workspace::new(&fleet);
        let service =
            format!("{{ name = 'shop', health = 'true', deploy = 'alice/code={}' }}", workspace.path("live").display());
        workspace.write("code/page", "one");
        workspace.run("push code --detach");
        let mut machine = fleet.new_machine("web-1").flags(&["--service", &service]).start().await;
        workspace.run("status code --wait 1m");
        machine.stop();
        assert!(Command::new(binary()).args(&machine.args).arg("--once").output().unwrap().status.success());
        workspace.write("code/page", "two");
        workspace.run("push code --detach");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn failed_configuration_reaches_no_further_service_through_a_rollout_or_its_rollback() {
        let fleet = Fleet::cluster(0, &[]);
        let site = serve(&fleet, 3, &[CODE]).await;
        site.push("env", "bad", " --detach", 0);
        site.define(&[CODE, ENV], 1);
        site.hooks.take_runs();
        site.push("code", "two", " --detach", 0);
        // The rollout can pass all its stages between two requests for its status.
        let has_candidate = |number| site.workspace.read(&format!("web-{number}/live/page")) == "two";
        eventually("the rollout has begun", async || (1..=3).any(has_candidate)).await;
        site.workspace.run("rollback fleet --wait 1m");
        site.workspace.run("status code --wait 1m");
        assert_eq!(site.take_reloads(), ["code two"; 3]);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn peer_that_stops_during_a_drain_undrains_its_machine() {
        let fleet = Fleet::cluster(0, &[]);
        let workspace = Workspace::new(&fleet);
        let drained = workspace.path("drained");
        let service = json!({
            "name": "shop",
            "health": "true",
            "drain": ["sh", "-c", "touch $0 && sleep 1", drained],
            "undrain": ["rm", "-f", drained],
            "deploy": format!("alice/code={}", workspace.path("live").display()),
        });
        let service = toml::Value::try_from(service).unwrap().to_string();
        let mut machine = fleet.new_machine("web-1").flags(&["--service", &service]).start().await;
        workspace.write("code/page", "one");
        workspace.run("push code --wait 1m");
        workspace.write("code/page", "two");
        workspace.run("push code --detach");
        eventually("the machine is drained", async || drained.exists()).await;
        machine.stop();
        assert!(!drained.exists());
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn change_waits_while_the_name_in_its_after_is_in_a_rollout_or_has_failed() {
        let fleet = Fleet::cluster(0, &[]);
        let site = Site::start(&fleet, 2).await;
        let tables = [("code", "live", "after = 'alice/env'\npolicy = false"), ENV];
        site.define(&tables, 0);
        site.push("env", "red", " --wait 1m", 0);
        site.push("code", "one", " --wait 1m", 0);
        site.workspace.run("policy env --stages 1,pause --soak 0");
        site.hooks.take_runs();

        site.push("env", "bad", " --wait 1m", 1);
        site.push("code", "two", " --detach", 0);
        site.wait_for_status("code", "web-1, web-2  waiting  waiting until the latest push of alice/env is live").await;
        site.push("env", "blue", " --detach", 0);
        site.wait_for_status("code", "1 of 2 machines done").await;
        site.workspace.run("rollout resume env");
        site.workspace.run("status --wait 1m");
        assert_eq!(site.take_reloads(), ["env bad", "env red", "env blue", "code two", "env blue", "code two"]);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn omitted_table_is_named_reverts_in_turns_and_is_undrained() {
        let fleet = Fleet::cluster(0, &[]);
        let site = serve(&fleet, 2, &[CODE]).await;
        site.workspace.run("policy code --stages 100%,pause");
        site.push("code", "two", " --detach", 0);
        site.wait_for_status("code", "paused").await;
        site.hooks.take_runs();
        let report = site.define(&[], 0);
        assert!(report.contains("web-1, web-2: alice/code is no longer deployed"), "{report}");
        assert_eq!(site.take_reloads(), ["code one"; 2]);

        site.workspace.run("rollout abort code");
        site.define(&[CODE], 0);
        site.workspace.write("sick-web-1", "");
        site.push("code", "three", " --now --wait 1m", 1);
        site.define(&[], 0);
        site.hooks.take_runs();
        fs::remove_file(site.workspace.path("sick-web-1")).unwrap();
        eventually("the machine is undrained", async || site.hooks.runs().iter().any(|run| run.step == "undrain"))
            .await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn report_names_an_offline_machine_that_has_missed_a_table() {
        let fleet = Fleet::cluster(0, &[]);
        let mut site = Site::start(&fleet, 2).await;
        site.define(&[ENV], 0);
        site.machines[1].stop();
        site.write_tables(&[ENV, CODE]);
        site.workspace.run("push fleet --wait 1m --min 1");
        let report = site.push("code", "one", " --wait 1m", 0);
        assert!(report.contains("web-2: offline since an earlier fleet configuration"), "{report}");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn hold_and_restart_of_the_peer_begin_the_soak_again() {
        let fleet = Fleet::cluster(0, &[]);
        let mut site = serve(&fleet, 1, &[CODE]).await;
        site.workspace.run("policy code --soak 1h");
        site.push("code", "two", " --detach", 0);
        eventually("the soak has begun", async || site.hooks.runs().iter().any(|run| run.step == "undrain")).await;
        site.machines[0].stop();
        site.machines[0].restart();
        site.wait_for_status("code", "trying web-1").await;
        site.workspace.run("machines hold web-1");
        site.workspace.run("machines unhold web-1");
        let report = site.workspace.expect(3, "status code --wait 3s").stdout;
        assert!(report.contains("passed on 0 of 1 machine"), "{report}");
        assert_eq!(site.take_reloads(), ["code two"]);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn declared_service_is_named_everywhere_and_stays_staged_after_a_restart_of_the_server() {
        let mut fleet = Fleet::cluster(0, &[]);
        let mut site = Site::start(&fleet, 1).await;
        let health = serde_json::to_string(&site.hooks.command("health", "web-1")).unwrap();
        let [code, env] = ["code", "env"]
            .map(|name| format!("'alice/{name}={}'", site.workspace.path(name).with_extension("live").display()));
        site.workspace.write(
            "fleet/shop.toml",
            format!("[[peer.service]]\nname = 'shop'\nhealth = {health}\ndeploy = [{code}, {env}]"),
        );
        assert!(site.workspace.run("config check fleet").contains("shop.toml: service shop: alice/env at "));
        site.workspace.run("push fleet --wait 1m");
        site.push("code", "zero", " --wait 1m", 0);
        assert!(site.push("code", "one", " --wait 1m", 0).contains("because it lacks alice/env"));
        // No machine can have a trial yet, so even the name's own policy stages nothing.
        site.workspace.run("policy code --soak 1s");
        site.push("code", "fixed", " --wait 1m", 0);
        site.workspace.run("policy code --clear");
        site.push("env", "red", " --wait 1m", 0);
        assert!(site.workspace.run("ls").contains("1 of 1 machine done; service shop"));
        assert!(site.workspace.run("machines").contains("alice/code   shop"));
        assert_eq!(
            site.workspace.json::<Vec<MachineOut>>("machines")[0].services[0].deployments,
            ["alice/code", "alice/env"]
        );

        site.machines[0].stop();
        fleet.server.stop();
        fleet.server.restart();
        let policy = "code: --stages 1,100% --max-parallel 25% --max-failures 0 --soak 10s\ncode: the policy is that of the service shop\n";
        assert_eq!(site.workspace.run("policy code"), policy);
        site.workspace.write("code/page", "two");
        assert!(site.workspace.expect(2, "push code").stderr.contains("no online machine"));
    }
}

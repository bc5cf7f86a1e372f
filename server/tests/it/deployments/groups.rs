//! Services without a name, and services that share a turn.

use std::fs;

use grapevine_testbed::client::Workspace;
use grapevine_testbed::deployment::Deployment;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::wait::eventually;
use serde_json::json;

use crate::applications::wait_for_output;

/// Returns a command that runs `script` in the workspace.
fn command(workspace: &Workspace, script: &str) -> [String; 4] {
    ["sh".to_owned(), "-c".to_owned(), format!(r#"cd "$0" && {script}"#), workspace.path("").display().to_string()]
}

#[tokio::test(flavor = "multi_thread")]
async fn deployment_with_a_reload_is_staged_by_default() {
    let fleet = Fleet::cluster(0, &[]);
    let workspace = Workspace::new(&fleet);
    let start = async |name: &str| {
        let reload = command(&workspace, &format!("grep -q good {name}/page || ! echo {name} >>broken"));
        let deployment = Deployment::new("alice/site", workspace.path(name)).with("reload", reload);
        fleet.new_machine(name).deploy(&deployment).start().await
    };
    let _machines = [start("a").await, start("b").await, start("c").await];
    workspace.write("site/page", "good");
    workspace.run("push site");

    workspace.write("site/page", "bad");
    workspace.expect(1, "push site");
    assert_eq!(workspace.read("broken").lines().count(), 1);

    let _newcomer = start("d").await;
    workspace.run("status site --version 1 --wait 1m");
    assert_eq!(workspace.read("d/page"), "good");
}

#[tokio::test(flavor = "multi_thread")]
async fn drain_survives_a_new_name_and_a_new_order_of_the_tables() {
    let fleet = Fleet::cluster(0, &[]);
    let workspace = Workspace::new(&fleet);
    let define = |service: &str, names: [&str; 2]| {
        let deploy = json!(names.map(|name| format!("alice/{name}={}", workspace.path("srv").join(name).display())));
        let [drain, undrain, reload] =
            ["touch out", "rm -f out", "echo >>reloads"].map(|it| json!(command(&workspace, it)));
        let keys = format!("deploy = {deploy}\ndrain = {drain}\nundrain = {undrain}\nreload = {reload}");
        workspace.write("peer.toml", format!("[[peer.service]]\nname = '{service}'\n{keys}\n"));
    };
    define("shop", ["code", "env"]);
    let mut machine = fleet.new_machine("web").config(&workspace.path("peer.toml")).start().await;
    for name in ["code", "env"] {
        workspace.write(name, name);
        workspace.run(&format!("push {name}"));
    }
    workspace.run("machines drain web");
    let reloads = workspace.read("reloads");

    machine.stop();
    define("store", ["env", "code"]);
    machine.restart();
    assert!(fs::exists(workspace.path("out")).unwrap());

    workspace.run("machines undrain web");
    assert!(!fs::exists(workspace.path("out")).unwrap());
    assert_eq!(workspace.read("reloads"), reloads);
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn machine_that_has_lost_its_phase_is_undrained_once_it_is_healthy() {
        let fleet = Fleet::cluster(0, &[]);
        let workspace = Workspace::new(&fleet);
        let site =
            Deployment::new("alice/site", workspace.path("live")).with("drain", command(&workspace, "touch out"));
        let site = site.with("undrain", command(&workspace, "rm -f out"));
        let mut machine = fleet.new_machine("web").deploy(&site).start().await;
        workspace.write("site/page", "one");
        workspace.run("push site");

        machine.stop();
        workspace.write("out", "");
        fs::remove_file(machine.dir().join("changes.json")).unwrap();
        machine.restart();
        eventually("it is undrained", async || !workspace.path("out").exists()).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn service_that_is_removed_and_added_again_is_not_undrained() {
        let fleet = Fleet::cluster(0, &[]);
        let workspace = Workspace::new(&fleet);
        workspace.run("policy fleet --soak 200ms");
        let _machine = fleet.new_machine("web").flags(&["--config-from", "alice/fleet"]).start().await;
        let define = |text: &str| {
            workspace.write("fleet/site.toml", text);
            workspace.run("push fleet");
        };
        let site = Deployment::new("alice/site", workspace.path("live")).with("drain", ["true"]);
        let table = site.with("undrain", command(&workspace, "echo undrain >> steps")).table();
        define(&table);
        workspace.write("site/page", "one");
        workspace.run("push site");
        let steps = workspace.read("steps");

        define("");
        define(&table);
        workspace.run("status site --wait 1m");
        assert_eq!(workspace.read("steps"), steps);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn one_of_250_sites_with_the_same_reload_changes_while_another_is_failing() {
        let fleet = Fleet::cluster(0, &[]);
        let workspace = Workspace::new(&fleet);
        workspace.write("site/page", "one");

        let mut config = String::new();
        for number in 0..250 {
            workspace.run(&format!("push site --name site{number} --detach"));
            let site = Deployment::new(&format!("alice/site{number}"), workspace.path(&format!("srv/{number}")));
            let health = command(&workspace, "test ! -e down");
            config += &if number == 0 { site.with("health", health) } else { site }.with("reload", ["true"]).table();
        }
        workspace.write("peer.toml", config);
        let _machine = fleet.new_machine("web").config(&workspace.path("peer.toml")).start().await;
        workspace.run("status --wait 3m");

        workspace.write("down", "");
        wait_for_output(&workspace, "status site0", "unhealthy").await;
        workspace.write("site/page", "two");
        workspace.run("push site --name site249 --wait 1m");
        assert_eq!(workspace.read("srv/249/page"), "two");
    }
}

//! `config-from` and `after`.

use std::fs;

use grapevine_testbed::client::Outcome;
use grapevine_testbed::deployment::{Deployment, SHORT_TIMEOUT};
use grapevine_testbed::fleet::{Fleet, cluster_command};
use grapevine_testbed::hooks::RUNNING_PEER;
use grapevine_testbed::process::{timers_divided_by, write_script};
use grapevine_testbed::wait::eventually;

use super::Operator;
use crate::content::random_bytes;
use crate::support::roster::wait_until_saved;

const WEB: [&str; 2] = ["web-1", "web-2"];

/// Adds an application, stages a wrong and a right change, removes the application, and undoes that.
pub(crate) async fn configuration_is_pushed_staged_and_rolled_back(fleet: &Fleet) {
    let operator = Operator::new(fleet);
    let workspace = &operator.workspace;
    let mut machines = Vec::new();
    for name in ["web-1", "web-2", "db"] {
        machines.push(Operator::machine(fleet, name, &[]).await);
    }
    for name in ["fleet", "shop"] {
        let set = workspace.expect(0, &format!("policy {name} --stages 1 --soak 200ms"));
        assert!(set.stderr.contains("has no version yet"), "{set:#?}");
    }
    operator.define("shop", &WEB, "health", "canary = 'host=web-2'");
    assert!(operator.push_configuration(0).contains("3 of 3 machines done"));
    assert!(operator.push("shop", "one", " --wait 1m", 0).stdout.contains("2 of 2 machines done"));
    assert_eq!(operator.deployments("web-1"), ["alice/fleet (config-from)", "alice/shop (shop.toml)"]);
    assert_eq!(operator.deployments("db"), ["alice/fleet (config-from)"]);
    assert_eq!(operator.take_reloads().len(), 2);

    operator.define("shop", &WEB, "helth", "canary = 'host=web-2'");
    let report = operator.push_configuration(1);
    assert!(report.contains("web-2 failed: health: alice/shop has become unhealthy: unknown step helth"), "{report}");
    assert_eq!(machines[0].process().count("changed the deployment"), 0);
    workspace.run("status shop --wait 1m");

    operator.define("shop", &WEB, "health", "canary = 'host=web-2'\nshared = 'data'");
    operator.push_configuration(0);
    workspace.write("fleet/shop.toml", "");
    operator.push_configuration(0);
    let removal = machines[0].process().wait_for_log("removed the deployment of alice/shop");
    assert!(removal.contains("web-1/.shop.shared") && removal.contains("web-1/.shop.releases"), "{removal}");
    assert_eq!(operator.deployments("web-1"), ["alice/fleet (config-from)"]);
    assert_eq!(workspace.read("web-1/shop/page"), "one");
    workspace.run("rollback fleet --wait 1m");
    assert!(workspace.run("status shop --wait 1m").contains("2 of 2 machines done"));
    assert_eq!(operator.take_reloads(), [""; 0]);

    // The restored deployments take part in rollouts again.
    operator.push("shop", "bad", " --wait 1m", 1);
    assert_eq!(operator.take_reloads(), ["web-2 shop bad", "web-2 shop one"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn new_label_adds_its_deployments() {
    let fleet = Fleet::cluster(0, &[]);
    let operator = Operator::new(&fleet);
    let web = Operator::machine(&fleet, "web-1", &[]).await;
    operator.workspace.write("fleet/shop.toml", operator.table("web-1", "shop", "health") + "labels = 'role=web'");
    operator.push_configuration(0);
    operator.push("shop", "one", " --detach", 0);
    wait_until_saved(&fleet, "web-1").await;
    cluster_command(fleet.server.dir(), &["label", "web-1", "role=web"]);
    cluster_command(web.dir(), &["renew", &fleet.server.addr]);
    operator.wait_for_page("web-1/shop", "one").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn table_that_has_become_invalid_is_reported_until_it_is_valid() {
    let fleet = Fleet::cluster(0, &[]);
    let operator = Operator::new(&fleet);
    let mut web = Operator::machine(&fleet, "web-1", &[]).await;
    let program = operator.workspace.path("check");
    write_script(&program, "#!/bin/sh");
    operator.define("shop", &["web-1"], "health", &format!("check = '{}'", program.display()));
    operator.define("blog", &["web-1"], "health", "");
    operator.push_configuration(0);
    fs::remove_file(&program).unwrap();
    web.variables.push(timers_divided_by(10));
    web.restart();
    operator.wait_for_output("status fleet", "shop.toml at line 8: check:").await;
    assert!(operator.push("blog", "one", " --wait 1m", 0).stdout.contains("1 of 1 machine done"));
    write_script(&program, "#!/bin/sh");
    eventually("the table applies again", async || operator.deployments("web-1").len() == 3).await;
}

#[test]
fn config_from_needs_signatures() {
    let fleet = Fleet::cluster_allowing_unsigned(0, &[]);
    let workspace = Operator::new(&fleet).workspace;
    let dir = fleet.enrol(&[]);
    for dir in [dir.path(), &workspace.path("outsider")] {
        let args = format!("peer --port 0 --config-from alice/fleet --data-dir {}", dir.display());
        assert!(workspace.expect(2, &args).stderr.contains("needs a cluster that requires signatures"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn misplaced_file_is_refused_at_a_push_but_does_not_stop_a_new_machine() {
    let fleet = Fleet::cluster(0, &[]);
    let operator = Operator::new(&fleet);
    let workspace = &operator.workspace;
    operator.define("shop", &["web"], "health", "");
    for name in ["shop.toml~", "#shop.toml#", "shop.toml.save.1", "a.toml.j2"] {
        workspace.write(&format!("fleet/{name}"), workspace.read("fleet/shop.toml"));
    }
    // Until a machine follows the name, the server does not know that it is a fleet configuration.
    workspace.run("push fleet --detach");
    operator.push("shop", "one", " --detach", 0);

    let machine = Operator::machine(&fleet, "web", &[]).await;
    operator.wait_for_page("web/shop", "one").await;
    machine.process().wait_for_log("a.toml.j2 is not a *.toml file");
    eventually("the machine has reported", async || operator.deployments("web").len() == 2).await;

    workspace.write("fleet/empty.toml", "");
    workspace.refuses("push fleet", "a.toml.j2 is not a *.toml file");
    fs::remove_file(workspace.path("fleet/a.toml.j2")).unwrap();
    operator.push_configuration(0);
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn configuration_follows_its_whole_life() {
        configuration_is_pushed_staged_and_rolled_back(&Fleet::cluster(0, &[])).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn invalid_configuration_fails_its_check_and_changes_nothing() {
        let fleet = Fleet::cluster(0, &[]);
        let operator = Operator::new(&fleet);
        let local = operator.workspace.path("web-1/local");
        let _web = Operator::machine(&fleet, "web-1", &["--deploy", &format!("alice/local={}", local.display())]).await;
        operator.define("shop", &["web-1"], "health", "");
        operator.push_configuration(0);
        for (text, reason) in [
            ("\n[[peer.deploy]".to_owned(), "check: more.toml at line 2: not valid TOML"),
            (
                "[peer]\nport = 1".to_owned(),
                "check: more.toml at line 2: expected only [[peer.service]] and [[peer.deploy]] tables",
            ),
            (
                operator.table("web-1", "a", "health") + "check = 'absent'",
                "at line 7: check: absent: program not found",
            ),
            (operator.table("web-1", "local", "health"), "overlap; the first is for alice/local (local configuration)"),
        ] {
            operator.workspace.write("fleet/more.toml", text);
            let report = operator.push_configuration(1);
            assert!(report.contains(reason), "{report}");
        }
        assert!(operator.push("shop", "one", " --wait 1m", 0).stdout.contains("1 of 1 machine done"));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn restarted_and_new_machines_need_no_server() {
        let mut fleet = Fleet::cluster(0, &[]);
        let operator = Operator::new(&fleet);
        let mut first = Operator::machine(&fleet, "web-1", &[]).await;
        // Under a policy, restoring the symlink of a running service would wait for a server.
        operator.define("shop", &WEB, "health", "after = 'alice/key'\npolicy = false");
        operator.define("key", &WEB, "health", "policy = false");
        operator.push_configuration(0);
        operator.push("key", "public", " --wait 1m", 0);
        operator.push("shop", "one", " --wait 1m", 0);
        let dir = fleet.enrol(&["--label", "host=web-2"]);
        fleet.server.stop();
        first.stop();
        fs::remove_file(operator.workspace.path("web-1/shop")).unwrap();
        first.restart();
        operator.wait_for_page("web-1/shop", "one").await;
        operator.take_reloads();

        let flags = format!("--port 0 --config-from alice/fleet --machine-name web-2 --peer {}", first.addr);
        operator.workspace.run(&format!("peer --once {flags} --data-dir {}", dir.path().display()));
        let reloads: Vec<_> = operator.take_reloads().into_iter().filter(|it| it.starts_with("web-2")).collect();
        assert_eq!(reloads, ["web-2 key public", "web-2 shop one"]);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn release_waits_for_a_confidential_name_and_says_so() {
        let fleet = Fleet::cluster(0, &[]);
        let operator = Operator::new(&fleet);
        let export = operator.workspace.path("export");
        let _web =
            Operator::machine(&fleet, "web-1", &["--export", export.to_str().unwrap(), "--content", "shop"]).await;
        // Both precede their deployments: the machine exports one, and has not opened the other.
        operator.push("shop", "one", " --wait 1m", 0);
        operator.push("key", "bad", " --readers host=web-1 --detach", 0);
        operator.define("shop", &["web-1"], "health", "after = 'alice/key'");
        // With the `reload` of `shop`, its failure would be one of the configuration.
        let key = Deployment::new("alice/key", operator.workspace.path("web-1/key"))
            .with("timeout", SHORT_TIMEOUT)
            .with("health", operator.hooks.command("health", RUNNING_PEER));
        operator.workspace.write("fleet/key.toml", key.table());
        operator.push_configuration(0);
        // At a first start, being linked is enough.
        operator.workspace.run("status shop --wait 1m");
        assert_eq!(operator.workspace.read("web-1/key/page"), "bad");
        operator.workspace.run("policy shop --stages 1 --soak 200ms");
        operator.push("shop", "two", " --detach", 0);
        operator.wait_for_output("status shop", "waiting until the latest push of alice/key is live").await;
        assert_eq!(operator.workspace.read("web-1/shop/page"), "one");

        operator.push("key", "good", " --wait 1m", 0);
        operator.workspace.run("status shop --wait 1m");
        assert_eq!(operator.workspace.read("web-1/shop/page"), "two");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn wrong_mode_fails_the_configuration_but_not_its_correction() {
        let fleet = Fleet::cluster(0, &[]);
        let operator = Operator::new(&fleet);
        let _web = Operator::machine(&fleet, "web-1", &[]).await;
        let path = operator.workspace.path("web-1/tool");
        let define = |mode: &str| {
            let keys =
                format!("name = 'alice/tool', path = {path:?}, mode = '{mode}', reload = ['test', '-x', 'tool']");
            operator.workspace.write("fleet/tool.toml", format!("peer.deploy = [{{ {keys} }}]"));
        };
        operator.workspace.write("tool", "#!/bin/sh");
        define("0755");
        operator.push_configuration(0);
        operator.workspace.run("push tool --wait 1m");
        define("0644");
        assert!(operator.push_configuration(1).contains("alice/tool fails now: reload"));
        define("0750");
        operator.push_configuration(0);
        operator.workspace.run("status tool --wait 1m");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn path_that_cannot_be_shared_fails_the_configuration() {
        let fleet = Fleet::cluster(0, &[]);
        let operator = Operator::new(&fleet);
        let _web = Operator::machine(&fleet, "web-1", &[]).await;
        let path = operator.workspace.path("web-1/shop");
        let table = format!("[[peer.deploy]]\nname = 'alice/shop'\npath = {path:?}\n");
        operator.workspace.write("fleet/shop.toml", &table);
        operator.push_configuration(0);
        operator.push("shop", "one", " --wait 1m", 0);

        operator.workspace.write("web-1/.shop.shared/uploads/photo", "old");
        operator.workspace.write("web-1/shop/uploads/photo", "new");
        operator.workspace.write("fleet/shop.toml", table + "shared = ['uploads']");
        let report = operator.push_configuration(1);
        assert!(report.contains("alice/shop fails now: failed to share"), "{report}");
        assert_eq!(operator.workspace.read("web-1/shop/uploads/photo"), "new");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn configuration_waits_for_the_first_reload_that_it_causes() {
        let fleet = Fleet::cluster(0, &[]);
        let operator = Operator::new(&fleet);
        let _web = Operator::machine(&fleet, "web-1", &["--download-limit", "256KiB"]).await;
        operator.define("shop", &["web-1"], "health", "");
        operator.push_configuration(0);
        operator.push("shop", "one", " --wait 1m", 0);
        operator.workspace.write("key/large", random_bytes(1, 512 << 10));
        operator.push("key", "public", " --detach", 0);
        operator.define("key", &["web-1"], "health", "");
        operator.push_configuration(0);
        assert_eq!(operator.take_reloads(), ["web-1 shop one", "web-1 key public"]);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn single_run_fails_at_once_if_an_awaited_name_is_missing() {
        let fleet = Fleet::cluster(0, &[]);
        let operator = Operator::new(&fleet);
        operator.define("shop", &["web-1"], "health", "after = 'alice/key'");
        operator.define("key", &["web-1"], "health", "");
        operator.workspace.run("push fleet --detach");
        operator.push("shop", "one", " --detach", 0);
        let dir = fleet.enrol(&["--label", "host=web-1"]);
        let args = format!("peer --once --port 0 --config-from alice/fleet --data-dir {}", dir.path().display());
        assert!(operator.workspace.expect(1, &args).stderr.contains("alice/shop: after: alice/key is not live"));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn admin_sets_the_policy_of_a_deployed_or_new_artifact() {
        let fleet = Fleet::cluster(0, &[]);
        let workspace = Operator::new(&fleet).workspace;
        let administer = |args: &str| workspace.run(&format!("{args} --data-dir {}", fleet.server.dir().display()));
        let _web = Operator::machine(&fleet, "web-1", &[]).await;
        administer("user add root --role admin");
        administer("user add alice --role user");
        let run = |user: &str, args: &str| {
            let token = administer(&format!("token create {user}"));
            let output =
                workspace.command(args).env_remove("GRAPEVINE_USER").env("GRAPEVINE_TOKEN", token.trim()).output();
            Outcome::from(output.unwrap())
        };
        eventually("the deployment is listed", async || run("root", "machines").stdout.contains("alice/fleet")).await;

        let unqualified = run("root", "policy fleet --soak 7s");
        assert!(unqualified.status == Some(2) && unqualified.stderr.contains("alice/fleet"), "{unqualified:#?}");
        for (given, name) in [("alice/fleet", "fleet"), ("blog --user alice", "blog")] {
            let set = run("root", &format!("policy {given} --soak 7s"));
            assert_eq!(set.status, Some(0), "{set:#?}");
            assert!(run("alice", &format!("policy {name}")).stdout.contains("--soak 7s"));
        }
        run("alice", "policy blog --clear");
        assert_eq!(run("alice", "policy blog").status, Some(2));
        administer("user add bob --role user");
        assert!(!run("bob", "machines").stdout.contains("alice/fleet"));
    }
}

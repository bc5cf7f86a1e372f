//! The local configuration, and reading it again.

use std::fs;

use grapevine_testbed::deployment::Deployment;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::node::Node;
use grapevine_testbed::process::write_script;
use grapevine_testbed::wait::{TIMEOUT, eventually};
use rustix::process::{Signal, getegid};

use super::Operator;
use crate::content::random_bytes;

impl Operator {
    async fn local_machine(&self, fleet: &Fleet, config: &str, flags: &[&str]) -> Node {
        self.workspace.write("peer.toml", config);
        fleet.new_machine("web-1").config(&self.workspace.path("peer.toml")).flags(flags).start().await
    }

    fn reload(&self, node: &Node, config: &str) {
        let count = node.process().count("the deployments again");
        self.workspace.write("peer.toml", config);
        node.process().signal(Signal::HUP);
        node.process().wait_for_log_count("the deployments again", count + 1, TIMEOUT);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn removal_reverts_a_running_trial() {
    let fleet = Fleet::cluster(0, &[]);
    let operator = Operator::new(&fleet);
    let web = operator.local_machine(&fleet, &operator.table("web-1", "shop", "health"), &[]).await;
    operator.push("shop", "one", " --wait 1m", 0);
    operator.workspace.run("policy shop --stages 1 --soak 1h");
    operator.push("shop", "two", " --detach", 0);
    operator.wait_for_page("web-1/shop", "two").await;
    operator.reload(&web, "");
    web.process().wait_for_log("removed the deployment of alice/shop");
    assert_eq!(operator.take_reloads(), ["web-1 shop one", "web-1 shop two", "web-1 shop one"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn config_from_can_be_removed_during_its_trial() {
    let fleet = Fleet::cluster(0, &[]);
    let operator = Operator::new(&fleet);
    let web = operator.local_machine(&fleet, "peer.config-from = 'alice/fleet'", &[]).await;
    operator.workspace.write("fleet/shop.toml", "");
    operator.push_configuration(0);
    operator.workspace.run("policy fleet --stages 1 --soak 1h");
    operator.workspace.write("fleet/shop.toml", operator.table("web-1", "shop", "health"));
    operator.workspace.run("push fleet --detach");
    web.process().wait_for_log("added a deployment of alice/shop");
    operator.reload(&web, "");
    web.process().wait_for_logs(&["removed the deployment of alice/shop", "removed the deployment of alice/fleet"]);
}

mod slow {
    use grapevine_control::wire::condition_code::ConditionCode;

    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn deployments_are_added_changed_and_removed() {
        let fleet = Fleet::open(0, &[]);
        let operator = Operator::new(&fleet);
        let web = operator.local_machine(&fleet, "", &[]).await;
        operator.push("shop", "one", " --wait 1m", 0);
        // Only a version is tried again under another definition. An aborted candidate is not.
        let table = |health| format!("{}policy = false\n", operator.table("web-1", "shop", health));
        let shop = table("health");
        operator.reload(&web, &shop);
        operator.wait_for_page("web-1/shop", "one").await;
        eventually("it is listed", async || operator.deployments("web-1") == ["alice/shop (local configuration)"])
            .await;

        operator.reload(&web, &format!("{shop}relaod = 1"));
        operator.wait_for_output("machines", "peer.toml at line 8").await;
        assert!(operator.workspace.run("machines").contains("deployment_config_invalid"));
        operator.push("shop", "bad", " --wait 1m", 1);
        operator.take_reloads();

        // A rejection belongs to the content and the definition together, so each change tries the version once.
        let retry = ["web-1 shop bad", "web-1 shop one"];
        operator.reload(&web, &table("other"));
        operator.wait_for_output("machines", "alice/shop is unhealthy: unknown step other").await;
        assert!(!operator.workspace.run("machines").contains("deployment_config_invalid"));
        operator.wait_for_output("status shop", "the service may be down").await;
        assert_eq!(operator.take_reloads(), retry);
        operator.reload(&web, &shop);
        web.process().wait_for_log("alice/shop is healthy again");
        assert_eq!(operator.take_reloads(), retry);

        // Another name takes the path over.
        operator.push("blog", "post", " --detach", 0);
        operator.reload(&web, &shop.replace("alice/shop", "alice/blog"));
        operator.wait_for_page("web-1/shop", "post").await;
        operator.wait_for_output("status shop", "no longer deployed on any machine").await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn removal_abandons_the_download() {
        let fleet = Fleet::open(0, &[]);
        let operator = Operator::new(&fleet);
        let [model, shop] = ["model", "shop"].map(|app| operator.table("web-1", app, "health"));
        let web = operator.local_machine(&fleet, &format!("{model}{shop}"), &["--download-limit", "64KiB"]).await;
        fleet.upload("model", &random_bytes(1, 4 << 20)).await;
        let has_partial = || web.dir().join("contents/partial").read_dir().is_ok_and(|mut all| all.next().is_some());
        eventually("the download has begun", async || has_partial()).await;
        operator.reload(&web, &shop);
        eventually("the partial blob is gone", async || !has_partial()).await;
        operator.push("shop", "one", " --wait 1m", 0);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn commands_have_no_carriage_returns_and_keep_huge_pages() {
        let fleet = Fleet::open(0, &[]);
        let operator = Operator::new(&fleet);
        let [live, status] = ["live", "status"].map(|name| operator.workspace.path(name).display().to_string());
        let reload = format!("reload = ['sh', '-c', \"\"\"\ngrep THP_enabled /proc/self/status >{status}\n\"\"\"]");
        let table = format!("[[peer.deploy]]\nname = 'alice/shop'\npath = '{live}'\n{reload}\n");
        let _web = operator.local_machine(&fleet, &table.replace('\n', "\r\n"), &[]).await;
        operator.push("shop", "one", " --wait 1m", 0);
        assert_eq!(operator.workspace.read("status"), "THP_enabled:\t1\n");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn deployment_waits_for_a_program_or_group_that_is_late_at_boot() {
        let fleet = Fleet::cluster(0, &[]);
        let operator = Operator::new(&fleet);
        let workspace = &operator.workspace;
        let program = workspace.path("mount/program");
        let getent = format!("#!/bin/sh\ntest -e {} && echo \"$2:*:{}:\"", program.display(), getegid().as_raw());
        workspace.write("mount/program", "");
        workspace.write("bin/getent", "");
        write_script(workspace.path("bin/getent"), getent);
        write_script(&program, "#!/bin/sh\n");
        let table = |app: &str| Deployment::new(&format!("alice/{app}"), workspace.path(app).with_extension("live"));
        workspace.write("fleet/blog.toml", table("blog").with("check", &program).table());
        workspace
            .write("peer.toml", [table("shop").with("group", "ldap-shop").table(), table("docs").table()].concat());
        let path = format!("{}:{}", workspace.path("bin").display(), std::env::var("PATH").unwrap());
        let machine =
            fleet.new_machine("web-1").config(&workspace.path("peer.toml")).variables([("PATH".to_owned(), path)]);
        let mut web = machine.flags(&["--config-from", "alice/fleet"]).start().await;
        operator.push_configuration(0);
        for app in ["blog", "docs", "shop"] {
            operator.push(app, "one", " --wait 1m", 0);
        }

        web.stop();
        fs::rename(workspace.path("mount"), workspace.path("unmounted")).unwrap();
        web.restart();
        for reason in ["alice/shop: group: \"ldap-shop\" does not exist", "program not found; the deployment waits"] {
            operator.wait_for_output("machines", reason).await;
        }
        operator.push("docs", "two", " --wait 1m", 0);
        workspace.run("policy blog --soak 0");
        for app in ["blog", "shop"] {
            operator.wait_for_output(&format!("status {app}"), "reports deployment_config_invalid").await;
            operator.push(app, "two", " --wait 1m", 1);
        }
        fs::rename(workspace.path("unmounted"), workspace.path("mount")).unwrap();
        operator.wait_for_output("status shop", "1 of 1 machine done").await;
        fleet.wait_for_machines(|all| all.iter().all(|it| !it.has_condition(ConditionCode::ConfigInvalid))).await;
        operator.push("blog", "two", " --detach", 0);
        for app in ["blog", "shop"] {
            workspace.run(&format!("status {app} --wait 1m"));
            assert_eq!(workspace.read(&format!("{app}.live/page")), "two");
        }
        assert!(!workspace.run("machines").contains("deployment_config_invalid"));
        assert_eq!(web.process().count("removed the deployment"), 0);
        workspace.refuses("peer --once --port 0 --data-dir once --config peer.toml", "does not exist");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn hook_on_a_late_mount_runs_once_it_is_there() {
        let fleet = Fleet::open(0, &[]);
        let operator = Operator::new(&fleet);
        let hook = operator.workspace.path("mount/hook");
        let _web = fleet.new_machine("web-1").flags(&["--on-held", hook.to_str().unwrap()]).start().await;
        operator.push("shop", "one", " --detach", 0);
        operator.wait_for_output("status shop", "program not found").await;
        operator.workspace.write("mount/hook", "");
        write_script(&hook, "#!/bin/sh\n");
        operator.wait_for_output("status shop", "1 of 1 machine").await;
    }
}

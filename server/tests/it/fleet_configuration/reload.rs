//! SIGHUP.

use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::node::Node;
use grapevine_testbed::wait::{TIMEOUT, eventually};
use rustix::process::Signal;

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
async fn deployments_are_added_changed_and_removed() {
    let fleet = Fleet::open(0, &[]);
    let operator = Operator::new(&fleet);
    let web = operator.local_machine(&fleet, "", &[]).await;
    operator.push("shop", "one", " --wait 1m", 0);
    let shop = operator.table("web-1", "shop", "health");
    operator.reload(&web, &shop);
    operator.wait_for_page("web-1/shop", "one").await;
    eventually("it is listed", async || operator.deployments("web-1") == ["alice/shop (local configuration)"]).await;

    operator.reload(&web, &format!("{shop}relaod = 1"));
    operator.wait_for_output("machines", "peer.toml at line 7").await;
    assert!(operator.workspace.run("machines").contains("deployment_config_invalid"));
    operator.push("shop", "bad", " --wait 1m", 1);
    operator.take_reloads();

    // A rejection belongs to the content and the definition together, so each change tries the version once.
    let retry = ["web-1 shop bad", "web-1 shop one"];
    operator.reload(&web, &operator.table("web-1", "shop", "other"));
    operator.wait_for_output("machines", "alice/shop is unhealthy: unknown step other").await;
    assert!(!operator.workspace.run("machines").contains("deployment_config_invalid"));
    operator.wait_for_output("status shop", "the service may be down").await;
    assert_eq!(operator.take_reloads(), retry);
    operator.reload(&web, &shop);
    web.process().wait_for_log("alice/shop is healthy again");
    assert_eq!(operator.take_reloads(), retry);

    // Another name takes the path over.
    operator.push("blog", "post", "", 0);
    operator.reload(&web, &shop.replace("alice/shop", "alice/blog"));
    operator.wait_for_page("web-1/shop", "post").await;
    operator.wait_for_output("status shop", "1 skipped").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn removal_reverts_a_running_trial() {
    let fleet = Fleet::cluster(0, &[]);
    let operator = Operator::new(&fleet);
    let web = operator.local_machine(&fleet, &operator.table("web-1", "shop", "health"), &[]).await;
    operator.push("shop", "one", " --wait 1m", 0);
    operator.workspace.run("policy shop --stages 1 --soak 1h");
    operator.push("shop", "two", "", 0);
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
    operator.workspace.run("push fleet");
    web.process().wait_for_log("added a deployment of alice/shop");
    operator.reload(&web, "");
    web.process().wait_for_logs(&["removed the deployment of alice/shop", "removed the deployment of alice/fleet"]);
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

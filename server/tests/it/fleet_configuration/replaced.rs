//! A fleet configuration that changes a deployment's name or path, or meets the rollout of an application.

use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::node::Node;

use super::Operator;

/// Starts a machine on which `shop` is live.
async fn serve_shop(fleet: &Fleet) -> (Operator, Node) {
    let operator = Operator::new(fleet);
    let web = Operator::machine(fleet, "web-1", &[]).await;
    operator.define("shop", &["web-1"], "health", "");
    operator.push_configuration(0);
    operator.workspace.run("policy fleet --soak 200ms");
    operator.push("shop", "one", " --wait 1m", 0);
    operator.take_reloads();
    (operator, web)
}

impl Operator {
    fn edit_shop(&self, from: &str, to: &str) {
        self.workspace.write("fleet/shop.toml", self.workspace.read("fleet/shop.toml").replace(from, to));
    }
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn failure_at_another_path_returns_the_service_to_the_former() {
        let fleet = Fleet::cluster(0, &[]);
        let (operator, _web) = serve_shop(&fleet).await;
        operator.edit_shop("web-1/shop", "web-1/moved");
        operator.edit_shop(r#""health""#, r#""helth""#);
        let moved = operator.workspace.path("web-1/moved");
        let cause = format!("alice/shop fails in place of another deployment: at the new path {}", moved.display());
        assert!(operator.push_configuration(1).contains(&cause));
        operator.workspace.run("status shop --wait 1m");
        assert_eq!(operator.take_reloads()[..2], ["web-1 shop one", "web-1 shop one"]);
        let state = operator.workspace.read("web-1/.shop.releases/state.json");
        assert!(!state.contains("\"pending\": {"), "{state}");

        operator.edit_shop(r#""helth""#, r#""health""#);
        operator.push_configuration(0);
        assert_eq!(operator.workspace.read("web-1/moved/page"), "one");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn another_name_must_work_and_inherits_no_policy() {
        let fleet = Fleet::cluster(0, &[]);
        let (operator, _web) = serve_shop(&fleet).await;
        operator.workspace.run("policy shop --stages 1 --soak 100ms");
        operator.push("shop", "two", " --wait 1m", 0);
        operator.edit_shop("alice/shop", "alice/store");
        assert!(operator.push_configuration(1).contains("it has not been published"));

        operator.push("store", "bad", " --detach", 0);
        assert!(operator.push_configuration(1).contains("alice/store fails in place of another deployment"));
        assert_eq!(operator.workspace.read("web-1/shop/page"), "two");

        operator.push("store", "three", " --detach", 0);
        operator.push_configuration(0);
        assert_eq!(operator.workspace.read("web-1/shop/page"), "three");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn confirmed_candidate_survives_a_wrong_health_command_but_not_a_removal() {
        let fleet = Fleet::cluster(0, &[]);
        let (operator, _web) = serve_shop(&fleet).await;
        operator.workspace.run("policy shop --stages 1,pause,100% --soak 100ms");
        operator.push("shop", "two", " --detach", 0);
        operator.wait_for_output("status shop", "paused").await;
        operator.define("shop", &["web-1"], "helth", "");
        assert!(operator.push_configuration(1).contains("alice/shop has become unhealthy"));
        operator.wait_for_output("status shop", "passed on 1 of 1 machine").await;
        assert_eq!(operator.take_reloads(), ["web-1 shop two"]);

        operator.workspace.write("fleet/shop.toml", "");
        operator.push_configuration(0);
        assert_eq!(operator.take_reloads(), ["web-1 shop one"]);
    }
}

//! Two fleets without clusters publish the same name.

use grapevine_control::wire::machine::MachineOut;
use grapevine_testbed::client::Workspace;
use grapevine_testbed::deployment::Deployment;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::node::Node;
use grapevine_testbed::wait::{eventually, wait_for_content};
use shared::wire::fleet::MachineState;
use shared::wire::rest::FileOut;

/// A server, and a machine that deploys its `alice/site` to `live`.
struct Site {
    machine: Node,
    fleet: Fleet,
    workspace: Workspace,
}

impl Site {
    async fn start(name: &str) -> Self {
        let fleet = Fleet::open(0, &[]);
        let workspace = Workspace::new(&fleet);
        let deployment = Deployment::new("alice/site", workspace.path("live"));
        let machine = fleet.new_machine(name).deploy(&deployment).start().await;

        let site = Self { machine, fleet, workspace };
        site.push(name).await;
        site
    }

    async fn push(&self, content: &str) {
        self.workspace.write("site", content);
        self.workspace.run("push site --detach");
        wait_for_content(&self.workspace.path("live"), content).await;
    }

    async fn wait_for_condition(&self, machine: &str, code: &str, is_active: bool) {
        let has_it = |it: &MachineOut| it.conditions.iter().any(|condition| condition.name == code);
        let matches =
            |it: &MachineOut| it.name == machine && it.state == MachineState::Online && has_it(it) == is_active;
        self.fleet.wait_for_machines(|machines| machines.iter().any(matches)).await;
    }
}

mod slow {
    use super::*;

    #[tokio::test]
    async fn machine_with_the_address_of_a_dead_one_stays_in_its_own_fleet() {
        let mut staging = Site::start("staging").await;
        let mut production = Site::start("production").await;
        production.machine.stop();
        staging.machine.kill();
        let port = production.machine.port.to_string();
        *production.machine.args.iter_mut().find(|arg| **arg == port).unwrap() = staging.machine.port.to_string();
        production.machine.restart();

        production.wait_for_condition("production", "other_fleet", true).await;
        assert_eq!(production.workspace.read("live"), "production");
        production.push("fix").await;
        production.workspace.run("status site --wait");
        assert!(staging.fleet.machines().await.iter().all(|machine| machine.name != "production"));
    }

    #[tokio::test]
    async fn joined_fleets_keep_their_own_releases_until_the_name_is_handed_over() {
        const CONFLICT: &str = "deployment_name_conflict";
        let staging = Site::start("staging").await;
        let mut production = Site::start("production").await;
        let _link = Node::join(&[staging.fleet.server.port, production.fleet.server.port], &[]);
        production.wait_for_condition("production", CONFLICT, true).await;
        staging.wait_for_condition("staging", CONFLICT, true).await;
        assert_eq!(production.workspace.read("live"), "production");

        staging.push("experiment").await;
        production.machine.restart();
        production.push("fix").await;

        // Neither the stages nor the slots wait for the other fleet's machine.
        production.workspace.run("policy site --stages 1,100% --soak 0s");
        production.push("staged").await;
        eventually("the rollout is promoted", async || {
            production.fleet.get::<Vec<FileOut>>("/names").await[0].version == 3
        })
        .await;
        production.workspace.run("rollback site --to 2 --detach");
        wait_for_content(&production.workspace.path("live"), "fix").await;

        production.workspace.run("rm site --force");
        production.push("recreated").await;
        assert_eq!(staging.workspace.read("live"), "experiment");

        staging.workspace.run("rm site --force");
        production.wait_for_condition("production", CONFLICT, false).await;
        assert_eq!(staging.workspace.read("live"), "experiment");
        production.push("for both").await;
        wait_for_content(&staging.workspace.path("live"), "for both").await;
    }
}

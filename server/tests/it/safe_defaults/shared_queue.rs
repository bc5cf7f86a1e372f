//! Fleets without clusters that use the same RabbitMQ queue.

use grapevine_testbed::client::Workspace;
use grapevine_testbed::deployment::Deployment;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::node::Node;
use grapevine_testbed::process::Process;
use grapevine_testbed::rabbit::{Access, SharedRabbit};
use grapevine_testbed::wait::eventually;
use serde_json::Value;

/// Starts a machine that deploys `alice/site`.
pub(crate) async fn machine(fleet: &Fleet, workspace: &Workspace, name: &str) -> Node {
    fleet.new_machine(name).deploy(&Deployment::new("alice/site", workspace.path(name))).start().await
}

pub(crate) fn live(workspace: &Workspace, machine: &str) -> String {
    workspace.read(machine)
}

#[tokio::test(flavor = "multi_thread")]
async fn fleets_on_one_queue_stay_apart() {
    let rabbit = SharedRabbit::lease(Access::OwnQueues).await;
    let url = rabbit.url();
    let [production, staging] =
        [0, 0].map(|peers| Fleet::open(peers, &["--amqp-url", &url, "--queue", "grapevine.both"]));
    let workspace = Workspace::new(&staging);
    let machines =
        [machine(&production, &workspace, "production").await, machine(&staging, &workspace, "staging").await];

    // RabbitMQ alternates between the two bridges.
    for number in 0..3 {
        workspace.write("site", format!("untested {number}"));
        workspace.run("push site --wait 1m");
    }
    production.wait_for("/ready", |ready: &Value| ready["conditions"].to_string().contains("queue_shared")).await;
    assert_eq!(machines[0].process().count("event applied"), 0);

    workspace.write("site", "tested");
    workspace.run(&format!("push site --wait 1m --url {}", production.url));
    assert_eq!(["production", "staging"].map(|name| live(&workspace, name)), ["tested", "untested 2"]);
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn separate_bridge_forwards_for_a_server_that_replaces_the_first() {
        let rabbit = SharedRabbit::lease(Access::OwnQueues).await;
        let url = rabbit.url();
        let queue = ["--amqp-url", &url, "--queue", "grapevine.replaced"];
        let peer = Node::join(&[], &[]);
        let bridge = Process::start(&[&["bridge", "--peer", &peer.addr], &queue[..]].concat());

        for name in ["old", "new"] {
            let server = Fleet::open(0, &[&queue[..], &["--no-bridge", "--peer", &peer.addr]].concat());
            let file = server.upload(name, b"content").await;
            eventually("the bridge has forwarded it", async || bridge.count(format!("event: {}", file.id)) > 0).await;
        }
    }
}

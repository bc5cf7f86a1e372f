//! A server and a bridge that are given every node of a RabbitMQ cluster.

use std::time::Duration;

use grapevine_control::wire::readiness::ReadyOut;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::process::Process;
use grapevine_testbed::proxy::Proxy;
use grapevine_testbed::rabbit::Rabbit;
use grapevine_testbed::wait::eventually;
use shared::wire::event::PartState;
use shared::wire::fleet::MachineState;
use shared::wire::rest::FileOut;

async fn wait_until_delivered(fleet: &Fleet, file: &FileOut) {
    fleet.wait_for_rollout(file, |rollout| rollout.complete).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes a minute; `make soak` runs it"]
async fn bridge_leaves_a_node_that_is_cut_off_from_the_majority() {
    let nodes = Box::pin(Rabbit::start_cluster::<3>()).await;
    delivery_survives_isolating(&nodes[0], &nodes.each_ref().map(Rabbit::url).join(","), || ()).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes a minute; `make soak` runs it"]
async fn bridge_leaves_a_cut_off_node_behind_a_load_balancer() {
    let nodes = Box::pin(Rabbit::start_cluster::<3>()).await;
    let balancer = Proxy::start(nodes[0].port());
    let url = format!("amqp://guest:guest@127.0.0.1:{}/%2f", balancer.port);
    delivery_survives_isolating(&nodes[0], &url, || balancer.set_target(nodes[1].port())).await;
}

async fn delivery_survives_isolating(node: &Rabbit, urls: &str, reroute: impl FnOnce()) {
    let fleet = Fleet::open(0, &["--amqp-url", urls, "--no-bridge"]);
    let peer = fleet.peer("web", &[]);
    let _bridge = Process::start(&["bridge", "--peer", &peer.addr, "--amqp-url", urls]);
    fleet.wait_for_machine("web", MachineState::Online).await;
    wait_until_delivered(&fleet, &fleet.upload("before", b"before").await).await;
    node.isolate().await;
    reroute();
    wait_until_delivered(&fleet, &fleet.upload("after", b"after").await).await;
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn delivery_survives_the_connected_node_and_lost_quorum_is_reported() {
        let mut nodes = Box::pin(Rabbit::start_cluster::<3>()).await;
        let urls = nodes.each_ref().map(Rabbit::url);
        let flags: Vec<&str> = urls.iter().flat_map(|url| ["--amqp-url", url]).chain(["--no-bridge"]).collect();
        let fleet = Fleet::open(0, &flags);
        let peer = fleet.peer("web", &[]);
        let bridge = Process::start(&["bridge", "--peer", &peer.addr, "--amqp-url", &urls.join(",")]);
        fleet.wait_for_machine("web", MachineState::Online).await;
        wait_until_delivered(&fleet, &fleet.upload("before", b"before").await).await;

        // The first node is the queue's leader, and both processes are connected to it.
        nodes[0].kill().await;
        wait_until_delivered(&fleet, &fleet.upload("failover", b"failover").await).await;
        fleet.server.process().wait_for_log(format!("to RabbitMQ at 127.0.0.1:{}", nodes[1].port()));

        nodes[2].kill().await;
        let waiting = fleet.upload("no quorum", b"no quorum").await;
        let lacks_quorum =
            |ready: &ReadyOut| matches!(&ready.broker, PartState::Down { reason } if reason.contains("lost quorum"));
        let ready = fleet.wait_for("/ready", lacks_quorum).await;
        assert_eq!((ready.ready, ready.outbox), (true, Some(1)));
        // The relay reconnects and retries meanwhile, and the remaining node refuses each message.
        for _ in 0..10 {
            tokio::time::sleep(Duration::from_millis(200)).await;
            assert_eq!(fleet.get::<ReadyOut>("/ready").await.broker, ready.broker);
        }
        // By now the bridge has abandoned a subscription, which RabbitMQ completes when the majority returns.
        bridge.wait_for_log("lost quorum");

        nodes[2].restart().await;
        wait_until_delivered(&fleet, &waiting).await;
        fleet.wait_for("/ready", |ready: &ReadyOut| ready.broker == PartState::Up && ready.outbox == Some(0)).await;
        // lapin runs one thread per connection.
        eventually("the bridge has closed the connections that it abandoned", async || {
            bridge.threads("lapin-io-loop") == 1
        })
        .await;
    }
}

//! Changes that RabbitMQ loses reach the peers without an operator. Server, bridge and peer are separate processes.

use grapevine_control::wire::readiness::ReadyOut;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::process::Process;
use grapevine_testbed::rabbit::{Access, SharedRabbit};
use grapevine_testbed::wait::eventually;
use shared::wire::condition::Condition;
use shared::wire::fleet::RolloutState;

use crate::losses::AdminClient;

const QUEUE: &str = "grapevine.republished";
/// A user with only the permissions that docs/reference/rabbitmq.md lists. One `eval` saves a second start of `rabbitmqctl`.
const ADD_USER: &str = r#"
    ok = rabbit_auth_backend_internal:add_user(<<"limited">>, <<"secret">>, <<"test">>),
    ok = rabbit_auth_backend_internal:set_permissions(<<"limited">>, <<"/">>,
        <<"^grapevine[.]">>, <<"^(grapevine[.]|amq[.]default$)">>, <<"^grapevine[.]">>, <<"test">>).
"#;

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn only_lost_changes_are_republished_after_a_restart() {
        let rabbit = SharedRabbit::lease(Access::OwnQueues).await;
        rabbit.ctl(&["eval", ADD_USER]).await;
        let admin = AdminClient::on(&rabbit).await;
        let broker = ["--amqp-url", &rabbit.url().replace("guest:guest", "limited:secret"), "--queue", QUEUE];
        let mut fleet = Fleet::cluster(0, &[&["--no-bridge"], &broker[..]].concat());
        let (peer, credentials) = (fleet.peer("web", &[]), fleet.enrol(&["--role", "bridge"]));
        let args = ["bridge", "--peer", &peer.addr, "--data-dir", credentials.path().to_str().unwrap()];
        let start_bridge = || Process::start(&[&args[..], &broker].concat());
        let done = [("web", RolloutState::Done)];

        let bridge = start_bridge();
        let (kept, edited) = (fleet.upload("kept", b"1").await, fleet.upload("edited", b"2").await);
        for file in [&kept, &edited] {
            fleet.wait_for_states(file, &done).await;
        }
        bridge.kill();
        let lost = [fleet.replace(&edited, b"3").await, fleet.upload("added", b"4").await];
        fleet.wait_for("/ready", |ready: &ReadyOut| ready.outbox == Some(0)).await;
        fleet.server.stop();
        admin.delete_queue(QUEUE).await;
        fleet.server.restart();
        fleet.server.process().wait_for_log("republished 2 change(s)");
        eventually("the changes are queued", async || admin.depth(QUEUE).await == 2).await;
        let is_raised =
            |ready: &ReadyOut| ready.conditions.iter().any(|raised| raised.name == Condition::ChangesVanished);

        let bridge = start_bridge();
        for file in &lost {
            fleet.wait_for_states(file, &done).await;
        }
        // The server checks a queue without consumers more often.
        bridge.terminate();
        fleet.wait_for("/ready", |ready| !is_raised(ready)).await;
        assert_eq!(fleet.server.process().count("[Broker] republished"), 1);
    }
}

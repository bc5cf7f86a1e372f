//! Signatures on their way through RabbitMQ and the bridge, in a cluster that requires them.

use std::future::ready;
use std::time::Duration;

use grapevine_base::events::Hub;
use grapevine_base::shutdown::Tasks;
use grapevine_control::wire::readiness::ReadyOut;
use grapevine_net::connection::{Arrival, Connection};
use grapevine_net::peer_client::Link;
use grapevine_net::pki::certificates::LeafKind;
use grapevine_net::pki::{Cluster, admin};
use grapevine_pipeline::broker::{Broker as _, Deliveries as _, Delivery, Message, Outcome, Publisher as _};
use grapevine_pipeline::queue_monitor::{self, QueueMonitorConfig, QueueMonitorDeps};
use grapevine_storage::store::{Store, StoreConfig};
use grapevine_testbed::fleet::{Fleet, cluster_command};
use grapevine_testbed::process::Process;
use grapevine_testbed::rabbit::{Access, SharedRabbit};
use grapevine_testbed::wait::{TIMEOUT, eventually};
use reqwest::Method;
use serde_json::{Value, json};
use shared::ids::Version;
use shared::wire::event::Event;
use shared::wire::fleet::RolloutState;
use shared::wire::frame;
use shared::wire::peer::{Hello, MAJOR, MINOR, PeerMessage, Purpose};
use shared::wire::queue::FileEvent;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::losses::store_published_file;

#[tokio::test(flavor = "multi_thread")]
async fn forwarded_change_without_a_trusted_copy_is_republished() {
    let rabbit = SharedRabbit::lease(Access::OwnQueues).await;
    let (dir, hub, tasks) = (tempfile::tempdir().unwrap(), Hub::new(10, false), Tasks::default());
    cluster_command(dir.path(), &["init"]);
    let cluster = Cluster::of(dir.path()).unwrap().unwrap();
    let store = Store::open(dir.path(), StoreConfig::default(), hub.clone()).await.unwrap();
    let (file, entry) = (store_published_file(&store).await, ([127, 0, 0, 1], 9001).into());
    hub.emit(Event::FileForwarded { file: file.clone(), version: Version::FIRST, entry, owner: None });
    let (depths, alone_from) = (watch::Sender::new(None), watch::channel(None).1);
    let deps = QueueMonitorDeps { broker: rabbit.broker_on("stale"), store: store.clone(), hub, depths, alone_from };
    let config = QueueMonitorConfig { taken_after: Duration::ZERO, ..QueueMonitorConfig::default() };
    let trusted = || ready(Some(Vec::new()));
    tasks.spawn(queue_monitor::run(deps, cluster, trusted, config, tasks.token().clone()));
    eventually("the change is republished", async || store.outbox_files().await.unwrap().contains(&file)).await;
    tasks.shut_down(TIMEOUT).await;
}

/// Returns copies that claim version 9, with the original signature, none and a malformed one.
fn altered_copies(original: &Delivery) -> [Message; 3] {
    let mut body: Value = serde_json::from_slice(&original.body).unwrap();
    body["version"] = json!(9);
    [body["signature"].take(), Value::Null, json!("malformed")].map(|signature| {
        body["signature"] = signature;
        Message { id: original.id, routing_key: "file.updated".to_owned(), body: body.to_string().into_bytes() }
    })
}

/// Accepts one connection as a peer that does not support signatures.
async fn greet_without_features(listener: TcpListener, cluster: &Cluster) -> Connection {
    let credentials = cluster.passing(LeafKind::Peer).unwrap();
    let accepted = timeout(TIMEOUT, Connection::accept(&listener)).await.unwrap().unwrap();
    let Arrival::Member(mut link) = accepted.identify(&credentials).await.unwrap() else { panic!("expected a member") };
    let hello = Hello {
        major: MAJOR,
        minor: MINOR,
        cluster: cluster.name().to_string(),
        peer: credentials.peer(),
        listen: listener.local_addr().ok(),
        purpose: Purpose::Submit,
        presence: None,
        features: Vec::new(),
    };
    link.write_all(&frame::encode(&PeerMessage::Hello(hello)).unwrap()).await.unwrap();
    link
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn only_signed_messages_pass_a_separate_bridge() {
        let rabbit = SharedRabbit::lease(Access::DeadLetters).await;
        let (broker, flags) = (rabbit.broker_on("signed"), ["--amqp-url", &rabbit.url(), "--queue", "signed"]);
        let fleet = Fleet::cluster(0, &[&["--no-bridge"], &flags[..]].concat());
        let export = tempfile::tempdir().unwrap();
        let (entry, web) =
            (fleet.peer("entry", &[]), fleet.peer("web", &["--export", export.path().to_str().unwrap()]));

        // Dead-letter the real message, then requeue it behind altered copies that have the same message ID.
        let mut deliveries = broker.subscribe().await.unwrap();
        let file = fleet.upload("a.conf", b"1").await;
        let original = timeout(TIMEOUT, deliveries.next()).await.unwrap().unwrap();
        deliveries.reject(original.tag, "test").await.unwrap();
        fleet.wait_for("/ready", |ready: &ReadyOut| ready.dead_letters == Some(1)).await;
        drop(deliveries);
        let mut publisher = broker.publisher().await.unwrap();
        for message in altered_copies(&original) {
            publisher.send(vec![message]).await.unwrap();
            assert_eq!(publisher.settled().await.unwrap(), [(original.id, Outcome::Taken)]);
        }
        fleet.request(Method::POST, "/requeue").send().await.unwrap().error_for_status().unwrap();

        let (outdated, dir) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), fleet.enrol(&["--role", "bridge"]));
        let first = outdated.local_addr().unwrap().to_string();
        let args = ["bridge", "--peer", &first, "--peer", &entry.addr, "--data-dir", dir.path().to_str().unwrap()];
        let bridge = Process::start(&[&args[..], &flags].concat());
        let _link = greet_without_features(outdated, &Cluster::of(entry.dir()).unwrap().unwrap()).await;
        bridge.wait_for_logs(&[
            "the peer does not support signatures",
            "the update is unsigned",
            "the signature does not match",
            "failed to parse the message's signature",
        ]);
        fleet.wait_for_states(&file, &[("entry", RolloutState::Done), ("web", RolloutState::Done)]).await;
        fleet.wait_for("/ready", |ready: &ReadyOut| ready.dead_letters == Some(3)).await;
        let exported = export.path().join("alice/a.conf");
        assert_eq!(std::fs::read(&exported).unwrap(), b"1");

        let deletion = fleet.request(Method::DELETE, &format!("/files/{}", file.id)).header("If-Match", "\"1\"");
        deletion.send().await.unwrap().error_for_status().unwrap();
        eventually("the deletion arrives", async || !exported.exists()).await;
        for process in [&bridge, entry.process(), web.process(), fleet.server.process()] {
            assert_eq!(process.count("-> v9"), 0);
        }
        assert_eq!(fleet.server.process().count("[Broker] republished"), 0);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn earlier_message_is_unsigned_and_refused_once_the_bridge_has_the_policy() {
        let rabbit = SharedRabbit::lease(Access::OwnQueues).await;
        let flags = ["--no-bridge", "--amqp-url", &rabbit.url(), "--queue", "unenforced"];
        let mut fleet = Fleet::cluster_allowing_unsigned(0, &flags);
        let entry = fleet.peer("entry", &[]);
        let mut deliveries = rabbit.broker_on("unenforced").subscribe().await.unwrap();
        fleet.upload("a.conf", b"1").await;
        let body = timeout(TIMEOUT, deliveries.next()).await.unwrap().unwrap().body;
        assert_eq!(serde_json::from_slice::<Value>(&body).unwrap().get("signature"), None);

        // With the server stopped, only the open link can give the peer the policy.
        fleet.server.stop();
        let cluster = Cluster::of(fleet.server.dir()).unwrap().unwrap();
        let credentials = cluster.passing(LeafKind::Bridge).unwrap();
        let mut link = Link::open(entry.addr.parse().unwrap(), &credentials, cluster.name().as_str()).await.unwrap();
        admin::require_signatures(fleet.server.dir()).unwrap();
        cluster.refresh(fleet.server.dir()).unwrap();
        link.submit(1, FileEvent::read(&body).unwrap().to_update().unwrap().into(), None, None).await.unwrap();
        link.flush().await.unwrap();
        entry.process().wait_for_log("the update is unsigned");
    }
}

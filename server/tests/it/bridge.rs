//! The bridge, running between a real broker and mock entry peers.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::FutureExt as _;
use grapevine_base::events::Hub;
use grapevine_base::shutdown::Tasks;
use grapevine_net::dial::HostPort;
use grapevine_net::pki::Cluster;
use grapevine_pipeline::bridge::{self, BridgeConfig};
use grapevine_pipeline::broker::embedded::{Embedded, EmbeddedPublisher};
use grapevine_pipeline::broker::{Broker, Message, Outcome, PREFETCH, Publisher};
use grapevine_testbed::ports::free_ports;
use grapevine_testbed::process::Process;
use grapevine_testbed::rabbit::Rabbit;
use grapevine_testbed::wait::eventually;
use shared::ids::PeerId;
use shared::wire::condition::Condition;
use shared::wire::event::{Event, PartState};
use shared::wire::frame::{self, Decoder};
use shared::wire::peer::{Fingerprint, Hello, MAJOR, MINOR, Partner, PeerMessage};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{advance, timeout};
use uuid::Uuid;

use crate::encryption::CapturedOutput;
use crate::support::clock::ManualClock;

/// Hang timeout for one step, generous enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Just over the 1 s after which the bridge tries a second entry peer, and well below its 5 s response timeout.
const HEDGE_DELAY: Duration = Duration::from_millis(1100);
const CLUSTER: &str = "test";

#[tokio::test]
async fn change_is_acked_only_after_entry_peer_accepts() {
    let entry = MockEntryPeer::listen().await;
    let mut fixture = BridgeFixture::start(&[&entry]).await;
    fixture.send(Uuid::new_v4(), upload_event("f1")).await;
    let mut link = entry.accept().await;
    let (request, id) = link.next_submission().await;
    assert_eq!(id, "f1");
    assert!(fixture.settles_within(Duration::from_millis(100)).await.is_none(), "acknowledged too early");
    let catalogue = Fingerprint::default();
    link.send(&PeerMessage::Ping { nonce: 7, catalogue, partner: Partner::You }).await;
    assert_eq!(link.receive().await, PeerMessage::Pong { nonce: 7, catalogue, partner: Partner::Open });
    link.send(&PeerMessage::Accepted { request }).await;
    assert_eq!(fixture.settled().await, Outcome::Taken);
    assert!(fixture.hub.read(|overview| overview.log.iter().any(|entry| matches!(&entry.event,
        Event::FileForwarded { file, .. } if file.as_str() == "f1"))));
    assert_eq!(fixture.hub.read(|overview| overview.bridge.clone()), Some(PartState::Up));
    fixture.stop().await;
}

#[tokio::test]
async fn unanswered_changes_fail_over_to_next_entry_peer() {
    let (first, second) = (MockEntryPeer::listen().await, MockEntryPeer::listen().await);
    let mut fixture = BridgeFixture::start(&[&first, &second]).await;
    fixture.send(Uuid::new_v4(), upload_event("f1")).await;
    fixture.send(Uuid::new_v4(), upload_event("f2")).await;
    let mut link = first.accept().await;
    link.next_submission().await;
    let (request, answered) = link.next_submission().await;
    link.send(&PeerMessage::Accepted { request }).await;
    assert_eq!((answered.as_str(), fixture.settled().await), ("f2", Outcome::Taken));
    drop((link, first));
    let mut link = second.accept().await;
    let (request, unanswered) = link.next_submission().await;
    assert_eq!(unanswered, "f1");
    link.send(&PeerMessage::Accepted { request }).await;
    assert_eq!(fixture.settled().await, Outcome::Taken);
    fixture.stop().await;
}

#[tokio::test(start_paused = true)]
async fn slow_submission_is_hedged_and_first_response_wins() {
    let clock = ManualClock::start();
    let (slow, second) = (MockEntryPeer::listen().await, MockEntryPeer::listen().await);
    let mut fixture = BridgeFixture::start(&[&slow, &second]).await;
    fixture.send(Uuid::new_v4(), upload_event("f1")).await;
    let mut held = slow.accept().await;
    let (late, _) = held.next_submission().await;
    advance(HEDGE_DELAY).await;
    let mut link = second.accept().await;
    let (request, _) = link.next_submission().await;
    link.send(&PeerMessage::Accepted { request }).await;
    assert_eq!(fixture.settled().await, Outcome::Taken);
    // The late response is ignored, and the faster peer is now preferred.
    held.send(&PeerMessage::Accepted { request: late }).await;
    fixture.send(Uuid::new_v4(), upload_event("f2")).await;
    let (request, id) = link.next_submission().await;
    link.send(&PeerMessage::Accepted { request }).await;
    assert_eq!((id.as_str(), fixture.settled().await), ("f2", Outcome::Taken));
    assert_eq!(fixture.broker.dead_letters().await.unwrap(), 0);
    fixture.stop().await;
    clock.finish().await;
}

#[tokio::test(start_paused = true)]
async fn hedge_delay_adapts_to_measured_latency() {
    let clock = ManualClock::start();
    let (quick, second) = (MockEntryPeer::listen().await, MockEntryPeer::listen().await);
    let mut fixture = BridgeFixture::start(&[&quick, &second]).await;
    let mut link = quick.accept().await;
    for number in 0..20 {
        fixture.send(Uuid::new_v4(), upload_event(&format!("f{number}"))).await;
        let (request, _) = link.next_submission().await;
        link.send(&PeerMessage::Accepted { request }).await;
        assert_eq!(fixture.settled().await, Outcome::Taken);
    }
    fixture.send(Uuid::new_v4(), upload_event("late")).await;
    link.next_submission().await;
    // Less than the initial delay of 1 s.
    advance(Duration::from_millis(900)).await;
    let mut other = second.accept().await;
    other.next_submission().await;
    fixture.stop().await;
    clock.finish().await;
}

#[tokio::test(start_paused = true)]
async fn hanging_dial_does_not_block_next_entry_peer() {
    let clock = ManualClock::start();
    let (hanging, second) = (MockEntryPeer::listen().await, MockEntryPeer::listen().await);
    let mut fixture = BridgeFixture::start(&[&hanging, &second]).await;
    fixture.send(Uuid::new_v4(), upload_event("f1")).await;
    // Accept the connection but never send `Hello`.
    let _silent = timeout(TIMEOUT, hanging.listener.accept()).await.unwrap().unwrap();
    advance(HEDGE_DELAY).await;
    let mut link = second.accept().await;
    let (request, _) = link.next_submission().await;
    link.send(&PeerMessage::Accepted { request }).await;
    assert_eq!(fixture.settled().await, Outcome::Taken);
    fixture.stop().await;
    clock.finish().await;
}

#[tokio::test]
async fn deferred_change_is_retried_not_dead_lettered() {
    let (full, second) = (MockEntryPeer::listen().await, MockEntryPeer::listen().await);
    let mut fixture = BridgeFixture::start(&[&full, &second]).await;
    fixture.send(Uuid::new_v4(), upload_event("f1")).await;
    let (mut link, full_up) = (full.accept().await, "there are too many files".to_owned());
    for _ in 0..2 {
        let (request, id) = link.next_submission().await;
        assert_eq!(id, "f1");
        link.send(&PeerMessage::Deferred { request, reason: full_up.clone() }).await;
    }
    let condition = Condition::ChangesDeferred;
    eventually("the condition is raised", async || {
        fixture.hub.read(|overview| overview.conditions.contains_key(&condition))
    })
    .await;
    let mut other = second.accept().await;
    let (request, id) = other.next_submission().await;
    other.send(&PeerMessage::Accepted { request }).await;
    assert_eq!((id.as_str(), fixture.settled().await), ("f1", Outcome::Taken));
    assert_eq!(fixture.broker.dead_letters().await.unwrap(), 0);
    assert!(
        !fixture.hub.read(|overview| overview.conditions.contains_key(&condition)),
        "the condition was not cleared"
    );
    fixture.stop().await;
}

#[tokio::test(start_paused = true)]
async fn bridge_without_entry_peer_logs_queue_depth() {
    const COUNT: usize = 100;
    let log = CapturedOutput::default();
    let writer = log.clone();
    let subscriber = tracing_subscriber::fmt().with_writer(move || writer.clone()).finish();
    let _logging = tracing::subscriber::set_default(subscriber);
    let mut fixture = BridgeFixture::start(&[]).await;
    for number in 0..COUNT {
        fixture.send(Uuid::new_v4(), upload_event(&format!("f{number}"))).await;
    }
    tokio::time::sleep(Duration::from_secs(61)).await;
    assert!(log.text().contains(&format!("no entry peer for 60s: {COUNT} messages are waiting")), "{}", log.text());
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_connection_failure_is_logged_once() {
    let [closed] = free_ports();
    let (legacy, foreign) = (MockEntryPeer::listen().await, MockEntryPeer::listen().await);
    let at = |port: u16| format!("127.0.0.1:{port}");
    let args = ["bridge", "--peer", &at(closed), "--peer", &at(legacy.addr.port()), "--peer", &at(foreign.addr.port())];
    let bridge = Process::start(&args);
    for round in 0..4 {
        let (mut stream, _) =
            timeout(TIMEOUT, legacy.listener.accept()).await.expect("the bridge did not connect").unwrap();
        stream.write_all(b"{\"type\": \"hello\", \"from\": \"127.0.0.1:9001\", \"ts\": 1}\n").await.unwrap();
        let (stream, _) =
            timeout(TIMEOUT, foreign.listener.accept()).await.expect("the bridge did not connect").unwrap();
        let mut link = Link { stream, decoder: Decoder::default() };
        let PeerMessage::Hello(hello) = link.receive().await else { panic!("expected Hello from the bridge") };
        let response = Hello { cluster: format!("other-{}", round / 4), listen: Some(foreign.addr), ..hello };
        link.send(&PeerMessage::Hello(response)).await;
    }
    let reasons = [
        format!("forward failed: {}: failed to connect to the peer: Connection refused", at(closed)),
        format!("forward failed: {}: the peer uses the legacy JSON lines protocol", legacy.addr),
        format!("forward failed: {}: the peer belongs to the cluster", foreign.addr),
    ];
    bridge.wait_for_logs(&reasons);
    for reason in &reasons {
        assert_eq!(bridge.count(reason), 1, "{reason}");
    }
}

#[tokio::test]
async fn invalid_messages_are_dead_lettered_without_blocking() {
    let entry = MockEntryPeer::listen().await;
    let mut fixture = BridgeFixture::start(&[&entry]).await;
    let mut link = entry.accept().await;
    for poison in [&b"[1,2]"[..], b"\xff\xfe", b"{}"] {
        fixture.send(Uuid::new_v4(), poison.to_vec()).await;
        assert!(matches!(fixture.settled().await, Outcome::Rejected(_)));
    }
    fixture.send(Uuid::new_v4(), upload_event("refused")).await;
    let (request, _) = link.next_submission().await;
    link.send(&PeerMessage::Refused { request, reason: "no".to_owned() }).await;
    assert!(matches!(fixture.settled().await, Outcome::Rejected(reason) if reason.ends_with("no")));
    assert_eq!(fixture.broker.dead_letters().await.unwrap(), 4);
    fixture.send(Uuid::new_v4(), br#"{"event":"file.shared","file_id":"f1","target":"bob"}"#.to_vec()).await;
    assert_eq!(fixture.settled().await, Outcome::Taken);
    fixture.send(Uuid::new_v4(), upload_event("good")).await;
    let (request, id) = link.next_submission().await;
    assert_eq!(id, "good");
    link.send(&PeerMessage::Accepted { request }).await;
    assert_eq!(fixture.settled().await, Outcome::Taken);
    let is_dead_letter = |event: &Event| matches!(event, Event::DeadLettered { .. });
    let count = fixture.hub.read(|overview| overview.log.iter().filter(|entry| is_dead_letter(&entry.event)).count());
    assert_eq!(count, 4);
    fixture.stop().await;
}

#[tokio::test]
async fn duplicate_message_is_submitted_once() {
    let entry = MockEntryPeer::listen().await;
    let mut fixture = BridgeFixture::start(&[&entry]).await;
    let mut link = entry.accept().await;
    let id = Uuid::new_v4();
    // Send it twice while in flight and once after acceptance.
    fixture.send(id, upload_event("f1")).await;
    fixture.send(id, upload_event("f1")).await;
    let (request, _) = link.next_submission().await;
    link.send(&PeerMessage::Accepted { request }).await;
    assert_eq!((fixture.settled().await, fixture.settled().await), (Outcome::Taken, Outcome::Taken));
    fixture.send(id, upload_event("f1")).await;
    assert_eq!(fixture.settled().await, Outcome::Taken);
    fixture.send(Uuid::new_v4(), upload_event("f2")).await;
    assert_eq!(link.next_submission().await.1, "f2");
    fixture.stop().await;
}

pub(crate) fn upload_event(id: &str) -> Vec<u8> {
    format!(r#"{{"event":"file.uploaded","file_id":"{id}","version":1}}"#).into_bytes()
}

pub(crate) fn config() -> BridgeConfig {
    BridgeConfig::new(&Cluster::open(CLUSTER.parse().unwrap()), watch::Sender::new(None)).unwrap()
}

/// A bridge that runs between an embedded broker and some entry peers.
struct BridgeFixture {
    tasks: Tasks,
    broker: Embedded,
    publisher: EmbeddedPublisher,
    hub: Hub,
    outcomes: Vec<Outcome>,
    _entries: watch::Sender<Vec<HostPort>>,
}

impl BridgeFixture {
    async fn start(entries: &[&MockEntryPeer]) -> Self {
        let (tasks, broker, hub) = (Tasks::default(), Embedded::default(), Hub::new(10, true));
        let (sender, receiver) = watch::channel(entries.iter().map(|entry| entry.addr.into()).collect());
        let bridge = bridge::run(broker.clone(), receiver, Some(hub.clone()), config(), tasks.token().clone());
        tasks.spawn(bridge);
        let publisher = broker.publisher().await.unwrap();
        Self { tasks, broker, publisher, hub, outcomes: Vec::new(), _entries: sender }
    }

    async fn send(&mut self, id: Uuid, body: Vec<u8>) {
        let message = Message { id, routing_key: "file.uploaded".to_owned(), body };
        self.publisher.send(vec![message]).await.unwrap();
    }

    /// Waits for the next outcome other than `Held`.
    async fn settled(&mut self) -> Outcome {
        self.settles_within(TIMEOUT).await.expect("no message was settled")
    }

    async fn settles_within(&mut self, limit: Duration) -> Option<Outcome> {
        let settling = async {
            while self.outcomes.is_empty() {
                let outcomes = self.publisher.settled().await.unwrap();
                self.outcomes
                    .extend(outcomes.into_iter().map(|(_, outcome)| outcome).filter(|it| *it != Outcome::Held));
            }
            self.outcomes.remove(0)
        };
        timeout(limit, settling).await.ok()
    }

    async fn stop(self) {
        self.tasks.shut_down(TIMEOUT).await;
    }
}

/// A mock entry peer.
pub(crate) struct MockEntryPeer {
    listener: TcpListener,
    pub(crate) addr: SocketAddr,
}

impl MockEntryPeer {
    pub(crate) async fn listen() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        Self { listener, addr }
    }

    /// Accepts the bridge's connection and exchanges `Hello` messages.
    pub(crate) async fn accept(&self) -> Link {
        timeout(TIMEOUT, self.accept_whenever()).await.expect("the bridge did not connect")
    }

    async fn accept_whenever(&self) -> Link {
        let (stream, _) = self.listener.accept().await.unwrap();
        let mut link = Link { stream, decoder: Decoder::default() };
        let PeerMessage::Hello(hello) = link.receive().await else { panic!("expected Hello from the bridge") };
        assert_eq!((hello.listen, hello.cluster.as_str()), (None, CLUSTER));
        let response = Hello { major: MAJOR, minor: MINOR, peer: PeerId([9; 32]), listen: Some(self.addr), ..hello };
        link.send(&PeerMessage::Hello(response)).await;
        link
    }
}

pub(crate) struct Link {
    stream: TcpStream,
    decoder: Decoder,
}

impl Link {
    pub(crate) async fn send(&mut self, message: &PeerMessage) {
        self.stream.write_all(&frame::encode(message).unwrap()).await.unwrap();
    }

    async fn receive(&mut self) -> PeerMessage {
        timeout(TIMEOUT, self.try_receive()).await.expect("no message from the bridge").expect("the bridge hung up")
    }

    /// Returns `None` once the bridge has hung up.
    async fn try_receive(&mut self) -> Option<PeerMessage> {
        let mut chunk = [0; 1024];
        loop {
            if let Some(message) = self.decoder.next_message().unwrap() {
                return Some(message);
            }
            let read = self.stream.read(&mut chunk).await.ok().filter(|read| *read > 0)?;
            self.decoder.push(&chunk[..read]);
        }
    }

    /// Accepts the next submission and returns its file ID.
    async fn accept_submission(&mut self) -> String {
        let (request, id) = self.next_submission().await;
        self.send(&PeerMessage::Accepted { request }).await;
        id
    }

    /// Returns the request number and file ID of the next submission.
    pub(crate) async fn next_submission(&mut self) -> (u64, String) {
        match self.receive().await {
            PeerMessage::Submit { request, update, .. } => (request, update.file.to_string()),
            other => panic!("not a submission: {other:?}"),
        }
    }
}

mod slow {
    use super::*;

    #[tokio::test]
    async fn deferred_changes_do_not_block_others() {
        const PUT_OFF: usize = PREFETCH as usize + 6;
        let full = MockEntryPeer::listen().await;
        let mut fixture = BridgeFixture::start(&[&full]).await;
        for number in 0..PUT_OFF {
            fixture.send(Uuid::new_v4(), upload_event(&format!("new{number}"))).await;
        }
        fixture.send(Uuid::new_v4(), upload_event("known")).await;
        let mut link = full.accept().await;
        loop {
            let (request, id) = link.next_submission().await;
            if id == "known" {
                link.send(&PeerMessage::Accepted { request }).await;
                break;
            }
            link.send(&PeerMessage::Deferred { request, reason: "there are too many files".to_owned() }).await;
        }
        loop {
            match fixture.settled().await {
                Outcome::Taken => break,
                // Deferred changes are dead-lettered to free capacity.
                outcome => assert!(matches!(outcome, Outcome::Rejected(_)), "{outcome:?}"),
            }
        }
        fixture.stop().await;
    }

    #[tokio::test]
    async fn submissions_on_a_dropped_link_move_to_the_remaining_one() {
        let (slow, second) = (MockEntryPeer::listen().await, MockEntryPeer::listen().await);
        let mut fixture = BridgeFixture::start(&[&slow, &second]).await;
        fixture.send(Uuid::new_v4(), upload_event("f1")).await;
        let mut held = slow.accept().await;
        held.next_submission().await;
        let mut link = second.accept().await;
        let (request, _) = link.next_submission().await;
        // Raise the measured latency so that `f2` is not yet overdue when the first link is dropped.
        assert!(fixture.settles_within(Duration::from_millis(300)).await.is_none());
        fixture.send(Uuid::new_v4(), upload_event("f2")).await;
        assert_eq!(held.next_submission().await.1, "f2");
        link.send(&PeerMessage::Accepted { request }).await;
        assert_eq!((fixture.settled().await, link.accept_submission().await.as_str()), (Outcome::Taken, "f2"));
        fixture.send(Uuid::new_v4(), upload_event("f3")).await;
        assert_eq!((fixture.settled().await, link.accept_submission().await.as_str()), (Outcome::Taken, "f3"));
        assert!(slow.listener.accept().now_or_never().is_none(), "the bridge redialled the slow peer");
        fixture.stop().await;
    }

    #[tokio::test]
    async fn all_changes_survive_a_rabbitmq_crash() {
        const COUNT: usize = 200;
        let mut rabbit = Rabbit::start().await;
        let entry = MockEntryPeer::listen().await;
        let tasks = Tasks::default();
        let (_entries, receiver) = watch::channel(vec![entry.addr.into()]);
        tasks.spawn(bridge::run(rabbit.broker(), receiver, None, config(), tasks.token().clone()));
        let mut publisher = rabbit.broker().publisher().await.unwrap();
        let all: Vec<_> = (0..COUNT).map(|number| format!("f{number}")).collect();
        let message = |id: &String| Message {
            id: Uuid::new_v4(),
            routing_key: "file.uploaded".to_owned(),
            body: upload_event(id),
        };
        publisher.send(all.iter().map(message).collect()).await.unwrap();
        let outcomes = publisher.settled().await.unwrap();
        assert!(outcomes.iter().all(|(_, outcome)| *outcome == Outcome::Taken), "{outcomes:?}");
        let mut link = entry.accept().await;
        let mut seen = std::collections::BTreeSet::new();
        while seen.len() < COUNT / 4 {
            seen.insert(link.accept_submission().await);
        }
        // The bridge keeps forwarding prefetched messages during the restart. It reconnects if this process responds too slowly.
        let mut collecting = JoinSet::new();
        collecting.spawn(async move {
            while seen.len() < COUNT {
                match link.try_receive().await {
                    Some(PeerMessage::Submit { request, update, .. }) => {
                        seen.insert(update.file.to_string());
                        drop(link.stream.write_all(&frame::encode(&PeerMessage::Accepted { request }).unwrap()).await);
                    }
                    Some(other) => panic!("not a submission: {other:?}"),
                    None => link = entry.accept_whenever().await,
                }
            }
        });
        rabbit.kill().await;
        rabbit.restart().await;
        timeout(2 * TIMEOUT, collecting.join_all()).await.expect("changes were lost");
        tasks.shut_down(TIMEOUT).await;
    }
}

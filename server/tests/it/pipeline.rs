//! The upload path (REST, outbox, broker, bridge, peers) with real processes. Crashes use SIGKILL.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use grapevine_base::log_lines::Line;
use grapevine_control::wire::readiness::ReadyOut;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::ports::free_ports;
use grapevine_testbed::process::{Process, applied, forwarded};
use grapevine_testbed::rabbit::{Access, Rabbit, SharedRabbit};
use grapevine_testbed::wait::eventually;
use reqwest::{Method, StatusCode};
use shared::gossip::config::VERSION_STEP;
use shared::ids::Version;
use shared::wire::condition::Condition;
use shared::wire::rest::{FileOut, PeerOut};

/// How many files are uploaded around a crash.
const UPLOADS: usize = 200;
/// Number of concurrent uploads.
const CONCURRENCY: usize = 8;
/// The server's origin peer, which applies updates like any local peer.
const ORIGIN_PEERS: usize = 1;

/// Returns the detail of the `CatalogueBehind` condition, if raised.
pub(crate) async fn catalogue_behind(fleet: &Fleet) -> Option<String> {
    let ready: ReadyOut = fleet.get("/ready").await;
    let raised = ready.conditions.into_iter().find(|raised| raised.name == Condition::CatalogueBehind);
    raised.map(|raised| raised.detail)
}

pub(crate) async fn wait_until_behind(fleet: &Fleet, detail: &str) {
    let is_raised = async || catalogue_behind(fleet).await.is_some_and(|reported| reported.contains(detail));
    eventually(&format!("CatalogueBehind names {detail}"), is_raised).await;
}

/// Uploads [`UPLOADS`] files and returns the acknowledged ones. Calls `meanwhile` after the first quarter.
async fn upload_many(fleet: &mut Fleet, meanwhile: impl AsyncFnOnce(&mut Fleet)) -> BTreeMap<String, Vec<u8>> {
    let mut acknowledged = BTreeMap::new();
    let mut meanwhile = Some(meanwhile);
    let names: Vec<usize> = (0..UPLOADS).collect();
    for group in names.chunks(CONCURRENCY) {
        let uploads = group.iter().map(|n| {
            let content = format!("content of file {n} ").repeat(n + 1).into_bytes();
            let fleet = &*fleet;
            async move { fleet.try_upload(&format!("file-{n}"), &content).await.map(|file| (file.id, content)) }
        });
        for uploaded in futures_util::future::join_all(uploads).await {
            acknowledged.extend(uploaded.ok());
        }
        if acknowledged.len() >= UPLOADS / 4
            && let Some(meanwhile) = meanwhile.take()
        {
            meanwhile(fleet).await;
        }
    }
    acknowledged
}

/// Waits until each of these files is known by `peers` local peers.
async fn wait_for_propagation(fleet: &Fleet, peers: u32, ids: &BTreeMap<String, Vec<u8>>) {
    for id in ids.keys() {
        fleet.wait_for(&format!("/files/{id}/meta"), |file: &FileOut| file.peers_reached == Some(peers)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn peers_resync_after_losing_their_state() {
    let mut fleet = Fleet::open(2, &[]);
    let file = fleet.upload("a", b"grapevine").await;
    fleet.server.stop();
    std::fs::remove_dir_all(fleet.server.dir().join("peers")).unwrap();
    fleet.server.restart();
    let is_held = async || fleet.get::<FileOut>(&format!("/files/{}/meta", file.id)).await.peers_holding == Some(2);
    eventually("both peers hold the file again", is_held).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn upload_reaches_every_peer_with_legacy_log_lines() {
    let fleet = Fleet::open(5, &[]);
    let file = fleet.upload("README.md", b"hello").await;
    fleet.server.process().wait_for_log(forwarded(&file.id));
    wait_for_propagation(&fleet, 5, &[(file.id.clone(), Vec::new())].into()).await;
    assert_eq!(fleet.server.process().count(applied(&file.id)), 5 + ORIGIN_PEERS);
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_acknowledged_is_lost_in_a_server_crash() {
    let mut fleet = Fleet::open(5, &[]);
    let acknowledged = upload_many(&mut fleet, async |fleet: &mut Fleet| {
        // Kill the server with uploads in flight.
        let upload = async |n| fleet.try_upload(&format!("cut-{n}"), &vec![7; 200_000]).await;
        let uploads = futures_util::future::join_all((0..CONCURRENCY).map(upload));
        drop(tokio::time::timeout(Duration::from_millis(20), uploads).await);
        fleet.server.kill();
        fleet.server.restart();
    })
    .await;
    assert_eq!(acknowledged.len(), UPLOADS);
    for (id, content) in &acknowledged {
        assert_eq!(fleet.download(id).await, *content);
    }
    wait_for_propagation(&fleet, 5, &acknowledged).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn separate_bridge_and_peer_processes_survive_crashes() {
    let rabbit = SharedRabbit::lease(Access::OwnQueues).await;
    let url = rabbit.url();
    let [one, two, three] = free_ports().map(|port| port.to_string());
    let at = |port: &str| SocketAddr::from(([127, 0, 0, 1], port.parse().unwrap()));
    let [entry, other] = [&one, &two].map(|port| at(port).to_string());
    let first = || Process::start(&["peer", "--port", &one, "--inject", "track_a:1"]);
    let first_peer = first();
    first_peer.wait_for_log(Line::Listening(at(&one)));
    let second_peer = Process::start(&["peer", "--port", &two, "--peer", &entry]);
    second_peer.wait_for_log(Line::Connected(at(&one)));
    first_peer.wait_for_log(Line::Learned(at(&two)));
    let third_peer = Process::start(&["peer", "--port", &three, "--peer", &other]);
    third_peer.wait_for_logs(&[Line::Learned(at(&one)).to_string(), applied("track_a")]);

    let bridge = Process::start(&["bridge", "--peer", &entry, "--amqp-url", &url, "--queue", "crashes"]);
    let fleet = Fleet::open(0, &["--no-bridge", "--amqp-url", &url, "--queue", "crashes"]);
    let file = fleet.upload("README.md", b"one").await;
    bridge.wait_for_log(forwarded(&file.id));
    for peer in [&first_peer, &second_peer, &third_peer] {
        peer.wait_for_log(applied(&file.id));
    }
    bridge.kill();

    let bridge =
        Process::start(&["bridge", "--peer", &entry, "--peer", &other, "--amqp-url", &url, "--queue", "crashes"]);
    bridge.wait_for_log(Line::Forwarding(at(&one)));
    first_peer.freeze();
    let file = fleet.upload("frozen", b"three").await;
    bridge.wait_for_log(forwarded(&file.id));
    assert_eq!(bridge.count("[Bridge] forward failed"), 0, "the bridge waited for the frozen peer to time out");
    second_peer.wait_for_log(applied(&file.id));
    first_peer.thaw();
    first_peer.kill();
    let file = fleet.upload("again", b"two").await;
    bridge.wait_for_log(forwarded(&file.id));
    second_peer.wait_for_log(applied(&file.id));
    third_peer.wait_for_log(applied(&file.id));

    let first_again = first();
    first_again.wait_for_log(applied(&file.id));
}

#[tokio::test(flavor = "multi_thread")]
async fn killed_local_peer_rejoins_and_catches_up() {
    let fleet = Fleet::open(3, &[]);
    let peers: Vec<PeerOut> = fleet.get("/peers").await;
    fleet.act(&peers[0].id, "kill").await;
    let file = fleet.upload("meanwhile", b"x").await;
    wait_for_propagation(&fleet, 2, &[(file.id.clone(), Vec::new())].into()).await;
    fleet.act(&peers[0].id, "rejoin").await;
    wait_for_propagation(&fleet, 3, &[(file.id, Vec::new())].into()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn startup_log_is_short_and_shutdown_has_no_warnings() {
    let mut fleet = Fleet::open(5, &[]);
    let file = fleet.upload("README.md", b"hello").await;
    wait_for_propagation(&fleet, 5, &[(file.id, Vec::new())].into()).await;
    let lines = fleet.server.stop();
    let output = lines.join("\n");
    let ready = lines.iter().position(|line| line.contains(&Line::Ready(None).to_string())).unwrap();
    // Allows two lines per peer, plus the disk, bridge and broker.
    assert!(ready <= 15, "{output}");
    assert!(!lines.iter().any(|line| line.contains("WARN") || line.contains("ERROR")), "{output}");
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn nothing_acknowledged_is_lost_in_a_rabbitmq_crash() {
        let mut rabbit = Rabbit::prepare().await;
        // Uploads are accepted while the broker is unavailable.
        let mut fleet = Fleet::open(5, &["--amqp-url", &rabbit.url()]);
        let early = fleet.upload("early", b"before the broker").await;
        let ready: ReadyOut = fleet.get("/ready").await;
        assert!(ready.ready && ready.outbox >= Some(1), "{ready:?}");
        rabbit.restart().await;
        wait_for_propagation(&fleet, 5, &[(early.id.clone(), Vec::new())].into()).await;

        let acknowledged = upload_many(&mut fleet, async |_: &mut Fleet| {
            rabbit.kill().await;
            rabbit.restart().await;
        })
        .await;
        assert_eq!(acknowledged.len(), UPLOADS, "uploads must succeed during the broker outage");
        wait_for_propagation(&fleet, 5, &acknowledged).await;
        for id in acknowledged.keys() {
            let times = fleet.server.process().count(applied(id));
            assert_eq!(times, 5 + ORIGIN_PEERS, "each peer must apply {id} exactly once");
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn stale_catalogue_is_reported_and_next_version_skips_ahead() {
        let mut fleet = Fleet::open(2, &[]);
        let file = fleet.upload("README.md", b"one").await;
        wait_for_propagation(&fleet, 2, &[(file.id.clone(), Vec::new())].into()).await;
        let catalogue = fleet.server.dir().join("grapevine.db");
        let copy = fleet.server.dir().join("copy");
        fleet.server.stop();
        std::fs::copy(&catalogue, &copy).unwrap();
        fleet.server.restart();
        assert_eq!(fleet.put(&file.id, 1, "README.md", b"more").await.version, 2);
        wait_for_propagation(&fleet, 2, &[(file.id.clone(), Vec::new())].into()).await;
        fleet.server.stop();
        std::fs::rename(&copy, &catalogue).unwrap();
        fleet.server.restart();

        let behind = format!("{} (catalogue: v1, peers: v2)", file.id);
        wait_until_behind(&fleet, &behind).await;
        let meta = async || fleet.get::<FileOut>(&format!("/files/{}/meta", file.id)).await;
        assert_eq!((meta().await.version, meta().await.peers_reached), (1, Some(0)), "no peer is at this version");
        assert_eq!(fleet.put(&file.id, 1, "README.md", b"more").await.version, 3);
        wait_for_propagation(&fleet, 2, &[(file.id.clone(), Vec::new())].into()).await;
        eventually("CatalogueBehind clears", async || catalogue_behind(&fleet).await.is_none()).await;

        // Another peer publishes a newer version of the same file.
        let peers: Vec<PeerOut> = fleet.get("/peers").await;
        let (entry, injected) = (peers[0].addr.to_string(), format!("{}:9", file.id));
        let _other = Process::start(&["peer", "--port", "0", "--peer", &entry, "--inject", &injected]);
        let behind = format!("{} (catalogue: v3, peers: v9)", file.id);
        wait_until_behind(&fleet, &behind).await;
        // The origin peer raises the condition, possibly before the other peers have the version.
        eventually("no peer is at version 3", async || meta().await.peers_reached == Some(0)).await;
        let delete = fleet.request(Method::DELETE, &format!("/files/{}", file.id));
        assert_eq!(delete.header("if-match", "\"3\"").send().await.unwrap().status(), StatusCode::NO_CONTENT);
        eventually("CatalogueBehind clears", async || catalogue_behind(&fleet).await.is_none()).await;
        fleet.server.process().wait_for_log(Line::Forwarded(&file.id.parse().unwrap(), Version(10)));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn next_version_does_not_skip_beyond_the_version_step() {
        let fleet = Fleet::open(1, &[]);
        let file = fleet.upload("README.md", b"one").await;
        wait_for_propagation(&fleet, 1, &[(file.id.clone(), Vec::new())].into()).await;
        let peers: Vec<PeerOut> = fleet.get("/peers").await;
        let (entry, last) = (peers[0].addr.to_string(), VERSION_STEP);
        let _other =
            Process::start(&["peer", "--port", "0", "--peer", &entry, "--inject", &format!("{}:{last}", file.id)]);
        let behind = format!("{} (catalogue: v1, peers: v{last})", file.id);
        wait_until_behind(&fleet, &behind).await;
        assert_eq!(fleet.put(&file.id, 1, "README.md", b"more").await.version, 2);
    }
}

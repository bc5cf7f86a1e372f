//! Gossip over real TCP, for behaviour that the simulator cannot cover.

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use grapevine_base::clock;
use grapevine_base::events::Hub;
use grapevine_base::shutdown::Tasks;
use grapevine_net::dial::{HostPort, Resolver};
use grapevine_p2p::peer::event_publisher::EventPublisher;
use grapevine_p2p::peer::observer::Observers;
use grapevine_p2p::peer::status::StatusConfig;
use grapevine_p2p::peer::{self, PeerConfig, PeerHandle};
use shared::ids::{FileId, Version};
use shared::wire::condition::Condition;
use shared::wire::event::PeerState;
use shared::wire::overview::Overview;
use shared::wire::peer::{Fingerprint, MAJOR, Partner, PeerMessage};
use tokio::net::{TcpListener, TcpStream};

use crate::support::peer_client::{PeerClient, hello};

const TIMEOUT: Duration = Duration::from_secs(30);

struct Overlay {
    hub: Hub,
    tasks: Tasks,
}

impl Overlay {
    fn new() -> Self {
        Self { hub: Hub::new(1000, false), tasks: Tasks::default() }
    }

    async fn peer(&self, contact: Option<&PeerHandle>, config: PeerConfig) -> PeerHandle {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        self.peer_on(listener, contact, config).await
    }

    async fn peer_on(&self, listener: TcpListener, contact: Option<&PeerHandle>, config: PeerConfig) -> PeerHandle {
        let contacts = contact.map(|contact| contact.addr.into()).into_iter().collect();
        peer::spawn(
            listener,
            PeerConfig { contacts, ..config },
            StatusConfig::default(),
            self.observers(),
            &[],
            &self.tasks,
        )
        .await
        .unwrap()
    }

    fn observers(&self) -> Observers {
        Observers::default().and(Arc::new(EventPublisher::new(self.hub.clone(), None)))
    }

    /// Waits until the overview satisfies `holds`.
    async fn wait_until(&self, what: &str, holds: impl Fn(&Overview) -> bool) {
        let mut reader = self.hub.subscribe();
        let waiting = async {
            while !self.hub.read(&holds) {
                reader.next_frame().await;
            }
        };
        let waited = tokio::time::timeout(TIMEOUT, waiting).await;
        assert!(
            waited.is_ok(),
            "timed out waiting for \"{what}\": {:#?}",
            self.hub.read(|overview| overview.recent(10).log)
        );
    }

    async fn known_by(&self, count: u32, file: &FileId, version: u64) {
        let what = format!("{file} v{version} known by {count}");
        self.wait_until(&what, |overview| overview.reached(file, Version(version)) == Some(count)).await;
    }
}

fn injecting(file: &str, version: u64) -> PeerConfig {
    PeerConfig { inject: vec![(file.parse().unwrap(), Version(version))], ..PeerConfig::default() }
}

fn with_data_dir(dir: &Path) -> PeerConfig {
    PeerConfig { data_dir: Some(dir.to_owned()), ..PeerConfig::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn killed_peer_closes_its_database() {
    let (cluster, dir) = (Overlay::new(), tempfile::tempdir().unwrap());
    let inject = (0..300).map(|n| (format!("track_{n}").parse().unwrap(), Version(1))).collect();
    let peer = cluster.peer(None, PeerConfig { inject, ..with_data_dir(dir.path()) }).await;
    cluster.known_by(1, &"track_299".parse().unwrap(), 1).await;
    peer.kill().await;
    let log = dir.path().join("peer.sqlite-wal").metadata();
    assert!(log.is_err(), "the WAL is still open: {log:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn restarted_peer_is_rediscovered_and_catches_up() {
    let (cluster, dir) = (Overlay::new(), tempfile::tempdir().unwrap());
    let returning = cluster.peer(None, with_data_dir(dir.path())).await;
    let other = cluster.peer(Some(&returning), injecting("before", 1)).await;
    cluster.known_by(2, &"before".parse().unwrap(), 1).await;
    let (id, addr) = (returning.id(), returning.addr);
    returning.kill().await;
    let _more = cluster.peer(Some(&other), injecting("meanwhile", 1)).await;
    cluster.known_by(2, &"meanwhile".parse().unwrap(), 1).await;
    let listener = TcpListener::bind(addr).await.unwrap();
    let returned = cluster.peer_on(listener, None, with_data_dir(dir.path())).await;
    assert_eq!(returned.id(), id, "a peer keeps its id");
    cluster.known_by(3, &"meanwhile".parse().unwrap(), 1).await;
    cluster.known_by(3, &"before".parse().unwrap(), 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_input_closes_only_the_offending_link() {
    let cluster = Overlay::new();
    let peer = cluster.peer(None, PeerConfig::default()).await;
    let mut other_major = PeerClient::connect(peer.addr).await;
    other_major.send(&hello(MAJOR + 1, "grapevine")).await;
    assert!(other_major.goodbye_reason().await.contains("protocol version"));
    let mut other_cluster = PeerClient::connect(peer.addr).await;
    other_cluster.send(&hello(MAJOR, "elsewhere")).await;
    assert!(other_cluster.goodbye_reason().await.contains("cluster"));
    let mut rude = PeerClient::connect(peer.addr).await;
    rude.send(&PeerMessage::Ping { nonce: 1, catalogue: Fingerprint::default(), partner: Partner::You }).await;
    assert!(rude.goodbye_reason().await.contains("before hello"));
    let mut oversized = PeerClient::connect(peer.addr).await;
    oversized.write(&[0xff; 64]).await;
    assert_eq!(oversized.receive_until(|message| matches!(message, PeerMessage::Goodbye { .. })).await, None);
    let mut good = PeerClient::connect(peer.addr).await;
    good.send(&hello(MAJOR, "grapevine")).await;
    let (nonce, catalogue) = (42, Fingerprint::default());
    good.send(&PeerMessage::Ping { nonce, catalogue, partner: Partner::You }).await;
    let is_pong = |message: &PeerMessage| matches!(message, PeerMessage::Pong { nonce: 42, catalogue: fingerprint, .. } if *fingerprint == catalogue);
    assert!(good.receive_until(is_pong).await.is_some());
}

#[tokio::test]
async fn contact_names_are_resolved_again() {
    let cluster = Overlay::new();
    let listen = async |host: u8, port: u16| TcpListener::bind((Ipv4Addr::new(127, 0, 0, host), port)).await.unwrap();
    let listener = listen(1, 0).await;
    let port = listener.local_addr().unwrap().port();
    let first = cluster.peer_on(listener, None, PeerConfig::default()).await;
    let host = Arc::new(AtomicU8::new(1));
    let now_at = Arc::clone(&host);
    let find = move |name: &str| match name {
        "moves" => Ok(vec![IpAddr::from([127, 0, 0, now_at.load(Ordering::Relaxed)])]),
        _ => Err(io::Error::from(io::ErrorKind::NotFound)),
    };
    let contacts = ["nowhere", "moves"].map(|name| HostPort::new(name, port).unwrap()).to_vec();
    let config = PeerConfig { contacts, resolver: Resolver::Fixed(Arc::new(find)), ..PeerConfig::default() };
    let second =
        peer::spawn(listen(1, 0).await, config, StatusConfig::default(), cluster.observers(), &[], &cluster.tasks)
            .await
            .unwrap();
    let neighbours = |peer| move |overview: &Overview| overview.links().iter().any(|(a, b)| *a == peer || *b == peer);
    cluster.wait_until("joined through the name", neighbours(first.id())).await;
    // The first peer has no data directory, so its replacement gets a new identity.
    let lost = first.id();
    first.kill().await;
    host.store(2, Ordering::Relaxed);
    let third = cluster.peer_on(listen(2, port).await, None, PeerConfig::default()).await;
    cluster.wait_until("joined at the name's new address", neighbours(third.id())).await;
    assert!(lost != third.id() && cluster.hub.read(neighbours(second.id())));
}

#[tokio::test(flavor = "multi_thread")]
async fn remote_peer_appears_in_the_overview() {
    let (here, there) = (Overlay::new(), Overlay::new());
    let ours = here.peer(None, PeerConfig::default()).await;
    let inject = vec![("f".parse().unwrap(), Version(1))];
    let theirs = there.peer(Some(&ours), PeerConfig { inject, ..PeerConfig::default() }).await;
    let (id, addr) = (theirs.id(), theirs.addr);
    here.wait_until("remote peer listed with its file count", |overview| {
        overview.peers.get(&id).is_some_and(|view| {
            (view.state, view.addr, view.files) == (PeerState::Remote, addr, Some(1))
                && view.neighbours.contains(&ours.id())
        })
    })
    .await;
    theirs.leave().await;
    here.wait_until("remote peer removed", |overview| !overview.peers.contains_key(&id)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn duplicate_identity_is_reported_and_newer_peer_stands_by() {
    let (older, younger) = (Overlay::new(), Overlay::new());
    let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let [one, other] =
        dirs.each_ref().map(|dir| PeerConfig { data_dir: Some(dir.path().to_owned()), ..PeerConfig::default() });
    let first = older.peer(None, one.clone()).await;
    let id = first.id();
    first.leave().await;
    for entry in std::fs::read_dir(dirs[0].path()).unwrap().map(Result::unwrap) {
        std::fs::copy(entry.path(), dirs[1].path().join(entry.file_name())).unwrap();
    }
    let first = older.peer(None, one).await;
    // Incarnations are ordered by their start time in milliseconds.
    let began_ms = clock::now_ms();
    while clock::now_ms() == began_ms {
        tokio::task::yield_now().await;
    }
    let second = younger.peer(Some(&first), other).await;
    assert_eq!([first.id(), second.id()], [id; 2]);
    let is_raised = |overview: &Overview| overview.conditions.contains_key(&Condition::SameIdentity);
    let state = |overview: &Overview| (overview.peers[&id].state, overview.running());
    younger
        .wait_until("standing by", |overview| is_raised(overview) && state(overview) == (PeerState::StandsBy, 0))
        .await;
    older
        .wait_until("duplicate reported by the older peer", |overview| {
            is_raised(overview) && state(overview) == (PeerState::Up, 1)
        })
        .await;
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn no_coordinator_overlay_outlives_its_first_peer() {
        let cluster = Overlay::new();
        let first = cluster.peer(None, injecting("track_a", 1)).await;
        let second = cluster.peer(Some(&first), PeerConfig::default()).await;
        let third = cluster.peer(Some(&second), PeerConfig::default()).await;
        cluster.known_by(3, &"track_a".parse().unwrap(), 1).await;
        let (third_id, first_id) = (third.id(), first.id());
        cluster.wait_until("third linked with first", |o| o.peers[&third_id].neighbours.contains(&first_id)).await;
        first.kill().await;
        let fourth = cluster.peer(Some(&third), injecting("track_b", 1)).await;
        cluster.known_by(3, &"track_b".parse().unwrap(), 1).await;
        for peer in [second, third, fourth] {
            peer.leave().await;
        }
        cluster.wait_until("all peers stopped", |overview| overview.running() == 0).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn idle_connections_do_not_block_joins() {
        let cluster = Overlay::new();
        let peer = cluster.peer(None, PeerConfig::default()).await;
        let mut crowd = Vec::new();
        for _ in 0..200 {
            crowd.push(TcpStream::connect(peer.addr).await.unwrap());
        }
        let other = cluster.peer(Some(&peer), PeerConfig::default()).await;
        let (id, other_id) = (peer.id(), other.id());
        cluster.wait_until("linked", |overview| overview.peers[&id].neighbours.contains(&other_id)).await;
        drop(crowd);
    }
}

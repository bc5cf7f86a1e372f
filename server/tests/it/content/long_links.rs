//! Uploads and downloads use further connections over a link with a long round trip.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use grapevine_testbed::client::Workspace;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::node::Node;
use grapevine_testbed::ports::free_ports;
use parking_lot::Mutex;
use shared::wire::content::{EXTRA_FIRST_BYTE, MAX_EXTRA_CONNECTIONS};
use shared::wire::delta_upload::{LANE_HEADER, LANES};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::OwnedWriteHalf;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use crate::content::{MIB, random_bytes};

const DELAY: Duration = Duration::from_millis(40);
/// Enough of a request to hold its headers.
const HEAD_BYTES: usize = 1024;

/// The number of a read on a client's connection, and the start of its data.
type Head = (usize, Vec<u8>);

/// A relay on another loopback address than `localhost`, which delays each direction.
struct LongLink {
    addr: SocketAddr,
    heads: Arc<Mutex<Vec<Head>>>,
    _relay: JoinSet<()>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    None,
    /// Allows one upload at a time, and refuses every lane but the one with this number.
    AdmitLane(usize),
    /// Delivers only the start of what an extra connection is sent, and keeps it open.
    HangExtra,
}

impl LongLink {
    async fn open(port: u16, target: u16, fault: Fault) -> Self {
        let listener = TcpListener::bind(("127.0.0.2", port)).await.unwrap();
        let addr = listener.local_addr().unwrap();
        let all_heads = Arc::<Mutex<Vec<_>>>::default();
        let heads = Arc::clone(&all_heads);
        let slot = Arc::new(Semaphore::new(1));
        let mut relay = JoinSet::new();
        relay.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((client, _)) = listener.accept().await {
                let Ok(server) = TcpStream::connect(("127.0.0.1", target)).await else { continue };
                connections.spawn(relay_one(client, server, fault, Arc::clone(&heads), Arc::clone(&slot)));
            }
        });
        Self { addr, heads: all_heads, _relay: relay }
    }

    fn count(&self, text: &str) -> usize {
        count(&self.heads.lock(), text)
    }

    fn extra_connections(&self) -> usize {
        self.heads.lock().iter().filter(|(read, head)| *read == 0 && head[0] == EXTRA_FIRST_BYTE).count()
    }
}

fn count(heads: &[Head], text: &str) -> usize {
    heads.iter().filter(|(_, head)| String::from_utf8_lossy(head).contains(text)).count()
}

async fn relay_one(
    client: TcpStream,
    server: TcpStream,
    fault: Fault,
    heads: Arc<Mutex<Vec<Head>>>,
    slot: Arc<Semaphore>,
) -> io::Result<()> {
    let mut first = [0];
    client.peek(&mut first).await?;
    let hangs = fault == Fault::HangExtra && first == [EXTRA_FIRST_BYTE];

    let (mut reads, mut permit) = (0, None);
    let inspect = |data: &[u8]| {
        let head = &data[..data.len().min(HEAD_BYTES)];
        heads.lock().push((reads, head.to_vec()));
        reads += 1;

        let Fault::AdmitLane(admitted) = fault else { return true };
        if !head.starts_with(b"PUT ") {
            return true;
        }
        let head = String::from_utf8_lossy(head);
        let lane = head.lines().find(|line| line.starts_with(LANE_HEADER));
        if lane.is_none_or(|line| line.ends_with(&format!("/{admitted}"))) {
            permit = slot.try_acquire().ok();
        }
        permit.is_some()
    };

    let (from_client, to_client) = client.into_split();
    let (from_server, to_server) = server.into_split();
    let (_silent, silence) = tokio::io::duplex(1);
    let from_server: Box<dyn AsyncRead + Send + Unpin> =
        if hangs { Box::new(from_server.take(100_000).chain(silence)) } else { Box::new(from_server) };
    tokio::try_join!(delay(from_client, to_server, inspect), delay(from_server, to_client, |_| true)).map(drop)
}

async fn delay(
    mut from: impl AsyncRead + Unpin,
    mut to: OwnedWriteHalf,
    mut inspect: impl FnMut(&[u8]) -> bool,
) -> io::Result<()> {
    let (sender, mut in_flight) = mpsc::channel(64);
    let read = async move {
        loop {
            let mut data = Vec::with_capacity(64 << 10);
            if from.read_buf(&mut data).await? == 0 {
                return Ok(());
            }
            if !inspect(&data) || sender.send((Instant::now() + DELAY, data)).await.is_err() {
                return Err(io::Error::from(io::ErrorKind::ConnectionAborted));
            }
        }
    };
    let write = async move {
        while let Some((due, data)) = in_flight.recv().await {
            sleep_until(due).await;
            to.write_all(&data).await?;
        }
        to.shutdown().await
    };
    tokio::try_join!(read, write).map(drop)
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn large_push_takes_four_lanes_or_does_without_them() {
        let fleet = Fleet::open(0, &["--allowed-host", "127.0.0.2"]);
        let workspace = Workspace::new(&fleet);
        // After a refusal, the client may never send the remaining lanes.
        for (seed, size_mib, fault, lanes, single_requests) in [
            (1, 2, Fault::None, 0..=0, 1),
            (2, 33, Fault::None, LANES..=LANES, 0),
            (3, 33, Fault::AdmitLane(0), 1..=LANES, 1),
            (4, 33, Fault::AdmitLane(2), 1..=LANES, 1),
        ] {
            let link = LongLink::open(0, fleet.port, fault).await;
            let content = random_bytes(seed, size_mib * MIB);
            workspace.write("app", &content);
            workspace.run(&format!("push app --retry-for 0 --url http://{}", link.addr));

            let sent_lanes = link.count(LANE_HEADER);
            assert!(lanes.contains(&sent_lanes), "{seed}: {sent_lanes}");
            assert_eq!(link.count("PUT /names/app") - sent_lanes, single_requests, "{seed}");
            workspace.run("pull app copy");
            assert!(fs::read(workspace.path("copy")).unwrap() == content, "the stored content of {seed} differs");
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn dry_run_and_set_take_lanes_too() {
        let fleet = Fleet::open(0, &["--allowed-host", "127.0.0.2"]);
        let workspace = Workspace::new(&fleet);
        workspace.write("app", "old");
        workspace.run("push app");
        workspace.write("key", "old");
        workspace.run("push key");
        let deploy = ["app", "key"]
            .map(|name| format!("alice/{name}={}", workspace.path("live").with_extension(name).display()));
        let service = format!("{{ name = 'shop', health = 'true', policy = {{ soak = '0s' }}, deploy = {deploy:?} }}");
        let _machine = fleet.new_machine("web").flags(&["--service", &service]).start().await;
        workspace.run("status --wait 1m");

        let link = LongLink::open(0, fleet.port, Fault::None).await;
        workspace.write("app", random_bytes(1, 33 * MIB));
        workspace.run(&format!("push app --dry-run --url http://{}", link.addr));
        assert_eq!(link.count(LANE_HEADER), 4);
        assert_eq!(link.count("PUT /names/app"), 4, "it fell back to one request");

        workspace.write("key", "new");
        workspace.run(&format!("push app --with key=key --wait 1m --url http://{}", link.addr));
        assert_eq!(link.count(LANE_HEADER), 8);
        assert_eq!(link.count("PUT /names/app"), 8, "it fell back to one request");
        workspace.run("pull app copy");
        assert!(fs::read(workspace.path("copy")).unwrap() == random_bytes(1, 33 * MIB));
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn large_download_opens_extra_connections_to_its_source() {
        download(Fault::None).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn hanging_extra_connections_do_not_stall_the_download() {
        download(Fault::HangExtra).await;
    }

    async fn download(fault: Fault) {
        let [port] = free_ports();
        let addr = format!("127.0.0.2:{port}");
        let fleet = Fleet::open(0, &["--advertise", &addr]);
        let link = LongLink::open(port, fleet.server.port, fault).await;
        let peer = Node::peer(tempfile::tempdir().unwrap(), "far", &["--peer", &addr]);

        // Each download times a round trip, and the shortest one counts.
        for (seed, size_mib, extra) in [(1, 1, 0), (2, 1, 0), (3, 1, 0), (4, 80, MAX_EXTRA_CONNECTIONS)] {
            let content = random_bytes(seed, size_mib * MIB);
            let file = fleet.upload(&seed.to_string(), &content).await;
            fleet.wait_for_rollout(&file, |delivery| delivery.complete).await;
            peer.wait_for_blob(&file, &content);
            assert_eq!(link.extra_connections(), extra, "{seed}");
        }
    }
}

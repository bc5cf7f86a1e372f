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
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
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

impl LongLink {
    /// Closes a connection on which the client sends `refused`.
    async fn open(port: u16, target: u16, refused: Option<&'static str>) -> Self {
        let listener = TcpListener::bind(("127.0.0.2", port)).await.unwrap();
        let addr = listener.local_addr().unwrap();
        let all_heads = Arc::<Mutex<Vec<_>>>::default();
        let heads = Arc::clone(&all_heads);
        let mut relay = JoinSet::new();
        relay.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((client, _)) = listener.accept().await {
                let Ok(server) = TcpStream::connect(("127.0.0.1", target)).await else { continue };
                let (from_client, to_client) = client.into_split();
                let (from_server, to_server) = server.into_split();
                let heads = Arc::clone(&heads);
                let mut reads = 0;
                let inspect = move |data: &[u8]| {
                    let head = data[..data.len().min(HEAD_BYTES)].to_vec();
                    let is_allowed = refused.is_none_or(|text| !String::from_utf8_lossy(&head).contains(text));
                    heads.lock().push((reads, head));
                    reads += 1;
                    is_allowed
                };
                connections.spawn(async move {
                    tokio::try_join!(delay(from_client, to_server, inspect), delay(from_server, to_client, |_| true))
                });
            }
        });
        Self { addr, heads: all_heads, _relay: relay }
    }

    fn count(&self, text: &str) -> usize {
        self.heads.lock().iter().filter(|(_, head)| String::from_utf8_lossy(head).contains(text)).count()
    }

    fn extra_connections(&self) -> usize {
        self.heads.lock().iter().filter(|(read, head)| *read == 0 && head[0] == EXTRA_FIRST_BYTE).count()
    }
}

async fn delay(
    mut from: OwnedReadHalf,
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
        for (seed, size_mib, refused, lanes) in [(1, 2, None, 0), (2, 33, None, 4), (3, 33, Some("/2\r\n"), 4)] {
            let link = LongLink::open(0, fleet.port, refused).await;
            let content = random_bytes(seed, size_mib * MIB);
            workspace.write("app", &content);
            workspace.run(&format!("push app --url http://{}", link.addr));

            assert_eq!(link.count("x-delta-lane: "), lanes, "{seed}");
            assert_eq!(link.count("PUT /names/app"), lanes.max(1) + usize::from(refused.is_some()), "{seed}");
            workspace.run("pull app copy");
            assert!(fs::read(workspace.path("copy")).unwrap() == content, "the stored content of {seed} differs");
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn dry_run_takes_lanes_too() {
        let fleet = Fleet::open(0, &["--allowed-host", "127.0.0.2"]);
        let workspace = Workspace::new(&fleet);
        workspace.write("app", "old");
        workspace.run("push app");

        let link = LongLink::open(0, fleet.port, None).await;
        workspace.write("app", random_bytes(1, 33 * MIB));
        workspace.run(&format!("push app --dry-run --url http://{}", link.addr));
        assert_eq!(link.count("x-delta-lane: "), 4);
        assert_eq!(link.count("PUT /names/app"), 4, "it fell back to one request");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn large_download_opens_extra_connections_to_its_source() {
        let [port] = free_ports();
        let addr = format!("127.0.0.2:{port}");
        let fleet = Fleet::open(0, &["--advertise", &addr]);
        let link = LongLink::open(port, fleet.server.port, None).await;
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

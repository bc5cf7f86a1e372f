//! A benchmark child process. Hosts a range of nodes and serves the parent's requests as JSON lines on stdin and
//! stdout.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use grapevine_base::shutdown::Tasks;
use grapevine_p2p::peer::conn::Traffic;
use grapevine_p2p::peer::interner::Interner;
use grapevine_p2p::peer::log::PeerLoggers;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;
use tokio::time::Instant;

use crate::args::{BenchChild, System};
use crate::arrivals::{Arrivals, Progress};
use crate::control::{ChildRequest, ChildResponse, Publication, Status, WriteCounters};
use crate::gossip_node::{self, Shared};
use crate::{BenchError, baseline_tree};

/// Delays shorter than this are skipped when pacing updates.
const MIN_SLEEP: Duration = Duration::from_micros(800);
/// A publisher waiting for the slowest node gives up after this long without progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug)]
enum Node {
    Tree(baseline_tree::Node),
    Overlay(Box<gossip_node::Node>),
}

#[derive(Debug)]
struct Child {
    args: BenchChild,
    nodes: Vec<Node>,
    arrivals: Vec<Arc<Arrivals>>,
    progress: Arc<Progress>,
    traffic: Arc<Traffic>,
}

/// Serves requests until the parent closes stdin.
///
/// # Errors
/// Fails if a node cannot start or communication with the parent fails.
pub async fn run(args: BenchChild) -> Result<(), BenchError> {
    let tasks = Tasks::default();
    let (mut child, addrs) = Child::start(args, &tasks).await?;
    let mut out = tokio::io::stdout();
    let mut response = ChildResponse::Listening(addrs);
    let mut requests = BufReader::new(tokio::io::stdin()).lines();
    loop {
        let mut line = serde_json::to_vec(&response)?;
        line.push(b'\n');
        match out.write_all(&line).await.and(out.flush().await) {
            // The parent was interrupted.
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => break,
            result => result?,
        }
        let Some(request) = requests.next_line().await? else { break };
        response = match child.handle(serde_json::from_str(&request)?).await {
            Ok(response) => response,
            Err(error) => ChildResponse::Failed(format!("{:#}", anyhow::Error::from(error))),
        };
    }
    tasks.cancel();
    Ok(())
}

impl Child {
    async fn start(args: BenchChild, tasks: &Tasks) -> Result<(Self, Vec<SocketAddr>), BenchError> {
        let progress = Arc::new(Progress::open(&args.progress, args.nodes)?);
        let traffic = Arc::new(Traffic::default());
        let interner = args.has_several().then(Interner::default);
        let shared = Shared { traffic: traffic.clone(), interner, logs: PeerLoggers::default() };
        let (mut nodes, mut arrivals, mut addrs) = (Vec::new(), Vec::new(), Vec::new());
        let mut ports = args.ports.iter().copied();
        for node in args.from..args.to {
            let listener = listen(ports.next()).await?;
            addrs.push(listener.local_addr()?);
            let node_arrivals = Arc::new(Arrivals::new(node, args.updates, progress.clone()));
            arrivals.push(node_arrivals.clone());
            nodes.push(match args.system {
                System::Tree => Node::Tree(baseline_tree::Node::start(listener, node_arrivals, traffic.clone(), tasks)),
                System::Grapevine => {
                    let catalogue = gossip_node::preloaded(args.files, args.payload)?;
                    Node::Overlay(Box::new(gossip_node::Node::new(
                        listener,
                        catalogue,
                        node_arrivals,
                        shared.clone(),
                        tasks,
                    )))
                }
            });
        }
        Ok((Self { args, nodes, arrivals, progress, traffic }, addrs))
    }

    async fn handle(&mut self, request: ChildRequest) -> Result<ChildResponse, BenchError> {
        Ok(match request {
            ChildRequest::Join { node, contact } => {
                match self.node(node)? {
                    Node::Tree(tree) => {
                        if let Some(parent) = contact {
                            tree.join(parent).await?;
                        }
                    }
                    Node::Overlay(peer) => peer.join(contact).await?,
                }
                ChildResponse::Joined
            }
            ChildRequest::Status => ChildResponse::Status(self.status().await),
            ChildRequest::Publish(publication) => ChildResponse::Published(self.publish(publication).await?),
            ChildRequest::Times { first, count } => {
                ChildResponse::Times(self.arrivals.iter().map(|arrivals| arrivals.times(first, count)).collect())
            }
            ChildRequest::Behind { updates } => {
                ChildResponse::Behind(self.arrivals.iter().map(|arrivals| arrivals.stale_files(updates)).sum())
            }
            ChildRequest::Traffic => ChildResponse::Traffic(WriteCounters {
                writes: self.traffic.writes.load(Ordering::Relaxed),
                bytes: self.traffic.bytes.load(Ordering::Relaxed),
                control: self.traffic.control.load(Ordering::Relaxed),
            }),
        })
    }

    fn node(&mut self, node: usize) -> Result<&mut Node, BenchError> {
        let slot = node.checked_sub(self.args.from).and_then(|slot| self.nodes.get_mut(slot));
        slot.ok_or(BenchError::NoSuchNode(node))
    }

    async fn status(&self) -> Status {
        let mut status = Status::empty();
        for node in &self.nodes {
            status = status.merge(match node {
                Node::Tree(tree) => Status { neighbours: tree.neighbours().await, ..Status::empty() },
                Node::Overlay(peer) => peer.status(),
            });
        }
        status
    }

    /// Publishes a stream of updates. Returns the number published, which falls short if delivery stalls.
    async fn publish(&mut self, publication: Publication) -> Result<usize, BenchError> {
        let Publication { node, first, stream, alive } = publication;
        let window = Window { size: stream.window, alive };
        let before = self.progress.read()?;
        let begin = Instant::now();
        let payload = self.args.payload;
        for slot in 0..stream.count {
            let done = u64::try_from(slot).unwrap_or(u64::MAX);
            if !window.wait_for_capacity(done, &self.progress, &before).await? {
                return Ok(slot);
            }
            let due = begin + Duration::from_micros(stream.gap_us.saturating_mul(done));
            if due > Instant::now() + MIN_SLEEP {
                tokio::time::sleep_until(due).await;
            }
            match self.node(node)? {
                Node::Tree(tree) => tree.publish(first + slot, payload).await,
                Node::Overlay(peer) => peer.publish(stream.files, first, slot, payload).await?,
            }
        }
        Ok(stream.count)
    }
}

/// Binds `port` on loopback, falling back to an ephemeral port.
async fn listen(port: Option<u16>) -> io::Result<TcpListener> {
    match TcpListener::bind((Ipv4Addr::LOCALHOST, port.unwrap_or(0))).await {
        Err(_taken) if port.is_some() => TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await,
        listening => listening,
    }
}

/// Limits the number of updates in flight.
struct Window {
    /// Maximum updates in flight; 0 means unlimited.
    size: u64,
    alive: Vec<usize>,
}

impl Window {
    /// Waits until the window admits another update. Returns `false` if delivery stalls.
    async fn wait_for_capacity(&self, done: u64, progress: &Progress, before: &[u64]) -> Result<bool, BenchError> {
        let mut last_progress = (0, Instant::now());
        if self.size == 0 {
            return Ok(true);
        }
        loop {
            let now = progress.read()?;
            let delivered = |node: &usize| Some(now.get(*node)?.saturating_sub(*before.get(*node)?));
            let slowest = self.alive.iter().filter_map(delivered).min().unwrap_or(u64::MAX);
            if done < slowest.saturating_add(self.size) {
                return Ok(true);
            }
            if slowest > last_progress.0 {
                last_progress = (slowest, Instant::now());
            } else if last_progress.1.elapsed() > STALL_TIMEOUT {
                return Ok(false);
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
}

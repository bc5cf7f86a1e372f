//! The benchmark baseline: a static broadcast tree over plain TCP.
//!
//! Nodes forward frames unchanged, without membership, deduplication or repair. This approximates the best performance
//! that any gossip protocol can reach on the machine.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use grapevine_base::shutdown::Tasks;
use grapevine_p2p::peer::conn::Traffic;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Mutex;

use crate::arrivals::Arrivals;

/// Number of children per node.
pub(crate) const FAN_OUT: usize = 4;
/// Size of a frame header, which holds the frame length and the update index.
const HEADER_BYTES: usize = 12;
const READ_BUFFER_BYTES: usize = 64 * 1024;

type Links = Arc<Mutex<BTreeMap<SocketAddr, Arc<Mutex<OwnedWriteHalf>>>>>;

#[derive(Debug, Clone)]
pub(crate) struct Node {
    links: Links,
    arrivals: Arc<Arrivals>,
    traffic: Arc<Traffic>,
    tasks: Tasks,
}

impl Node {
    /// Starts a node that accepts its children on `listener`.
    pub(crate) fn start(listener: TcpListener, arrivals: Arc<Arrivals>, traffic: Arc<Traffic>, tasks: &Tasks) -> Self {
        let node = Self { links: Links::default(), arrivals, traffic, tasks: tasks.clone() };
        let accepting = node.clone();
        tasks.spawn(async move {
            while let Ok((stream, remote)) = listener.accept().await {
                accepting.attach(stream, remote).await;
            }
        });
        node
    }

    pub(crate) async fn join(&self, parent: SocketAddr) -> io::Result<()> {
        let stream = TcpStream::connect(parent).await?;
        self.attach(stream, parent).await;
        Ok(())
    }

    pub(crate) async fn neighbours(&self) -> usize {
        self.links.lock().await.len()
    }

    /// Broadcasts an update of `payload` bytes.
    pub(crate) async fn publish(&self, update: usize, payload: usize) {
        self.arrivals.delivered(update);
        let mut frame = vec![0xa5; HEADER_BYTES + payload];
        let length = u32::try_from(frame.len() - 4).unwrap_or(u32::MAX).to_le_bytes();
        let number = u64::try_from(update).unwrap_or(u64::MAX).to_le_bytes();
        for (byte, value) in frame.iter_mut().zip(length.into_iter().chain(number)) {
            *byte = value;
        }
        self.write(&frame, None).await;
    }

    async fn attach(&self, stream: TcpStream, remote: SocketAddr) {
        drop(stream.set_nodelay(true));
        let (input, output) = stream.into_split();
        self.links.lock().await.insert(remote, Arc::new(Mutex::new(output)));
        let node = self.clone();
        self.tasks.spawn(async move { node.read(input, remote).await });
    }

    async fn read(self, mut input: OwnedReadHalf, from: SocketAddr) -> io::Result<()> {
        let (mut chunk, mut buffer) = (vec![0; READ_BUFFER_BYTES], Vec::new());
        loop {
            let count = input.read(&mut chunk).await?;
            if count == 0 {
                return Ok(());
            }
            buffer.extend_from_slice(chunk.get(..count).unwrap_or_default());
            let consumed = self.record_frames(&buffer);
            if consumed > 0 {
                self.write(buffer.get(..consumed).unwrap_or_default(), Some(from)).await;
                buffer.drain(..consumed);
            }
        }
    }

    /// Records a delivery for each complete frame in `buffer`. Returns the number of bytes consumed.
    fn record_frames(&self, buffer: &[u8]) -> usize {
        let mut rest = buffer;
        while let Some((update, frame)) = first_frame(rest) {
            self.arrivals.delivered(update);
            rest = rest.get(frame..).unwrap_or_default();
        }
        buffer.len() - rest.len()
    }

    async fn write(&self, bytes: &[u8], except: Option<SocketAddr>) {
        let outputs: Vec<_> =
            self.links.lock().await.iter().filter(|(to, _)| Some(**to) != except).map(|(_, out)| out.clone()).collect();
        for output in outputs {
            // The tree has no repair, so write errors are ignored.
            drop(output.lock().await.write_all(bytes).await);
            self.traffic.wrote(bytes.len());
        }
    }
}

/// Returns the update index and size of the first frame, if it is complete.
fn first_frame(buffer: &[u8]) -> Option<(usize, usize)> {
    let (length, rest) = buffer.split_first_chunk::<4>()?;
    let length = usize::try_from(u32::from_le_bytes(*length)).ok()?;
    let (update, _) = rest.get(..length)?.split_first_chunk::<8>()?;
    Some((usize::try_from(u64::from_le_bytes(*update)).ok()?, 4 + length))
}

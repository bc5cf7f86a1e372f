//! Per-link output buffers. Messages are encoded once and flushed at the end of each actor loop iteration.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use shared::gossip::io::{Input, LinkId};
use shared::wire::frame::{self, FrameError};
use shared::wire::json_lines::{self, Line, LineError};
use shared::wire::peer::{Payload, PeerMessage};

use crate::peer::conn::{Backlog, Conn, Traffic};

/// Buffer size at which a link is flushed immediately.
const FLUSH_THRESHOLD_BYTES: usize = 64 * 1024;
/// Capacity retained after a small write. Small because most links are idle.
const RETAINED_BYTES: usize = 512;

#[derive(Debug)]
pub(crate) struct SendBuffers {
    open: BTreeMap<LinkId, SendBuffer>,
    /// Links with unflushed data.
    dirty: BTreeSet<LinkId>,
    /// Links to which the most recent update was pushed.
    pushed: Vec<LinkId>,
    traffic: Arc<Traffic>,
}

#[derive(Debug)]
struct SendBuffer {
    conn: Conn,
    bytes: Vec<u8>,
}

impl SendBuffers {
    pub(crate) fn new(traffic: Arc<Traffic>) -> Self {
        Self { open: BTreeMap::new(), dirty: BTreeSet::new(), pushed: Vec::new(), traffic }
    }

    pub(crate) fn open(&mut self, link: LinkId, conn: Conn) {
        self.open.insert(link, SendBuffer { conn, bytes: Vec::new() });
    }

    /// Removes a link. Its connection closes once already flushed data has been sent.
    pub(crate) fn close(&mut self, link: LinkId) {
        self.open.remove(&link);
    }

    pub(crate) fn all(&self) -> Vec<LinkId> {
        self.open.keys().copied().collect()
    }

    pub(crate) fn clear(&mut self) {
        self.open.clear();
    }

    /// Whether every link that carried the last update is backlogged, so publishers should wait. Other links (clients,
    /// and peers outside the broadcast tree) are idle regardless of load.
    pub(crate) fn are_busy(&self) -> bool {
        let mut pushed = self.pushed.iter().filter_map(|link| self.open.get(link)).peekable();
        pushed.peek().is_some() && pushed.all(|buffer| buffer.conn.is_busy())
    }

    /// Buffers a message for several links. Returns any resulting congestion or link-down inputs for the node.
    ///
    /// # Errors
    /// Fails if the message cannot be encoded.
    pub(crate) fn append(&mut self, to: &[LinkId], message: &PeerMessage) -> Result<Vec<Input>, FrameError> {
        let frame = frame::encode(message)?;
        if matches!(message, PeerMessage::Broadcast { payload: Payload::Update(_) | Payload::Signed(_), .. }) {
            self.pushed.clear();
            self.pushed.extend_from_slice(to);
        } else {
            self.traffic.control.fetch_add(u64::try_from(to.len()).unwrap_or(0), Ordering::Relaxed);
        }
        Ok(self.append_bytes(to, &frame))
    }

    /// Like [`Self::append`], for the legacy JSON-lines protocol.
    ///
    /// # Errors
    /// Fails without buffering anything if a line cannot be encoded.
    pub(crate) fn append_lines(&mut self, to: &[LinkId], lines: &[Line]) -> Result<Vec<Input>, LineError> {
        let encoded: Vec<Vec<u8>> = lines.iter().map(json_lines::encode).collect::<Result<_, _>>()?;
        Ok(self.append_bytes(to, &encoded.concat()))
    }

    fn append_bytes(&mut self, to: &[LinkId], bytes: &[u8]) -> Vec<Input> {
        let mut inputs = Vec::new();
        for link in to {
            let Some(buffer) = self.open.get_mut(link) else { continue };
            buffer.bytes.extend_from_slice(bytes);
            self.dirty.insert(*link);
            if buffer.bytes.len() >= FLUSH_THRESHOLD_BYTES {
                inputs.extend(self.write(*link));
            }
        }
        inputs
    }

    /// Flushes one link. Returns an input for the node if the link became congested or overflowed.
    pub(crate) fn write(&mut self, link: LinkId) -> Option<Input> {
        if !self.dirty.remove(&link) {
            return None;
        }
        let buffer = self.open.get_mut(&link)?;
        let backlog = buffer.conn.send(&buffer.bytes);
        // A busy link keeps its capacity until its next small write, at the latest a ping.
        buffer.bytes.shrink_to(RETAINED_BYTES.max(4 * buffer.bytes.len()));
        buffer.bytes.clear();
        match backlog {
            Backlog::Low => None,
            Backlog::Congested => Some(Input::Congested { link }),
            Backlog::Full => {
                buffer.conn.cut();
                self.open.remove(&link);
                Some(Input::LinkDown { link, reason: "too slow".to_owned() })
            }
        }
    }

    /// Flushes all links, stopping early when one produces an input for the node.
    pub(crate) fn write_all(&mut self) -> Option<Input> {
        while let Some(link) = self.dirty.first().copied() {
            if let Some(input) = self.write(link) {
                return Some(input);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use grapevine_base::shutdown::Tasks;
    use grapevine_net::connection::Connection;
    use grapevine_net::connection::codec::Codec;
    use grapevine_net::dial::Resolver;
    use grapevine_net::pki::credentials::Credentials;
    use shared::hybrid_clock::Stamp;
    use shared::ids::{PeerId, Version};
    use shared::wire::broadcast::{MessageId, Source};
    use shared::wire::peer::{Fingerprint, Partner};
    use shared::wire::update::{FileUpdate, MAX_NAME_BYTES};
    use tokio::net::TcpListener;
    use tokio::sync::mpsc;

    use super::*;
    use crate::fault_injection::InjectedFaults;
    use crate::peer::conn::ConnContext;

    /// More messages than are needed to make a link busy.
    const MANY: usize = 10_000;

    fn update() -> PeerMessage {
        let update = FileUpdate::injected("f".parse().unwrap(), Version(1), Stamp(0), PeerId([1; 32]));
        let update = FileUpdate { name: "x".repeat(MAX_NAME_BYTES), ..update };
        let id = MessageId { source: Source(1), seq: 1 };
        PeerMessage::Broadcast { id, hops: 0, payload: Payload::Update(update.into()) }
    }

    #[tokio::test]
    async fn backpressure_considers_only_links_that_carry_updates() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let (events, _inbox) = mpsc::channel(1);
        let (open, _drained) = mpsc::channel(1);
        let context = ConnContext {
            me: Credentials::of_nobody(PeerId([1; 32])),
            faults: InjectedFaults::default(),
            events,
            open,
            tasks: Tasks::default(),
            traffic: Arc::default(),
            original: true,
            pool: None,
            transfer: None,
        };
        let mut buffers = SendBuffers::new(Arc::default());
        let [pushed, idle, other] = [1, 2, 3].map(LinkId);
        let mut far_ends = Vec::new();
        for link in [pushed, idle, other] {
            let connection = Connection::dial(&addr.into(), &Resolver::System, &context.me).await.unwrap();
            buffers.open(link, Conn::open(link, connection, Codec::Unknown { original: true }, &context));
            far_ends.push(listener.accept().await.unwrap());
        }
        assert!(!buffers.are_busy(), "nothing was pushed");

        // The remote end does not read, and the drain task cannot run before the next await.
        let mut sent = 0;
        while !buffers.are_busy() {
            sent += 1;
            assert!(sent < MANY, "never busy");
            buffers.append(&[pushed], &update()).unwrap();
            assert!(buffers.write_all().is_none());
        }
        let ping = PeerMessage::Ping { nonce: 1, catalogue: Fingerprint::default(), partner: Partner::You };
        buffers.append(&[idle], &ping).unwrap();
        assert!(buffers.are_busy(), "a ping is not an update");
        buffers.append(&[pushed, other], &update()).unwrap();
        assert!(!buffers.are_busy(), "the other link has capacity");
        buffers.close(other);
        assert!(buffers.are_busy());
        buffers.close(pushed);
        assert!(!buffers.are_busy(), "all pushed links are closed");
    }
}

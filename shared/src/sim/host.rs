//! A simulated host: its node, its disk, its address.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::gossip::catalogue::Catalogue;
use crate::gossip::io::{JournalSeq, LinkId};
use crate::gossip::node::Node;
use crate::ids::{FileId, PeerId, Version};
use crate::time::Instant;
use crate::wire::update::FileUpdate;

/// One incarnation of a host. Events addressed to an earlier incarnation are dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct HostIncarnation {
    pub host: usize,
    /// How many times the simulated host had been started when this incarnation began.
    pub start: u32,
}

#[derive(Debug, Default)]
pub struct Host {
    /// The running node; `None` while the host is down.
    pub node: Option<Box<Node>>,
    pub starts: u32,
    /// Links that this host has not closed.
    pub links: BTreeSet<LinkId>,
    /// The committed catalogue, which survives a crash.
    pub disk: Catalogue,
    /// Updates waiting to be committed to disk.
    pub uncommitted: Vec<(JournalSeq, Arc<FileUpdate>)>,
    /// Last applied version of each file, used to detect rollbacks.
    pub applied: BTreeMap<FileId, Version>,
    /// The host's side of a network partition. Packets travel only between hosts on the same side.
    pub side: u8,
    /// Whether the host is suspended, as if by SIGSTOP. Its incoming events are queued.
    pub paused: bool,
    /// Extra latency on all traffic to and from this host.
    pub slow: Duration,
    pub wake_at: Option<Instant>,
}

/// Returns a host's listen address: 10.0.0.0 plus its index.
pub fn addr(host: usize) -> SocketAddr {
    let number = 0x0a00_0000 + u32::try_from(host).unwrap_or(u32::MAX >> 1);
    SocketAddr::from((number.to_be_bytes(), 9001))
}

/// Returns the host index for an address. The index is out of range if no host has that address.
pub fn host_at(addr: SocketAddr) -> usize {
    match addr {
        SocketAddr::V4(v4) => usize::try_from(v4.ip().to_bits().wrapping_sub(0x0a00_0000)).unwrap_or(usize::MAX),
        SocketAddr::V6(_) => usize::MAX,
    }
}

/// Returns the ID of a scenario's numbered file. Never `None` in practice.
pub fn file_id(number: u32) -> Option<FileId> {
    format!("file-{number}").parse().ok()
}

/// Derives a host's peer ID by hashing, so IDs are distributed like real ones.
pub fn peer_id(host: usize) -> PeerId {
    PeerId(*blake3::hash(&u64::try_from(host).unwrap_or(u64::MAX).to_be_bytes()).as_bytes())
}

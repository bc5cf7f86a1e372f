//! Keeps fleets apart that have no cluster to tell them apart.
//!
//! Peers redial lost addresses to heal partitions. If a dead machine's address goes to a machine of another fleet, that would merge
//! the two overlays. So each `Hello` lists the servers that its sender knows, and two peers need one in common, unless an operator
//! has asked for their link. This prevents accidents, and authenticates nothing.

use std::collections::BTreeSet;

use crate::gossip::census::short_id;
use crate::ids::PeerId;
use crate::wire::peer::{Feature, Hello};
use crate::wire::update::FileUpdate;

/// Begins the name of a feature, which continues with a server's short ID in hexadecimal.
const SERVER_PREFIX: &str = "server:";
/// Feature name: the sender runs in a server's process.
const HOSTED: &str = "hosted";
/// Feature name: the sender has dialled one of its configured seeds.
const SEED: &str = "seed";
/// Most servers in a `Hello`. A peer that knows more lists none, because a part of them could look like another fleet.
const MAX_LISTED: usize = 8;
const MAX_KNOWN: usize = 1024;

/// The servers of a node's fleet. Nothing is stored: after a restart, the origins in the catalogue supply them.
#[derive(Debug)]
pub(super) struct Affiliation {
    servers: BTreeSet<u64>,
    is_hosted: bool,
}

/// How a link came about, as this node sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Introduction {
    /// This node has dialled one of its seeds.
    Seed,
    /// The other peer has dialled, and this node has seeds of its own.
    Unsolicited,
    Other,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum Separation {
    #[error("the peers belong to different fleets: they know no server in common")]
    OtherFleet,
    /// A new machine must not fall to whichever fleet dials its address first.
    #[error("the dialled peer is new, and joins only through its own --peer")]
    Undecided,
}

/// Returns the short IDs of the servers that the sender of `hello` knows.
pub fn listed_servers(hello: &Hello) -> BTreeSet<u64> {
    let parse = |feature: &Feature| u64::from_str_radix(feature.name.strip_prefix(SERVER_PREFIX)?, 16).ok();
    hello.features.iter().filter_map(parse).collect()
}

/// Returns the short ID of the server that has made `update`. One that was injected at a peer, or comes from a legacy
/// program, lacks an owner or an origin.
pub fn server_of(update: &FileUpdate) -> Option<u64> {
    (update.owner.is_some() && update.origin != PeerId([0; 32])).then(|| short_id(update.origin))
}

impl Affiliation {
    /// `host` is the server in whose process the node runs.
    pub(super) fn new(host: Option<PeerId>) -> Self {
        Self { servers: host.into_iter().map(short_id).collect(), is_hosted: host.is_some() }
    }

    pub(super) fn note_server(&mut self, server: PeerId) {
        self.insert(short_id(server));
    }

    pub(super) fn note_update(&mut self, update: &FileUpdate) {
        if let Some(server) = server_of(update) {
            self.insert(server);
        }
    }

    fn insert(&mut self, server: u64) {
        if self.servers.len() < MAX_KNOWN {
            self.servers.insert(server);
        }
    }

    pub(super) fn features(&self, introduction: Introduction) -> Vec<Feature> {
        let mut names = Vec::new();
        if self.servers.len() <= MAX_LISTED {
            names.extend(self.servers.iter().map(|server| format!("{SERVER_PREFIX}{server:016x}")));
        }
        names.extend(self.is_hosted.then(|| HOSTED.to_owned()));
        names.extend((introduction == Introduction::Seed).then(|| SEED.to_owned()));

        names.into_iter().map(|name| Feature { name, version: 1 }).collect()
    }

    /// Decides whether the sender of `hello` may become a neighbour. If so, its servers are this node's too.
    pub(super) fn admit(&mut self, hello: &Hello, introduction: Introduction) -> Result<(), Separation> {
        let theirs = listed_servers(hello);
        if theirs.is_empty() {
            return Ok(());
        }

        let is_to_seed = introduction == Introduction::Seed || hello.offers(SEED).is_some();
        // A seed's address can be reused too, so two machines alone never join their fleets.
        let is_intended = is_to_seed && (self.is_hosted || hello.offers(HOSTED).is_some());
        if self.servers.is_empty() {
            if introduction == Introduction::Unsolicited && !is_to_seed {
                return Err(Separation::Undecided);
            }
        } else if self.servers.is_disjoint(&theirs) && !is_intended {
            return Err(Separation::OtherFleet);
        }

        for server in theirs {
            self.insert(server);
        }
        Ok(())
    }
}

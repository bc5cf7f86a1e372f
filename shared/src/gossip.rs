//! The gossip protocol as a sans-I/O state machine: the driver supplies connections, time and a random seed.
//!
//! Each peer keeps links (TCP connections) to a few neighbours. A [`node`] combines these components:
//!
//! - [`handshake`] identifies the remote end of a new link.
//! - [`membership`] maintains the active and passive views (`HyParView`).
//! - [`plumtree`] pushes broadcasts along a spanning tree and announces them on the other links (Plumtree).
//! - [`updates`] validates file updates and applies them to the catalogue.
//! - [`anti_entropy`] recovers missed updates by range-based set reconciliation.
//! - [`liveness`] detects failed neighbours (after SWIM and Lifeguard).
//! - [`census`] replicates a directory of all peers.
//!
//! ```text
//!   a                                              b
//!   │ ── Hello {id, address, Join} ──────────────▶ │   cluster or major version mismatch: Goodbye
//!   │ ◀─────────────── Hello {id, address} ─────── │
//!   │ ◀─────────────── Welcome {others} ────────── │   now neighbours; or Goodbye {full, others}
//!   │                   ForwardJoin {a, ttl} ────▶ │   b starts random walks; the last peer of each dials a
//!   │ ── Reconcile [catalogue fingerprint] ──────▶ │   no response if the fingerprints match
//!   │ ◀──────── Reconcile [16 fingerprints] ────── │   differing ranges are split, down to item sets
//!   │ ── Request [range, keys] ──────────────────▶ │
//!   │ ◀─────────────── State {256 files, rest} ─── │   repeated for each page
//!   │ ── Broadcast {source, seq, payload} ───────▶ │   on eager links; IHave on lazy links; Prune on duplicates
//!   │ ◀─────────────── Graft [missing ranges] ──── │
//!   │ ── Ping / Pong {fingerprint} ──────────────▶ │   when the link is idle
//!   │ ── Goodbye {reason} ───────────────────────▶ │
//!
//!   bridge ── Submit {n, update} ──▶ entry peer ── Accepted {n} ──▶ bridge      once the update is on disk
//! ```
//!
//! Legacy peers use a JSON-lines protocol instead: see [`legacy_peers`].
//!
//! A driver feeds [`io::Input`]s to a [`node::Node`], drains its [`io::Output`]s after each one, and wakes the node at
//! `next_wake`. There are two drivers: the server's peer actor and the simulator in [`crate::sim`].

mod address_scope;
pub mod affiliation;
mod anti_entropy;
pub mod broadcast_cache;
pub mod catalogue;
pub mod census;
pub mod close_reason;
pub mod config;
mod deadlines;
pub mod event_mapping;
mod failure_detector;
pub mod fingerprint_tree;
mod graft_timers;
pub mod handshake;
pub mod io;
pub mod latency;
mod legacy_peers;
pub mod links;
pub mod liveness;
pub mod membership;
pub mod node;
pub mod plumtree;
pub mod reconcile;
mod reconcile_schedule;
mod record_claim;
mod root_election;
pub mod runtime;
mod sequence_tracker;
pub mod signatures;
pub mod stats;
mod tree_link;
pub mod trust;
pub mod updates;

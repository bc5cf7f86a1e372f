//! The names of release 0.1.0, by the module that re-exports them.

pub(crate) mod content {
    pub use crate::content::{bitset as bits, chunker as cut, delta as leaves, manifest_builder as builder};
}

pub(crate) mod content_bitset {
    pub use crate::content::bitset::{BitSet as Bits, next_set_wrapping as next_around, word_masks as words_of};
}

pub(crate) mod content_chunker {
    pub use crate::content::chunker::{ChunkSpan as Cut, Chunker as Cutter};
}

pub(crate) mod content_io {
    pub use crate::content::io::{FetchFailure as Failure, NoSourceReason as Lack, SourceFault as Fault};
}

pub(crate) mod content_manifest {
    pub use crate::content::manifest::ChunkLocation as Place;
}

pub(crate) mod content_manifest_builder {
    pub use crate::content::manifest_builder::BuiltManifest as Made;
}

pub(crate) mod gossip {
    pub use crate::gossip::{
        address_scope as whereabouts, broadcast_cache as recent, close_reason as reason, event_mapping as story,
        fingerprint_tree as ledger, latency as estimate, legacy_peers as originals, plumtree as tree,
        reconcile_schedule as comparison, root_election as root, sequence_tracker as streams, tree_link as branch,
    };
}

pub(crate) mod gossip_address_scope {
    pub use crate::gossip::address_scope::{resolve_advertised as meant, rewrite_loopback as as_others_are_told};
}

pub(crate) mod gossip_anti_entropy {
    pub use crate::gossip::anti_entropy::{on_request as wanted, reconcile_census as compare_records_with};
}

pub(crate) mod gossip_anti_entropy_fetch {
    pub use crate::gossip::anti_entropy::fetch::FetchOutcome as Fetched;
}

pub(crate) mod gossip_broadcast_cache {
    pub use crate::gossip::broadcast_cache::BroadcastCache as Recent;
}

pub(crate) mod gossip_census {
    pub use crate::gossip::census::{CensusEntry as Known, short_id as short_name};
}

pub(crate) mod gossip_config {
    pub use crate::gossip::config::IntervalBounds as Pause;
}

pub(crate) mod gossip_event_mapping {
    pub use crate::gossip::event_mapping::{EventMapper as Story, restored_state as kept};
}

pub(crate) mod gossip_failure_detector {
    pub use crate::gossip::failure_detector::suspicion_timeout as suspicion;
}

pub(crate) mod gossip_fingerprint_tree {
    pub use crate::gossip::fingerprint_tree::{FULL_RANGE as EVERYTHING, FingerprintTree as Ledger};
}

pub(crate) mod gossip_graft_timers {
    pub use crate::gossip::graft_timers::GraftDeadline as Ask;
}

pub(crate) mod gossip_handshake {
    pub use crate::gossip::handshake::{
        HelloSender as Stranger, LinkChoice as Choice, RemotePeer as Guest, duplicate_identity as twins,
        find_duplicate_identity as twin_of,
    };
}

pub(crate) mod gossip_handshake_duplicate_identity {
    pub use crate::gossip::handshake::duplicate_identity::{
        SameId as Myself, classify as meet, is_from_younger_duplicate as is_of_younger,
    };
}

pub(crate) mod gossip_latency {
    pub use crate::gossip::latency::{DecayingMax as Lately, RttEstimator as Estimate};
}

pub(crate) mod gossip_legacy_peers {
    pub use crate::gossip::legacy_peers::{LegacyPeers as Originals, MAX_LEGACY_PEERS as MAX_ORIGINALS};
}

pub(crate) mod gossip_liveness {
    pub use crate::gossip::liveness::{
        LivenessReport as Findings, on_ping as ping, on_pong as pong, on_suspicion as accused,
    };
}

pub(crate) mod gossip_liveness_local_health {
    pub use crate::gossip::liveness::local_health::LAG_TOLERANCE as PUNCTUAL;
}

pub(crate) mod gossip_membership {
    pub use crate::gossip::membership::{dial_policy as contacts, seed_hosts as names, shuffle_walks as walks};
}

pub(crate) mod gossip_membership_active_view {
    pub use crate::gossip::membership::active_view::{
        Reachability as Overlay, admits as takes, select_eviction as whom_to_drop,
    };
}

pub(crate) mod gossip_membership_address_book {
    pub use crate::gossip::membership::address_book::AddressPool as Standing;
}

pub(crate) mod gossip_membership_dial_policy {
    pub use crate::gossip::membership::dial_policy::CloseKind as Ended;
}

pub(crate) mod gossip_membership_seed_hosts {
    pub use crate::gossip::membership::seed_hosts::SeedHosts as Names;
}

pub(crate) mod gossip_membership_shuffle_walks {
    pub use crate::gossip::membership::shuffle_walks::{ReturnPath as Way, ShuffleWalks as Walks};
}

pub(crate) mod gossip_reconcile_schedule {
    pub use crate::gossip::reconcile_schedule::ReconcileSchedule as Comparison;
}

pub(crate) mod gossip_root_election {
    pub use crate::gossip::root_election::RootElection as Root;
}

pub(crate) mod gossip_sequence_tracker {
    pub use crate::gossip::sequence_tracker::SequenceTracker as Streams;
}

pub(crate) mod gossip_tree_link {
    pub use crate::gossip::tree_link::{INITIAL_RTO as FIRST_WAIT, MAX_RTO as LONGEST_ANSWER};
}

pub(crate) mod gossip_updates {
    pub use crate::gossip::updates::{UpdateOutcome as Taken, clear_clock_skew as clocks_agree};
}

pub(crate) mod hybrid_clock {
    pub use crate::hybrid_clock::MAX_CLOCK_SKEW as MOST_AHEAD;
}

pub(crate) mod root {
    pub use crate::{format as words, hybrid_clock as stamp};
}

pub(crate) mod sim {
    pub use crate::sim::{event_log as story, invariants as check};
}

pub(crate) mod sim_event_log {
    pub use crate::sim::event_log::SimEvent as Told;
}

pub(crate) mod sim_host {
    pub use crate::sim::host::HostIncarnation as Life;
}

pub(crate) mod sim_network {
    pub use crate::sim::network::{Connection as Wire, Connections as Wires};
}

pub(crate) mod sim_report {
    pub use crate::sim::report::{Distribution as Spread, MetricsCollector as Tally};
}

pub(crate) mod sim_scenario {
    pub use crate::sim::scenario::ScenarioName as Name;
}

pub(crate) mod wire {
    pub use crate::released::ops;
    pub use crate::wire::{enrolment as joining, json_lines as lines, replica_view as copy_view};
}

pub(crate) mod wire_condition {
    pub use crate::wire::condition::ActiveCondition as Standing;
}

pub(crate) mod wire_enrolment {
    pub use crate::wire::enrolment::{EnrolmentResponse as Answer, JoinRequest as Application};
}

pub(crate) mod wire_event {
    pub use crate::wire::event::DisplayNames as Names;
}

pub(crate) mod wire_fault {
    pub use crate::wire::fault::LinkImpairment as Harm;
}

pub(crate) mod wire_overview {
    pub use crate::wire::overview::{DeliveryCounters as Ledger, PropagationTrace as Trail, RestoredFiles as Kept};
}

pub(crate) mod wire_stream {
    pub use crate::wire::stream::{HEARTBEAT_TIMEOUT as SILENCE, StreamPosition as Place};
}

//! The name, type, labels and description of every metric. The manual's reference table is generated from them.

use prometheus_client::metrics::MetricType;

/// A metric and its series.
#[derive(Debug)]
pub struct Family {
    pub name: &'static str,
    pub labels: &'static [&'static str],
    /// The commands whose processes export it.
    pub commands: &'static [&'static str],
    pub help: &'static str,
    kind: MetricType,
}

impl Family {
    pub fn kind(&self) -> MetricType {
        self.kind
    }

    pub(crate) fn is_counter(&self) -> bool {
        matches!(self.kind, MetricType::Counter)
    }
}

const ALL: &[&str] = &["serve", "peer", "bridge"];
const SERVERS: &[&str] = &["serve"];
const BRIDGES: &[&str] = &["serve", "bridge"];
const PEERS: &[&str] = &["serve", "peer"];
const STANDALONE_PEERS: &[&str] = &["peer"];

macro_rules! families {
    ($($constant:ident: $kind:ident $name:literal [$($label:literal),*] $commands:ident $help:literal;)*) => {
        $(pub(crate) static $constant: Family =
            Family { name: $name, labels: &[$($label),*], commands: $commands, help: $help, kind: MetricType::$kind };)*

        pub static FAMILIES: &[&Family] = &[$(&$constant),*];
    };
}

families! {
    BUILD_INFO: Gauge "grapevine_build_info" ["version", "command"] ALL
        "Always 1. The command is serve, peer or bridge.";
    READY: Gauge "grapevine_ready" [] ALL
        "1 if /ready succeeds, otherwise 0.";
    CONDITION_ACTIVE: Gauge "grapevine_condition_active" ["condition", "severity"] ALL
        "1 while the condition is active, otherwise 0.";
    CERTIFICATE_EXPIRY: Gauge "grapevine_certificate_expiry_timestamp_seconds" ["certificate"] ALL
        "Expiry time of the member or https certificate.";
    DISK_FREE: Gauge "grapevine_disk_free_bytes" ["directory"] ALL
        "Available space on the file system of the data or export directory, or of a deployment.";
    DISK_SIZE: Gauge "grapevine_disk_size_bytes" ["directory"] ALL
        "Size of the file system of the data or export directory, or of a deployment.";
    START_TIME: Gauge "process_start_time_seconds" [] ALL
        "Start time of the process.";
    CPU: Counter "process_cpu_seconds_total" [] ALL
        "User and system CPU time.";
    RESIDENT_MEMORY: Gauge "process_resident_memory_bytes" [] ALL
        "Resident memory.";
    OPEN_FDS: Gauge "process_open_fds" [] ALL
        "Open file descriptors.";
    MAX_FDS: Gauge "process_max_fds" [] ALL
        "Limit on open file descriptors.";
    COMPONENT_UP: Gauge "grapevine_component_up" ["component"] BRIDGES
        "1 if the store, broker or bridge is up, otherwise 0.";
    BRIDGE_FORWARDED: Counter "grapevine_bridge_forwarded_total" [] BRIDGES
        "Updates that the bridge of this process forwarded to a peer.";
    HTTP_REQUESTS: Counter "grapevine_http_requests_total" ["operation", "code"] SERVERS
        "API responses by status code. The operation is upload, download, write, read or probe.";
    UPLOAD_DURATION: Histogram "grapevine_upload_duration_seconds" [] SERVERS
        "Duration of successful uploads, from the request headers to the commit.";
    OUTBOX: Gauge "grapevine_outbox_messages" [] SERVERS
        "Updates waiting in the outbox.";
    OUTBOX_AGE: Gauge "grapevine_outbox_oldest_age_seconds" [] SERVERS
        "Age of the oldest update in the outbox, or 0.";
    QUEUE: Gauge "grapevine_queue_messages" [] SERVERS
        "Updates waiting in RabbitMQ for a bridge.";
    DEAD_LETTERS: Gauge "grapevine_dead_letters" [] SERVERS
        "Dead-lettered updates in the outbox and in RabbitMQ.";
    FILES: Gauge "grapevine_files" [] SERVERS
        "Files in the overlay, excluding deleted ones.";
    MACHINES: Gauge "grapevine_machines" ["state"] SERVERS
        "Machines in the roster that are online, offline or stopped.";
    SERVICES: Gauge "grapevine_services" ["state"] SERVERS
        "Declared services, by the state of their verdict.";
    DEPLOYED_NAMES: Gauge "grapevine_deployed_names" ["state"] SERVERS
        "Published names that a machine deploys, by the state of their verdict.";
    ROLLOUTS_INCOMPLETE: Gauge "grapevine_rollouts_incomplete" [] SERVERS
        "Files whose latest version an expected machine has not finished, even if it is offline or stopped.";
    ROLLOUTS_FAILED: Gauge "grapevine_rollouts_failed" [] SERVERS
        "Files whose latest version failed on an online machine.";
    ROLLOUT_AGE: Gauge "grapevine_rollout_oldest_incomplete_age_seconds" [] SERVERS
        "Age of the incomplete rollout that the server has known longest, or 0.";
    STAGED_ROLLOUTS: Gauge "grapevine_staged_rollouts" ["state"] SERVERS
        "Names whose latest staged rollout is running, paused or aborted.";
    STAGED_STALL: Gauge "grapevine_staged_rollout_stalled_seconds" [] SERVERS
        "Longest time beyond its soak for which a staged rollout has not advanced, unless paused by its policy or an operator.";
    ROLLOUT_DONE: Histogram "grapevine_rollout_done_seconds" [] SERVERS
        "Time from a commit on this server until one machine reports done, for machines that were online throughout.";
    REPORTS_REFUSED: Counter "grapevine_status_reports_refused_total" [] SERVERS
        "Malformed, oversized or impersonating status reports.";
    NEIGHBOURS: Gauge "grapevine_gossip_neighbours" [] PEERS
        "Links to neighbours.";
    UPDATES_APPLIED: Counter "grapevine_gossip_updates_applied_total" [] PEERS
        "Updates applied to the catalogue of a peer.";
    UPDATES_RECEIVED: Counter "grapevine_gossip_updates_received_total" ["result"] PEERS
        "Updates received from neighbours. The result is new or duplicate.";
    UPDATES_REJECTED: Counter "grapevine_gossip_updates_rejected_total" ["reason"] PEERS
        "Invalid or unsigned updates.";
    LINKS_CLOSED: Counter "grapevine_gossip_links_closed_total" ["reason"] PEERS
        "Links to neighbours that were closed.";
    DOWNLOADS: Counter "grapevine_transfer_downloads_total" ["result"] PEERS
        "Downloads that completed, stalled (and will be retried) or failed.";
    RECEIVED_BYTES: Counter "grapevine_transfer_received_bytes_total" [] PEERS
        "Bytes received on transfer connections, without TLS overhead.";
    SENT_BYTES: Counter "grapevine_transfer_sent_bytes_total" [] PEERS
        "Bytes sent on transfer connections, without TLS overhead.";
    CROSS_ZONE_BYTES: Counter "grapevine_transfer_cross_zone_bytes_total" ["direction"] PEERS
        "File content sent to or received from peers in other zones, after compression.";
    PATCH_SAVED_BYTES: Counter "grapevine_patch_saved_bytes_total" ["transfer"] PEERS
        "Uncompressed size of the content rebuilt from patches, minus the size of the patches, by upload or download.";
    SOURCES_DROPPED: Counter "grapevine_transfer_sources_dropped_total" [] PEERS
        "Peers dropped as download sources, for example after sending corrupt data.";
    PEER_FILES: Gauge "grapevine_peer_files" ["state"] STANDALONE_PEERS
        "Files on this machine that are in_progress or failed.";
    PEER_SERVERS: Gauge "grapevine_peer_servers" [] STANDALONE_PEERS
        "Servers that this machine reports to.";
}

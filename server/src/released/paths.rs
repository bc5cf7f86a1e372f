//! The crate's top-level paths of releases 0.1.0 and 0.2.0, mostly as aliases into the library crates.

pub use grapevine_api::public_url as front;
pub use grapevine_base::{clock as wall, deadline, events as hub, log_lines, rlimit as open_files, shutdown};
pub use grapevine_client::{republish, trace as way, watch};
pub use grapevine_lab::concurrency;
pub use grapevine_net::peer_client as client;
pub use grapevine_p2p::repair as mender;
pub use grapevine_pipeline::{bridge, outbox_depth as gauge, relay};

pub use super::cli;
pub use crate::{commands as app, logging as telemetry};

pub mod accounts {
    pub use grapevine_storage::accounts::{
        AccountRegistry as Register, AccountsError, FILE, SignedIn, add_user, change_role, create_token, load,
        remove_user, revoke_token,
    };
}
pub mod bench {
    pub use grapevine_bench::{BenchError, Comparison, Ratio, child, latency, run};
    pub mod busy {
        pub use grapevine_bench::cpu_load::BusyReport as Busy;
    }
    pub mod content {
        pub use grapevine_bench::content::{ContentReport as ContentFigures, DeltaTransfer as Update, SmallFiles, run};
    }
    pub mod flow {
        pub use grapevine_bench::steady_state::{Cost, FlowReport as Flow, IdleReport as Idle};
    }
    pub mod kill {
        pub use grapevine_bench::kill::KillReport as Kill;
    }
    pub mod rejoin {
        pub use grapevine_bench::rejoin::RejoinReport as Rejoin;
    }
    pub mod report {
        pub use grapevine_bench::report::GossipReport as Figures;
    }
    pub mod split {
        pub use grapevine_bench::partition::SplitReport as Split;
    }
    pub mod stop {
        pub use grapevine_bench::pause::StopReport as Stop;
    }
    pub mod versions {
        pub use grapevine_bench::versions::{Footprint, VersionsReport as Versions};
    }
}
pub mod broker {
    pub use grapevine_base::error_chain::explain;
    pub use grapevine_pipeline::broker::{
        Broker, BrokerError, Deliveries, Delivery, Message, Outcome, PREFETCH, Publisher,
        RECONNECT_BACKOFF as RECONNECT, REDELIVERY_LIMIT, WINDOW, embedded,
    };
    pub mod amqp {
        pub use grapevine_pipeline::broker::amqp::{
            Amqp, DEFAULT_QUEUE, LEGACY_UNROUTED as FORMER_UNROUTED, deliveries, inspector, publisher,
        };
    }
}
pub mod call {
    pub use grapevine_client::request::{RequestError as CallError, call};
}
pub mod cluster {
    pub use grapevine_net::pki::{
        Cluster, ClusterError, SUPERSEDED, admin, admission, authority, authority_key, backup, credentials,
        enrolment as joining, init as begin, join, leave, member_file, renewal, revocations, status, superseded_file,
    };
    pub mod certificates {
        pub use grapevine_net::pki::certificates::{LeafKind as Speaker, Member};
    }
    pub mod invitation {
        pub use grapevine_net::pki::invitation::EncodedInvitation as Word;
    }
    pub mod key {
        pub use grapevine_base::identity::{IDENTITY_FILE as FILE, Key, KeyError};
    }
    pub mod open_invitations {
        pub use grapevine_net::pki::open_invitations::MAX_USES as MOST_USES;
    }
    pub mod receipts {
        pub use grapevine_net::pki::receipts::{
            ReceiptError, ReceiptVerifier as Checker, VerifiedReceipt as Proof, encode as word, hash_of,
        };
    }
    pub mod roll {
        pub use grapevine_net::pki::member_registry::{MemberRecord as Known, MemberRegistry as Roll};
    }
    pub mod succession {
        pub use grapevine_net::pki::rotation::{Rotated, detect_rotation as look_for_newer, rotate};
    }
}
pub mod connection {
    pub use grapevine_net::connection::{
        Arrival, Connection, HELLO_TIMEOUT as HELLO_LIMIT, Input, Output, WRITE_TIMEOUT as WRITE_LIMIT, bulk, codec,
    };
}
pub mod contents {
    pub use grapevine_storage::blobs::{
        BlobStore as Contents, DAMAGED_DIR as DAMAGED, LOST_DIR as LOST, LostBlobs as Lost, TEMP_DIR as TEMPORARY,
        free_name, hashes_in, move_non_directory as clear_way, open_file,
    };
    pub mod error {
        pub use grapevine_storage::blobs::error::BlobError as ContentsError;
    }
    pub mod fault {
        pub use grapevine_storage::blobs::damage::{BlobFault as Fault, Inode};
    }
    pub mod incoming {
        pub use grapevine_storage::blobs::writer::{BlobWriter as Incoming, StagedBlob as Received};
    }
    pub mod manifests {
        pub use grapevine_storage::blobs::manifests::{
            MANIFESTS_DIR as MANIFESTS, create as make, is_cached as is_kept, load_cached as kept, read,
            rebuild as anew, remove as forget, save as keep,
        };
    }
    pub mod outgoing {
        pub use grapevine_storage::blobs::reader::{BlobRange as Wanted, BlobReader as Outgoing};
    }
    pub mod space {
        pub use grapevine_storage::blobs::disk_space::{DiskSpace as Space, RESERVE_FILE as BALLAST};
    }
}
pub mod db {
    pub use grapevine_storage::sqlite::{Db, DbError};
    pub mod access {
        pub use grapevine_storage::sqlite::connections::{
            has_wal as has_log, is_empty, open_read_only as open_to_read, quick_check, wal_path as log_of,
        };
    }
    pub mod anchor {
        pub use grapevine_storage::sqlite::inode_guard::InodeGuard as Anchor;
    }
    pub mod aside {
        pub use grapevine_base::paths::quarantine_path as free_name;
        pub use grapevine_storage::sqlite::quarantine::{is_usable, quarantine as set_aside};
    }
}
pub mod dial {
    pub use grapevine_net::dial::{
        HostPort, Lookup, Resolver, connect, network, wildcard_to_loopback as seen_from_here,
    };
}
pub mod export {
    pub use grapevine_deploy::export::{ExportConfig, ExportError, Exporter, STATE_FILE as STATE, check, start};
    pub mod program {
        pub use grapevine_deploy::hook::Hook as Program;
    }
}
pub mod fault_injection {
    pub use grapevine_p2p::fault_injection::{
        FaultInjection, InjectedFaults as Faults, InjectionError, LinkFaults as Way,
    };
}
pub mod follow {
    pub use grapevine_base::file_watch::watch_file as follow;
}
pub mod http {
    pub use grapevine_api::extract::path;
    pub use grapevine_api::headers::{disposition, forwarded, single_value as single};
    pub use grapevine_api::middleware::{audit, base_path as base, cache, origin_check as guard};
    pub use grapevine_api::routes::{
        accounts, download, events, faults, files, health, history, lab, peers, recover, replicas as holders,
        republish, shares, signin, stream,
    };
    pub use grapevine_api::{
        AppState, HttpConfig, MonitorState as Shown, conflicting_route as path_like, error, etag, limits,
        listener as door,
    };
    pub mod auth {
        pub use grapevine_api::middleware::auth::{Authenticator as Entrance, Caller};
    }
    pub mod conditions {
        pub use grapevine_api::headers::preconditions::{
            for_retried_write as of_repeated_change, for_write as of_change, if_range_matches as range_is_wanted,
            is_not_modified as is_known,
        };
    }
    pub mod idempotency {
        pub use grapevine_api::headers::idempotency::{
            HEADER, InFlightKeys as KeysAtWork, KeyGuard as KeyAtWork, REPLAYED_HEADER as REPEATED,
        };
    }
    pub mod json {
        pub use grapevine_api::extract::json::{EmptyBody as Nothing, JsonBody};
    }
    pub mod openapi {
        pub use grapevine_api::routes::openapi::{base_document as preface, finish, pages};
    }
    pub mod pace {
        pub use grapevine_api::min_rate::MinRate as Pace;
    }
    pub mod page {
        pub use grapevine_api::headers::pagination::{limit, order, paginate as cut, parameter};
    }
    pub mod range {
        pub use grapevine_api::headers::range::requested as wanted;
    }
    pub mod ui {

        pub fn pages<S: Clone + Send + Sync + 'static>() -> axum::Router<S> {
            grapevine_api::routes::ui::pages(crate::assets::DASHBOARD)
        }
    }
    pub mod upload {
        pub use grapevine_api::extract::multipart::{may_contain as may_have, receive};
        pub use grapevine_api::headers::content::refuse_encoded;
    }
    pub mod window {
        pub use grapevine_api::peer_ui::PeerUi as Window;

        pub fn router(window: Window, config: super::HttpConfig) -> axum::Router {
            grapevine_api::peer_ui::router(window, config, crate::assets::DASHBOARD)
        }
    }

    pub fn router(state: AppState) -> axum::Router {
        grapevine_api::router(state, crate::assets::DASHBOARD)
    }
}
pub mod lookout {
    pub use grapevine_pipeline::queue_monitor::{QueueMonitorConfig as LookoutConfig, QueueMonitorDeps as Parts, run};
}
pub mod outage {
    pub use grapevine_base::log_throttle::{FailureReport as News, LogThrottle as Outage};
}
pub mod peer {
    pub use grapevine_p2p::peer::{
        LEAVE_TIMEOUT as LEAVE_LIMIT, PeerConfig, PeerError, PeerHandle, actor, conn, known_files as known,
        send_buffers, spawn, start,
    };
    pub mod counts {
        pub use grapevine_p2p::peer::metrics::EventCounters as Counts;
    }
    pub mod door {
        pub use grapevine_p2p::peer::listener::{PeerAcceptor as Door, PendingConnection as Guest, bind};
    }
    pub mod log {
        pub use grapevine_p2p::peer::log::{PeerLogger as Log, PeerLoggers as Logs};
    }
    pub mod observer {
        pub use grapevine_p2p::peer::observer::{Observer, Observers, PeerEndpoint as Place};
    }
    pub mod pool {
        pub use grapevine_p2p::peer::interner::Interner as Pool;
    }
    pub mod state {
        pub use grapevine_p2p::peer::state::{Change, FILE, Identity, Journal, PersistedState as Kept, check, load};
    }
    pub mod teller {
        pub use grapevine_p2p::peer::event_publisher::{
            EventPublisher as Teller, OriginEventPublisher as OriginTeller,
        };
    }
}
pub mod private_file {
    pub use grapevine_base::private_file::{FileStamp as Mark, create_dir as make_folder, is_exposed, lock, write};
}
pub mod simulate {
    pub use grapevine_lab::simulate::{SimulateError, SimulateOptions as Order, run};
}
pub mod site {
    pub use grapevine_client::endpoint::{Endpoint as Site, InvalidEndpoint as NoSite, Token};
}
pub mod store {
    pub use grapevine_storage::store::{
        Created, LOCK_FILE as LOCK, NewContent, OutboxRow, Store, StoreConfig, error, known_queues as queues,
        maintenance as upkeep, outbox, precondition, schema,
    };
    pub mod faults {
        pub use grapevine_storage::store::bad_blobs::{BadBlob as Found, BadBlobs as Faults};
    }
    pub mod metadata {
        pub use grapevine_storage::store::metadata::{
            DEFAULT_MEDIA_TYPE as UNKNOWN_TYPE, FileRecord, ShareRecord, contents_after, files_with, is_used,
            pending_deletions as forgotten, tables,
        };
    }
    pub mod opening {
        pub use grapevine_storage::store::startup::{
            CATALOGUE_FILE as CATALOGUE, TABLES, predates_deletion as is_older,
        };
    }
}
pub mod swarm {
    pub use grapevine_p2p::supervisor::{
        LocalBlobConfig as Contents, Supervisor as Swarm, SupervisorConfig as SwarmConfig,
        SupervisorError as SwarmError,
    };
}
pub mod tally {
    pub use grapevine_net::rate_limit::RateLimiter as Tally;
}
pub mod tls {
    pub use grapevine_net::tls::{
        ServerCertificate as Presented, Stream, Trust, TrustError, handshake_error as refused, self_signed,
        strip_brackets as bare,
    };
}
pub mod transfer {
    pub use grapevine_p2p::transfer::{
        Follow, MAX_INBOUND_CONNECTIONS as MOST_GUESTS, Transfer, TransferConfig, TransferPolicy as Rules, decline,
        events as news, throttle,
    };
    pub mod depot {
        pub use grapevine_p2p::transfer::shared_blobs::SharedBlobs as Depot;
    }
    pub mod direct {
        pub use grapevine_p2p::transfer::blob_client::{
            BlobClient as Direct, BlobClientError as DirectError, ClientIdentity as Asking, client_identity as asking,
        };
    }
}

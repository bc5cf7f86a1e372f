//! Imports every public Rust path of release 0.1.0 in `server` and `shared`.
//! Removing one fails the build. Never edit this list.
#![expect(unused_imports, reason = "resolving the imports is the check")]

use server::accounts::{
    AccountsError as _, FILE as _, Register as _, SignedIn as _, add_user as _, change_role as _, create_token as _,
    load as _, remove_user as _, revoke_token as _,
};
use server::app::{BadInput as _, log_output as _, run as _};
use server::bench::busy::Busy as _;
use server::bench::child::run as _;
use server::bench::content::{ContentFigures as _, SmallFiles as _, Update as _, run as _};
use server::bench::flow::{Cost as _, Flow as _, Idle as _};
use server::bench::kill::Kill as _;
use server::bench::latency::Latency as _;
use server::bench::rejoin::Rejoin as _;
use server::bench::report::Figures as _;
use server::bench::split::Split as _;
use server::bench::stop::Stop as _;
use server::bench::versions::{Footprint as _, Versions as _};
use server::bench::{BenchError as _, Comparison as _, Ratio as _, run as _};
use server::bridge::{BridgeConfig as _, run as _};
use server::broker::amqp::deliveries::AmqpDeliveries as _;
use server::broker::amqp::inspector::{Depth as _, Depths as _, Inspector as _};
use server::broker::amqp::publisher::AmqpPublisher as _;
use server::broker::amqp::{Amqp as _, DEFAULT_QUEUE as _, FORMER_UNROUTED as _};
use server::broker::embedded::{CAPACITY as _, Embedded as _, EmbeddedDeliveries as _, EmbeddedPublisher as _};
use server::broker::{
    Broker as _, BrokerError as _, Deliveries as _, Delivery as _, Message as _, Outcome as _, PREFETCH as _,
    Publisher as _, RECONNECT as _, REDELIVERY_LIMIT as _, WINDOW as _, explain as _,
};
use server::call::{CallError as _, call as _};
use server::cli::accounts::{
    AddUser as _, ChangeUser as _, CreateToken as _, RemoveUser as _, RevokeToken as _, Token as _, User as _,
};
use server::cli::bench::{Bench as _, BenchChild as _, BenchContent as _, BenchGossip as _, Phase as _, System as _};
use server::cli::bridge::Bridge as _;
use server::cli::cluster::{
    Backup as _, Cluster as _, DATA_DIR as _, Directory as _, Init as _, Invite as _, Join as _, Members as _,
    Renew as _, Restore as _, Revoke as _, Status as _, Verify as _,
};
use server::cli::concurrency::Concurrency as _;
use server::cli::contents::{ContentFlags as _, Wanted as _};
use server::cli::fsck::Fsck as _;
use server::cli::limits::Limits as _;
use server::cli::peer::Peer as _;
use server::cli::republish::Republish as _;
use server::cli::serve::Serve as _;
use server::cli::simulate::Simulate as _;
use server::cli::watch::Watch as _;
use server::cli::way::Way as _;
use server::cli::{Authorities as _, Calling as _, Cli as _, Command as _, Overlay as _};
use server::client::{Link as _, LinkError as _};
use server::cluster::admin::{Revoked as _, invite as _, members as _, revoke as _};
use server::cluster::authority::{AdmissionError as _, Authority as _};
use server::cluster::backup::{BackupError as _, RecoveryKey as _, restore as _, save as _};
use server::cluster::certificates::{Member as _, Speaker as _};
use server::cluster::credentials::{Credentials as _, CredentialsError as _};
use server::cluster::invitation::Word as _;
use server::cluster::joining::{Applicant as _, JoinError as _};
use server::cluster::key::{FILE as _, Key as _, KeyError as _};
use server::cluster::open_invitations::MOST_USES as _;
use server::cluster::receipts::{Checker as _, Proof as _, ReceiptError as _, hash_of as _, word as _};
use server::cluster::renewal::{Renewed as _, is_needed as _, renew as _, renew_through as _};
use server::cluster::revocations::{RevocationError as _, Revocations as _};
use server::cluster::roll::{Known as _, Roll as _};
use server::cluster::succession::{Rotated as _, look_for_newer as _, rotate as _};
use server::cluster::{
    Cluster as _, ClusterError as _, SUPERSEDED as _, admission as _, authority_key as _, begin as _, join as _,
    leave as _, member_file as _, status as _, superseded_file as _,
};
use server::concurrency::{Lab as _, LabError as _, run_in_terminal as _};
use server::config::{ConfigError as _, Settings as _, read as _};
use server::connection::bulk::{Bulk as _, Detached as _};
use server::connection::codec::{Codec as _, Decoded as _};
use server::connection::{Arrival as _, Connection as _, HELLO_LIMIT as _, Input as _, Output as _, WRITE_LIMIT as _};
use server::contents::error::ContentsError as _;
use server::contents::fault::{Fault as _, Inode as _};
use server::contents::incoming::{Incoming as _, Received as _};
use server::contents::manifests::{
    MANIFESTS as _, anew as _, forget as _, is_kept as _, keep as _, kept as _, make as _, read as _,
};
use server::contents::outgoing::{Outgoing as _, Wanted as _};
use server::contents::space::{BALLAST as _, Space as _};
use server::contents::{
    Contents as _, DAMAGED as _, LOST as _, Lost as _, TEMPORARY as _, clear_way as _, free_name as _, hashes_in as _,
    open_file as _,
};
use server::db::access::{has_log as _, is_empty as _, log_of as _, open_to_read as _, quick_check as _};
use server::db::anchor::Anchor as _;
use server::db::aside::{free_name as _, is_usable as _, set_aside as _};
use server::db::{Db as _, DbError as _};
use server::deadline::at as _;
use server::dial::{HostPort as _, Lookup as _, Resolver as _, connect as _, network as _, seen_from_here as _};
use server::export::program::Program as _;
use server::export::{ExportConfig as _, ExportError as _, Exporter as _, STATE as _, check as _, start as _};
use server::fault_injection::{FaultInjection as _, Faults as _, InjectionError as _, Way as _};
use server::follow::follow as _;
use server::front::{AllowedHost as _, AllowedHostError as _, BasePath as _, BasePathError as _};
use server::fsck::{FsckError as _, is_data as _, run as _};
use server::gauge::run as _;
use server::http::accounts::{self as _};
use server::http::audit::FILE as _;
use server::http::auth::{Caller as _, Entrance as _};
use server::http::base::serve_under as _;
use server::http::cache::apply as _;
use server::http::conditions::{is_known as _, of_change as _, of_repeated_change as _, range_is_wanted as _};
use server::http::disposition::{FormField as _, attachment as _, safe_type as _};
use server::http::door::serve as _;
use server::http::download::VersionQuery as _;
use server::http::error::{ApiError as _, PROBLEM_JSON as _};
use server::http::etag::{Tag as _, Tags as _, of as _};
use server::http::events::EventsQuery as _;
use server::http::faults::{self as _};
use server::http::files::{ListQuery as _, UploadForm as _};
use server::http::forwarded::Proxies as _;
use server::http::guard::check as _;
use server::http::health::{self as _};
use server::http::history::HistoryQuery as _;
use server::http::holders::{self as _};
use server::http::idempotency::{HEADER as _, KeyAtWork as _, KeysAtWork as _, REPEATED as _};
use server::http::json::{JsonBody as _, Nothing as _};
use server::http::lab::{self as _};
use server::http::limits::Limits as _;
use server::http::openapi::{finish as _, pages as _, preface as _};
use server::http::pace::Pace as _;
use server::http::page::{cut as _, limit as _, order as _, parameter as _};
use server::http::path::Path as _;
use server::http::peers::RemoveQuery as _;
use server::http::range::wanted as _;
use server::http::recover::RecoverQuery as _;
use server::http::republish::RepublishQuery as _;
use server::http::shares::{self as _};
use server::http::signin::{self as _};
use server::http::single::single as _;
use server::http::stream::StreamQuery as _;
use server::http::ui::pages as _;
use server::http::upload::{may_have as _, receive as _, refuse_encoded as _};
use server::http::window::{Window as _, router as _};
use server::http::{AppState as _, HttpConfig as _, Shown as _, path_like as _, router as _};
use server::hub::Hub as _;
use server::hub::frame::Frame as _;
use server::hub::subscription::Subscription as _;
use server::log_lines::{HOLDS as _, LISTENING as _, Line as _, READY as _};
use server::lookout::{LookoutConfig as _, Parts as _, run as _};
use server::mender::run as _;
use server::open_files::{connections_within as _, raise_limit as _};
use server::outage::{News as _, Outage as _};
use server::output::{Output as _, ended as _};
use server::peer::actor::{Actor as _, Command as _};
use server::peer::conn::{Backlog as _, Conn as _, ConnContext as _, ConnEvent as _, Traffic as _};
use server::peer::counts::Counts as _;
use server::peer::door::{Door as _, Guest as _, bind as _};
use server::peer::known::KnownFiles as _;
use server::peer::log::{Log as _, Logs as _};
use server::peer::observer::{Observer as _, Observers as _, Place as _};
use server::peer::pool::Pool as _;
use server::peer::send_buffers::SendBuffers as _;
use server::peer::state::{Change as _, FILE as _, Identity as _, Journal as _, Kept as _, check as _, load as _};
use server::peer::teller::{OriginTeller as _, Teller as _};
use server::peer::{LEAVE_LIMIT as _, PeerConfig as _, PeerError as _, PeerHandle as _, spawn as _, start as _};
use server::private_file::{Mark as _, is_exposed as _, lock as _, make_folder as _, write as _};
use server::relay::run as _;
use server::republish::run as _;
use server::shutdown::{StopSignals as _, Tasks as _};
use server::simulate::{Order as _, SimulateError as _, run as _};
use server::site::{NoSite as _, Site as _, Token as _};
use server::store::error::StoreError as _;
use server::store::faults::{Faults as _, Found as _};
use server::store::metadata::{
    FileRecord as _, ShareRecord as _, UNKNOWN_TYPE as _, contents_after as _, files_with as _, forgotten as _,
    is_used as _, tables as _,
};
use server::store::opening::{CATALOGUE as _, TABLES as _, is_older as _};
use server::store::outbox::{self as _};
use server::store::precondition::{Precondition as _, Versions as _};
use server::store::queues::{self as _};
use server::store::schema::{VERSION as _, version as _};
use server::store::upkeep::{self as _};
use server::store::{Created as _, LOCK as _, NewContent as _, OutboxRow as _, Store as _, StoreConfig as _};
use server::swarm::{Contents as _, Swarm as _, SwarmConfig as _, SwarmError as _};
use server::tally::Tally as _;
use server::telemetry::{LogFormat as _, LogOutput as _, start as _};
use server::tls::self_signed::{CERTIFICATE as _, files as _};
use server::tls::{Presented as _, Stream as _, Trust as _, TrustError as _, bare as _, refused as _};
use server::transfer::depot::Depot as _;
use server::transfer::direct::{Asking as _, Direct as _, DirectError as _, asking as _};
use server::transfer::news::{ContentEvent as _, Reporter as _};
use server::transfer::throttle::Throttle as _;
use server::transfer::{Follow as _, MOST_GUESTS as _, Rules as _, Transfer as _, TransferConfig as _, decline as _};
use server::wall::{http_date as _, now_ms as _, rfc3339 as _};
use server::watch::{WatchError as _, run as _};
use server::way::run as _;
use shared::backoff::Backoff as _;
use shared::content::bits::{Bits as _, next_around as _, words_of as _};
use shared::content::builder::{Made as _, ManifestBuilder as _};
use shared::content::cut::{Cut as _, Cutter as _, average_bytes as _};
use shared::content::fetch::Fetcher as _;
use shared::content::io::{
    Failure as _, Fault as _, Input as _, Lack as _, Output as _, RequestId as _, SourceId as _, State as _,
};
use shared::content::leaves::{changed as _, len_bytes as _, put as _, sums as _, take as _};
use shared::content::manifest::{Manifest as _, Place as _};
use shared::content::scanner::{Scanned as _, Scanner as _};
use shared::content::{self as _};
use shared::gossip::anti_entropy::fetch::{Fetch as _, Fetched as _, Page as _};
use shared::gossip::anti_entropy::{AntiEntropy as _, Sets as _, compare_records_with as _, wanted as _};
use shared::gossip::branch::{Branch as _, FIRST_WAIT as _, LONGEST_ANSWER as _};
use shared::gossip::catalogue::Catalogue as _;
use shared::gossip::census::{Census as _, Known as _, short_name as _};
use shared::gossip::comparison::Comparison as _;
use shared::gossip::config::{
    Batch as _, Broadcast as _, CensusRate as _, Config as _, Limits as _, Liveness as _, Pause as _, Retention as _,
    Shuffle as _, VERSION_STEP as _, Views as _,
};
use shared::gossip::deadlines::{Deadline as _, Deadlines as _};
use shared::gossip::estimate::{Estimate as _, Lately as _};
use shared::gossip::failure_detector::{FailureDetector as _, Verdict as _, suspicion as _};
use shared::gossip::graft_timers::{Ask as _, Gap as _, GraftTimers as _};
use shared::gossip::handshake::twins::{Myself as _, is_of_younger as _, meet as _};
use shared::gossip::handshake::{
    Choice as _, Guest as _, Handshake as _, Stranger as _, Turn as _, best_link as _, turn as _, twin_of as _,
};
use shared::gossip::io::{
    HostName as _, Identity as _, Input as _, JournalSeq as _, LinkId as _, NodeEvent as _, Output as _,
};
use shared::gossip::ledger::{EVERYTHING as _, Entry as _, Ledger as _, key_of as _};
use shared::gossip::links::{Admission as _, Dialled as _, Link as _, Links as _, Neighbour as _, Role as _};
use shared::gossip::liveness::local_health::{LocalHealth as _, PUNCTUAL as _};
use shared::gossip::liveness::{
    Findings as _, Liveness as _, accused as _, measure as _, ping as _, pong as _, probe as _,
};
use shared::gossip::membership::Membership as _;
use shared::gossip::membership::active_view::{Overlay as _, takes as _, whom_to_drop as _};
use shared::gossip::membership::address_book::{AddressBook as _, Standing as _};
use shared::gossip::membership::contacts::{Contacts as _, Ended as _};
use shared::gossip::membership::names::Names as _;
use shared::gossip::membership::walks::{Walks as _, Way as _};
use shared::gossip::node::Node as _;
use shared::gossip::originals::{MAX_ORIGINALS as _, Originals as _};
use shared::gossip::reason::{Reason as _, Refusal as _};
use shared::gossip::recent::{Pushed as _, Recent as _, Route as _};
use shared::gossip::reconcile::{Answer as _, answer as _, initial_claim as _, messages as _, page as _};
use shared::gossip::root::{Arrival as _, Root as _};
use shared::gossip::runtime::{Runtime as _, millis as _};
use shared::gossip::stats::{Stats as _, count as _};
use shared::gossip::story::{Story as _, kept as _};
use shared::gossip::streams::Streams as _;
use shared::gossip::tree::Tree as _;
use shared::gossip::updates::journal::Journal as _;
use shared::gossip::updates::{Taken as _, Updates as _, clocks_agree as _};
use shared::gossip::whereabouts::{as_others_are_told as _, meant as _};
use shared::gossip::{self as _};
use shared::ids::{
    ChunkHash as _, ClusterName as _, ContentHash as _, FileId as _, IdError as _, ManifestHash as _, PeerId as _,
    UserId as _, Version as _,
};
use shared::rng::Rng as _;
use shared::sim::check::{Violation as _, applied as _};
use shared::sim::host::{Host as _, Life as _, addr as _, file_id as _, host_at as _, peer_id as _};
use shared::sim::network::{Network as _, Wire as _, Wires as _};
use shared::sim::outcome::{CONVERGE_LIMIT as _, Outcome as _, simulate as _};
use shared::sim::queue::Queue as _;
use shared::sim::report::{Report as _, Sent as _, Spread as _, Survivor as _, Tally as _};
use shared::sim::scenario::{Action as _, Name as _, Scenario as _, UnknownScenario as _};
use shared::sim::story::Told as _;
use shared::sim::world::{Faults as _, World as _};
use shared::sim::{self as _};
use shared::stamp::{Clock as _, MOST_AHEAD as _, Stamp as _};
use shared::time::Instant as _;
use shared::wire::accounts::{
    Accounts as _, NewTokenOut as _, Token as _, TokenIn as _, TokenOut as _, UserIn as _, UserOut as _, UserRole as _,
};
use shared::wire::broadcast::{Announced as _, IdRange as _, MessageId as _, Source as _};
use shared::wire::census::Record as _;
use shared::wire::condition::{Condition as _, Standing as _};
use shared::wire::content::frame::{
    ContentError as _, FIRST_BULK as _, MAX_BULK_BYTES as _, MAX_FRAME_BYTES as _, encode as _, read as _,
};
use shared::wire::content::{
    Blob as _, ContentHello as _, ContentMessage as _, FIRST_BYTE as _, HAVE_EVERY_MS as _, Held as _, LEAF_BYTES as _,
    MAX_ASKED_PAGES as _, MAX_INTERESTS as _, MAX_NEAR as _, MAX_OPEN_BYTES as _, MAX_OPEN_REQUESTS as _,
    MAX_REASON_BYTES as _, MAX_RUNS as _, MAX_SUMS_BYTES as _, Near as _, Refusal as _, Run as _, SUM_BYTES as _,
};
use shared::wire::copy_view::{CopyState as _, CopyView as _};
use shared::wire::event::{
    Audience as _, Entry as _, Event as _, Names as _, PartState as _, PeerState as _, TOPICS as _,
};
use shared::wire::fault::{
    Fault as _, FaultError as _, FaultKind as _, Harm as _, MAX_LATENCY_MS as _, MAX_LOST_PERCENT as _,
};
use shared::wire::file_view::{FileView as _, Holding as _, Reach as _, Reached as _};
use shared::wire::frame::kinds::{FIRST_BROADCAST as _, Kind as _};
use shared::wire::frame::{
    Decoder as _, FrameError as _, MAX_CLUSTER_BYTES as _, MAX_FRAME_BYTES as _, MAX_VERSION_BYTES as _, decode as _,
    encode as _,
};
use shared::wire::joining::{
    Admission as _, Answer as _, Application as _, Backup as _, Invitation as _, MAX_BYTES as _, MemberOut as _,
    OpenInvitation as _, Renewal as _, Request as _, Role as _, Status as _, read as _, standing as _, write as _,
};
use shared::wire::lab::{
    DeadlockOut as _, LabConfig as _, LabRunOut as _, LabState as _, LabStep as _, LabThread as _, RaceOut as _,
    TurnsOut as _,
};
use shared::wire::lines::{
    Decoder as _, Line as _, LineError as _, LineMessage as _, MAX_LINE_BYTES as _, MAX_WRITTEN_BYTES as _,
    OPENING as _, STATE_LINE_BYTES as _, decode as _, encode as _, state as _,
};
use shared::wire::manifest::{
    Chunk as _, FORMAT as _, MAX_CHUNK_BYTES as _, MAX_CHUNKS as _, MAX_LEVEL_BYTES as _, MAX_PAGE_CHUNKS as _,
    MAX_PAGES as _, ManifestError as _, PageRef as _, Root as _, encode_page as _,
};
use shared::wire::overview::{Kept as _, LOG_LIMIT as _, Ledger as _, Overview as _, SNAPSHOT_FILES as _, Trail as _};
use shared::wire::peer::{
    CONTENT as _, Claim as _, DURABLE as _, Feature as _, Fingerprint as _, Hello as _, Incarnation as _, Key as _,
    MAJOR as _, MAX_ADDRS as _, MAX_CLAIMS as _, MAX_ENTRIES as _, MAX_FEATURE_BYTES as _, MAX_FEATURES as _,
    MAX_KEYS as _, MAX_PAYLOAD_BYTES as _, MAX_RANGES as _, MAX_REASON_BYTES as _, MAX_RECORD_NEIGHBOURS as _,
    MAX_WANTED as _, MINOR as _, Mismatch as _, Partner as _, Payload as _, PeerMessage as _, Prefix as _,
    Presence as _, Purpose as _, Set as _, Unknown as _, Wanted as _,
};
use shared::wire::peer_view::PeerView as _;
use shared::wire::queue::{ChangeKind as _, FileEvent as _, QueueError as _};
use shared::wire::receipts::{Receipt as _, ReceiptsOut as _};
use shared::wire::rest::{
    ConditionOut as _, FaultOut as _, FileOrder as _, FileOut as _, HealthOut as _, HolderOut as _, HoldersOut as _,
    LinkOut as _, PeerAction as _, PeerActionIn as _, PeerDetailOut as _, PeerOut as _, PeerSaysOut as _, Problem as _,
    ReadyOut as _, RecoverOut as _, RepublishOut as _, RequeueOut as _, ShareIn as _, ShareOut as _, TopologyOut as _,
    USER_HEADER as _,
};
use shared::wire::revocations::{MAX_REVOKED as _, RevocationList as _, SIGNATURE_BYTES as _};
use shared::wire::stream::{HEARTBEAT as _, OutboxView as _, Place as _, SILENCE as _, StreamFrame as _, VERSION as _};
use shared::wire::update::{FileUpdate as _, MAX_NAME_BYTES as _};
use shared::wire::{self as _};
use shared::words::{bytes as _, counted as _};

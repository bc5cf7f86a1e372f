//! The flags of `grapevine serve`.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use axum::http::HeaderName;
use clap::{ArgAction, Args, value_parser};
use grapevine_api::middleware::cors::AllowedOrigin;
use grapevine_api::notify::ReceiverUrl;
use grapevine_api::public_url::{AllowedHost, BasePath};
use grapevine_base::flag_values::{duration, path, size_in};
use grapevine_net::dial::HostPort;
use ipnet::IpNet;
use shared::wire::zone::Zone;

use crate::args::cluster::DATA_DIR;
use crate::args::contents::ContentFlags;
use crate::args::limits::LimitFlags;
use crate::args::shared_storage::SharedStorageFlags;
use crate::args::values::{amqp_url, dialable, machine_name, net, queue};
use crate::args::{CaFlags, OpsFlags, OverlayFlags};

/// Upper bound for `--peers` and `--max-peers`. Measurements cover up to 1,000 peers in one process.
const MAX_LOCAL_PEERS: u32 = 4096;

/// Upper bound for `--disk-reserve-bytes`: 1 PiB.
const MAX_RESERVE_BYTES: u64 = 1 << 50;

/// Arguments of `grapevine serve`.
#[derive(Debug, Clone, Args)]
#[expect(clippy::struct_excessive_bools, reason = "each bool is a command-line flag")]
pub struct Serve {
    /// IP address for the API and dashboard. Clients on other machines are served once there are accounts and TLS.
    #[arg(long, default_value_t = IpAddr::V4(Ipv4Addr::LOCALHOST), env = "GRAPEVINE_HOST", help_heading = "Network")]
    pub host: IpAddr,
    /// IP address for the local peers. Defaults to `--host` in a cluster or with `--allow-unauthenticated`, and
    /// otherwise to loopback.
    #[arg(long, value_name = "HOST", env = "GRAPEVINE_PEER_HOST", help_heading = "Local peers")]
    pub peer_host: Option<IpAddr>,
    /// Port for the API and dashboard; 0 picks a free port.
    #[arg(long, default_value_t = 8000, env = "GRAPEVINE_PORT", help_heading = "Network")]
    pub port: u16,
    /// Data centre or availability zone of this machine, such as eu-west-1a. The machines of a zone download about one
    /// copy of each file from outside it, and share that.
    #[arg(long, value_name = "NAME", env = "GRAPEVINE_ZONE", help_heading = "Network")]
    pub zone: Option<Zone>,
    /// Number of local peers to start in the server process.
    #[arg(long, default_value_t = 5, value_name = "COUNT", value_parser = value_parser!(u32).range(..=i64::from(MAX_LOCAL_PEERS)),
        env = "GRAPEVINE_PEERS", help_heading = "Local peers")]
    pub peers: u32,
    /// Port of the first local peer. The others use consecutive ports; 0 picks free ports.
    #[arg(long, default_value_t = 9001, env = "GRAPEVINE_PEER_PORT", help_heading = "Local peers")]
    pub peer_port: u16,
    /// Address at which other machines reach `--peer-port`, if it differs from the listen address, as behind NAT. The
    /// other local peers and the origin peer advertise the following ports.
    #[arg(long, value_name = "IP:PORT", value_parser = dialable, env = "GRAPEVINE_SERVE_ADVERTISE",
        help_heading = "Local peers")]
    pub advertise: Option<SocketAddr>,
    /// Maximum number of local peers running at once.
    #[arg(long, default_value_t = 32, value_name = "COUNT",
        value_parser = value_parser!(u32).range(..=i64::from(MAX_LOCAL_PEERS)),
        env = "GRAPEVINE_MAX_PEERS", help_heading = "Local peers")]
    pub max_peers: u32,
    /// Remote peer through which the local peers join the overlay (repeatable).
    #[arg(
        long = "peer",
        value_name = "HOST:PORT",
        env = "GRAPEVINE_PEER",
        value_delimiter = ',',
        help_heading = "Local peers"
    )]
    pub contacts: Vec<HostPort>,
    /// Number of versions to keep per file, including the latest. Older versions can no longer be downloaded. Versions
    /// stored before release 0.1.0 are kept unless this option is set.
    #[arg(long, default_value_t = 10, value_name = "COUNT", value_parser = value_parser!(u64).range(1..),
        env = "GRAPEVINE_KEEP_VERSIONS", help_heading = "Storage")]
    pub keep_versions: u64,
    /// Whether `keep_versions` comes from a flag, a variable or the configuration file.
    #[arg(skip)]
    pub keep_versions_given: bool,
    /// Directory for file content, the catalogue and the local peers' state.
    #[arg(long, default_value = DATA_DIR, value_name = "DIR", value_parser = path(), env = "GRAPEVINE_DATA_DIR", help_heading = "Storage")]
    pub data_dir: PathBuf,
    /// Maximum size of an uploaded file, e.g. 10GiB.
    #[arg(long, default_value_t = 64 << 30, value_name = "SIZE",
        value_parser = size_in::<u64>(1..=i64::MAX.unsigned_abs()),
        env = "GRAPEVINE_MAX_UPLOAD_BYTES", help_heading = "Storage")]
    pub max_upload_bytes: u64,
    /// Store a separate copy of each file per local peer. By default, local peers share one copy through hard links.
    #[arg(long, env = "GRAPEVINE_OWN_COPIES", help_heading = "Storage")]
    pub own_copies: bool,
    /// Disk space reserved so that deletions, journals and shutdown still work on a full disk. Allocated as a file in
    /// the data directory; 0 disables the reserve.
    #[arg(long, default_value_t = 32 << 20, value_name = "SIZE",
        value_parser = size_in::<u64>(0..=MAX_RESERVE_BYTES),
        env = "GRAPEVINE_DISK_RESERVE_BYTES", help_heading = "Storage")]
    pub disk_reserve_bytes: u64,
    /// Create an empty catalogue if it is missing from a data directory that still has file content or peer state. The
    /// existing content moves to `contents/lost`.
    #[arg(long, env = "GRAPEVINE_NEW_CATALOGUE", help_heading = "Storage")]
    pub new_catalogue: bool,
    /// Generate new identity keys and IDs for the server and its local peers, keeping all other data. Use once after
    /// copying another server's data directory. Rejected on cluster members, where a copy must join as a new machine.
    #[arg(long, env = "GRAPEVINE_NEW_IDENTITY", help_heading = "Storage")]
    pub new_identity: bool,
    /// URL of a RabbitMQ broker to use instead of the embedded one, e.g. `amqp://guest:guest@127.0.0.1:5672/%2f`. Use
    /// amqps for TLS. Repeat it for each node of a cluster.
    #[arg(long, value_name = "URL", value_parser = amqp_url, action = ArgAction::Append,
        env = "GRAPEVINE_AMQP_URL", hide_env_values = true, help_heading = "RabbitMQ")]
    pub amqp_url: Option<String>,
    /// RabbitMQ queue that the bridge consumes.
    #[arg(long, default_value = "grapevine.bridge", value_name = "NAME", value_parser = queue,
        env = "GRAPEVINE_QUEUE", help_heading = "RabbitMQ")]
    pub queue: String,
    /// Do not run the built-in bridge. Requires `--amqp-url` and a separate `grapevine bridge` process.
    #[arg(long, env = "GRAPEVINE_NO_BRIDGE", help_heading = "RabbitMQ")]
    pub no_bridge: bool,
    /// Host name that browsers may use for this server, besides localhost and its own address (repeatable). HOST
    /// matches any port, HOST:PORT only that port. Behind a proxy, use the proxy's name.
    #[arg(
        long,
        value_name = "HOST",
        env = "GRAPEVINE_ALLOWED_HOST",
        value_delimiter = ',',
        help_heading = "Reverse proxy"
    )]
    pub allowed_host: Vec<AllowedHost>,
    /// Origin whose pages may use the API (CORS), such as `https://shop.example` (repeatable). Their requests are
    /// authenticated by token, never by cookie or `--user-header`.
    #[arg(
        long,
        value_name = "ORIGIN",
        env = "GRAPEVINE_ALLOWED_ORIGIN",
        value_delimiter = ',',
        help_heading = "Reverse proxy"
    )]
    pub allowed_origin: Vec<AllowedOrigin>,
    /// Path prefix under which a reverse proxy exposes the server, e.g. /grapevine. Requests are accepted with or
    /// without the prefix.
    #[arg(long, value_name = "PATH", default_value_t, env = "GRAPEVINE_BASE_PATH", help_heading = "Reverse proxy")]
    pub base_path: BasePath,
    /// Serve HTTPS with this PEM certificate chain. The file is reloaded when it changes. Requires `--tls-key`.
    #[arg(long, value_name = "FILE", value_parser = path(), env = "GRAPEVINE_TLS_CERT", help_heading = "HTTPS")]
    pub tls_cert: Option<PathBuf>,
    /// PEM private key for `--tls-cert`.
    #[arg(long, value_name = "FILE", value_parser = path(), env = "GRAPEVINE_TLS_KEY", help_heading = "HTTPS")]
    pub tls_key: Option<PathBuf>,
    /// Serve HTTPS with a certificate that the server issues and renews itself. Clients must trust `tls-ca.crt` from the
    /// data directory, e.g. with `curl --cacert`.
    #[arg(long, env = "GRAPEVINE_TLS_SELF_SIGNED", help_heading = "HTTPS")]
    pub tls_self_signed: bool,
    /// Serve clients on other machines without TLS, although their tokens then travel in clear. Meant for a VPN.
    #[arg(long, env = "GRAPEVINE_ALLOW_PLAIN_HTTP", help_heading = "HTTPS")]
    pub allow_plain_http: bool,
    /// Reverse proxies whose forwarding headers are trusted, as comma-separated addresses or networks, e.g. 10.0.0.7 or
    /// 10.0.0.0/8.
    #[arg(long, value_name = "NET", value_delimiter = ',', value_parser = net,
        env = "GRAPEVINE_TRUSTED_PROXY", help_heading = "Reverse proxy")]
    pub trusted_proxy: Vec<IpNet>,
    /// Header in which a trusted proxy sends the authenticated user name, e.g. Remote-User. Other clients that send it
    /// are rejected. Requires `--trusted-proxy`.
    #[arg(long, value_name = "NAME", env = "GRAPEVINE_USER_HEADER", help_heading = "Reverse proxy")]
    pub user_header: Option<HeaderName>,
    /// Name of the local peers in status output, followed by their ports. Defaults to the host name.
    #[arg(long, value_name = "NAME", value_parser = machine_name, env = "GRAPEVINE_MACHINE_NAME", help_heading = "Status")]
    pub machine_name: Option<String>,
    /// Time after which an absent ephemeral machine is forgotten. Applies to peers without a data directory and to
    /// members invited with `--ephemeral`.
    #[arg(long, default_value = "5m", value_name = "DURATION", value_parser = duration, env = "GRAPEVINE_MACHINE_EXPIRY", help_heading = "Status")]
    pub machine_expiry: Duration,
    /// Post JSON to this URL when a rollout ends or pauses, a deployment fails, or a service becomes unhealthy or
    /// recovers (repeatable). Slack and Mattermost webhooks work.
    #[arg(long, value_name = "URL", env = "GRAPEVINE_NOTIFY", hide_env_values = true, help_heading = "Status")]
    pub notify: Vec<ReceiverUrl>,
    /// Serve the release files in this directory at `/install/`, without a token. `cluster invite` then prints a line
    /// that installs a machine.
    #[arg(long, value_name = "DIR", value_parser = path(), env = "GRAPEVINE_DOWNLOADS", help_heading = "Network")]
    pub downloads: Option<PathBuf>,
    /// Name the local peers web-1, web-2 and so on, and let each deploy and serve the sample site `demo/site`. Ignored on
    /// a server that is in a cluster, has accounts or listens beyond loopback.
    #[arg(long, env = "GRAPEVINE_DEMO", help_heading = "Local peers")]
    pub demo: bool,
    /// Refuse fault injection, starting and stopping local peers, and lab runs, even for admins. Use it in production.
    #[arg(long, env = "GRAPEVINE_NO_EXPERIMENTS", help_heading = "Local peers")]
    pub no_experiments: bool,
    #[command(flatten, next_help_heading = "Shared storage")]
    pub storage: SharedStorageFlags,
    #[command(flatten)]
    pub ops: OpsFlags,
    #[command(flatten, next_help_heading = "File transfer and export")]
    pub contents: ContentFlags,
    #[command(flatten, next_help_heading = "RabbitMQ")]
    pub authorities: CaFlags,
    #[command(flatten, next_help_heading = "Network")]
    pub overlay: OverlayFlags,
    #[command(flatten)]
    pub limits: LimitFlags,
}

impl Serve {
    /// Returns an error message if the combination of flags is invalid. clap's `requires` cannot do this, because it
    /// ignores values from the configuration file.
    pub(crate) fn validation_error(&self) -> Option<String> {
        let &Self { peers, max_peers, port, peer_port, .. } = self;
        if peers > max_peers {
            return Some(format!(
                "--peers {peers} exceeds --max-peers {max_peers}: raise the limit or start fewer peers"
            ));
        }
        if port != 0 && self.ops.ops_listen == Some(SocketAddr::new(self.host, port)) {
            return Some(format!("--ops-listen needs another port than the API's, {port}"));
        }
        if let Some(error) = self.storage.urls.validation_error() {
            return Some(error);
        }
        if self.tls_cert.is_some() != self.tls_key.is_some() {
            return Some("--tls-cert and --tls-key must be used together".to_owned());
        }
        if self.tls_self_signed && self.tls_cert.is_some() {
            return Some("--tls-self-signed cannot be used with --tls-cert".to_owned());
        }
        if self.user_header.is_some() && self.trusted_proxy.is_empty() {
            return Some("--user-header requires --trusted-proxy, so that clients cannot forge the header".to_owned());
        }
        if self.no_bridge && self.amqp_url.is_none() {
            return Some("--no-bridge requires --amqp-url and a separate `grapevine bridge` process".to_owned());
        }
        if self.advertise.is_some() && peer_port == 0 {
            return Some("--advertise requires a fixed --peer-port, to which that address is forwarded".to_owned());
        }
        if let Some(first) = self.advertise.filter(|first| u32::from(u16::MAX - first.port()) < peers) {
            return Some(format!("--advertise {first} with --peers {peers} needs ports above 65535: use a lower port"));
        }
        if peer_port == 0 || peers == 0 {
            return None;
        }
        let last = u32::from(peer_port).saturating_add(peers - 1);
        if last > u32::from(u16::MAX) {
            return Some(format!(
                "--peers {peers} starting at --peer-port {peer_port} would need port {last}, but the maximum is 65535"
            ));
        }
        let taken = (u32::from(peer_port)..=last).contains(&u32::from(port));
        taken
            .then(|| format!("--port {port} conflicts with the local peers' ports {peer_port} to {last} (--peer-port)"))
    }
}

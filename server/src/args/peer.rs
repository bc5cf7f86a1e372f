//! The flags of `grapevine peer`.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use grapevine_base::flag_values::{path, seconds};
use grapevine_base::names::QualifiedName;
use grapevine_deploy::deploy::conflicts::{admit, endless_waits};
use grapevine_deploy::deploy::service::Service;
use grapevine_net::dial::HostPort;
use shared::ids::{FileId, Version};
use shared::wire::zone::Zone;

use crate::args::cluster::JoinFlags;
use crate::args::contents::ContentFlags;
use crate::args::deploy::Form;
use crate::args::values::{dialable, injection, machine_name};
use crate::args::{OpsFlags, OverlayFlags};

/// Arguments of `grapevine peer`.
#[derive(Debug, Clone, Args)]
pub struct Peer {
    /// IP address to listen on.
    #[arg(long, default_value_t = IpAddr::V4(Ipv4Addr::LOCALHOST), env = "GRAPEVINE_HOST", help_heading = "Network")]
    pub host: IpAddr,
    /// Port to listen on; 0 picks a free port.
    #[arg(long, env = "GRAPEVINE_PORT", help_heading = "Network")]
    pub port: u16,
    /// Address that other peers should connect to, if it differs from the listen address.
    #[arg(long, value_name = "IP:PORT", value_parser = dialable, env = "GRAPEVINE_ADVERTISE", help_heading = "Network")]
    pub advertise: Option<SocketAddr>,
    /// Peer to join the overlay through (repeatable). One reachable peer is enough. Host names are resolved on every
    /// connection attempt.
    #[arg(
        long = "peer",
        value_name = "HOST:PORT",
        env = "GRAPEVINE_PEER",
        value_delimiter = ',',
        help_heading = "Network"
    )]
    pub contacts: Vec<HostPort>,
    /// Data centre or availability zone of this machine, such as eu-west-1a. The machines of a zone download about one
    /// copy of each file from outside it, and share that.
    #[arg(long, value_name = "NAME", env = "GRAPEVINE_ZONE", help_heading = "Network")]
    pub zone: Option<Zone>,
    /// File version to announce to the overlay at startup (repeatable).
    #[arg(long, value_name = "ID:VERSION", value_parser = injection,
        env = "GRAPEVINE_INJECT", value_delimiter = ',', help_heading = "Network")]
    pub inject: Vec<(FileId, Version)>,
    /// Directory for the peer's identity, catalogue and file content. Without it, the peer keeps its state in memory
    /// and downloads no files.
    #[arg(long, value_name = "DIR", value_parser = path(), env = "GRAPEVINE_DATA_DIR", help_heading = "Storage")]
    pub data_dir: Option<PathBuf>,
    /// Generate a new identity key and peer ID, keeping all other data. Use once after copying another peer's data
    /// directory. Rejected on cluster members, where a copy must join as a new machine.
    #[arg(long, env = "GRAPEVINE_NEW_IDENTITY", help_heading = "Storage")]
    pub new_identity: bool,
    /// Serve a read-only dashboard of this peer's overlay and files at this address. Files can be downloaded there
    /// unless the peer is a cluster member. A non-loopback address requires `--allow-unauthenticated`.
    #[arg(long, value_name = "IP:PORT", env = "GRAPEVINE_UI_LISTEN", help_heading = "Dashboard")]
    pub ui_listen: Option<SocketAddr>,
    /// Name of this machine in status output. Defaults to the host name. Servers add the port if machines share a name.
    #[arg(long, value_name = "NAME", value_parser = machine_name, env = "GRAPEVINE_MACHINE_NAME", help_heading = "Status")]
    pub machine_name: Option<String>,
    /// Peer address of a server to send status reports to (repeatable). Needed only if the server is unreachable at the
    /// cluster's address and at the address it announces in the overlay.
    #[arg(long, value_name = "HOST:PORT", env = "GRAPEVINE_REPORT_TO", value_delimiter = ',', help_heading = "Status")]
    pub report_to: Vec<HostPort>,
    /// Keep the published file or directory NAME of the user OWNER live at PATH, which becomes a symlink that is swapped
    /// atomically (repeatable). For a check, a reload command or an owner, use a `[[peer.deploy]]` table in the
    /// configuration file. Unless `--export`, `--on-held` or `--content` is set, the peer downloads only these artifacts.
    #[arg(long, value_name = "OWNER/NAME=PATH", value_parser = |text: &str| Form::Deploy.flag(text), env = "GRAPEVINE_DEPLOY",
        hide_env_values = true, help_heading = "Deployments")]
    pub deploy: Vec<Arc<Service>>,
    /// Run a service of one or more artifacts, which share a restart, a drain and a health check (repeatable). Write it as a
    /// `[[peer.service]]` table in the configuration file.
    #[arg(long, value_name = "TABLE", value_parser = |text: &str| Form::Service.flag(text), env = "GRAPEVINE_SERVICE",
        hide_env_values = true, help_heading = "Deployments")]
    pub service: Vec<Arc<Service>>,
    /// Take further deployments from the `*.toml` files of this published directory. Anyone who can publish it can run
    /// commands as this peer's user. Requires a cluster with signed updates.
    #[arg(long, value_name = "OWNER/NAME", env = "GRAPEVINE_CONFIG_FROM", help_heading = "Deployments")]
    pub config_from: Option<QualifiedName>,
    /// Synchronise, download, export and deploy once, then exit: with status 0 if all succeeded, 1 after a failure or
    /// if a deployed artifact does not exist, and 3 after a timeout.
    #[arg(long, env = "GRAPEVINE_ONCE", help_heading = "Deployments")]
    pub once: bool,
    /// Time limit of `--once`, in seconds or with a unit.
    #[arg(long, default_value = "600", value_name = "DURATION", value_parser = seconds, env = "GRAPEVINE_ONCE_TIMEOUT",
        help_heading = "Deployments")]
    pub once_timeout: Duration,
    /// Whether `--content` was set explicitly.
    #[arg(skip)]
    pub content_given: bool,
    #[command(flatten)]
    pub ops: OpsFlags,
    #[command(flatten, next_help_heading = "Cluster")]
    pub join: JoinFlags,
    #[command(flatten, next_help_heading = "File transfer and export")]
    pub contents: ContentFlags,
    #[command(flatten, next_help_heading = "Network")]
    pub overlay: OverlayFlags,
}

impl Peer {
    /// Includes the service that deploys the fleet configuration.
    pub(crate) fn local_services(&self) -> Vec<Arc<Service>> {
        let data_dir = self.data_dir.as_ref().and_then(|dir| std::path::absolute(dir).ok());
        let configuration = self.config_from.clone().zip(data_dir).map(|(name, dir)| Service::config_from(name, &dir));
        self.deploy.iter().cloned().chain(configuration.map(Arc::new)).chain(self.service.iter().cloned()).collect()
    }

    /// Returns an error message if those cannot run together.
    fn conflict(&self) -> Option<String> {
        let mut admitted = Vec::new();
        let conflict = self.local_services().into_iter().find_map(|service| admit(service, &mut admitted).err());
        // The fleet configuration may define the awaited names.
        let is_known = |_: &QualifiedName| self.config_from.is_none();
        conflict.or_else(|| admitted.iter().find_map(|service| endless_waits(service, &admitted, is_known).next()))
    }

    pub(crate) fn validation_error(&self) -> Option<String> {
        if self.data_dir.is_some() {
            return self.conflict();
        }
        let exports = self.contents.export.is_some() || self.contents.on_held.is_some();
        let message = if self.new_identity {
            "--new-identity requires --data-dir, where the peer stores its identity"
        } else if exports {
            "--export and --on-held require --data-dir, where the peer stores downloaded files"
        } else if !self.deploy.is_empty() || self.once {
            "--deploy and --once require --data-dir, where the peer stores downloaded files"
        } else if !self.service.is_empty() {
            "--service requires --data-dir, where the peer stores downloaded files"
        } else if self.config_from.is_some() {
            "--config-from requires --data-dir, where the peer stores downloaded files"
        } else if !self.contents.content.patterns().is_empty() {
            "--content requires --data-dir, where the peer stores downloaded files"
        } else {
            return None;
        };
        Some(message.to_owned())
    }
}

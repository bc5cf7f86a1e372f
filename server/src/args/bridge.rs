//! The flags of `grapevine bridge`.

use std::path::PathBuf;

use clap::{ArgAction, Args};
use grapevine_base::flag_values::path;
use grapevine_net::dial::HostPort;
use shared::ids::ClusterName;

use crate::args::values::{amqp_url, queue};
use crate::args::{CaFlags, OpsFlags};

/// Arguments of `grapevine bridge`.
#[derive(Debug, Clone, Args)]
pub struct Bridge {
    /// Peer to forward updates to (repeatable). If one fails, the bridge uses the next.
    #[arg(
        long = "peer",
        value_name = "HOST:PORT",
        required = true,
        env = "GRAPEVINE_PEER",
        help_heading = "Network",
        value_delimiter = ','
    )]
    pub entries: Vec<HostPort>,
    /// URL of the RabbitMQ broker to consume from. Use amqps for TLS. Repeat it for each node of a cluster.
    #[arg(
        long,
        value_name = "URL",
        value_parser = amqp_url,
        action = ArgAction::Append,
        default_value = "amqp://guest:guest@127.0.0.1:5672/%2f",
        env = "GRAPEVINE_AMQP_URL", help_heading = "RabbitMQ",
        hide_env_values = true
    )]
    pub amqp_url: String,
    /// RabbitMQ queue to consume.
    #[arg(long, default_value = "grapevine.bridge", value_name = "NAME", value_parser = queue, env = "GRAPEVINE_QUEUE", help_heading = "RabbitMQ")]
    pub queue: String,
    /// Data directory with this machine's cluster credentials. Without it, the bridge connects to peers
    /// unauthenticated.
    #[arg(long, value_name = "DIR", value_parser = path(), env = "GRAPEVINE_DATA_DIR", help_heading = "Network")]
    pub data_dir: Option<PathBuf>,
    #[command(flatten, next_help_heading = "RabbitMQ")]
    pub authorities: CaFlags,
    /// Cluster name, which must match the peers'. A cluster member uses its cluster's name automatically.
    #[arg(long, default_value_t, value_name = "NAME", env = "GRAPEVINE_CLUSTER", help_heading = "Network")]
    pub cluster: ClusterName,
    #[command(flatten)]
    pub ops: OpsFlags,
}

impl Bridge {
    pub(crate) fn validation_error(&self) -> Option<String> {
        // An empty list in the configuration file bypasses clap's `required` check.
        self.entries.is_empty().then(|| "the bridge requires at least one --peer to forward updates to".to_owned())
    }
}

//! The flags of `grapevine cluster`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use grapevine_base::flag_values::{path, period};
use grapevine_net::dial::HostPort;
use grapevine_net::pki::backup::RecoveryKey;
use grapevine_net::pki::invitation::EncodedInvitation;
use shared::ids::ClusterName;
use shared::wire::enrolment::Role;
use shared::wire::labels::Labels;

use crate::args::values::{machine_name, one_of, uses};

/// Default value of `--data-dir`.
pub(crate) const DATA_DIR: &str = "grapevine-data";

/// Subcommands of `grapevine cluster`.
#[derive(Debug, Clone, Subcommand)]
pub enum Cluster {
    /// Create a cluster with this machine as its first member and certificate authority (CA).
    #[command(after_help = "Examples:\n  grapevine cluster init office")]
    Init(Init),
    /// Create an invitation and print the `cluster join` command to run on the new machine.
    #[command(after_help = "Examples:\n  \
        grapevine cluster invite\n  \
        grapevine cluster invite --address 10.0.0.5:9001 --uses 10 --expires 12h\n  \
        grapevine cluster invite --uses unlimited --expires 90d --ephemeral\n  \
        grapevine cluster invite --label role=db --label env=prod")]
    Invite(Invite),
    /// List the invitations created on this machine that can still be used.
    #[command(after_help = "Examples:\n  grapevine cluster invitations --json")]
    Invitations(Invitations),
    /// Cancel an invitation. Machines that have joined with it stay members.
    #[command(after_help = "Examples:\n  grapevine cluster cancel 5d02c4e1")]
    Cancel(Cancel),
    /// Join a cluster using an invitation. Does nothing if this machine is already a member of that cluster.
    #[command(after_help = "Examples:\n  grapevine cluster join INVITATION")]
    Join(Join),
    /// Show this machine's cluster, role, ID and signature policy.
    #[command(after_help = "Examples:\n  grapevine cluster status")]
    Status(Status),
    /// List the machines enrolled in the cluster. Run this on a machine with the CA key.
    #[command(after_help = "Examples:\n  grapevine cluster members --json")]
    Members(Members),
    /// Add labels to a member. Removing one takes `cluster retire` and a new invitation.
    #[command(after_help = "Examples:\n  grapevine cluster label db-3 role=db,env=prod")]
    Label(Label),
    /// Leave the cluster, so that this machine can join another. Stop its server or peer first.
    #[command(after_help = "Examples:\n  grapevine cluster leave")]
    Leave(DataDirFlag),
    /// Revoke and forget a machine that is no longer needed. Its invitation stays valid.
    #[command(after_help = "Examples:\n  grapevine cluster retire web-1")]
    Retire(Revoke),
    /// Revoke a compromised machine, and cancel its invitation.
    #[command(after_help = "Examples:\n  grapevine cluster revoke web-1\n  grapevine cluster revoke 3f9a1c07")]
    Revoke(Revoke),
    /// Write an encrypted backup of the cluster's CA and print its recovery key.
    #[command(after_help = "Examples:\n  grapevine cluster backup ca.backup")]
    Backup(Backup),
    /// Restore a CA backup, so that this machine can enrol others. Stop its server or peer first.
    #[command(after_help = "Examples:\n  grapevine cluster restore ca.backup")]
    Restore(Restore),
    /// Renew this machine's certificate through another machine with the CA key, and use that machine for future
    /// renewals.
    #[command(after_help = "Examples:\n  grapevine cluster renew 10.0.0.6:9001")]
    Renew(Renew),
    /// Replace the cluster's CA key. Members that renew their certificates through this machine switch automatically.
    #[command(after_help = "Examples:\n  grapevine cluster rotate")]
    Rotate(DataDirFlag),
    /// Make members reject updates that no server has signed. This cannot be undone. Run it on a machine with the CA
    /// key, after upgrading all members.
    #[command(after_help = "Examples:\n  grapevine cluster require-signatures")]
    RequireSignatures(RequireSignatures),
    /// Verify the signed receipts of machines that stored a file. Exits with status 1 if any is invalid or there are
    /// none.
    #[command(after_help = "Examples:\n  grapevine cluster verify receipts.json --file report.pdf")]
    Verify(Verify),
}

impl Cluster {
    pub(crate) fn data_dir(&self) -> &Path {
        let directory = match self {
            Self::Init(flags) => &flags.directory,
            Self::Invite(flags) => &flags.directory,
            Self::Invitations(flags) => &flags.directory,
            Self::Cancel(flags) => &flags.directory,
            Self::Join(flags) => &flags.directory,
            Self::Status(flags) => &flags.directory,
            Self::Members(flags) => &flags.directory,
            Self::Label(flags) => &flags.directory,
            Self::Retire(flags) | Self::Revoke(flags) => &flags.directory,
            Self::Backup(flags) => &flags.directory,
            Self::Restore(flags) => &flags.directory,
            Self::Renew(flags) => &flags.directory,
            Self::RequireSignatures(flags) => &flags.directory,
            Self::Verify(flags) => &flags.directory,
            Self::Leave(directory) | Self::Rotate(directory) => directory,
        };
        &directory.data_dir
    }
}

/// The `--data-dir` flag shared by the `cluster`, `user` and `token` commands.
#[derive(Debug, Clone, Args)]
pub struct DataDirFlag {
    /// Data directory of this machine's server or peer.
    #[arg(long, default_value = DATA_DIR, value_name = "DIR", value_parser = path(), env = "GRAPEVINE_DATA_DIR")]
    pub data_dir: PathBuf,
}

/// Arguments of `grapevine cluster init`.
#[derive(Debug, Clone, Args)]
pub struct Init {
    /// Name of the new cluster.
    #[arg(default_value_t, env = "GRAPEVINE_CLUSTER_NAME")]
    pub name: ClusterName,
    /// Accept unsigned updates. Any member can then change any file.
    #[arg(long, env = "GRAPEVINE_CLUSTER_ALLOW_UNSIGNED")]
    pub allow_unsigned: bool,
    #[command(flatten)]
    pub directory: DataDirFlag,
}

/// Arguments of `grapevine cluster require-signatures`.
#[derive(Debug, Clone, Args)]
pub struct RequireSignatures {
    /// Has no effect, because the command needs no confirmation.
    #[arg(long, env = "GRAPEVINE_CLUSTER_FORCE")]
    pub force: bool,
    #[command(flatten)]
    pub directory: DataDirFlag,
}

/// Arguments of `grapevine cluster invite`.
#[derive(Debug, Clone, Args)]
pub struct Invite {
    /// Role of the new machine: peer (store and forward files), bridge (submit updates to peers) or api (both; required
    /// by `serve`).
    #[arg(long, default_value_t = Role::Peer, value_parser = one_of(Role::ALL), env = "GRAPEVINE_CLUSTER_ROLE")]
    pub role: Role,
    /// Invitation lifetime, e.g. 90s, 30m, 12h or 7d.
    #[arg(long, default_value = "1h", value_name = "DURATION", value_parser = period, env = "GRAPEVINE_CLUSTER_EXPIRES")]
    pub expires: Duration,
    /// Number of machines that can join with this invitation: 1 to 100, or unlimited.
    #[arg(long, default_value_t = 1, value_name = "COUNT", value_parser = uses, env = "GRAPEVINE_CLUSTER_USES")]
    pub uses: u32,
    /// Mark the machines as temporary: they leave the machine list after being offline for `serve --machine-expiry`.
    #[arg(long, env = "GRAPEVINE_CLUSTER_EPHEMERAL")]
    pub ephemeral: bool,
    /// Address at which the new machine can reach a peer on this machine. Defaults to this machine's outbound IPv4
    /// address and port 9001.
    #[arg(long, value_name = "HOST:PORT", env = "GRAPEVINE_CLUSTER_ADDRESS")]
    pub address: Option<HostPort>,
    /// Put a label, such as role=db, in the machines' certificates (repeatable). Labels grant access to the artifacts that
    /// are pushed with `--readers`.
    #[arg(long, value_name = "KEY=VALUE", env = "GRAPEVINE_CLUSTER_LABEL")]
    pub label: Vec<Labels>,
    #[command(flatten)]
    pub directory: DataDirFlag,
}

/// Arguments of `grapevine cluster invitations`.
#[derive(Debug, Clone, Args)]
pub struct Invitations {
    /// Print the invitations as JSON.
    #[arg(long, env = "GRAPEVINE_CLUSTER_JSON")]
    pub json: bool,
    #[command(flatten)]
    pub directory: DataDirFlag,
}

/// Arguments of `grapevine cluster cancel`.
#[derive(Debug, Clone, Args)]
pub struct Cancel {
    /// ID from `cluster invitations`, a unique prefix of at least 6 characters, or the invitation itself.
    #[arg(env = "GRAPEVINE_CLUSTER_ID", hide_env_values = true)]
    pub id: String,
    #[command(flatten)]
    pub directory: DataDirFlag,
}

/// The flag with which `grapevine peer` enrols itself.
#[derive(Debug, Clone, Args)]
pub struct JoinFlags {
    /// Join a cluster with this invitation unless already a member, retrying while its CA is unreachable. Requires
    /// `--data-dir`. Prefer the variable: other local users can see command-line arguments.
    #[arg(long, env = "GRAPEVINE_INVITATION", hide_env_values = true)]
    pub invitation: Option<EncodedInvitation>,
}

/// Arguments of `grapevine cluster join`.
#[derive(Debug, Clone, Args)]
pub struct Join {
    /// Invitation printed by `cluster invite`.
    #[arg(env = "GRAPEVINE_CLUSTER_INVITATION", hide_env_values = true)]
    pub invitation: EncodedInvitation,
    /// Name of this machine in the cluster. Defaults to the host name.
    #[arg(long, value_name = "NAME", value_parser = machine_name, env = "GRAPEVINE_MACHINE_NAME")]
    pub machine_name: Option<String>,
    #[command(flatten)]
    pub directory: DataDirFlag,
}

/// Arguments of `grapevine cluster revoke` and `retire`.
#[derive(Debug, Clone, Args)]
pub struct Revoke {
    /// Name from `cluster members` or `machines`, machine ID, or a unique ID prefix of at least 6 characters.
    #[arg(env = "GRAPEVINE_CLUSTER_MACHINE")]
    pub machine: String,
    #[command(flatten)]
    pub directory: DataDirFlag,
}

/// Arguments of `grapevine cluster backup`.
#[derive(Debug, Clone, Args)]
pub struct Backup {
    /// Backup file to write. Store it separately from the recovery key: anyone with both can enrol machines.
    #[arg(value_name = "FILE", value_parser = path(), env = "GRAPEVINE_CLUSTER_BACKUP")]
    pub backup: PathBuf,
    #[command(flatten)]
    pub directory: DataDirFlag,
}

/// Arguments of `grapevine cluster restore`.
#[derive(Debug, Clone, Args)]
pub struct Restore {
    /// Backup file written by `cluster backup`.
    #[arg(value_name = "FILE", value_parser = path(), env = "GRAPEVINE_CLUSTER_BACKUP")]
    pub backup: PathBuf,
    /// Recovery key printed by `cluster backup`. Omit it to be prompted, which is safer: other local users can see
    /// command-line arguments.
    #[arg(long, value_name = "KEY", env = "GRAPEVINE_CLUSTER_RECOVERY_KEY", hide_env_values = true)]
    pub recovery_key: Option<RecoveryKey>,
    #[command(flatten)]
    pub directory: DataDirFlag,
}

/// Arguments of `grapevine cluster renew`.
#[derive(Debug, Clone, Args)]
pub struct Renew {
    /// Address of a peer on a machine that has the current CA key.
    #[arg(value_name = "HOST:PORT", env = "GRAPEVINE_CLUSTER_ADDRESS")]
    pub address: HostPort,
    #[command(flatten)]
    pub directory: DataDirFlag,
}

/// Arguments of `grapevine cluster verify`.
#[derive(Debug, Clone, Args)]
pub struct Verify {
    /// JSON file saved from `GET /files/{id}/receipts`.
    #[arg(value_name = "RECEIPTS", value_parser = path(), env = "GRAPEVINE_CLUSTER_RECEIPTS")]
    pub receipts: PathBuf,
    /// Local copy of the file. Receipts for different content count as invalid.
    #[arg(long, value_name = "FILE", value_parser = path(), env = "GRAPEVINE_CLUSTER_FILE")]
    pub file: Option<PathBuf>,
    #[command(flatten)]
    pub directory: DataDirFlag,
}

/// Arguments of `grapevine cluster members`.
#[derive(Debug, Clone, Args)]
pub struct Members {
    /// Print the members as JSON, with full machine IDs.
    #[arg(long, env = "GRAPEVINE_CLUSTER_JSON")]
    pub json: bool,
    /// List only the machines that have this label (repeatable).
    #[arg(long, value_name = "KEY=VALUE", env = "GRAPEVINE_LABEL")]
    pub label: Vec<Labels>,
    #[command(flatten)]
    pub directory: DataDirFlag,
}

/// Arguments of `grapevine cluster status`.
#[derive(Debug, Clone, Args)]
pub struct Status {
    /// Print the status as JSON.
    #[arg(long, env = "GRAPEVINE_CLUSTER_JSON")]
    pub json: bool,
    #[command(flatten)]
    pub directory: DataDirFlag,
}

/// Arguments of `grapevine cluster label`.
#[derive(Debug, Clone, Args)]
pub struct Label {
    /// Name from `cluster members` or `machines`, machine ID, or a unique ID prefix of at least 6 characters.
    #[arg(env = "GRAPEVINE_CLUSTER_MACHINE")]
    pub machine: String,
    /// Labels to add, separated by commas.
    #[arg(value_name = "KEY=VALUE", env = "GRAPEVINE_CLUSTER_LABELS")]
    pub labels: Labels,
    #[command(flatten)]
    pub directory: DataDirFlag,
}

//! The command line of release 0.2.0. A type is frozen here once its counterpart in `args` has changed.

use std::fmt;
use std::path::{Path, PathBuf};

pub use grapevine_bench::args as bench;

pub use self::trace as way;
use crate::args;
pub use crate::args::{
    CaFlags, CaFlags as Authorities, ClientFlags, ClientFlags as Calling, OpsFlags, OverlayFlags,
    OverlayFlags as Overlay, ServerFlags, backup, bridge, concurrency, fsck, republish, shared_storage, simulate,
    watch,
};
use crate::logging::LogFormat;
use crate::released::frozen::{Released, Unreleased};

frozen_struct!(Cli = args::Cli {
    config: Option<PathBuf>,
    log_format: LogFormat,
    command: Command,
} without {});

impl clap::Parser for Cli {}

impl clap::CommandFactory for Cli {
    fn command() -> clap::Command {
        args::Cli::command()
    }

    fn command_for_update() -> clap::Command {
        args::Cli::command_for_update()
    }
}

impl fmt::Debug for Cli {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        args::Cli::fmt(&self.clone().into_current(), f)
    }
}

frozen_enum!(Command = args::Command {
    Serve(Box<serve::Serve>),
    Peer(peer::Peer),
    Bridge(bridge::Bridge),
    Concurrency(concurrency::Concurrency),
    Push(names::Push),
    Pull(names::Pull),
    Ls(names::List),
    Rm(names::Remove),
    History(names::History),
    Rollback(names::Rollback),
    Status(status::Status),
    Machines(machines::Machines),
    Watch(watch::Watch),
    Fsck(fsck::Fsck),
    Backup(backup::Backup),
    Restore(backup::Restore),
    Migrate(shared_storage::Migrate),
    Config(setup::Config),
    Completions(setup::Completions),
    Man(setup::Man),
    Republish(republish::Republish),
    Cluster(cluster::Cluster),
    User(accounts::User),
    Token(accounts::Token),
    Simulate(simulate::Simulate),
    Bench(bench::Bench),
} renamed { Way(trace::Trace) => Trace });

impl Command {
    /// Returns an error message if the combination of flags is invalid.
    pub fn contradiction(&self) -> Option<String> {
        args::Command::contradiction(&self.clone().into_current())
    }

    /// Returns the data directory that an administrative command works in.
    pub fn administered_dir(&self) -> Option<&Path> {
        match self {
            Self::Fsck(fsck::Fsck { data_dir, .. })
            | Self::Backup(backup::Backup { data_dir, verify: false, .. })
            | Self::Migrate(shared_storage::Migrate { data_dir, .. })
            | Self::Restore(backup::Restore { data_dir, .. }) => Some(data_dir),
            Self::Cluster(command) => Some(command.data_dir()),
            Self::User(command) => Some(command.data_dir()),
            Self::Token(command) => Some(command.data_dir()),
            _ => None,
        }
    }
}

pub mod accounts {
    use std::path::Path;
    use std::time::Duration;

    use shared::ids::UserId;

    use crate::args::accounts as current;
    pub use crate::args::accounts::{AddUser, ChangeUser, RemoveUser, RevokeToken, User};
    use crate::args::cluster::DataDirFlag;
    use crate::released::frozen::{Released, Unreleased};

    frozen_struct!(#[derive(Debug)] CreateToken = current::CreateToken {
        name: UserId,
        read_only: bool,
        expires: Option<Duration>,
        directory: DataDirFlag,
    } without { scope });

    frozen_enum!(Token = current::Token {
        Create(CreateToken),
        Revoke(RevokeToken),
        List(DataDirFlag),
    } renamed {});

    impl Token {
        pub fn data_dir(&self) -> &Path {
            let (Self::Create(CreateToken { directory, .. })
            | Self::Revoke(RevokeToken { directory, .. })
            | Self::List(directory)) = self;
            &directory.data_dir
        }
    }
}

pub mod setup {
    use std::path::PathBuf;

    use crate::args::setup as current;
    pub use crate::args::setup::{Completions, Man};
    use crate::released::frozen::{Released, Unreleased};

    frozen_struct!(#[derive(Debug)] Check = current::Check {
        file: Option<PathBuf>,
    } without { label });

    frozen_enum!(Config = current::Config {
        Check(Check),
    } renamed {});
}

pub mod cluster {
    use std::path::Path;
    use std::time::Duration;

    use grapevine_net::dial::HostPort;
    use shared::wire::enrolment::Role;

    use crate::args::cluster as current;
    pub use crate::args::cluster::{
        Backup, Cancel, DATA_DIR, DataDirFlag, DataDirFlag as Directory, Init, Invitations, Join, JoinFlags, Renew,
        RequireSignatures, Restore, Revoke, Status, Verify,
    };
    use crate::released::frozen::{Released, Unreleased};

    frozen_struct!(#[derive(Debug)] Invite = current::Invite {
        role: Role,
        expires: Duration,
        uses: u32,
        ephemeral: bool,
        address: Option<HostPort>,
        directory: DataDirFlag,
    } without { label });

    frozen_struct!(#[derive(Debug)] Members = current::Members {
        json: bool,
        directory: DataDirFlag,
    } without { label });

    frozen_enum!(Cluster = current::Cluster {
        Init(Init),
        Invite(Invite),
        Invitations(Invitations),
        Cancel(Cancel),
        Join(Join),
        Status(Status),
        Members(Members),
        Leave(DataDirFlag),
        Revoke(Revoke),
        Backup(Backup),
        Restore(Restore),
        Renew(Renew),
        Rotate(DataDirFlag),
        RequireSignatures(RequireSignatures),
        Verify(Verify),
    } renamed {});

    impl Cluster {
        pub fn data_dir(&self) -> &Path {
            let directory = match self {
                Self::Init(flags) => &flags.directory,
                Self::Invite(flags) => &flags.directory,
                Self::Invitations(flags) => &flags.directory,
                Self::Cancel(flags) => &flags.directory,
                Self::Join(flags) => &flags.directory,
                Self::Status(flags) => &flags.directory,
                Self::Members(flags) => &flags.directory,
                Self::Revoke(flags) => &flags.directory,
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
}

pub mod contents {
    pub use crate::args::contents::{ContentFlags, ContentSelection, ContentSelection as Wanted};
}

pub mod limits {
    pub use crate::args::limits::{LimitFlags, LimitFlags as Limits};
}

pub mod machines {
    use clap::builder::NonEmptyStringValueParser;

    use crate::args::{ServerFlags, machines as current};
    use crate::released::frozen::{Released, Unreleased};

    frozen_struct!(#[derive(Debug)] Machines = current::Machines {
        json: bool,
        server: ServerFlags,
        action: Option<MachineAction>,
    } without { label });

    #[derive(Debug, Clone, clap::Subcommand)]
    pub enum MachineAction {
        /// Remove an offline or stopped machine from the roster.
        Forget {
            /// The machine's full name, its ID, or a unique ID prefix of at least four digits.
            #[arg(value_name = "NAME", value_parser = NonEmptyStringValueParser::new(), env = "GRAPEVINE_MACHINES_NAME")]
            name: String,
        },
    }

    impl Released<Option<current::MachineAction>> for Option<MachineAction> {
        fn into_current(self) -> Option<current::MachineAction> {
            self.map(|MachineAction::Forget { name }| current::MachineAction::Forget(current::MachineName { name }))
        }

        fn from_current(current: Option<current::MachineAction>) -> Result<Self, Unreleased> {
            match current {
                None => Ok(None),
                Some(current::MachineAction::Forget(machine)) => Ok(Some(MachineAction::Forget { name: machine.name })),
                Some(_) => Err(Unreleased("this command".to_owned())),
            }
        }
    }
}

pub mod status {
    use std::time::Duration;

    use shared::ids::Version;

    use crate::args::{self, ServerFlags};
    use crate::released::frozen::{Released, Unreleased};

    frozen_struct!(#[derive(Debug)] Status = args::status::Status {
        file: Option<String>,
        wait: Option<Duration>,
        version: Option<Version>,
        accept_legacy: bool,
        json: bool,
        server: ServerFlags,
    } without { service, min });
}

pub mod names {
    use std::path::PathBuf;

    use grapevine_base::names::Name;
    use grapevine_tree::exclude::Exclude;
    use shared::ids::Version;

    use crate::args;
    pub use crate::args::names::{History, NameFlags, Pull, Remove, WaitFlags};
    use crate::released::frozen::{Released, Unreleased};

    frozen_struct!(#[derive(Debug)] Push = args::push::Push {
        path: PathBuf,
        name: Option<Name>,
        exclude: Vec<Exclude>,
        allow_empty: bool,
        allow_kind_change: bool,
        waiting: WaitFlags,
        common: NameFlags,
    } without { with, message, dry_run, readers, empty_readers, exclude_from, follow_links, rescan, if_version, now });

    frozen_struct!(#[derive(Debug)] List = args::names::List {
        prefix: Option<String>,
        common: NameFlags,
    } without { all });

    frozen_struct!(#[derive(Debug)] Rollback = args::names::Rollback {
        name: Name,
        to: Option<Version>,
        waiting: WaitFlags,
        common: NameFlags,
    } without { from, now, yes });
}

pub mod peer {
    use std::net::{IpAddr, SocketAddr};
    use std::path::PathBuf;
    use std::time::Duration;

    use grapevine_deploy::deploy::Deployment;
    use grapevine_deploy::deploy::target::Target;
    use grapevine_net::dial::HostPort;
    use shared::ids::{FileId, Version};

    use crate::args::cluster::JoinFlags;
    use crate::args::contents::ContentFlags;
    use crate::args::{OpsFlags, OverlayFlags, peer as current};
    use crate::released::frozen::{Released, Unreleased};

    frozen_struct!(#[derive(Debug)] Peer = current::Peer {
        host: IpAddr,
        port: u16,
        advertise: Option<SocketAddr>,
        contacts: Vec<HostPort>,
        inject: Vec<(FileId, Version)>,
        data_dir: Option<PathBuf>,
        new_identity: bool,
        ui_listen: Option<SocketAddr>,
        machine_name: Option<String>,
        report_to: Vec<HostPort>,
        deploy: Vec<Deployment>,
        once: bool,
        once_timeout: Duration,
        content_given: bool,
        ops: OpsFlags,
        join: JoinFlags,
        contents: ContentFlags,
        overlay: OverlayFlags,
    } without { zone, service, config_from });

    impl Released<Vec<Target>> for Vec<Deployment> {
        fn into_current(self) -> Vec<Target> {
            self.into_iter().map(Target::from).collect()
        }

        fn from_current(targets: Vec<Target>) -> Result<Self, Unreleased> {
            if targets.iter().any(|target| *target != Target::from(target.deployment.clone())) {
                return Err(Unreleased("a deployment with health, canary or shared".to_owned()));
            }
            Ok(targets.into_iter().map(|target| target.deployment).collect())
        }
    }
}

pub mod serve {
    use std::net::{IpAddr, SocketAddr};
    use std::path::PathBuf;
    use std::time::Duration;

    use axum::http::HeaderName;
    use grapevine_api::public_url::{AllowedHost, BasePath};
    use grapevine_net::dial::HostPort;
    use ipnet::IpNet;

    use crate::args::contents::ContentFlags;
    use crate::args::limits::LimitFlags;
    use crate::args::shared_storage::SharedStorageFlags;
    use crate::args::{CaFlags, OpsFlags, OverlayFlags, serve as current};
    use crate::released::frozen::{Released, Unreleased};

    frozen_struct!(#[derive(Debug)] Serve = current::Serve {
        host: IpAddr,
        peer_host: Option<IpAddr>,
        port: u16,
        peers: u32,
        peer_port: u16,
        advertise: Option<SocketAddr>,
        max_peers: u32,
        contacts: Vec<HostPort>,
        keep_versions: u64,
        keep_versions_given: bool,
        data_dir: PathBuf,
        max_upload_bytes: u64,
        own_copies: bool,
        disk_reserve_bytes: u64,
        new_catalogue: bool,
        new_identity: bool,
        amqp_url: Option<String>,
        queue: String,
        no_bridge: bool,
        allowed_host: Vec<AllowedHost>,
        base_path: BasePath,
        tls_cert: Option<PathBuf>,
        tls_key: Option<PathBuf>,
        tls_self_signed: bool,
        trusted_proxy: Vec<IpNet>,
        user_header: Option<HeaderName>,
        machine_name: Option<String>,
        machine_expiry: Duration,
        no_experiments: bool,
        storage: SharedStorageFlags,
        ops: OpsFlags,
        contents: ContentFlags,
        authorities: CaFlags,
        overlay: OverlayFlags,
        limits: LimitFlags,
    } without { zone, notify, downloads, demo, allowed_origin });

    impl Released<Box<current::Serve>> for Box<Serve> {
        fn into_current(self) -> Box<current::Serve> {
            Box::new((*self).into_current())
        }

        fn from_current(current: Box<current::Serve>) -> Result<Self, Unreleased> {
            Serve::from_current(*current).map(Self::new)
        }
    }
}

pub mod trace {
    pub use crate::args::trace::{Trace, Trace as Way};
}

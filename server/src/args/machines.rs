//! The flags of `grapevine machines`.

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use shared::wire::labels::Labels;

use crate::args::ServerFlags;
use crate::args::names::OperationFlags;
use crate::args::values::message;

/// Arguments of `grapevine machines`. Flags other than the filter are global, so that they also work after a subcommand.
#[derive(Debug, Clone, Args)]
#[command(mut_args(|arg| if arg.get_id() == "label" { arg } else { arg.global(true) }))]
pub struct Machines {
    /// Print JSON: an array of machines, or the machine that was held, drained or forgotten.
    #[arg(long, env = "GRAPEVINE_MACHINES_JSON")]
    pub json: bool,
    /// List only the machines that have this label (repeatable).
    #[arg(long, value_name = "KEY=VALUE", env = "GRAPEVINE_LABEL")]
    pub label: Vec<Labels>,
    #[command(flatten)]
    pub server: ServerFlags,
    #[command(subcommand)]
    pub action: Option<MachineAction>,
}

#[derive(Debug, Clone, Subcommand)]
pub enum MachineAction {
    /// Remove an offline or stopped machine from the machine list, so that rollouts no longer wait for it. It is listed again
    /// if it reconnects.
    #[command(after_help = "Examples:\n  grapevine machines forget web-3")]
    Forget(MachineName),
    /// Stop a machine from changing its deployments, for example to debug it. It blocks no stage or wait meanwhile.
    #[command(after_help = "Examples:\n  grapevine machines hold web-3 -m debugging")]
    Hold {
        #[command(flatten)]
        machine: MachineName,
        /// Reason to show in reports, of at most 1,000 bytes.
        #[arg(short, long, value_name = "WHY", value_parser = message, allow_hyphen_values = true, env = "GRAPEVINE_MACHINES_MESSAGE")]
        message: Option<String>,
    },
    /// End a machine's hold. It then catches up, within `max-parallel`.
    #[command(after_help = "Examples:\n  grapevine machines unhold web-3")]
    Unhold(MachineName),
    /// Take a machine out of service for a reboot or repair. It counts against `max-parallel` until `undrain`.
    #[command(after_help = "Examples:\n  grapevine machines drain web-3")]
    Drain(DrainFlags),
    /// Return a drained machine to service once it is healthy, or withdraw a drain that is waiting.
    #[command(after_help = "Examples:\n  grapevine machines undrain web-3")]
    Undrain(DrainFlags),
}

#[derive(Debug, Clone, Args)]
pub struct DrainFlags {
    #[command(flatten)]
    pub machine: MachineName,
    #[command(flatten)]
    pub waiting: OperationFlags,
}

impl Machines {
    pub(crate) fn validation_error(&self) -> Option<String> {
        let Some(MachineAction::Drain(flags) | MachineAction::Undrain(flags)) = &self.action else { return None };
        flags.waiting.validation_error(None)
    }
}

#[derive(Debug, Clone, Args)]
pub struct MachineName {
    /// The machine's full name, its ID, or a unique ID prefix of at least four digits.
    #[arg(value_name = "NAME", value_parser = NonEmptyStringValueParser::new(), env = "GRAPEVINE_MACHINES_NAME")]
    pub name: String,
}

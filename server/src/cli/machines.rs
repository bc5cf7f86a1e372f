//! The flags of `grapevine machines`.

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};

use crate::cli::ServerFlags;

/// Arguments of `grapevine machines`. The flags are global, so that they also work after a subcommand.
#[derive(Debug, Args)]
#[command(mut_args(|arg| arg.global(true)))]
pub struct Machines {
    /// Print JSON: an array of machines, or the machine that was forgotten.
    #[arg(long, env = "GRAPEVINE_MACHINES_JSON")]
    pub json: bool,
    #[command(flatten)]
    pub server: ServerFlags,
    #[command(subcommand)]
    pub action: Option<MachineAction>,
}

#[derive(Debug, Subcommand)]
pub enum MachineAction {
    /// Remove an offline or stopped machine from the roster, so that rollouts no longer wait for it. It is listed again
    /// if it reconnects.
    #[command(after_help = "Examples:\n  grapevine machines forget web-3")]
    Forget {
        /// The machine's full name, its ID, or a unique ID prefix of at least four digits.
        #[arg(value_name = "NAME", value_parser = NonEmptyStringValueParser::new(), env = "GRAPEVINE_MACHINES_NAME")]
        name: String,
    },
}

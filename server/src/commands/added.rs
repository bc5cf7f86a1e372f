//! Runs the commands that the released [`crate::cli::Command`] has no variant for. Internal.

use anyhow::Context as _;

use crate::cli::added_commands::AddedCommand;
use crate::cli::cluster_label::AddLabels;
use crate::cli::stages::Control;
use crate::commands::{cluster, data_dir, names, stages};

/// # Errors
/// Fails like [`super::run`].
pub fn run(command: AddedCommand) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.context("failed to start the async runtime")?.block_on(async {
        match command {
            AddedCommand::Diff(flags) => names::diff(flags).await,
            AddedCommand::Promote(flags) => names::promote(flags).await,
            AddedCommand::Policy(flags) => stages::policy(flags).await,
            AddedCommand::Rollout(Control::Pause(flags)) => stages::control("pause", flags).await,
            AddedCommand::Rollout(Control::Resume(flags)) => stages::control("resume", flags).await,
            AddedCommand::Rollout(Control::Abort(flags)) => stages::control("abort", flags).await,
        }
    })
}

/// # Errors
/// Fails like [`super::run`].
pub fn label(flags: &AddLabels) -> anyhow::Result<()> {
    data_dir::act_as_owner(&flags.directory.data_dir)?;
    cluster::members::label(flags)
}

//! `grapevine policy` and `rollout`, and the wait of `push` and `status` for a staged rollout.

use std::io::{self, Write as _};
use std::time::Duration;

use grapevine_client::client::Client;
use grapevine_client::publish::error::PublishError;
use grapevine_client::publish::owner::Access;
use grapevine_client::publish::print;
use grapevine_client::rollout::{self, Staged};
use grapevine_client::status::Incomplete;
use shared::wire::rollout::StagesState;
use tracing::warn;

use crate::args::rollout::{PolicyFlags, Rollout, RolloutFlags};
use crate::commands::connection::{address, classify, stop_signal};
use crate::output::Output;

/// Why a wait for a staged rollout did not succeed.
#[derive(Debug, thiserror::Error)]
pub enum RolloutError {
    #[error("the staged rollout was aborted")]
    Aborted,
    #[error("stopped waiting; the rollout continues, and `grapevine rollout abort NAME` ends it")]
    Interrupted,
}

impl RolloutError {
    pub fn exit_status(&self) -> u8 {
        match self {
            Self::Aborted => 1,
            Self::Interrupted => 130,
        }
    }
}

pub(super) async fn policy(flags: PolicyFlags) -> anyhow::Result<()> {
    let (session, name) = address(&flags.common, flags.name.clone(), Access::Policy).await?;
    let session = session.find_owner(&name).await.map_err(classify)?;
    let change = async {
        let current = session.policy(&name).await?;
        if flags.clear {
            return session.set_policy(&name, None).await;
        }
        if !flags.has_changes() {
            return Ok::<_, PublishError>(current);
        }
        session.set_policy(&name, Some(flags.applied_to(current.unwrap_or_default()))).await
    };
    let policy = change.await.map_err(classify)?;
    let release = match session.file(&name).await.map_err(classify)? {
        Some(file) => session.release(&file).await.map_err(classify)?,
        None if policy.is_none() && !flags.clear => {
            let message = format!("you have no file or policy named {name}; check the name with `grapevine ls`");
            return Err(classify(PublishError::Refused(message)));
        }
        None if policy.is_none() => None,
        None => {
            warn!("{name} has no version yet; its first one is not staged, because no machine could revert from it");
            None
        }
    };
    if let Some(warning) =
        policy.as_ref().zip(release.as_ref()).and_then(|(policy, it)| policy.warning(it.total() as usize))
    {
        warn!("{warning}");
    }
    let mut out = Output::default();
    if flags.common.json {
        return Ok(print::json(&policy, &mut out)?);
    }
    writeln!(out, "{}", rollout::describe_policy(name.as_str(), policy.as_ref()))?;
    if let Some(readers) = release.and_then(|release| release.readers) {
        writeln!(out, "{name}: confidential; the readers are the machines with {readers}")?;
    }
    Ok(())
}

pub(super) async fn control(command: Rollout) -> anyhow::Result<()> {
    let (action, RolloutFlags { name, common }) = match command {
        Rollout::Pause(flags) => ("pause", flags),
        Rollout::Resume(flags) => ("resume", flags),
        Rollout::Abort { flags, now } => (if now { "abort?now=true" } else { "abort" }, flags),
    };
    let (session, name) = address(&common, name, Access::Existing).await?;
    let stages = session.control_rollout(&name, action).await.map_err(classify)?;
    let mut out = Output::default();
    if common.json {
        return Ok(print::json(&stages, &mut out)?);
    }
    writeln!(out, "{}", rollout::progress(name.as_str(), &stages))?;
    if stages.state == StagesState::Aborted {
        let base = stages.base_version;
        writeln!(
            out,
            "{name}: machines on the candidate revert to v{base}; follow them with `grapevine status {name} --wait`"
        )?;
    }
    Ok(())
}

/// Follows a rollout for up to `wait`, showing its progress on standard error.
pub(super) async fn follow(staged: &mut Staged, client: &Client, wait: Option<Duration>) -> anyhow::Result<()> {
    let Some(limit) = wait else { return Ok(()) };
    // Standard error may be closed.
    let show = |line: &str| drop(writeln!(io::stderr(), "{line}"));
    tokio::select! {
        // The signal handlers must be installed before the first line is shown.
        biased;
        () = stop_signal() => Err(RolloutError::Interrupted.into()),
        followed = staged.follow(client, limit, show) => Ok(followed?),
    }
}

/// Returns why a rollout does not count as a success so far.
pub(super) fn verdict(staged: &Staged, has_waited: bool) -> Option<anyhow::Error> {
    match staged.stages.state {
        StagesState::Promoted => None,
        StagesState::Aborted => Some(RolloutError::Aborted.into()),
        StagesState::Superseded => Some(Incomplete::Superseded.into()),
        StagesState::Running | StagesState::Paused if has_waited => Some(Incomplete::TimedOut.into()),
        StagesState::Running | StagesState::Paused => Some(Incomplete::InProgress.into()),
    }
}

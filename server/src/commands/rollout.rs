//! `grapevine policy`, `rollout`, `lock` and `unlock`.

use std::io::Write as _;

use grapevine_base::hint::Hint;
use grapevine_base::names::Name;
use grapevine_client::publish::error::PublishError;
use grapevine_client::publish::print;
use grapevine_client::rollout;
use grapevine_control::wire::lock::LockIn;
use grapevine_control::wire::rollout::StagesState;
use shared::format::printable;
use tracing::warn;

use crate::args::names::NameFlags;
use crate::args::rollout::{PolicyFlags, Rollout, RolloutFlags};
use crate::commands::connection::{address, classify, session};
use crate::output::Output;

pub(super) async fn policy(flags: PolicyFlags) -> anyhow::Result<()> {
    let (session, name) = address(&flags.common, flags.name.clone()).await?;
    let file = session.file(&name).await.map_err(classify)?;
    if file.is_none() {
        session.refuse_namesake(&name).await.map_err(classify)?;
    }
    let release = match &file {
        Some(file) => session.release(file).await.map_err(classify)?,
        None => None,
    };
    let declared = release.as_ref().and_then(|release| release.service_policy.clone());
    let change = async {
        let current = session.policy(&name).await?;
        if flags.clear {
            return session.set_policy(&name, None).await;
        }
        if !flags.has_changes() {
            return Ok::<_, PublishError>(current);
        }
        session.set_policy(&name, Some(flags.applied_to(current.or(declared.clone()).unwrap_or_default()))).await
    };
    let own = change.await.map_err(classify)?;
    let is_declared = own.is_none() && declared.is_some();
    let policy = own.or(declared);

    let name = session.client.spell(&name);
    match file {
        None if policy.is_none() && !flags.clear => {
            let message =
                format!("you have no file or policy named {name}; check the name with {}", Hint::client("ls"));
            return Err(classify(PublishError::Refused(message)));
        }
        None if policy.is_some() => {
            warn!("{name} has no version yet; its first one is not staged, because no machine could revert from it");
        }
        Some(_) | None => {}
    }
    if let Some(warning) =
        policy.as_ref().zip(release.as_ref()).and_then(|(policy, it)| policy.warning(it.total() as usize))
    {
        warn!("{warning}");
    }
    let mut out = Output::default();
    if flags.common.json {
        return Ok(print::json(&policy, &mut out)?);
    }
    writeln!(out, "{}", rollout::describe_policy(&name, policy.as_ref()))?;
    if let Some(release) = release.as_ref().filter(|_| is_declared) {
        match release.services.as_slice() {
            [] => writeln!(out, "{name}: the policy is that of its deployment")?,
            names => writeln!(out, "{name}: the policy is that of the service {}", printable(&names.join(", ")))?,
        }
    }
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
    let (session, name) = address(&common, name).await?;
    let (owner, stages) = session.control_rollout(&name, action).await.map_err(classify)?;

    let mut out = Output::default();
    if common.json {
        return Ok(print::json(&stages, &mut out)?);
    }
    writeln!(out, "{}", rollout::progress(&owner, name.as_str(), &stages))?;
    if stages.state == StagesState::Aborted && !stages.reverting.is_empty() {
        let targets = stages.revert_targets();
        let status = Hint::for_name("status", &owner, name.as_str()).options("--wait");
        let name = session.client.spell(&name);
        writeln!(out, "{name}: machines on the candidate revert to {targets}; follow them with {status}")?;
    }
    Ok(())
}

/// With `lock`, locks an artifact or a service, and otherwise unlocks it.
pub(super) async fn set_locks(name: Name, common: NameFlags, lock: Option<LockIn>) -> anyhow::Result<()> {
    let mut out = Output::default();
    let mut results = Vec::new();
    for (session, name) in session(&common)?.lockable(name).await.map_err(classify)? {
        let result = session.set_lock(&name, lock.as_ref()).await.map_err(classify)?;
        // A closed pipe must not leave the other artifacts as they are.
        if !common.json {
            drop(print::lock(&session.client.spell(&name), &result, &mut out));
        }
        results.push(result);
    }

    if common.json {
        print::json(&results, &mut out)?;
    }
    Ok(())
}

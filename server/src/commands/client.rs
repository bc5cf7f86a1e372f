//! The commands that connect to a running server.

use anyhow::Context as _;
use grapevine_base::shutdown::{StopSignals, Tasks};
use grapevine_client::client::routes::RolloutQuery;
use grapevine_client::deployed::Deployed;
use grapevine_client::error::ClientError;
use grapevine_client::publish::print;
use grapevine_client::rollout::{Staged, report_all};
use grapevine_client::status::{Incomplete, Report};
use grapevine_client::watch::Style;
use grapevine_client::{machines, republish, trace, watch};
use shared::wire::rollout::WithStages;
use shared::wire::turn::HoldIn;
use tokio::time::Instant;

use crate::args::machines::{MachineAction, MachineName, Machines};
use crate::args::republish::Republish;
use crate::args::status::Status;
use crate::args::trace::Trace;
use crate::args::watch::Watch;
use crate::commands::connection::{client, stop_signal};
use crate::commands::rollout::{RolloutError, follow, verdict};
use crate::commands::{BadInput, connection, load_trust_roots};
use crate::output::Output;

pub(super) async fn run_status(flags: Status) -> anyhow::Result<()> {
    let Status { file, wait, version, accept_legacy, json, server } = flags;
    let client = client(server)?;
    let query = RolloutQuery { version: version.map(|version| version.0), wait, accept_legacy };
    let (deployed, report) = match file {
        Some(file) => {
            let started = Instant::now();
            let remaining = || RolloutQuery { wait: wait.map(|wait| wait.saturating_sub(started.elapsed())), ..query };
            let mut rollout = Report::find(&client, &file, query).await.map_err(classify)?;
            let mut was_staged = false;
            if version.is_none()
                && let Some(mut staged) = Staged::after(&client, &rollout, remaining()).await?
            {
                follow(&mut staged, &client, remaining().wait).await?;
                let machines = staged.machines(&client).await;
                if let Some(verdict) = verdict(&staged, wait.is_some()) {
                    let mut out = Output::default();
                    // A closed pipe must not hide the verdict.
                    drop(if json {
                        print::json(
                            &WithStages { report: machines.unwrap_or(rollout), stages: Some(staged.stages) },
                            &mut out,
                        )
                    } else {
                        staged.print(machines.ok().as_ref(), &mut out)
                    });
                    return Err(verdict);
                }
                rollout = machines?;
                was_staged = true;
            }
            tokio::select! {
                report = Report::follow(&client, rollout, remaining()) => (Deployed::default(), report?),
                // The wait for the stages has taken over the signals.
                () = stop_signal(), if was_staged => return Err(RolloutError::Interrupted.into()),
            }
        }
        None => report_all(&client, query).await?,
    };
    let printed = report.print_with(&deployed, json, &mut Output::default());
    // A closed pipe normally means status 0, which must not hide an incomplete rollout.
    match report.incomplete(wait.is_some()) {
        _ if deployed.has_aborted() => Err(RolloutError::Aborted.into()),
        Some(incomplete) => Err(incomplete.into()),
        None if report.awaits_stages(&deployed) => {
            Err(if wait.is_some() { Incomplete::TimedOut } else { Incomplete::InProgress }.into())
        }
        None => Ok(printed?),
    }
}

pub(super) async fn run_machines(flags: Machines) -> anyhow::Result<()> {
    let client = client(flags.server)?;
    let mut out = Output::default();
    match flags.action {
        None => {
            let mut listed = client.machine_details().await?;
            listed.retain(|machine| flags.label.iter().all(|selector| machine.labels.has_all(selector)));
            machines::print_roster(listed, flags.json, &mut out)?;
            if !flags.json {
                machines::print_server_rejections(&client, &mut out).await?;
            }
        }
        Some(MachineAction::Forget(MachineName { name })) => {
            let forgotten = machines::forget(&client, &name).await;
            let machine = forgotten.map_err(|error| classify(error).context(format!("failed to forget {name:?}")))?;
            machines::print_forgotten(&machine, flags.json, &mut out)?;
        }
        Some(MachineAction::Hold { machine: MachineName { name }, message }) => {
            let held = machines::set_hold(&client, &name, Some(HoldIn { message })).await;
            let machine = held.map_err(|error| classify_hold(error).context(format!("failed to hold {name:?}")))?;
            machines::print_hold(&machine, flags.json, &mut out)?;
        }
        Some(MachineAction::Unhold(MachineName { name })) => {
            let ended = machines::set_hold(&client, &name, None).await;
            let machine = ended.map_err(|error| classify(error).context(format!("failed to unhold {name:?}")))?;
            machines::print_hold(&machine, flags.json, &mut out)?;
        }
    }
    Ok(())
}

pub(super) async fn run_watch(flags: Watch) -> anyhow::Result<()> {
    let mut signals = StopSignals::take(false).context("failed to install signal handlers")?;
    let tasks = Tasks::default();
    let token = tasks.token().clone();
    tasks.spawn(async move {
        signals.asked_to_stop().await;
        token.cancel();
    });
    let style = match (flags.json, flags.fleet) {
        (false, _) => Style::Text,
        (true, false) => Style::Json,
        (true, true) => Style::FleetJson,
    };
    let trust = load_trust_roots(flags.url.encrypted, &flags.calling.authorities)?;
    let endpoint = flags.url.with(flags.calling.token);
    Ok(watch::follow(&endpoint, trust, style, &mut Output::default(), tasks.token()).await?)
}

pub(super) async fn run_republish(flags: Republish) -> anyhow::Result<()> {
    let trust = load_trust_roots(flags.url.encrypted, &flags.calling.authorities)?;
    let endpoint = flags.url.with(flags.calling.token);
    Ok(republish::run(&endpoint, trust.as_ref(), flags.since, &mut Output::default()).await?)
}

pub(super) async fn run_trace(flags: Trace) -> anyhow::Result<()> {
    let trust = load_trust_roots(flags.url.encrypted, &flags.calling.authorities)?;
    let endpoint = flags.url.with(flags.calling.token);
    Ok(trace::run(&endpoint, trust.as_ref(), &flags.file, flags.user.as_ref(), &mut Output::default()).await?)
}

/// Marks an unknown or ambiguous name as a usage error.
fn classify(error: ClientError) -> anyhow::Error {
    match error {
        ClientError::Unresolved(_) => BadInput::Unresolved(error.to_string()).into(),
        error => error.into(),
    }
}

/// Also marks a machine that cannot obey, and a reason that is too long.
fn classify_hold(error: ClientError) -> anyhow::Error {
    if matches!(error, ClientError::Unresolved(_)) { classify(error) } else { connection::classify(error.into()) }
}

//! The commands that connect to a running server.

use std::io::Write as _;

use anyhow::Context as _;
use grapevine_base::shutdown::{StopSignals, Tasks};
use grapevine_client::watch::Style;
use grapevine_client::{machines, trace, watch};
use grapevine_control::wire::turn::HoldIn;
use shared::format::printable;

use crate::args::ServerFlags;
use crate::args::machines::{MachineAction, MachineName, Machines};
use crate::args::republish::Republish;
use crate::args::trace::Trace;
use crate::args::watch::Watch;
use crate::commands::connection::{classify_lookup, classify_order, client};
use crate::commands::operate;
use crate::output::Output;

pub(super) async fn run_machines(flags: Machines) -> anyhow::Result<()> {
    let client = client(flags.server)?;
    let mut out = Output::default();
    match flags.action {
        None => {
            let mut listed = client.roster().await?;
            listed.retain(|machine| flags.label.iter().all(|selector| machine.labels.has_all(selector)));
            machines::print_roster(listed, flags.json, &mut out)?;
            if !flags.json {
                machines::print_server_rejections(&client, &mut out).await?;
            }
        }
        Some(MachineAction::Forget(MachineName { name })) => {
            let forgotten = machines::forget_named(&client, &name).await;
            let machine =
                forgotten.map_err(|error| classify_lookup(error).context(format!("failed to forget {name:?}")))?;
            machines::print_removal(&machine, flags.json, &mut out)?;
        }
        Some(MachineAction::Hold { machine: MachineName { name }, message }) => {
            let held = machines::set_hold(&client, &name, Some(HoldIn { message })).await;
            let machine = held.map_err(|error| classify_order(error).context(format!("failed to hold {name:?}")))?;
            machines::print_hold(&machine, flags.json, &mut out)?;
        }
        Some(MachineAction::Drain(drain)) => operate::drain(&client, drain, true, flags.json).await?,
        Some(MachineAction::Undrain(drain)) => operate::drain(&client, drain, false, flags.json).await?,
        Some(MachineAction::Unhold(MachineName { name })) => {
            let ended = machines::set_hold(&client, &name, None).await;
            let machine =
                ended.map_err(|error| classify_lookup(error).context(format!("failed to unhold {name:?}")))?;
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
    let client = client(ServerFlags { url: flags.url, user: None, client: flags.calling })?;
    Ok(watch::follow(&client, style, &mut Output::default(), tasks.token()).await?)
}

pub(super) async fn run_republish(flags: Republish) -> anyhow::Result<()> {
    let client = client(ServerFlags { url: flags.url, user: None, client: flags.calling })?;
    let versions = client.republish(flags.since).await?.versions;
    Ok(writeln!(Output::default(), "{versions} versions queued for republishing")?)
}

pub(super) async fn run_trace(flags: Trace) -> anyhow::Result<()> {
    let client = client(ServerFlags { url: flags.url, user: flags.user, client: flags.calling })?;
    let trace = trace::fetch(&client, &flags.file).await?;
    let mut out = Output::default();
    Ok(trace.lines().try_for_each(|line| writeln!(out, "{}", printable(line)))?)
}

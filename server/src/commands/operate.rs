//! `grapevine status --service`, `restart`, `machines drain` and `machines undrain`.

use std::io::{self, Write as _};

use grapevine_base::hint::Hint;
use grapevine_client::client::Client;
use grapevine_client::publish::print;
use grapevine_client::wait::Wait;
use grapevine_client::wait::verdict::{Terms, Verdict};
use grapevine_client::{facts, services};
use grapevine_control::wire::service_status::ServiceStatus;
use shared::format::printable;

use crate::args::machines::DrainFlags;
use crate::args::restart::Restart;
use crate::commands::connection::{classify_order, client, remark};
use crate::output::Output;

pub(super) async fn status(wait: &Wait, terms: Terms, service: ServiceStatus, json: bool) -> anyhow::Result<()> {
    services::warn_of_groups(&service.groups);
    let service = wait.follow_service(service).await?;
    let printed = print_service(&service, &facts::summary(&service.name, &service.facts).join("\n"), true, json);
    // A closed pipe normally means status 0, which must not hide the verdict.
    terms.verdict_of_service(&service)?;
    Ok(printed?)
}

pub(super) async fn restart(flags: Restart) -> anyhow::Result<()> {
    let Restart { service: name, now, wait: limit, min, json, server } = flags;
    let client = client(server)?;
    let terms = Terms { limit, min, ..Terms::default() };
    let wait = Wait::start(&client, terms);
    wait.service(&name).await.map_err(classify_order)?;

    let ordered = client.restart(&name, now).await;
    let service = ordered.map_err(|error| classify_order(error).context(format!("failed to restart {name:?}")))?;
    services::warn_of_groups(&service.groups);

    if limit.is_none() {
        let status = Hint::client("status --service").operand(&name).options("--wait");
        let pace = if now { "at once" } else { "in turns" };
        let line = printable(&format!("{name}: restarting {pace}; follow it with {status}"));
        return Ok(print_service(&service, &line, false, json)?);
    }

    let service = wait.follow_restart(service).await?;
    let verdict = terms.verdict_of_restart(&service);
    let printed = print_service(&service, &services::restart_progress(&service), verdict.is_err(), json);
    verdict?;
    Ok(printed?)
}

pub(super) async fn drain(client: &Client, flags: DrainFlags, is_drained: bool, json: bool) -> anyhow::Result<()> {
    let name = &flags.machine.name;
    let verb = if is_drained { "drain" } else { "undrain" };
    let wait = Wait::start(client, Terms { limit: flags.wait, ..Terms::default() });
    let ordered = wait.drain(name, is_drained).await;
    let (machine, verdict) =
        ordered.map_err(|error| classify_order(error).context(format!("failed to {verb} {name:?}")))?;

    if is_drained && verdict == Err(Verdict::TimedOut) {
        let undrain = Hint::client("machines undrain").operand(&machine.name);
        remark([printable(&format!(
            "{} still drains as soon as it can; to withdraw that, run {undrain}",
            machine.name
        ))]);
    }

    let mut out = Output::default();
    let printed =
        if json { print::json(&machine, &mut out) } else { writeln!(out, "{}", services::drain_progress(&machine)) };
    verdict?;
    Ok(printed?)
}

fn print_service(service: &ServiceStatus, line: &str, has_table: bool, json: bool) -> io::Result<()> {
    let mut out = Output::default();
    if json {
        return print::json(service, &mut out);
    }
    writeln!(out, "{line}")?;
    if has_table { facts::print_machines(service, &mut out) } else { Ok(()) }
}

//! `grapevine status --service`, `restart`, `machines drain` and `machines undrain`.

use std::io::{self, Write as _};

use grapevine_base::hint::Hint;
use grapevine_client::client::Client;
use grapevine_client::publish::print;
use grapevine_client::services;
use grapevine_client::wait::Wait;
use grapevine_client::wait::verdict::Terms;
use grapevine_control::wire::service_status::ServiceStatus;
use shared::format::printable;

use crate::args::machines::DrainFlags;
use crate::args::restart::Restart;
use crate::commands::connection::{classify_order, client};
use crate::output::Output;

fn show(line: &str) {
    // Standard error may be closed.
    drop(writeln!(io::stderr(), "{line}"));
}

pub(super) async fn status(wait: &Wait<'_>, terms: Terms, service: ServiceStatus, json: bool) -> anyhow::Result<()> {
    let service = wait.follow_service(service, show).await?;
    let printed = print_service(&service, &services::headline(&service), true, json);
    // A closed pipe normally means status 0, which must not hide the verdict.
    terms.verdict_of_service(&service)?;
    Ok(printed?)
}

pub(super) async fn restart(Restart { service: name, wait: limit, min, json, server }: Restart) -> anyhow::Result<()> {
    let client = client(server)?;
    let terms = Terms { limit, min, ..Terms::default() };
    let wait = Wait::start(&client, terms);
    wait.service(&name).await.map_err(classify_order)?;

    let ordered = client.restart(&name).await;
    let service = ordered.map_err(|error| classify_order(error).context(format!("failed to restart {name:?}")))?;
    if limit.is_none() {
        let status = Hint::client("status --service").operand(&name).options("--wait");
        let line = printable(&format!("{name}: restarting in turns; follow it with {status}"));
        return Ok(print_service(&service, &line, false, json)?);
    }

    let service = wait.follow_restart(service, show).await?;
    let verdict = terms.verdict_of_restart(&service);
    let printed = print_service(&service, &services::restart_progress(&service), verdict.is_err(), json);
    verdict?;
    Ok(printed?)
}

pub(super) async fn drain(client: &Client, flags: DrainFlags, is_drained: bool, json: bool) -> anyhow::Result<()> {
    let name = &flags.machine.name;
    let verb = if is_drained { "drain" } else { "undrain" };
    let wait = Wait::start(client, Terms { limit: flags.wait, ..Terms::default() });
    let ordered = wait.drain(name, is_drained, show).await;
    let (machine, verdict) =
        ordered.map_err(|error| classify_order(error).context(format!("failed to {verb} {name:?}")))?;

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
    if has_table { services::print_table(service, &mut out) } else { Ok(()) }
}

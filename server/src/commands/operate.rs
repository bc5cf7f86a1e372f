//! `grapevine restart`, `machines drain` and `machines undrain`.

use std::io::Write as _;

use anyhow::Context as _;
use grapevine_base::hint::Hint;
use grapevine_client::client::Client;
use grapevine_client::publish::print;
use grapevine_client::wait::Wait;
use grapevine_client::wait::verdict::{Terms, Until, Verdict};
use grapevine_client::{machines, operations, services};
use grapevine_control::wire::machine::OrderedMachine;
use grapevine_control::wire::operation::OperationId;
use grapevine_control::wire::service_status::ServiceStatus;
use serde::Serialize;
use shared::format::printable;

use crate::args::machines::DrainFlags;
use crate::args::restart::Restart;
use crate::commands::connection::{classify_order, client, follow_operation, remark, verdict_in};
use crate::commands::status::{conclude, print_service};
use crate::output::Output;

const UNRECORDED: &str = "the server has accepted the order, but is too old to report its outcome; upgrade the server";

pub(super) async fn restart(flags: Restart) -> anyhow::Result<()> {
    let Restart { service: name, now, waiting, min, json, server } = flags;
    let client = client(server)?;
    let terms = Terms { until: waiting.until(), min, ..Terms::default() };

    // Only a time limit lets the command wait for a server that is down before the order.
    let lookup = Wait::start(&client, Terms { until: waiting.wait.map_or(Until::Now, Until::Time), ..terms });
    lookup.service(&name).await.map_err(classify_order)?;

    let ordered = client.restart(&name, now).await;
    let service = ordered.map_err(|error| classify_order(error).context(format!("failed to restart {name:?}")))?;
    services::warn_of_groups(&service.groups);
    let id = service.operation.context(UNRECORDED)?;
    if waiting.detach {
        return detach(id, &service, json);
    }

    let wait = Wait::start(&client, terms);
    let mut followed = wait.operation(id).await?;
    let verdict = follow_operation(&wait, &mut followed).await;

    let has_table = verdict.is_err();
    let current = if has_table || json { client.service(&name).await.unwrap_or(service) } else { service };
    let service = ServiceStatus { operation: Some(id), ..current };
    conclude(verdict, |out| {
        print_service(&service, &operations::progress(&followed.out.operation), has_table, json, out)
    })
}

pub(super) async fn drain(client: &Client, flags: DrainFlags, is_drained: bool, json: bool) -> anyhow::Result<()> {
    let DrainFlags { machine, waiting } = flags;
    let verb = if is_drained { "drain" } else { "undrain" };
    let ordered =
        machines::set_drain(&client.retrying_for(waiting.wait.unwrap_or_default()), &machine.name, is_drained).await;
    let ordered =
        ordered.map_err(|error| classify_order(error).context(format!("failed to {verb} {:?}", machine.name)))?;
    let id = ordered.operation.context(UNRECORDED)?;
    if waiting.detach {
        return detach(id, &ordered, json);
    }

    let wait = Wait::start(client, Terms { until: waiting.until(), ..Terms::default() });
    let mut followed = wait.operation(id).await?;
    let verdict = follow_operation(&wait, &mut followed).await;

    let OrderedMachine { machine, operation } = ordered;
    if is_drained && matches!(verdict_in(&verdict), Some(Verdict::TimedOut | Verdict::Stalled)) {
        let undrain = Hint::client("machines undrain").operand(&machine.name);
        remark([printable(&format!(
            "{} still drains as soon as it can; to withdraw that, run {undrain}",
            machine.name
        ))]);
    }
    if json {
        let machine = client.machine(machine.id).await.unwrap_or(machine);
        return conclude(verdict, |out| print::json(&OrderedMachine { machine, operation }, out));
    }
    conclude(verdict, |out| writeln!(out, "{}", operations::progress(&followed.out.operation)))
}

/// Prints the ID alone, for a shell variable, or else the `response`, which has it.
pub(super) fn detach(id: OperationId, response: &impl Serialize, json: bool) -> anyhow::Result<()> {
    let mut out = Output::default();
    if json {
        return Ok(print::json(response, &mut out)?);
    }
    remark([format!("follow it with {}", operations::follow_hint(id))]);
    Ok(writeln!(out, "{id}")?)
}

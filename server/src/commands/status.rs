//! `grapevine status`.

use std::io::{self, Write};

use grapevine_client::error::ClientError;
use grapevine_client::publish::print;
use grapevine_client::wait::Wait;
use grapevine_client::wait::delivery::Delivery;
use grapevine_client::wait::verdict::{Terms, Until, Verdict};
use grapevine_client::{facts, operations, services};
use grapevine_control::wire::operation::OperationId;
use grapevine_control::wire::service_status::ServiceStatus;

use crate::args::status::Status;
use crate::commands::connection::{classify_lookup, client, follow, follow_operation, rollout_continues, verdict_in};
use crate::output::Output;

pub(super) async fn run(flags: Status) -> anyhow::Result<()> {
    let Status { file, service, operation, min, wait: limit, version, accept_legacy, json, server } = flags;
    let terms = Terms { until: limit.map_or(Until::Now, Until::Time), min, accept_legacy, has_published: false };
    let wait = Wait::start(&client(server)?, terms);
    if let Some(id) = operation {
        return of_operation(&wait, id, json).await;
    }
    if let Some(name) = service {
        return of_service(&wait, wait.service(&name).await.map_err(classify_lookup)?, json).await;
    }

    let mut matches = None;
    if let Some(file) = &file {
        let found = match wait.matches(file).await {
            Err(ClientError::Unresolved(problem)) if version.is_none() => {
                return match (wait.service_instead(file, problem).await, file.parse()) {
                    (Err(_), Ok(id)) => of_operation(&wait, id, json).await,
                    (service, _) => of_service(&wait, service.map_err(classify_lookup)?, json).await,
                };
            }
            found => found.map_err(classify_lookup)?,
        };
        // Several files with one name are listed, unless the caller expects one JSON object or version.
        if found.len() == 1 || json || version.is_some() {
            let delivery = wait.find(file, &found, version.map(|version| version.0)).await.map_err(classify_lookup)?;
            return of_file(&wait, delivery, json).await;
        }
        matches = Some(found);
    }

    let mut listing = wait.list(matches.as_deref()).await?;
    let verdict = follow(&wait, &mut listing, None).await;
    conclude(verdict, |out| listing.print(json, out))
}

async fn of_file(wait: &Wait, mut delivery: Delivery, json: bool) -> anyhow::Result<()> {
    let sequel = delivery.unpromoted().map(|_| rollout_continues(&delivery.out.owner_id, &delivery.out.filename));
    let verdict = follow(wait, &mut delivery, sequel).await;
    delivery.complete(wait).await;
    conclude(verdict, |out| delivery.print(json, out))
}

async fn of_service(wait: &Wait, mut service: ServiceStatus, json: bool) -> anyhow::Result<()> {
    services::warn_of_groups(&service.groups);
    let verdict = follow(wait, &mut service, None).await;
    conclude(verdict, |out| {
        print_service(&service, &facts::summary(&service.name, &service.facts).join("\n"), true, json, out)
    })
}

async fn of_operation(wait: &Wait, id: OperationId, json: bool) -> anyhow::Result<()> {
    let mut followed = wait.operation(id).await.map_err(classify_lookup)?;
    let verdict = follow_operation(wait, &mut followed).await;

    conclude(verdict, |out| {
        if json {
            return print::json(&followed.out, out);
        }
        let operation = &followed.out.operation;
        writeln!(out, "{}", operations::headline(operation))?;
        if !operation.kind.is_instant() {
            writeln!(out, "{}", operations::line(operation, false))?;
        }
        let name = operation.service.as_ref().or(operation.subject.as_ref().map(|it| &it.name));
        name.zip(followed.out.facts.as_ref()).map_or(Ok(()), |(name, it)| writeln!(out, "{}", facts::health(name, it)))
    })
}

/// Prints what a wait has found, unless a request has failed or a signal has ended it, and returns its result.
pub(super) fn conclude(
    verdict: anyhow::Result<()>,
    print: impl FnOnce(&mut Output) -> io::Result<()>,
) -> anyhow::Result<()> {
    if verdict.is_err() && verdict_in(&verdict).is_none_or(|it| it == Verdict::Interrupted) {
        return verdict;
    }
    let mut out = Output::default();
    let printed = print(&mut out).and_then(|()| out.flush());

    // A closed pipe normally means status 0, which must not hide the verdict.
    verdict?;
    Ok(printed?)
}

pub(super) fn print_service(
    service: &ServiceStatus,
    line: &str,
    has_table: bool,
    json: bool,
    out: &mut impl Write,
) -> io::Result<()> {
    if json {
        return print::json(service, out);
    }
    writeln!(out, "{line}")?;
    if has_table { facts::print_machines(service, out) } else { Ok(()) }
}

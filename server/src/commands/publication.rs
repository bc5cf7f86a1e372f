//! Waits for what `push`, `promote` or `rollback` has published, and reports it.

use std::io::{self, Write as _};

use anyhow::anyhow;
use grapevine_base::hint::Hint;
use grapevine_base::spelling::{assume_reader, spelled};
use grapevine_client::publish::{Session, print};
use grapevine_client::wait::Wait;
use grapevine_client::wait::delivery::Delivery;
use grapevine_client::wait::operation::Followed;
use grapevine_client::wait::verdict::{Terms, Verdict};
use grapevine_client::{facts, operations, rollout, services};
use grapevine_control::wire::delivery::DeliveryOut;
use grapevine_control::wire::operation::{OperationId, OperationOutcome};
use grapevine_control::wire::publication::{PublishOut, PushReport};
use grapevine_control::wire::rollout::{StagesOut, StagesState};
use shared::format::printable;
use tracing::warn;

use crate::args::names::WaitFlags;
use crate::commands::connection::{follow, follow_operation, remark, verdict_in};
use crate::commands::operate::detach;
use crate::output::Output;

/// What a wait has found out about a publication.
struct Findings {
    verdict: anyhow::Result<()>,
    /// One for each member of a set, beginning with the name that the command has given.
    deliveries: Vec<Delivery>,
    /// Lines for standard error that follow the report.
    remarks: Vec<String>,
}

/// Links to the dashboard, and reports a version or the rollout that has begun instead.
pub(super) async fn report_pushed(
    session: &Session,
    published: PublishOut,
    waiting: &WaitFlags,
    json: bool,
) -> anyhow::Result<()> {
    // A name that was typed without an owner is the reader's own.
    assume_reader(Some(&published.file.owner_id));

    if !json && published.operation.is_some() {
        remark([format!("dashboard: {}", session.page(&published.file))]);
        if let Ok(Some(release)) = session.release(&published.file).await {
            services::warn_of_groups(&release.groups);
        }
    }
    if let Some(note) = published.stages.as_ref().and_then(rollout::unstaged) {
        warn!("{note}");
    }

    if published.operation.is_none()
        && !waiting.operation.detach
        && waiting.min.is_none()
        && let Some(meant) = session.name_probably_meant(&published.file).await
    {
        let name = printable(&format!("{}/{}", published.file.owner_id, published.file.filename));
        print_unwaited(published, None, json)?;
        let meant = printable(&meant.to_string());
        return Err(anyhow!("no machine deploys or exports {name}; did you mean {meant}? If not, pass --detach"));
    }
    report(session, published, None, waiting, json).await
}

/// Prints a publication, after waiting for its operation. Without one, it waits for the delivery if it is asked to.
/// `restored` is the version whose content a rollback has published.
pub(super) async fn report(
    session: &Session,
    mut published: PublishOut,
    restored: Option<u64>,
    &WaitFlags { operation: flags, min, accept_legacy }: &WaitFlags,
    json: bool,
) -> anyhow::Result<()> {
    // A host that records no operations may still have begun a rollout.
    let has_sequel = published.operation.is_some() || published.stages.is_some();
    let waits = !flags.detach && (has_sequel || flags.wait.is_some() || min.is_some());
    if (waits || (has_sequel && !json)) && published.stages.is_none() {
        // Standard error may be closed.
        drop(print::publication(&published, restored, &mut io::stderr()));
    }

    let wait = Wait::start(&session.client, Terms { until: flags.until(), min, accept_legacy, has_published: true });
    let Findings { verdict, mut deliveries, remarks } = match published.operation {
        Some(id) if !waits => return detach(id, &PushReport { published, wait: None }, json),
        None if !waits => return print_unwaited(published, restored, json),
        Some(id) => await_operation(session, &wait, &published, id).await,
        None => await_delivery(&wait, &published).await,
    };

    let mut out = Output::default();
    let printed = if json {
        // A script needs the version that was published, even if the wait has failed.
        if let Some((first, others)) = deliveries.split_first_mut() {
            published.with.iter_mut().zip(others).for_each(|(member, delivery)| update(member, delivery));
            update(&mut published, first);
        }
        let wait = deliveries.into_iter().next().filter(|it| !it.is_stale).map(|it| it.out);
        print::json(&PushReport { published, wait }, &mut out)
    } else {
        deliveries.iter().try_for_each(|delivery| match delivery.unpromoted() {
            Some(_) => delivery.print(false, &mut out),
            None if delivery.is_stale => Ok(()),
            None => print::delivery(&delivery.out, &mut out),
        })
    };
    let printed = printed.and_then(|()| out.flush());
    remark(remarks.into_iter().filter(|_| !json));

    // A closed pipe normally means status 0, which must not hide the verdict.
    verdict?;
    Ok(printed?)
}

pub(super) fn print_unwaited(published: PublishOut, restored: Option<u64>, json: bool) -> anyhow::Result<()> {
    let mut out = Output::default();
    let printed = if json {
        print::json(&PushReport { published, wait: None }, &mut out)
    } else {
        print::publication(&published, restored, &mut out)
    };
    Ok(printed.and_then(|()| out.flush())?)
}

async fn await_delivery(wait: &Wait, published: &PublishOut) -> Findings {
    let mut delivery = Delivery::published(&published.file, published.stages.clone());
    let verdict = follow(wait, &mut delivery, None).await;
    if verdict_in(&verdict).is_some() {
        delivery.complete(wait).await;
    }
    Findings { verdict, deliveries: vec![delivery], remarks: Vec::new() }
}

async fn await_operation(session: &Session, wait: &Wait, published: &PublishOut, id: OperationId) -> Findings {
    let unknown = || vec![Delivery::published(&published.file, published.stages.clone())];
    let mut followed = match wait.operation(id).await {
        Ok(followed) => followed,
        Err(error) => return Findings { verdict: Err(error.into()), deliveries: unknown(), remarks: Vec::new() },
    };
    let verdict = follow_operation(wait, &mut followed).await;
    let has_result = verdict.is_ok() || verdict_in(&verdict).is_some_and(|it| it != Verdict::Interrupted);

    // The members of a set share their rollout, so the first stands for all until the promotion.
    let operation = &followed.out.operation;
    let others = published.with.iter().filter(|_| operation.stage.is_none());
    let mut deliveries = Vec::new();
    for member in [published].into_iter().chain(others) {
        let mut delivery = delivery_of(&followed, member);
        if has_result {
            delivery.complete(&wait.acting_for(&member.file)).await;
        }
        if operation.outcome == OperationOutcome::Succeeded {
            delivery.out = delivery.out.finished();
        }
        deliveries.push(delivery);
    }

    if let Some(delivery) = deliveries.first().filter(|it| !it.is_stale && it.unpromoted().is_none()) {
        warn_if_failed_everywhere(session, &delivery.out, id).await;
    }
    let ending = (operation.outcome == OperationOutcome::Superseded
        || verdict_in(&verdict) == Some(Verdict::NoMachine))
    .then(|| operations::line(operation, false));
    let health = followed
        .out
        .facts
        .iter()
        .filter(|it| it.has_trouble())
        .map(|it| facts::health(&spelled(&published.file.owner_id, &published.file.filename), it));
    Findings { verdict, deliveries, remarks: ending.into_iter().chain(health).collect() }
}

/// Returns the version or the candidate that the operation has for `member`, without its machines.
fn delivery_of(followed: &Followed, member: &PublishOut) -> Delivery {
    let operation = &followed.out.operation;
    let state = match operation.outcome {
        _ if operation.stage.is_none() => StagesState::Promoted,
        OperationOutcome::Aborted => StagesState::Aborted,
        _ => StagesState::Superseded,
    };
    // The server keeps only the latest rollout.
    let ended = |own: &StagesOut| StagesOut { state, reason: operation.reason.clone(), settled: true, ..own.clone() };
    let stages = member.stages.as_ref().map(|own| {
        let current = followed.out.stages.clone().map(|it| StagesOut {
            content_hash: own.content_hash.clone(),
            version: own.version,
            base_version: own.base_version,
            ..it
        });
        current.unwrap_or_else(|| ended(own))
    });

    let mut delivery = Delivery::published(&member.file, stages);
    delivery.out.version = operation.artifact(&member.file.id).map_or(member.file.version, |it| it.version);
    delivery
}

/// Gives a publication the state at the end of its wait.
fn update(published: &mut PublishOut, delivery: &mut Delivery) {
    if !delivery.is_stale && delivery.unpromoted().is_none() {
        let DeliveryOut { version, counts, .. } = delivery.out;
        published.file.version = version;
        published.file.rollout = Some(counts);
        published.file.peers_reached = Some(counts.reached);
        published.file.peers_holding = Some(counts.holding);
    }
    published.stages = delivery.out.stages.take();
}

async fn warn_if_failed_everywhere(session: &Session, delivery: &DeliveryOut, operation: OperationId) {
    let DeliveryOut { id, filename, owner_id, version, counts, superseded, .. } = delivery;
    if counts.failed == 0 || counts.done > 0 || *version == 1 || *superseded {
        return;
    }
    let rollback = Hint::rollback(owner_id, filename, operation);
    let prevention = match session.client.once().policy(id).await {
        // Machines that are still pending wait for turns, so the name's service has a policy.
        Ok(None) if counts.pending == 0 => {
            let policy = Hint::for_name("policy", owner_id, filename).options("--stages 1");
            format!(". With {policy}, a push whose deployment fails is not published")
        }
        Ok(_) | Err(_) => String::new(),
    };
    warn!("v{version} is still the latest version, so new machines will get it: run {rollback}{prevention}");
}

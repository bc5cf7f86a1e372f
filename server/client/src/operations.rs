//! Describes operations on the command line.

use std::io::{self, Write};

use grapevine_base::hint::Hint;
use grapevine_control::wire::operation::{Operation, OperationId, OperationKind, OperationOutcome, OperationState};
use shared::format::{counted, listed, printable};

use crate::report::{describe_halt, describe_wait};
use crate::terminal::{align, shorten, whole_seconds};

/// Returns the command that follows an operation.
pub fn follow_hint(id: OperationId) -> Hint {
    Hint::client("status --operation").operand(&id.to_string()).options("--wait")
}

/// Returns the third line of a status, with the commands that remedy it. With `has_names`, it names the artifact.
pub fn line(operation: &Operation, has_names: bool) -> String {
    let paused = owner_and_name(operation).filter(|_| operation.state == OperationState::Paused);
    let resume = paused.map(|(owner, name)| format!("; run {}", Hint::for_name("rollout resume", owner, name)));
    format!("{}: {}{}", operation.title(has_names), operation.progress(obstacle(operation)), resume.unwrap_or_default())
}

/// Returns the first line of `status --operation`.
pub fn headline(operation: &Operation) -> String {
    let id = operation.id.map_or_default(|id| format!("{id}: "));
    let service = operation.service.as_ref().map_or_default(|service| format!(" of {service}"));
    let user = operation.user.as_ref().map_or_default(|user| format!(" by {user}"));
    printable(&format!("{id}{}{service}{user}: {}", operation.change(true), operation.outcome.word()))
}

/// Returns a phrase such as `1 of 3 machines done; updating web-2`.
pub(crate) fn machines(Operation { done, total, active, reverting, failed, absent, .. }: &Operation) -> String {
    let groups =
        [("failed on", failed), ("reverting", reverting), ("updating", active), ("waiting for the return of", absent)];
    join(format!("{done} of {} done", counted((*total).into(), "machine")), &groups, None)
}

/// Describes a restart, a drain or an undrain in one line.
pub fn progress(operation: &Operation) -> String {
    let Operation { service, machine, done, total, active, failed, absent, .. } = operation;
    if let Some(machine) = machine {
        return printable(&format!("{}: {}", machine.name, drain_progress(operation, &machine.name)));
    }

    let service = service.as_deref().unwrap_or_default();
    let trouble = match operation.outcome {
        OperationOutcome::Open | OperationOutcome::Succeeded if failed.is_empty() => String::new(),
        OperationOutcome::Open => format!("; {}", operation.failure()),
        _ => format!("; {}", operation.result()),
    };
    let lead = format!("{service}: restarted on {done} of {}{trouble}", counted((*total).into(), "machine"));
    join(lead, &[("restarting", active), ("waiting for the return of", absent)], obstacle(operation))
}

fn drain_progress(operation: &Operation, machine: &str) -> String {
    let is_drain = operation.kind == OperationKind::Drain;
    let word = if is_drain { "draining" } else { "undraining" };
    match (operation.outcome, &operation.reason, &operation.wait) {
        (OperationOutcome::Succeeded, ..) if is_drain => {
            format!("drained; end that with {}", Hint::client("machines undrain").operand(machine))
        }
        (OperationOutcome::Succeeded, ..) => "undrained".to_owned(),
        (OperationOutcome::Superseded | OperationOutcome::Aborted, ..) => operation.result(),
        _ if !operation.absent.is_empty() => format!("{word}; its peer is not online, and obeys once it reconnects"),
        (_, Some(reason), _) => format!("{word}; {reason}"),
        (_, _, Some(wait)) => format!("waiting to drain; {}", describe_wait(wait, operation.kind.waiter())),
        _ if is_drain && operation.active.is_empty() => "waiting to drain".to_owned(),
        _ => word.to_owned(),
    }
}

/// Lists operations, newest first. With `has_names`, each names its artifact.
///
/// # Errors
/// Fails if `out` cannot be written.
pub fn print_table(operations: &[Operation], has_names: bool, out: &mut impl Write) -> io::Result<()> {
    let row = |it: &Operation| {
        let message = shorten(it.message.as_deref().and_then(|it| it.lines().next()).unwrap_or_default().to_owned());
        let user = it.user.clone().unwrap_or_else(|| "-".to_owned());
        [
            it.id.map_or_default(String::from),
            whole_seconds(&it.started_at),
            user,
            it.change(has_names),
            shorten(it.result()),
            message,
        ]
    };
    let message = if operations.iter().any(|it| it.message.is_some()) { "MESSAGE" } else { "" };
    let header = ["OPERATION", "STARTED", "USER", "CHANGE", "OUTCOME", message].map(str::to_owned);
    align([header].into_iter().chain(operations.iter().map(row))).iter().try_for_each(|line| writeln!(out, "{line}"))
}

fn owner_and_name(operation: &Operation) -> Option<(&str, &str)> {
    operation.subject.as_ref()?.name.split_once('/')
}

fn obstacle(operation @ Operation { kind, wait, halt, .. }: &Operation) -> Option<String> {
    let halt =
        halt.as_ref().zip(owner_and_name(operation)).map(|(halt, (owner, name))| describe_halt(halt, owner, name));
    halt.or_else(|| Some(describe_wait(wait.as_ref()?, kind.waiter())))
}

fn join(lead: String, groups: &[(&str, &Vec<String>)], obstacle: Option<String>) -> String {
    let groups =
        groups.iter().filter(|(_, names)| !names.is_empty()).map(|(words, names)| format!("{words} {}", listed(names)));
    printable(&[lead].into_iter().chain(groups).chain(obstacle).collect::<Vec<_>>().join("; "))
}

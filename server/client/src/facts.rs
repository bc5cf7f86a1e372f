//! Prints the three facts about a service or an artifact, with the commands that remedy them.

use std::io::{self, Write};

use grapevine_control::wire::facts::FleetFacts;
use grapevine_control::wire::lock::Lock;
use grapevine_control::wire::operation::OperationState;
use grapevine_control::wire::release_status::ReleaseOut;
use grapevine_control::wire::service_status::{ServiceMachine, ServiceStatus};
use shared::format::{counted, natural, printable};

use crate::operations;
use crate::terminal::align;

/// The exceptions come first, and `--json` has all.
const MAX_ROWS: usize = 100;
/// Number of artifacts whose health follows a listing.
const MAX_LISTED: usize = 20;

pub fn health(name: &str, facts: &FleetFacts) -> String {
    format!("{}: {}", printable(name), facts.describe_health())
}

/// Returns the health, the releases, the operation if there has been one, and any locks.
pub fn summary(name: &str, facts: &FleetFacts) -> Vec<String> {
    let runs = format!("runs: {}", facts.describe_runs());
    [health(name, facts), runs]
        .into_iter()
        .chain(operation(facts))
        .chain(facts.locks.iter().map(Lock::sentence))
        .collect()
}

fn operation(facts: &FleetFacts) -> Option<String> {
    Some(operations::line(facts.operation.as_ref()?, facts.has_names()))
}

/// Returns the health in one line, with the operation unless that is over, and any locks.
pub(crate) fn outline(name: &str, facts: &FleetFacts) -> String {
    let is_current = facts.operation.as_ref().is_some_and(|it| it.state < OperationState::Finished);
    let operation = if is_current { operation(facts).map(|line| format!("; {line}")) } else { None };
    let locks = facts.locks.iter().map(|lock| format!("; {}", lock.sentence()));
    locks.fold(health(name, facts) + &operation.unwrap_or_default(), |line, lock| line + &lock)
}

/// Prints a row for each machine.
///
/// # Errors
/// Fails if `out` cannot be written.
pub fn print_machines(ServiceStatus { facts, machines, .. }: &ServiceStatus, out: &mut impl Write) -> io::Result<()> {
    let mut machines: Vec<_> = machines.iter().collect();
    machines.sort_by_cached_key(|it| (it.facts.rank(), natural(&it.name)));
    let (shown, omitted) = machines.split_at(machines.len().min(MAX_ROWS));

    let has_names = facts.has_names();
    let row = |ServiceMachine { name, facts, .. }: &&ServiceMachine| {
        let activity = facts.activity.describe().unwrap_or_else(|| "-".to_owned());
        let reason = facts.reason.clone().unwrap_or_default();
        [name.clone(), facts.health.word().to_owned(), facts.describe_runs(has_names), activity, reason]
    };
    let reason = if shown.iter().any(|it| it.facts.reason.is_some()) { "DETAIL" } else { "" };
    let header = ["MACHINE", "HEALTH", "RUNS", "ACTIVITY", reason].map(str::to_owned);
    align([header].into_iter().chain(shown.iter().map(row))).iter().try_for_each(|line| writeln!(out, "{line}"))?;

    if omitted.is_empty() { Ok(()) } else { writeln!(out, "… and {} more; --json lists all", omitted.len()) }
}

/// Returns the health of those `releases` that are in trouble, which a count of finished machines hides.
pub fn exceptions<'a>(releases: impl Iterator<Item = &'a ReleaseOut>) -> Vec<String> {
    let mut releases: Vec<_> = releases.filter(|release| release.facts.has_trouble()).collect();
    releases.sort_by_cached_key(|release| (release.facts.health_level(), natural(&release.name())));
    let (shown, omitted) = releases.split_at(releases.len().min(MAX_LISTED));

    let more = (!omitted.is_empty()).then(|| format!("and {}", counted(omitted.len() as u64, "more artifact")));
    shown.iter().map(|release| health(&release.name(), &release.facts)).chain(more).collect()
}

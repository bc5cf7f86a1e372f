//! Describes services, restarts and drains on the command line. Internal.

use std::collections::BTreeMap;
use std::io::{self, Write};

use grapevine_base::hint::Hint;
use grapevine_base::unicode::fold;
use grapevine_control::wire::machine::{MachineOut, RunningOut};
use grapevine_control::wire::order::DrainState;
use grapevine_control::wire::service_status::{RestartState, ServiceMachine, ServiceName, ServiceStatus};
use grapevine_control::wire::verdict::VerdictState;
use grapevine_control::wire::wait::{Wait, Waiter};
use shared::format::{counted, listed, printable};
use shared::wire::fleet::MachineState;

use crate::error::ClientError;
use crate::report::describe_wait;
use crate::terminal::align;

const MAX_SUGGESTIONS: usize = 3;
/// The worst machines come first, and `--json` has all.
const MAX_ROWS: usize = 100;

pub(crate) fn closest<'a>(name: &str, known: &'a [ServiceStatus]) -> Vec<&'a str> {
    let mut names: Vec<_> = known.iter().map(|service| service.name.as_str()).collect();
    names.sort_by_cached_key(|other| strsim::damerau_levenshtein(&fold(name), &fold(other)));
    names.truncate(MAX_SUGGESTIONS);
    names
}

pub(crate) fn unknown(name: &str, known: &[ServiceStatus]) -> ClientError {
    let names = closest(name, known);
    let advice = if names.is_empty() {
        format!("{} lists the deployments", Hint::client("machines"))
    } else {
        format!("did you mean {}?", names.join(" or "))
    };
    ClientError::Unresolved(format!("no visible service is named {name:?}; {advice}"))
}

/// Puts the verdict into one line.
pub fn headline(ServiceStatus { name, verdict, machines, .. }: &ServiceStatus) -> String {
    let is_restarting = machines.iter().any(|it| it.wait.is_some() && it.restart == Some(RestartState::Waiting));
    let describe = |wait| {
        if is_restarting { format!("a restart is waiting: {}", describe_obstacle(wait)) } else { describe_wait(wait) }
    };

    let summary = (verdict.state != VerdictState::Blocked || verdict.wait.is_none()).then(|| verdict.summary());
    let parts: Vec<_> = summary.into_iter().chain(verdict.wait.as_ref().map(describe)).collect();
    printable(&format!("{name}: {}", parts.join("; ")))
}

fn describe_obstacle(wait: &Wait) -> String {
    wait.describe(Waiter::Order, |command, machine| Hint::client(command).operand(machine))
}

pub fn restart_progress(service: &ServiceStatus) -> String {
    let expected = || service.machines.iter().filter(|it| it.restart.is_some());
    let done = expected().filter(|it| it.restart == Some(RestartState::Done)).count();
    let remark = |machine: &ServiceMachine| match machine.restart {
        Some(RestartState::Done) => None,
        None => Some("skipping"),
        Some(_) if machine.state == VerdictState::Drained => Some("waiting for the drained"),
        Some(_) if machine.machine_state != MachineState::Online => Some("waiting for the peer of"),
        Some(RestartState::Failed) => Some("failed on"),
        state => (state == Some(RestartState::Restarting)).then_some("restarting"),
    };

    let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (remark, machine) in service.machines.iter().filter_map(|it| Some((remark(it)?, it))) {
        groups.entry(remark).or_default().push(machine.name.clone());
    }
    let mut parts = vec![format!("restarted on {done} of {}", counted(expected().count() as u64, "machine"))];
    parts.extend(groups.iter().map(|(remark, names)| format!("{remark} {}", listed(names))));
    parts.extend(service.verdict.wait.as_ref().map(describe_obstacle));
    printable(&format!("{}: {}", service.name, parts.join("; ")))
}

pub fn drain_progress(MachineOut { name, state, drain, .. }: &MachineOut) -> String {
    let Some(drain) = drain else { return printable(&format!("{name}: undrained")) };
    let detail = match drain.state {
        DrainState::Drained => Some(format!("end that with {}", Hint::client("machines undrain").operand(name))),
        _ if *state != MachineState::Online => Some(format!("its peer is {state}, and obeys once it reconnects")),
        DrainState::Draining => drain.error.clone().or(drain.wait.as_ref().map(describe_obstacle)),
        DrainState::Undraining => drain.error.clone(),
    };
    let is_waiting = drain.state == DrainState::Draining && drain.wait.is_some();
    let word = if is_waiting { "waiting to drain" } else { drain.state.word() };
    printable(&format!("{name}: {word}{}", detail.map(|it| format!("; {it}")).unwrap_or_default()))
}

/// Prints the latest versions, and a row for each machine.
///
/// # Errors
/// Fails if `out` cannot be written.
pub fn print_table(ServiceStatus { names, machines, .. }: &ServiceStatus, out: &mut impl Write) -> io::Result<()> {
    let latest = |ServiceName { name, version, state, .. }: &ServiceName| match version {
        None => format!("{name} (not published)"),
        Some(version) if *state == Some(VerdictState::Aborted) => {
            format!("{name} v{version} (a later rollout was aborted)")
        }
        Some(version) => format!("{name} v{version}"),
    };
    writeln!(out, "latest: {}", printable(&names.iter().map(latest).collect::<Vec<_>>().join(", ")))?;

    let detail = if machines.iter().any(|it| it.detail.is_some()) { "DETAIL" } else { "" };
    let header = ["MACHINE", "STATE", "HEALTH", "RUNS", detail].map(str::to_owned);
    let rows = [header].into_iter().chain(machines.iter().take(MAX_ROWS).map(row));
    align(rows).iter().try_for_each(|line| writeln!(out, "{line}"))?;

    match machines.len().saturating_sub(MAX_ROWS) {
        0 => Ok(()),
        more => writeln!(out, "… and {more} more; --json lists all"),
    }
}

fn row(machine: &ServiceMachine) -> [String; 5] {
    let release =
        |it: &RunningOut| format!("{} v{}{}", it.name, it.version, if it.candidate { " (candidate)" } else { "" });
    let held = if machine.held && machine.state != VerdictState::Held { ", held" } else { "" };
    let is_set_aside = matches!(machine.state, VerdictState::Drained | VerdictState::Held);
    let absence = match machine.machine_state {
        state if is_set_aside && state != MachineState::Online => format!(", {state}"),
        _ => String::new(),
    };
    [
        machine.name.clone(),
        format!("{}{held}{absence}", machine.state.word()),
        machine.healthy.map_or("unknown", |passes| if passes { "passing" } else { "failing" }).to_owned(),
        machine
            .runs
            .iter()
            .map(release)
            .reduce(|earlier, next| format!("{earlier}, {next}"))
            .unwrap_or_else(|| "-".to_owned()),
        machine.detail.clone().unwrap_or_default(),
    ]
}

//! Describes services, restarts and drains on the command line.

use std::collections::BTreeMap;

use grapevine_base::hint::Hint;
use grapevine_base::unicode::fold;
use grapevine_control::wire::machine::MachineOut;
use grapevine_control::wire::order::DrainState;
use grapevine_control::wire::service_status::{RestartState, ServiceGroup, ServiceMachine, ServiceStatus};
use grapevine_control::wire::verdict::VerdictState;
use grapevine_control::wire::wait::{Wait, Waiter};
use shared::format::{counted, listed, printable};
use shared::wire::fleet::MachineState;
use tracing::warn;

use crate::error::ClientError;
use crate::report::describe_wait;

const MAX_SUGGESTIONS: usize = 3;
/// Number of groups that a warning lists for each service.
const MAX_GROUPS: usize = 3;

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

/// Lists the groups of each service whose machines deploy different artifacts.
pub fn warn_of_groups(groups: &[ServiceGroup]) {
    let describe = |ServiceGroup { names, machines, .. }: &ServiceGroup| {
        let names = if names.is_empty() { "other artifacts".to_owned() } else { listed(names) };
        format!("{names} on {}", listed(machines))
    };

    for groups in groups.chunk_by(|one, other| one.service == other.service) {
        let Some(ServiceGroup { service, .. }) = groups.first() else { continue };
        let mut parts: Vec<_> = groups.iter().take(MAX_GROUPS).map(describe).collect();
        parts.extend((groups.len() > MAX_GROUPS).then(|| format!("and {} more", groups.len() - MAX_GROUPS)));
        warn!(
            "{}",
            printable(&format!(
                "the service {service} has different artifacts ({}), which share one max-parallel; give each environment's \
                 service its own name",
                parts.join("; ")
            ))
        );
    }
}

fn describe_obstacle(wait: &Wait) -> String {
    describe_wait(wait, Waiter::Order)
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
        state => {
            (state == Some(RestartState::Restarting) || machine.facts.activity.is_changing()).then_some("restarting")
        }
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
    printable(&format!("{name}: {word}{}", detail.map_or_default(|it| format!("; {it}"))))
}

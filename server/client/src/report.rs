//! Prints one delivery for `status`, `push` and `rollback`. Machines with the same result share a row.

use std::collections::HashMap;
use std::io::{self, Write};

use grapevine_base::hint::Hint;
use grapevine_base::spelling::spelled;
use grapevine_control::wire::delivery::{DeliveryMachine, DeliveryOut, SkipCause, UNKNOWN_NAME};
use grapevine_control::wire::halt::Halt;
use grapevine_control::wire::wait::{WAITING, Wait, Waiter};
use shared::format::{counted, printable};
use shared::wire::fleet::RolloutState;

use crate::terminal::align;

pub(crate) const REMOVED: &str = "no longer deployed on any machine";

const MAX_ROWS: usize = 20;
/// Number of rows that are followed by a command's output.
const MAX_OUTPUTS: usize = 5;
/// Number of machines that a row names.
const MAX_NAMED: usize = 3;

struct Row<'a> {
    machines: Vec<&'a DeliveryMachine>,
    detail: String,
}

/// Prints the counts, and the machines that `is_listed` selects.
pub(crate) fn print(
    delivery: &DeliveryOut,
    is_listed: impl Fn(&DeliveryMachine) -> bool,
    out: &mut impl Write,
) -> io::Result<()> {
    writeln!(out, "{}", printable(&headline(delivery)))?;
    print_rows(delivery, is_listed, out)?;
    delivery.notes.iter().try_for_each(|note| writeln!(out, "  {}", printable(note)))
}

pub(crate) fn print_rows(
    delivery: &DeliveryOut,
    is_listed: impl Fn(&DeliveryMachine) -> bool,
    out: &mut impl Write,
) -> io::Result<()> {
    let listed: Vec<_> = delivery.machines.iter().filter(|machine| is_listed(machine)).collect();
    let rows = group(&listed, delivery);
    let (shown, omitted) = rows.split_at(rows.len().min(MAX_ROWS));
    let cells = shown.iter().filter_map(|row| Some([row.names(), row.first()?.word(), row.detail.clone()]));
    for (index, (line, row)) in align(cells).iter().zip(shown).enumerate() {
        writeln!(out, "  {line}")?;
        if index < MAX_OUTPUTS
            && let Some(machine) = row.first()
        {
            print_output(machine, out)?;
        }
    }
    match omitted.iter().map(|row| row.machines.len() as u64).sum() {
        0 => Ok(()),
        count => writeln!(out, "  and {}; --json lists all", counted(count, "more machine")),
    }
}

/// The error's first line is the detail. The bar keeps a command's output from passing for another row.
pub(crate) fn print_output(machine: &DeliveryMachine, out: &mut impl Write) -> io::Result<()> {
    let mut lines = machine.error.iter().flat_map(|error| error.lines().skip(1));
    lines.try_for_each(|line| writeln!(out, "      | {}", printable(line)))
}

fn headline(delivery: &DeliveryOut) -> String {
    let DeliveryOut { filename, owner_id, version, counts, superseded, only_stored, removed, .. } = delivery;
    let summary = match counts.expected {
        0 if *superseded => "no results".to_owned(),
        0 if *removed => REMOVED.to_owned(),
        0 if counts.skipped > 0 => format!("no machine selects {owner_id}/{filename}, {} skipped", counts.skipped),
        0 => format!("no machine selects {owner_id}/{filename}"),
        expected if *only_stored => {
            let stored = format!("stored on {} of {}", counts.done, counted(expected.into(), "machine"));
            let progress = if counts.is_complete() { stored } else { delivery.summary() };
            format!("no machine deploys or exports {owner_id}/{filename}; {progress}")
        }
        _ => delivery.summary(),
    };
    let name = spelled(owner_id, filename);
    format!("{name} v{version}{}: {summary}", if *superseded { " (superseded)" } else { "" })
}

/// Keeps the order, which has failures first. Finished machines get a row each, with their time, if all fit.
fn group<'a>(machines: &[&'a DeliveryMachine], delivery: &DeliveryOut) -> Vec<Row<'a>> {
    let mut rows: Vec<Row<'a>> = Vec::new();
    let mut positions = HashMap::new();
    for machine in machines {
        let has_own_row = machine.state == RolloutState::Done && machines.len() <= MAX_ROWS;
        let detail = if has_own_row { timed_detail(machine) } else { detail(machine, delivery) };
        let key = (machine.word(), detail.clone(), has_own_row.then_some(&machine.name));
        let position = *positions.entry(key).or_insert(rows.len());
        match rows.get_mut(position) {
            Some(row) => row.machines.push(machine),
            None => rows.push(Row { machines: vec![machine], detail }),
        }
    }
    rows
}

/// Adds the version that an unfinished machine runs. Words the remedies itself, because the server does not know this
/// command's flags.
fn detail(machine: &DeliveryMachine, delivery: &DeliveryOut) -> String {
    let detail = match (&delivery.halt, machine.skipped) {
        (Some(halt), _) if halt.message == machine.detail => {
            describe_halt(halt, &delivery.owner_id, &delivery.filename)
        }
        (_, Some(SkipCause::UnknownName)) => format!("{UNKNOWN_NAME}; see {}", Hint::client("machines")),
        _ => match machine.wait.as_ref().filter(|wait| wait.is_blocked()) {
            Some(wait) => format!("{WAITING}: {}", describe_wait(wait, Waiter::Release)),
            None => machine.explanation(),
        },
    };
    match (machine.current_version, machine.state) {
        (None, _) | (_, RolloutState::Done | RolloutState::Skipped) => detail,
        (Some(current), RolloutState::Failed) if current < delivery.version => {
            format!("{detail} (still on v{current})")
        }
        (Some(current), _) => format!("{detail} (on v{current})"),
    }
}

pub(crate) fn describe_halt(halt: &Halt, owner: &str, name: &str) -> String {
    halt.describe(Hint::rollback(owner, name, halt.change()), Hint::client("machines hold").operand(&halt.machine))
}

pub(crate) fn describe_wait(wait: &Wait, waiter: Waiter) -> String {
    wait.describe(waiter, |command, machine| Hint::client(command).operand(machine))
}

fn timed_detail(machine: &DeliveryMachine) -> String {
    match machine.done_ms {
        Some(ms @ ..=999) => format!("in {ms} ms; {}", machine.detail),
        Some(ms) => format!("in {}.{} s; {}", ms / 1000, ms % 1000 / 100, machine.detail),
        None => machine.detail.clone(),
    }
}

impl Row<'_> {
    fn first(&self) -> Option<&DeliveryMachine> {
        self.machines.first().copied()
    }

    fn names(&self) -> String {
        let named: Vec<_> = self.machines.iter().take(MAX_NAMED).map(|machine| machine.name.as_str()).collect();
        match self.machines.len() - named.len() {
            0 => named.join(", "),
            more => format!("{} and {more} more", named.join(", ")),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Prints a delivery of v2 with a failed machine for each error.
    fn report(errors: impl Iterator<Item = String>) -> String {
        let machine = |(number, error): (usize, String)| {
            json!({
                "id": "0".repeat(64), "name": format!("web-{number}"), "state": "failed", "machine_state": "online",
                "detail": error.lines().next(), "error": error, "current_version": 1,
            })
        };
        let machines: Vec<_> = errors.enumerate().map(machine).collect();
        let mut counts = shared::wire::fleet::RolloutCounts::default();
        for _ in &machines {
            counts.add(RolloutState::Failed);
        }
        let delivery = json!({
            "id": "f", "filename": "site", "owner_id": "ci", "version": 2, "size_bytes": 1, "expected": counts.expected,
            "done": 0, "complete": false, "superseded": false, "counts": counts, "machines": machines,
        });
        let mut out = Vec::new();
        print(&serde_json::from_value(delivery).unwrap(), |_| true, &mut out).unwrap();
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn identical_errors_are_printed_once() {
        let expected = "site v2: 0 of 8 machines done, 8 failed\n  \
            web-0, web-1, web-2 and 5 more  failed  check: bad (still on v1)\n      | line 7\n";
        assert_eq!(report((0..8).map(|_| "check: bad\nline 7".to_owned())), expected);
    }

    #[test]
    fn distinct_errors_are_bounded() {
        let report = report((0..1000).map(|number| format!("check: {number}\noutput")));
        assert_eq!(report.lines().count(), 1 + MAX_ROWS + MAX_OUTPUTS + 1);
        assert!(report.ends_with("  and 980 more machines; --json lists all\n"), "{report}");
    }
}

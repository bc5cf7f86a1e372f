//! Prints a status report.

use std::io::{self, Write};

use shared::format::{counted, printable};
use shared::wire::fleet::{MachineCounts, RolloutMachine, RolloutOut};

use crate::machines::summary;
use crate::status::Report;
use crate::status::lookup::qualified_name;
use crate::terminal::{align, print_json};

impl Report {
    /// Prints a summary and a table. With `json`, prints the rollout or the array of rollouts instead.
    ///
    /// # Errors
    /// Fails if `out` cannot be written.
    pub fn print(&self, json: bool, out: &mut impl Write) -> io::Result<()> {
        match self {
            Self::File(rollout) if json => print_json(rollout, out),
            Self::File(rollout) => print_file(rollout, out),
            Self::All { rollouts, .. } if json => print_json(rollouts, out),
            Self::All { rollouts, machines } => print_all(rollouts, *machines, out),
        }
    }
}

fn print_file(rollout: &RolloutOut, out: &mut impl Write) -> io::Result<()> {
    let superseded = if rollout.superseded { " (superseded)" } else { "" };
    writeln!(out, "{} v{}{superseded}: {}", printable(&rollout.filename), rollout.version, rollout.counts)?;
    print_machines(&rollout.machines.iter().collect::<Vec<_>>(), timed_detail, out)
}

pub(crate) fn print_machines(
    machines: &[&RolloutMachine],
    detail: impl Fn(&RolloutMachine) -> String,
    out: &mut impl Write,
) -> io::Result<()> {
    let rows = machines.iter().map(|machine| [machine.name.clone(), machine.state.to_string(), detail(machine)]);
    for (line, machine) in align(rows).iter().zip(machines) {
        writeln!(out, "  {line}")?;
        // The error's first line is the detail. The bar keeps hook output from passing for another machine's row.
        for output in machine.error.as_deref().unwrap_or_default().lines().skip(1) {
            writeln!(out, "      | {}", printable(output))?;
        }
    }
    Ok(())
}

fn timed_detail(machine: &RolloutMachine) -> String {
    match machine.done_ms {
        Some(ms @ ..=999) => format!("in {ms} ms; {}", machine.detail),
        Some(ms) => format!("in {}.{} s; {}", ms / 1000, ms % 1000 / 100, machine.detail),
        None => machine.detail.clone(),
    }
}

fn print_all(rollouts: &[RolloutOut], machines: MachineCounts, out: &mut impl Write) -> io::Result<()> {
    let complete = rollouts.iter().filter(|rollout| rollout.complete).count();
    match rollouts.len() {
        0 => writeln!(out, "no files; {}", summary(machines))?,
        files => writeln!(out, "{complete} of {} complete; {}", counted(files as u64, "file"), summary(machines))?,
    }
    let row =
        |rollout: &RolloutOut| [qualified_name(rollout), format!("v{}", rollout.version), rollout.counts.to_string()];
    align(rollouts.iter().map(row)).iter().try_for_each(|line| writeln!(out, "  {line}"))
}

//! Prints a status report.

use std::io::{self, Write};

use shared::format::counted;
use shared::wire::fleet::{MachineCounts, RolloutOut};

use crate::machines::summary;
use crate::status::lookup::qualified_name;
use crate::status::{Report, report};
use crate::terminal::{align, print_json};

impl Report {
    /// Prints a summary and a table. With `json`, prints the rollout or the array of rollouts instead.
    ///
    /// # Errors
    /// Fails if `out` cannot be written.
    pub fn print(&self, json: bool, out: &mut impl Write) -> io::Result<()> {
        match self {
            Self::File(rollout) if json => print_json(rollout, out),
            Self::File(rollout) => report::print(rollout, |_| true, out),
            Self::All { rollouts, .. } if json => print_json(rollouts, out),
            Self::All { rollouts, machines } => print_all(rollouts, *machines, out),
        }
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

//! Prints a status report.

use std::io::{self, Write};

use shared::format::counted;
use shared::wire::fleet::{MachineCounts, RolloutOut};

use crate::deployed::Deployed;
use crate::machines::summary;
use crate::status::lookup::qualified_name;
use crate::status::{Report, report};
use crate::terminal::{align, print_json};

impl Report {
    /// Prints a summary and a table. With `json`, prints the rollout or the array of rollouts instead. Internal.
    ///
    /// # Errors
    /// Fails if `out` cannot be written.
    #[doc(hidden)]
    pub fn print_with(&self, deployed: &Deployed, json: bool, out: &mut impl Write) -> io::Result<()> {
        match self {
            Self::File(rollout) if json => print_json(rollout, out),
            Self::File(rollout) => report::print(rollout, |_| true, out),
            Self::All { rollouts, .. } if json => print_json(&deployed.listed(rollouts, |rollout| &rollout.id), out),
            Self::All { rollouts, machines } => print_all(rollouts, *machines, deployed, out),
        }
    }
}

fn print_all(
    rollouts: &[RolloutOut],
    machines: MachineCounts,
    deployed: &Deployed,
    out: &mut impl Write,
) -> io::Result<()> {
    let is_complete = |rollout: &&RolloutOut| rollout.complete && deployed.stages(&rollout.id).is_none();
    let (done, open): (Vec<_>, Vec<_>) = rollouts.iter().partition(is_complete);
    let complete = done.len();
    match rollouts.len() {
        0 => writeln!(out, "no files; {}", summary(machines))?,
        files => writeln!(out, "{complete} of {} complete; {}", counted(files as u64, "file"), summary(machines))?,
    }
    let row = |rollout: &RolloutOut| {
        [qualified_name(rollout), format!("v{}", rollout.version), deployed.summary(&rollout.id, Some(rollout.counts))]
    };
    align(open.into_iter().chain(done).map(row)).iter().try_for_each(|line| writeln!(out, "  {line}"))
}

//! Prints what `grapevine status` has found.

use std::io::{self, Write};

use grapevine_control::wire::delivery::DeliveryOut;
use shared::format::counted;

use crate::duplicates::Duplicates;
use crate::machines::summary;
use crate::status::Listing;
use crate::terminal::{align, print_json};
use crate::wait::Subject;
use crate::{report, rollout};

impl Subject {
    /// Prints the rollout unless it has been promoted, and otherwise the delivery with all its machines.
    ///
    /// # Errors
    /// Fails if `out` cannot be written.
    pub fn print(&self, json: bool, out: &mut impl Write) -> io::Result<()> {
        if json {
            return print_json(&self.delivery, out);
        }
        let machines = if self.is_stale { Vec::new() } else { self.delivery.machines.clone() };
        // Only a push says that no machine uses the name.
        let delivery = DeliveryOut { machines, only_stored: false, ..self.delivery.clone() };
        match self.unpromoted() {
            Some(stages) => rollout::print(&delivery, stages, &self.down, out),
            None => report::print(&delivery, |_| true, out),
        }
    }
}

impl Listing {
    /// Prints a summary and a table or, with `json`, the array of deliveries.
    ///
    /// # Errors
    /// Fails if `out` cannot be written.
    pub fn print(&self, json: bool, out: &mut impl Write) -> io::Result<()> {
        let deliveries: Vec<_> = self.files.iter().map(|subject| &subject.delivery).collect();
        if json {
            return print_json(&deliveries, out);
        }
        let (removed, current): (Vec<&DeliveryOut>, Vec<_>) = deliveries.iter().partition(|it| it.removed);
        let (done, open): (Vec<_>, Vec<_>) = current.into_iter().partition(|it| it.complete && it.stages.is_none());
        let others = if removed.is_empty() { String::new() } else { format!(", {} no longer deployed", removed.len()) };
        let complete = done.len();
        let machines = summary(self.machines);
        match deliveries.len() {
            0 => writeln!(out, "no files; {machines}")?,
            files => writeln!(out, "{complete} of {} complete{others}; {machines}", counted(files as u64, "file"))?,
        }

        let duplicates = Duplicates::among(deliveries.iter().map(|it| (it.name(), it.id.as_str())));
        let row = |it: &DeliveryOut| {
            let summary =
                if it.removed { report::REMOVED.to_owned() } else { self.deployed.summary(&it.id, Some(it.counts)) };
            [it.name(), format!("v{}", it.version), summary, duplicates.cell(&it.id)]
        };
        align(open.into_iter().chain(done).chain(removed).map(row))
            .iter()
            .try_for_each(|line| writeln!(out, "  {line}"))?;
        duplicates.explain(out)
    }
}

//! Prints what `grapevine status` has found.

use std::io::{self, Write};

use grapevine_base::spelling::spelled;
use grapevine_control::wire::delivery::DeliveryOut;
use grapevine_control::wire::facts::FleetFacts;
use grapevine_control::wire::release_status::ReleaseOut;
use shared::format::counted;

use crate::duplicates::Duplicates;
use crate::machines::summary;
use crate::status::Listing;
use crate::terminal::{align, print_json};
use crate::wait::delivery::Delivery;
use crate::{facts, report, rollout};

impl Delivery {
    /// Prints the three facts of a deployed artifact. Then prints the rollout unless it has been promoted, and otherwise the
    /// delivery with all its machines.
    ///
    /// # Errors
    /// Fails if `out` cannot be written.
    pub fn print(&self, json: bool, out: &mut impl Write) -> io::Result<()> {
        if json {
            return print_json(&self.out, out);
        }
        if let Some(release) = &self.release {
            // The report of the rollout follows, and says more.
            let operation =
                release.facts.operation.clone().filter(|it| it.stage.is_none() || self.unpromoted().is_none());
            let facts = FleetFacts { operation, ..release.facts.clone() };
            let name = spelled(&self.out.owner_id, &self.out.filename);
            facts::summary(&name, &facts).iter().try_for_each(|line| writeln!(out, "{line}"))?;
        }
        self.locks.iter().try_for_each(|lock| writeln!(out, "{}", lock.sentence()))?;

        let machines = if self.is_stale { Vec::new() } else { self.out.machines.clone() };
        // Only a push says that no machine uses the name.
        let delivery = DeliveryOut { machines, only_stored: false, ..self.out.clone() };
        match self.unpromoted() {
            Some(stages) => rollout::print(&delivery, stages, &self.down, out),
            None => report::print(&delivery, |_| true, out),
        }
    }
}

impl Listing {
    /// Prints the health of the services and of the other deployed artifacts, a summary and a table or, with `json`, the array of deliveries.
    ///
    /// # Errors
    /// Fails if `out` cannot be written.
    pub fn print(&self, json: bool, out: &mut impl Write) -> io::Result<()> {
        let deliveries: Vec<_> = self.files.iter().collect();
        if json {
            return print_json(&deliveries, out);
        }
        let services = self.services.iter().map(|it| facts::outline(&it.name, &it.facts));
        let releases = self.files.iter().filter_map(|file| self.deployed.get(&file.id));
        let is_alone = |it: &&ReleaseOut| self.services.iter().all(|service| !it.services.contains(&service.name));
        services.chain(facts::exceptions(releases.filter(is_alone))).try_for_each(|line| writeln!(out, "{line}"))?;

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

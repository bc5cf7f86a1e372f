//! Finds a name in a machine's [`SlotReport`]. A listing does that for every name, so a search would take quadratic time.

use grapevine_control::wire::slot::{NameReport, ServiceReport, SlotReport};
use grapevine_control::wire::turn::HoldMark;
use shared::wire::status::NameKey;

#[derive(Debug, Default)]
pub(crate) struct SlotIndex {
    /// Sorted. Each name with the position of its service, and its own position there.
    names: Vec<(NameKey, usize, usize)>,
    /// The latest mark of any service.
    pub(crate) drain: HoldMark,
}

impl SlotIndex {
    pub(crate) fn of(report: &SlotReport) -> Self {
        let mut index = Self::default();
        for (position, service) in report.services.iter().enumerate() {
            index.names.extend(service.names.iter().enumerate().map(|(own, it)| (it.name, position, own)));
            index.drain = index.drain.max(service.drain);
        }
        index.names.sort_unstable();
        index
    }

    /// `report` must be the one that was indexed.
    pub(crate) fn find<'a>(
        &'a self,
        report: &'a SlotReport,
        name: NameKey,
    ) -> impl Iterator<Item = (&'a ServiceReport, &'a NameReport)> {
        let first = self.names.partition_point(|(other, ..)| *other < name);
        let places = self.names.iter().skip(first).take_while(move |(other, ..)| *other == name);
        places.filter_map(|(_, position, own)| {
            let service = report.services.get(*position)?;
            Some((service, service.names.get(*own)?))
        })
    }
}

//! Judges a change of the fleet configuration by the deployments that worked before it.

use std::collections::BTreeMap;
use std::sync::Arc;

use grapevine_control::wire::deploy_report::Health;

use crate::deploy::candidates::Candidates;
use crate::deploy::sequence::host::{Outcome, Report};
use crate::deploy::status::{Slot, Statuses};
use crate::deploy::target::{Source, Target};

/// The definitions and reports of those deployments, by the index of their slot.
#[derive(Debug, Clone, Default)]
pub(super) struct Baseline(BTreeMap<usize, (Arc<Target>, Report)>);

impl Baseline {
    /// Adds the deployments that work now.
    pub(super) fn extend(&mut self, statuses: &Statuses) {
        for (index, slot) in statuses.slots.iter().filter(|(_, slot)| slot.target.source != Source::ConfigFrom) {
            // Before its first round, a deployment does not know whether it works.
            let works = |it: &&Report| it.adopted.is_some() && it.live.is_some() && it.health <= Health::Unknown;
            if let Some(report) = slot.report.as_ref().filter(works) {
                self.0.entry(*index).or_insert_with(|| (Arc::clone(&slot.target), report.clone()));
            }
        }
    }

    /// Returns the deployment that has ended, and whose name or path `slot` has taken over.
    fn predecessor(&self, index: usize, slot: &Slot, statuses: &Statuses) -> Option<&Target> {
        let is_added = self.0.last_key_value().is_some_and(|(last, _)| index > *last);
        let ended = self.0.iter().filter(|(former, _)| is_added && !statuses.slots.contains_key(former));
        let mut targets = ended.map(|(_, (target, _))| &**target);
        targets.find(|former| former.name() == slot.target.name() || former.overlaps(&slot.target))
    }

    /// Returns whether the added deployments that can disturb a working service have tried their latest version.
    pub(super) fn is_decided(&self, candidates: &Candidates, statuses: &Statuses) -> bool {
        let is_ahead = |(index, slot): (&usize, &Slot)| {
            let wanted = candidates.wanted(*index);
            let is_due = wanted.latest.is_some() && slot.awaited.is_none() && slot.has_succeeded(&wanted).is_none();
            // A first release takes no turn.
            let is_first = slot.report.as_ref().is_none_or(|report| report.live.is_none());
            let has_first_reload = is_first && slot.target.deployment.reload.is_some();
            is_due && (has_first_reload || self.predecessor(*index, slot, statuses).is_some())
        };
        self.0.is_empty() || !statuses.slots.iter().any(is_ahead)
    }

    /// Describes a deployment that worked and fails now, or whose replacement does.
    pub(super) fn regression(&self, candidates: &Candidates, statuses: &Statuses) -> Option<String> {
        statuses.slots.iter().find_map(|(index, slot)| {
            let name = slot.target.name();
            let now = slot.report.as_ref()?;
            if let Some((_, before)) = self.0.get(index) {
                return Some(format!("{name} {}", worsening(before, now)?));
            }
            let former = self.predecessor(*index, slot, statuses)?;
            let wanted = candidates.wanted(*index);
            let reason = match now.outcome.as_ref().and_then(|outcome| outcome.result.as_ref()) {
                Some(Err(reason)) => reason.clone(),
                _ if wanted.is_stalled => "the machine cannot download it".to_owned(),
                _ if wanted.latest.is_none() && former.name() != name => "it has not been published".to_owned(),
                _ => now.health.reason()?,
            };
            Some(format!(
                "{name} fails in place of {} at {}: {reason}",
                former.name(),
                former.deployment.path.display()
            ))
        })
    }
}

fn worsening(before: &Report, now: &Report) -> Option<String> {
    if let Some(reason) = now.health.reason() {
        return Some(format!("has become unhealthy: {reason}"));
    }
    // The rejection of a newer version is no fault of the configuration.
    match (before.outcome.as_ref()?, now.outcome.as_ref()?) {
        (Outcome { update, result: Some(Ok(())), .. }, Outcome { update: same, result: Some(Err(reason)), .. })
            if update == same =>
        {
            Some(format!("fails now: {reason}"))
        }
        _ => None,
    }
}

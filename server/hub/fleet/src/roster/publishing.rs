//! Publishes the roster to the event hub: machines, recent deliveries, remote progress and conditions.

use std::time::Duration;

use grapevine_control::output::message_without_output;
use shared::format::{counted, natural, printable};
use shared::ids::{FileId, PeerId};
use shared::wire::condition::Condition;
use shared::wire::event::Event;
use shared::wire::fleet::{MachineState, RolloutCounts};
use shared::wire::roster::MachineSource;
use shared::wire::status::{Arrival, FileReport, Phase, Progress, Revision};
use shared::wire::update::FileUpdate;

use crate::delivery::{Delivery, unspecified_failure};
use crate::file_states::timing;
use crate::machine::Machine;
use crate::names::{Named, unique_names};
use crate::roster::Roster;

/// Number of most recently changed files whose deliveries the event stream follows.
const MAX_FOLLOWED: usize = 32;
/// Time for a machine to connect after the server starts or first learns of it, before it causes a condition.
pub(super) const CONNECT_GRACE: Duration = Duration::from_secs(10);
/// Time for a newly discovered machine to report, before the event stream announces it as offline.
const JOIN_GRACE: Duration = Duration::from_secs(3);
/// How far an estimated time may be ahead of the server's clock, as it is if a version's first report was delayed.
const MAX_LEAD_MS: u64 = 1000;
/// Number of machines that a condition names.
const MAX_NAMED: usize = 5;

/// A file whose latest delivery the event stream follows.
#[derive(Debug)]
pub(super) struct Followed {
    file: FileId,
    published: Option<RolloutCounts>,
}

impl Roster {
    pub(super) fn follow(&mut self, file: &FileId) {
        self.followed.retain(|followed| followed.file != *file);
        if self.followed.len() == MAX_FOLLOWED
            && let Some(Followed { file, .. }) = self.followed.pop_front()
            && let Some(update) = self.index.latest(&file)
        {
            self.hub.emit(Event::RolloutChanged { file, version: update.version, counts: None });
        }
        let mut followed = Followed { file: file.clone(), published: None };
        self.publish_delivery(&mut followed);
        self.followed.push_back(followed);
    }

    /// Publishes changed machines, deliveries and conditions.
    pub(crate) fn publish(&mut self) {
        self.publish_machines();
        let mut all = std::mem::take(&mut self.followed);
        for followed in &mut all {
            self.publish_delivery(followed);
        }
        self.followed = all;
        self.publish_conditions();
    }

    /// Publishes the machines' file counts. Called periodically, because every upload changes them on every machine.
    pub(crate) fn publish_file_counts(&mut self) {
        if std::mem::take(&mut self.files_changed) {
            self.unpublished.extend(self.machines.keys());
        }
        self.publish_machines();
    }

    pub(crate) fn refresh_names(&mut self) {
        if !std::mem::take(&mut self.names_changed) {
            return;
        }
        for (Named { name, kept }, (id, machine)) in unique_names(&self.machines).into_iter().zip(&mut self.machines) {
            if std::mem::replace(&mut machine.suffix, kept) != kept && machine.source != MachineSource::Local {
                self.unsaved.insert(*id);
            }
            if machine.name != name {
                machine.name = name;
                self.unpublished.insert(*id);
            }
        }
    }

    fn publish_machines(&mut self) {
        self.refresh_names();
        self.refresh_standings();
        for peer in std::mem::take(&mut self.unpublished) {
            let Some(machine) = self.machines.get_mut(&peer) else { continue };
            let is_joining = machine.source == MachineSource::Unreported && machine.published.is_none();
            if is_joining && machine.state_since.elapsed() < JOIN_GRACE {
                self.unpublished.insert(peer);
                continue;
            }
            let view = machine.view(&self.index);
            if machine.published.as_ref() != Some(&view) {
                let state_changed = machine.published.replace(view.clone()).is_none_or(|old| old.state != view.state);
                self.hub.emit(Event::MachineChanged { peer, machine: Box::new(view), state_changed });
            }
        }
    }

    /// Returns whether a delivery has become complete since it was published.
    pub(crate) fn has_completed_delivery(&self) -> bool {
        let pending = self.followed.iter().filter(|it| it.published.is_some_and(|counts| !counts.is_complete()));
        pending.filter_map(|it| self.index.latest(&it.file)).any(|update| self.counts_of(update).is_complete())
    }

    fn counts_of(&self, update: &FileUpdate) -> RolloutCounts {
        Delivery { halt: self.halt(&update.file), ..self.delivery_of_update(update) }.counts(&self.machines)
    }

    fn publish_delivery(&self, Followed { file, published }: &mut Followed) {
        let Some(update) = self.index.latest(file) else { return };
        let counts = Some(self.counts_of(update));
        if std::mem::replace(published, counts) != counts {
            self.hub.emit(Event::RolloutChanged { file: file.clone(), version: update.version, counts });
        }
    }

    /// Publishes how `report` differs from the machine's recorded state. Call it before recording the report.
    pub(super) fn publish_report(&mut self, peer: PeerId, position: u32, report: &FileReport, now_ms: u64) {
        if report.arrival.is_none() && self.followed.iter().all(|followed| followed.file != report.file) {
            return;
        }
        // A forged version must not return to the overview.
        if self.index.signed_version(&report.file).is_some_and(|signed| report.revision.version > signed) {
            return;
        }
        // Subscribers must know a machine before its progress.
        if self.machines.get(&peer).is_some_and(|machine| machine.published.is_none()) {
            self.publish_machines();
        }
        let Some(machine) = self.machines.get(&peer) else { return };
        let before = machine.files.phase(position);
        let first = machine.files.timings.get(&position).copied().or_else(|| timing(report, now_ms));
        let announced_ms = first.map_or(now_ms, |timing| timing.announced_ms);
        let after =
            |ms: Option<u32>| ms.map_or(now_ms, |ms| announced_ms.saturating_add(ms.into()).min(now_ms + MAX_LEAD_MS));
        let arrival = report.arrival.unwrap_or_default();
        if before.is_none() {
            self.publish_entry(machine, report, announced_ms);
        }
        // Local peers publish their own gossip and transfer events, which also cover duplicates.
        if machine.source == MachineSource::Remote {
            if before.is_none() {
                self.publish_announcement(peer, machine, report, announced_ms);
            }
            let was_held = before.is_some_and(|phase| machine.holds(phase));
            if let Some(event) = transfer_event(
                peer,
                report,
                was_held,
                machine.holds(report.phase),
                self.index.readers(&report.file).is_some(),
            ) {
                self.hub.emit_at(after(arrival.stored_after_ms), event);
            }
        }
        if before != Some(report.phase) && (report.phase == Phase::Done || report.phase.is_failure()) {
            let reason =
                || report.error.as_deref().map_or_else(|| unspecified_failure(report.phase), message_without_output);
            let (file, version) = (report.file.clone(), report.revision.version);
            let error = report.phase.is_failure().then(reason);
            self.hub.emit_at(after(arrival.done_after_ms), Event::MachineFinished { peer, file, version, error });
        }
    }

    /// A bridge in another process publishes no events, so infers its delivery from the first hop in the overlay.
    fn publish_entry(&self, machine: &Machine, report: &FileReport, at_ms: u64) {
        let (file, version) = (&report.file, report.revision.version);
        let entry = self.hub.read(|overview| {
            let view = overview.files.get(file).filter(|_| overview.bridge.is_none())?;
            let is_pending = if view.version == version { view.undelivered() > view.earlier } else { view.earlier > 0 };
            match report.arrival.filter(|_| is_pending)? {
                Arrival { from: None, .. } => Some(machine.info.addr),
                Arrival { from: Some(from), hops: Some(1), .. } => overview.peers.get(&from).map(|view| view.addr),
                Arrival { .. } => None,
            }
        });
        if let Some(entry) = entry {
            self.hub.emit_at(at_ms, Event::FileForwarded { file: file.clone(), version, entry, owner: None });
        }
    }

    fn publish_announcement(&self, peer: PeerId, machine: &Machine, report: &FileReport, at_ms: u64) {
        let (file, version) = (report.file.clone(), report.revision.version);
        if let Some(Arrival { from: Some(from), hops, .. }) = report.arrival {
            let file = file.clone();
            self.hub
                .emit_at(at_ms, Event::UpdateReceived { peer, from, file, version, hops, fresh: true, owner: None });
        }
        let deleted = self.index.latest(&file).is_some_and(|update| update.deleted && update.version == version);
        let files = machine.files.count(self.index.live()).saturating_add(u32::from(!deleted));
        self.hub.emit_at(at_ms, Event::UpdateApplied { peer, file, version, deleted, files, owner: None });
    }

    pub(crate) fn publish_conditions(&mut self) {
        self.refresh_standings();
        self.set_condition(Condition::RolloutFailed, "run `grapevine status` for details", |machine| {
            machine.is_online() && !machine.standings.failed.is_empty()
        });
        self.set_condition(Condition::MachinesOffline, "run `grapevine machines` for details", |machine| {
            machine.state == MachineState::Offline
                && (machine.was_online || machine.state_since.elapsed() >= CONNECT_GRACE)
        });
        let cause = self.machines.values().find_map(Machine::unreachable_source).unwrap_or_default();
        self.set_condition(Condition::SourceUnreachable, &printable(cause), |machine| {
            machine.unreachable_source().is_some()
        });
        // The conditions of local peers are the server's own.
        self.set_condition(Condition::MachinesUnhealthy, "run `grapevine machines` for details", |machine| {
            machine.source == MachineSource::Remote && !machine.info.conditions.is_empty()
        });
    }

    fn set_condition(&self, condition: Condition, advice: &str, is_affected: impl Fn(&Machine) -> bool) {
        let affected = self.machines.values().filter(|machine| is_affected(machine));
        let mut names: Vec<&str> = affected.map(|machine| &*machine.name).collect();
        if names.is_empty() {
            return self.hub.clear(condition);
        }
        names.sort_by_cached_key(|name| natural(name));
        let count = counted(u64::try_from(names.len()).unwrap_or(u64::MAX), "machine");
        let more = if names.len() > MAX_NAMED { ", …" } else { "" };
        names.truncate(MAX_NAMED);
        self.raise(condition, format!("{count} ({}{more}); {advice}", names.join(", ")));
    }

    /// Logs only the start of a condition, not every change of its detail.
    pub(super) fn raise(&self, condition: Condition, detail: String) {
        if self.hub.is_active(condition) {
            self.hub.begin(condition, detail);
        } else {
            self.hub.raise(condition, detail);
        }
    }
}

fn transfer_event(
    peer: PeerId,
    report: &FileReport,
    was_held: bool,
    is_held: bool,
    is_confidential: bool,
) -> Option<Event> {
    let (file, version, owner) = (report.file.clone(), report.revision.version, None);
    if is_held {
        let took_ms = report.arrival.and_then(|arrival| arrival.stored_after_ms).map(u64::from);
        let has_content = is_confidential || report.revision != Revision::new(version, None);
        return (has_content && !was_held).then_some(Event::ContentHeld { peer, file, version, took_ms, owner });
    }
    if let Some(reason) = report.error.as_deref().map(message_without_output) {
        return Some(Event::ContentWaits { peer, file, version, reason, owner });
    }
    let Progress { held_bytes, bytes_per_second, sources } = report.progress.clone()?;
    let from = sources.into_iter().collect();
    Some(Event::ContentCame { peer, file, version, held_bytes, bytes_per_second, from, owner })
}

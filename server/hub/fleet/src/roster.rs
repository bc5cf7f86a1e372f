//! The roster: every known machine and its file states. Does no I/O besides publishing to the event hub.

mod deployments;
mod discovery;
mod findings;
mod gate_view;
mod last_reports;
pub(crate) mod operations;
mod orders;
mod publishing;
mod records;
mod rejections;
pub(crate) mod releases;
pub(crate) mod reports;
pub(crate) mod service_status;
pub(crate) mod services;
mod sharing;
mod standings;
pub(crate) mod summary;
mod survey;
#[cfg(test)]
mod tests;
pub(crate) mod trials;
mod turns;
mod vanished;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;

use grapevine_base::clock;
use grapevine_base::events::Hub;
use grapevine_base::names::name_key;
use grapevine_control::wire::delivery::{DeliveryMachine, DeliveryOut};
use grapevine_control::wire::machine::MachineOut;
use grapevine_control::wire::operation::{OperationId, OperationKind};
use grapevine_control::wire::wait::Wait;
use grapevine_storage::store::metadata::FileRecord;
use prometheus_client::metrics::histogram::Histogram;
use roaring::RoaringBitmap;
use shared::gossip::trust::{Publisher, Trust};
use shared::ids::{FileId, PeerId, Version};
use shared::wire::condition::Condition;
use shared::wire::event::Event;
use shared::wire::fleet::RolloutCounts;
use shared::wire::labels::Labels;
use shared::wire::roster::MachineSource;
use shared::wire::status::{NameKey, Rejections, Revision};
use shared::wire::update::FileUpdate;
use tokio::time::Instant;

use crate::configurations::Configurations;
use crate::delivery::Delivery;
use crate::machine::Machine;
use crate::roster::deployments::Unrecorded;
use crate::roster::publishing::Followed;
use crate::store::{Changes, Loaded};
use crate::versions::{VersionIndex, key_of};

pub(crate) const MAX_MACHINES: usize = 16_384;
/// Maximum number of forgotten machines that are remembered. The oldest are dropped.
pub(crate) const MAX_FORGOTTEN: usize = 100_000;

#[derive(Debug)]
pub(crate) struct Roster {
    hub: Hub,
    /// The ID of the server's origin peer.
    server: PeerId,
    index: VersionIndex,
    machines: BTreeMap<PeerId, Machine>,
    /// Stands in for each holder that is not among `machines`.
    vanished: BTreeMap<PeerId, Machine>,
    /// When each machine was forgotten. Stops the census and the member registry from adding it again.
    forgotten: BTreeMap<PeerId, u64>,
    /// Whether each member in the CA's registry was invited as ephemeral, including those that are not listed.
    enrolled: BTreeMap<PeerId, bool>,
    /// The origin peer's neighbours.
    neighbours: BTreeMap<PeerId, SocketAddr>,
    /// The neighbours of the origin peer and of all reporting machines, refreshed periodically.
    linked: BTreeSet<PeerId>,
    /// Machines that may have reported versions without a position.
    ahead: BTreeSet<PeerId>,
    /// The deliveries that the event stream follows, oldest first.
    followed: VecDeque<Followed>,
    /// Machines whose state or description has not been published.
    unpublished: BTreeSet<PeerId>,
    /// Machines whose database rows are out of date.
    unsaved: BTreeSet<PeerId>,
    /// Machines whose standings are out of date.
    stale: BTreeSet<PeerId>,
    unrecorded: Unrecorded,
    /// Why the rollout of each name begins no further trial.
    stalled: BTreeMap<NameKey, Arc<Wait>>,
    /// The stored restart counters.
    restarts: BTreeMap<String, u64>,
    /// The watched operation of each version.
    watched: BTreeMap<(FileId, Version), (OperationId, OperationKind)>,
    /// The latest operations that this host has stored, and told the machines of.
    pub(crate) begun: BTreeSet<OperationId>,
    pub(crate) configurations: Configurations,
    /// The origin peer's rejections, and the time of the latest.
    origin_rejections: Option<(Rejections, Instant)>,
    done_seconds: Histogram,
    names_changed: bool,
    files_changed: bool,
    last_connection: u64,
}

impl Roster {
    pub(crate) fn new(hub: Hub, server: PeerId, Loaded { index, machines, forgotten }: Loaded) -> Self {
        Self {
            hub,
            server,
            index,
            unpublished: machines.keys().copied().collect(),
            stale: machines.keys().copied().collect(),
            machines,
            vanished: BTreeMap::new(),
            forgotten,
            enrolled: BTreeMap::new(),
            neighbours: BTreeMap::new(),
            linked: BTreeSet::new(),
            ahead: BTreeSet::new(),
            followed: VecDeque::new(),
            unsaved: BTreeSet::new(),
            unrecorded: Unrecorded::default(),
            stalled: BTreeMap::new(),
            restarts: BTreeMap::new(),
            watched: BTreeMap::new(),
            begun: BTreeSet::new(),
            configurations: Configurations::default(),
            origin_rejections: None,
            done_seconds: Histogram::new(summary::DONE_BUCKETS),
            names_changed: true,
            files_changed: false,
            last_connection: 0,
        }
    }

    pub(crate) fn set_trust(&mut self, trust: Trust) {
        self.index.trust = trust;
    }

    pub(crate) fn set_readers(&mut self, update: &FileUpdate, readers: Option<Labels>) {
        self.index.set_readers(update, readers);
    }

    /// Indexes a version that a peer in this process has. If `is_new`, the event stream follows its delivery.
    pub(crate) fn register(&mut self, update: &Arc<FileUpdate>, is_new: bool) {
        self.register_from(update, None, is_new);
    }

    /// Like [`Self::register`], for a version that may be signed.
    pub(crate) fn register_from(&mut self, update: &Arc<FileUpdate>, publisher: Publisher, is_new: bool) {
        let Some(registered) = self.index.register(update, publisher) else { return };
        if registered.is_rollback {
            self.roll_back(update);
        }
        self.files_changed = true;
        if let Some(position) = registered.evicted {
            self.machines.values_mut().for_each(|machine| machine.files.remove(position));
        }
        let mut early = Vec::new();
        self.ahead.retain(|id| {
            let Some(machine) = self.machines.get_mut(id) else { return false };
            early.extend(machine.files.take_unindexed(&update.file, Revision::of(update)).map(|report| (*id, report)));
            machine.files.unindexed_files().next().is_some()
        });
        if is_new {
            self.follow(&update.file);
            self.note_version(&update.file, update.version);
        }
        for (id, (report, at_ms)) in early {
            self.apply_files(id, vec![report], at_ms);
        }
    }

    /// Restarts the delivery of `update` on the machines that had moved on to a forged version.
    fn roll_back(&mut self, update: &FileUpdate) {
        self.hub.roll_back(update);
        let (file, slots) = (&update.file, self.index.slots(&update.file));
        let Some(position) = self.index.position(file, Revision::of(update)) else { return };
        for (id, machine) in &mut self.machines {
            if machine.files.history(file, slots).any(|(revision, _)| revision.version > update.version) {
                machine.files.remove(position);
                self.unsaved.extend((machine.source != MachineSource::Local).then_some(*id));
            }
        }
    }

    pub(crate) fn hub(&self) -> &Hub {
        &self.hub
    }

    pub(crate) fn machines(&self) -> &BTreeMap<PeerId, Machine> {
        &self.machines
    }

    pub(crate) fn list(&mut self) -> Vec<MachineOut> {
        self.list_where(|_| true)
    }

    pub(crate) fn list_where(&mut self, is_wanted: impl Fn(&PeerId) -> bool) -> Vec<MachineOut> {
        self.refresh_names();
        self.refresh_standings();
        let out = |(id, machine): (&PeerId, &Machine)| {
            let last_rejection = machine.info.rejections.as_ref().map(|rejections| self.last_rejection(rejections));
            machine.out(*id, last_rejection)
        };
        self.listed().filter(|(id, _)| is_wanted(id)).map(out).collect()
    }

    pub(crate) fn counts(&self, file: &FileRecord) -> RolloutCounts {
        self.delivery_of(file, file.version).counts(&self.machines)
    }

    pub(crate) fn delivery(&mut self, file: &FileRecord, latest: Version) -> DeliveryOut {
        self.refresh_names();
        let delivery = self.delivery_of(file, latest);
        let machines: Vec<_> = self.machines.iter().map(|(id, it)| delivery.row(*id, it, file.stored_ms)).collect();
        let uses = |(row, machine): (&DeliveryMachine, &Machine)| {
            delivery.is_deployed_by(machine) || (row.skipped.is_none() && machine.may_export())
        };
        let counts = delivery.counts(&self.machines);
        let only_stored = counts.expected > 0 && !machines.iter().zip(self.machines.values()).any(uses);
        let notes = if latest == file.version { self.notes(file) } else { Vec::new() };
        let superseded = latest > file.version;
        DeliveryOut { superseded, machines, only_stored, notes, halt: delivery.halt, ..self.summarise(file, counts) }
    }

    /// Describes a delivery without its machines.
    pub(crate) fn summarise(&self, file: &FileRecord, counts: RolloutCounts) -> DeliveryOut {
        let delivery = DeliveryOut {
            id: file.id.to_string(),
            filename: file.name.clone(),
            owner_id: file.owner.to_string(),
            version: file.version.0,
            size_bytes: file.size_bytes,
            removed: self.is_removed(file, counts),
            ..DeliveryOut::default()
        };
        delivery.with_counts(counts)
    }

    /// Returns the positions of the latest versions whose deliveries are complete.
    pub(crate) fn complete_positions(&mut self) -> RoaringBitmap {
        self.refresh_standings();
        let mut complete = self.index.live().clone();
        let mut unexpected = complete.clone();
        for Machine { standings, .. } in self.machines.values() {
            complete -= &standings.unfinished;
            unexpected &= &standings.skipped;
        }
        complete - unexpected
    }

    pub(crate) fn position(&self, file: &FileRecord) -> Option<u32> {
        self.index.position(&file.id, self.index.revision(file))
    }

    fn delivery_of<'a>(&'a self, file: &'a FileRecord, latest: Version) -> Delivery<'a> {
        let slots = self.index.slots(&file.id);
        // The catalogue drops the hash of a pruned version.
        let pruned = slots.iter().rev().find(|slot| file.content.is_none() && slot.revision.version == file.version);
        let has_newer = self.index.latest(&file.id).is_some_and(|update| update.version > latest);
        let is_overtaken = latest == file.version
            && self.hub.read(|overview| {
                // Without local peers, the overview lacks the versions that arrived before this server started.
                (has_newer && overview.conditions.contains_key(&Condition::CatalogueBehind))
                    || overview.files.get(&file.id).is_some_and(|view| view.is_foreign(latest))
            });
        let revision = pruned.map_or_else(|| self.index.revision(file), |slot| slot.revision);
        let highest_signed = self.index.signed_version(&file.id).map(|signed| signed.max(latest));
        Delivery {
            file: &file.id,
            key: Some(name_key(&file.owner, &file.name)),
            owner: Some(&file.owner),
            name: &file.name,
            readers: self.index.readers(&file.id),
            revision,
            size_bytes: file.size_bytes,
            slots,
            is_overtaken,
            highest_signed,
            halt: if latest == file.version { self.halt(&file.id) } else { None },
        }
    }

    /// Describes a version as the overlay has it, without a halt.
    fn delivery_of_update<'a>(&'a self, update: &'a FileUpdate) -> Delivery<'a> {
        let file = &update.file;
        Delivery {
            file,
            key: key_of(update),
            owner: update.owner.as_ref(),
            name: &update.name,
            readers: self.index.readers(file),
            revision: Revision::of(update),
            size_bytes: update.size_bytes,
            slots: self.index.slots(file),
            is_overtaken: false,
            highest_signed: self.index.signed_version(file),
            halt: None,
        }
    }

    /// Returns a machine's entry, which is created if there is none.
    fn entry(&mut self, id: PeerId) -> &mut Machine {
        let is_enrolled_ephemeral = self.enrolled.get(&id).copied();
        self.stale.insert(id);
        self.machines.entry(id).or_insert_with(|| Machine { is_enrolled_ephemeral, ..Machine::unreported() })
    }

    /// Removes a machine. It returns if it reports again.
    pub(crate) fn forget(&mut self, id: PeerId) {
        let stand_in = self.vanished.remove(&id);
        let Some(machine) = self.machines.remove(&id).or(stand_in) else { return };
        self.note_forgotten(id, &machine);
        self.hub.emit(Event::MachineForgotten { peer: id, name: machine.name });
        self.forgotten.insert(id, clock::now_ms());
        if self.forgotten.len() > MAX_FORGOTTEN
            && let Some((&oldest, _)) = self.forgotten.iter().min_by_key(|(_, at_ms)| **at_ms)
        {
            self.forgotten.remove(&oldest);
            self.unsaved.insert(oldest);
        }
        self.names_changed = true;
        self.touch(id);
    }

    /// Schedules a machine to be published and saved.
    fn touch(&mut self, id: PeerId) {
        self.unpublished.insert(id);
        self.mark_changed(id);
    }

    /// Notes that a fact about a machine has changed. Local peers are not stored, because the next server process may
    /// start a different number of them.
    fn mark_changed(&mut self, id: PeerId) {
        self.stale.insert(id);
        if self.machines.get(&id).is_none_or(|machine| machine.source != MachineSource::Local) {
            self.unsaved.insert(id);
        }
    }

    /// Schedules the online machines to be saved, so that their `last_seen` times are exact after a restart.
    pub(crate) fn mark_online_unsaved(&mut self) {
        let remote = self.machines.iter().filter(|(_, machine)| machine.source != MachineSource::Local);
        self.unsaved.extend(remote.filter(|(_, machine)| machine.is_online()).map(|(id, _)| *id));
    }

    /// Adds everything that changed since the previous call to `changes`.
    pub(crate) fn take_changes(&mut self, changes: &mut Changes) {
        // Positions only matter to the stored machines that refer to them.
        if !self.unsaved.is_empty() {
            changes.files.extend(self.index.take_unsaved());
        }
        for id in std::mem::take(&mut self.unsaved) {
            let machine = self.machines.get(&id).filter(|machine| machine.source != MachineSource::Local);
            changes.set_machine(id, machine, self.forgotten.get(&id).copied());
        }
    }
}

//! Checks that each operation gets one outcome, that the simulated machines bear it out, and that no view reopens it.

use std::collections::{BTreeMap, BTreeSet};

use grapevine_control::wire::operation::{Operation, OperationId, OperationKind, OperationOutcome, OperationState};
use grapevine_control::wire::record::Record;
use shared::ids::{ContentHash, PeerId};

use super::definition::{FLEET, NAMES};
use super::journal::share_subject;
use super::machine::Machine;
use super::peer::Peer;
use super::script::{Event, Flaw};
use super::world::World;

/// A host may judge by a report that is this much older than the operation.
const LAG_MS: u64 = 3000;

#[derive(Default)]
pub(crate) struct Outcomes {
    /// Each outcome, with its time, as it was first stored.
    decided: BTreeMap<OperationId, (OperationOutcome, Option<String>)>,
    /// The machines that have been as an open operation wants them, or have had no part in it, at some time.
    complied: BTreeMap<OperationId, BTreeSet<PeerId>>,
    /// When something has last failed on each machine, and when it last had no part in each name.
    failed_ms: BTreeMap<String, u64>,
    apart_ms: BTreeMap<(PeerId, usize), u64>,
    /// The machines' numbers of reloads before each restart.
    reloads: BTreeMap<(OperationId, PeerId), u32>,
    has_restored: bool,
}

impl Outcomes {
    /// A backup has no outcome that was decided after it.
    pub(crate) fn rewind(&mut self, world: &World) {
        let records = &world.database.journal.records;
        self.decided.retain(|id, _| records.iter().any(|it| it.operation.id == Some(*id) && !it.operation.is_open()));
        self.has_restored = true;
    }

    /// Call it after each tick and each command.
    pub(crate) fn check(&mut self, world: &World, aborted: &BTreeSet<u64>) {
        world.peers.iter().for_each(|peer| self.observe(world, peer));

        for record @ Record { operation, .. } in &world.database.journal.records {
            let id = operation.id.unwrap();
            if let Some((outcome, ended_at)) = self.decided.get(&id) {
                assert_eq!((outcome, ended_at), (&operation.outcome, &operation.ended_at), "{id} has a second outcome");
                continue;
            }

            for peer in &world.peers {
                if self.complies(world, record, peer) {
                    self.complied.entry(id).or_default().insert(peer.id);
                }
            }
            if !operation.is_open() {
                assert!(
                    self.is_true(world, record, aborted),
                    "{id} has a wrong outcome at {}: {record:#?}",
                    world.now_ms
                );
                self.decided.insert(id, (operation.outcome, operation.ended_at.clone()));
            }
        }
    }

    fn observe(&mut self, world: &World, peer: &Peer) {
        let is_failing = |it: &Machine| {
            let has_flaw = (0..FLEET).filter_map(|name| it.linked(name)).any(|it| Flaw::of(it) != Flaw::Good);
            it.events.contains(&Event::Fails) || it.health() != Some(true) || has_flaw
        };
        if !peer.is_reader || (0..=FLEET).any(|it| peer.has_failed(it)) || peer.services().any(|it| is_failing(&it)) {
            self.failed_ms.insert(format!("web-{}", peer.id.0[0]), world.now_ms);
        }

        let is_removed = peer.definition.as_ref().is_some_and(|it| it.is_removed);
        for index in (0..=FLEET).filter(|it| is_excused(world, peer) || is_removed || !peer.status.contains_key(it)) {
            self.apart_ms.insert((peer.id, index), world.now_ms);
        }
    }

    fn complies(&mut self, world: &World, Record { operation, .. }: &Record, peer: &Peer) -> bool {
        let id = operation.id.unwrap();
        if let Some(machine) = &operation.machine {
            let is_as_ordered = |it: &Machine| match operation.kind {
                OperationKind::Drain => !it.is_serving() || it.reloads == 0,
                _ => !(0..FLEET).filter_map(|name| it.report(name)).any(|it| it.is_in_maintenance),
            };
            return machine.id != peer.id || is_as_ordered(&peer.machine());
        }

        if operation.service.is_some() {
            let machine = peer.machine();
            let before = *self.reloads.entry((id, peer.id)).or_insert(machine.reloads);
            let has_service = peer.definition.as_ref().is_some_and(|it| it.policy.is_some() && !it.is_removed);
            return machine.reloads > before || !machine.has_started() || !has_service || is_excused(world, peer);
        }

        let has_content = |index: usize| {
            let Some(subject) = operation.artifact(world.database.names[index].file.as_str()) else { return true };
            let is_apart = self.apart_ms.get(&(peer.id, index)).is_some_and(|at_ms| at_ms + LAG_MS >= id.0);
            let content: ContentHash = subject.content_hash.parse().unwrap();
            let is_applied = match index {
                FLEET => peer.definition.as_ref() == Some(&world.published[usize::from(content.0[1])]),
                _ => peer
                    .services()
                    .filter(|it| it.deploys(index))
                    .all(|it| [it.linked(index), it.fallback(index)].contains(&Some(content))),
            };
            is_applied || is_apart
        };
        (0..NAMES.len()).all(has_content)
    }

    fn is_true(&self, world: &World, record: &Record, aborted: &BTreeSet<u64>) -> bool {
        let operation = &record.operation;
        let id = operation.id.unwrap();
        let has_complied = |peer: &Peer| self.complied.get(&id).is_some_and(|it| it.contains(&peer.id));
        let has_failed = |name: &String| self.failed_ms.get(name).is_some_and(|at_ms| at_ms + LAG_MS >= id.0);
        let is_successor = |it: &Record| it.operation.id > Some(id) && share_subject(&it.operation, operation);

        match operation.outcome {
            OperationOutcome::Succeeded => world.peers.iter().all(has_complied),
            OperationOutcome::Failed if operation.failed.is_empty() => {
                world.peers.iter().any(has_complied) || operation.machine.is_some()
            }
            OperationOutcome::Failed => operation.failed.iter().all(has_failed) || is_dropped(world, operation),
            OperationOutcome::Aborted => aborted.contains(&record.mark),
            OperationOutcome::Superseded => {
                self.has_restored || world.database.journal.records.iter().any(is_successor)
            }
            OperationOutcome::Open => false,
        }
    }
}

/// A host waits neither for a machine that is held, nor for one that it does not know.
fn is_excused(world: &World, peer: &Peer) -> bool {
    world.hosts.iter().any(|host| host.roster.machines().get(&peer.id).is_none_or(crate::machine::Machine::is_held))
}

/// A view shows a stored outcome, whatever has happened to the machines since.
pub(crate) fn check_shown(world: &World, shown: &Operation) {
    let stored = world.database.journal.records.iter().map(|it| &it.operation).find(|it| it.id == shown.id);
    let Some(stored) = stored.filter(|it| !it.is_open()) else { return };

    assert_eq!(shown.outcome, stored.outcome, "{shown:#?}");
    let is_finished = (shown.state, shown.done) == (OperationState::Finished, stored.total);
    assert!(stored.outcome != OperationOutcome::Succeeded || is_finished, "it has reopened: {shown:#?}");
}

/// An undrain awaits good health. And unlike a real peer, a simulated one reports nothing of a name that it has dropped.
fn may_stay_open(world: &World, operation: &Operation) -> bool {
    let machine = operation.machine.as_ref().map(|it| world.peer(it.id.0[0]));
    machine.is_some_and(|peer| peer.services().any(|it| it.health() != Some(true))) || is_dropped(world, operation)
}

fn is_dropped(world: &World, operation: &Operation) -> bool {
    let mut members = (0..=FLEET).filter(|it| operation.artifact(world.database.names[*it].file.as_str()).is_some());
    members.any(|index| world.peers.iter().any(|peer| !peer.status.contains_key(&index)))
}

/// Once no machine has anything left to do, an operation stays open only if a failure blocks it. Returns any other.
pub(crate) fn undecided(world: &World) -> Option<&Record> {
    let is_blocked = world.peers.iter().any(|peer| (0..=FLEET).any(|index| world.is_blocked(peer, index)));
    let mut records = world.database.journal.records.iter();
    records.find(|it| it.operation.is_open() && !is_blocked && !may_stay_open(world, &it.operation))
}

//! The simulated database, which both hosts' drivers share.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use grapevine_control::rollout::gate::{Coordination, Ledger, end_stale_rollouts};
use grapevine_control::wire::order::StandingOrders;
use grapevine_control::wire::record::Record;
use grapevine_control::wire::rollout::{Pulse, Rollout, State};
use grapevine_control::wire::set::{Tie, tie};
use grapevine_control::wire::turn::{Hold, HoldMark, PolicyRecord, Turns};
use grapevine_storage::store::error::StoreError;
use grapevine_storage::store::turns::Agenda;
use shared::gossip::runtime::millis;
use shared::ids::{FileId, PeerId, Version};
use shared::wire::update::FileUpdate;
use tokio::time::Instant;

use super::definition::NAMES;
use super::machine::IS_TRACED;
use super::name::Name;
use crate::rollout_driver::RESTORED;
use crate::rollout_driver::backend::Backend;
use crate::roster::Roster;

pub(crate) struct Database {
    pub(crate) now_ms: u64,
    pub(crate) names: [Name; 4],
    pub(crate) holds: BTreeMap<PeerId, HoldMark>,
    pub(crate) restored: Turns,
    pub(crate) pulse: Pulse,
    pub(crate) orders: StandingOrders,
    pub(crate) journal: Journal,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Journal {
    /// Oldest first.
    pub(crate) records: Vec<Record>,
    /// The version that each rollback has restored, by its name and its own version.
    pub(crate) restored: BTreeMap<(usize, Version), u64>,
}

/// Has a host's roster and the database during a step, and placeholders otherwise.
pub(crate) struct Lender {
    pub(crate) roster: RefCell<Roster>,
    pub(crate) database: RefCell<Database>,
}

impl Database {
    pub(crate) fn new() -> Self {
        let names = NAMES.each_ref().map(|name| Name::new(name.name.as_str()));
        Self {
            now_ms: 0,
            names,
            holds: BTreeMap::new(),
            restored: Turns::default(),
            pulse: Pulse::default(),
            orders: StandingOrders::default(),
            journal: Journal::default(),
        }
    }

    pub(crate) fn set_hold(&mut self, machine: PeerId, is_held: bool) {
        let mark = self.holds.entry(machine).or_default();
        *mark = HoldMark { at_ms: self.now_ms.max(mark.at_ms + 1), is_held };
    }

    pub(crate) fn set_drain(&mut self, machine: PeerId, is_held: bool) {
        let mark = &mut self.orders.drains.entry(machine).or_default().mark;
        if mark.is_held != is_held {
            *mark = HoldMark { at_ms: self.now_ms.max(mark.at_ms + 1), is_held };
            self.record_drain(machine);
        }
    }

    pub(crate) fn add_set(&mut self, set: &[Tie]) {
        for member in set {
            tie(self.orders.ties.entry(member.name).or_default(), member.name, set);
        }
    }

    /// Ends the rest of a set of which a member has been replaced or aborted, as the server does after each request.
    pub(crate) fn end_sets(&mut self) {
        let mut ledger = self.ledger(|it| !it.set.is_empty() || it.keeps_candidate());
        end_stale_rollouts(&mut ledger);
        for name in &mut self.names {
            name.rollout = ledger.remove(&name.file).and_then(|it| it.rollout).or(name.rollout.take());
        }
        self.follow_rollouts();
    }

    fn ledger(&self, has_rollout: impl Fn(&Rollout) -> bool) -> Ledger {
        let row = |name: &Name| {
            let rollout = name.rollout.as_ref().filter(|it| has_rollout(it)).cloned();
            let latest = name.latest.as_ref().map(|latest| latest.version);
            (name.file.clone(), Coordination { rollout, turns: name.turns.clone(), latest })
        };
        let restored = Coordination { turns: self.restored.clone(), ..Coordination::default() };
        self.names
            .iter()
            .filter(|it| it.latest.is_some())
            .map(row)
            .chain([(RESTORED.parse().unwrap(), restored)])
            .collect()
    }
}

#[expect(clippy::unused_async_trait_impl, reason = "a future that is never polled must have no effect")]
impl Backend for Rc<Lender> {
    fn roster<T>(&self, access: impl FnOnce(&mut Roster) -> T) -> T {
        access(&mut self.roster.borrow_mut())
    }

    fn serve(&self, _candidates: Vec<Arc<FileUpdate>>) {}

    async fn agenda(&self) -> Result<Agenda, StoreError> {
        let database = self.database.borrow();
        let names = || database.names.iter();
        Ok(Agenda {
            files: database.ledger(Rollout::is_active),
            policies: names().filter_map(|it| Some((it.file.clone(), it.policy.clone()?))).collect(),
            unsettled: names()
                .filter_map(|it| Some((it.file.clone(), it.rollout.as_ref()?.keeps_candidate())))
                .collect(),
            holds: database.holds.iter().map(|(id, mark)| (*id, Hold { mark: *mark, ..Hold::default() })).collect(),
            now_ms: database.now_ms,
            orders: database.orders.clone(),
            ..Agenda::default()
        })
    }

    async fn recover_policies(&self, _newer: BTreeSet<PolicyRecord>) -> Result<bool, StoreError> {
        Ok(false)
    }

    async fn revoke(&self, machine: PeerId) -> Result<(), StoreError> {
        self.database.borrow_mut().set_hold(machine, false);
        Ok(())
    }

    async fn renew_pulse(&self, awake_since: Instant) -> Result<Pulse, StoreError> {
        let Database { pulse, now_ms, .. } = &mut *self.database.borrow_mut();
        pulse.beat(millis(awake_since.elapsed()), *now_ms);
        Ok(pulse.clone())
    }

    async fn latest_versions(&self, files: &[FileId]) -> Result<BTreeMap<FileId, Version>, StoreError> {
        let database = self.database.borrow();
        let asked = database.names.iter().filter(|name| files.contains(&name.file));
        Ok(asked.filter_map(|name| Some((name.file.clone(), name.latest.as_ref()?.version))).collect())
    }

    async fn rollout(&self, file: FileId) -> Result<Option<Rollout>, StoreError> {
        Ok(self.database.borrow().names.iter().find(|name| name.file == file).and_then(|name| name.rollout.clone()))
    }

    async fn change<T: Send + 'static>(
        &self,
        files: BTreeSet<FileId>,
        change: impl FnOnce(&mut Ledger, u64) -> T + Send + 'static,
    ) -> Result<(Ledger, T), StoreError> {
        let database = &mut *self.database.borrow_mut();
        let mut ledger = database.ledger(|_| true);
        let locked: Vec<_> =
            ledger.iter().filter(|(file, it)| files.contains(*file) || !it.turns.slots.is_empty()).collect();
        let sets = locked.iter().flat_map(|(_, it)| &it.rollout).flat_map(|it| &it.set).map(|it| &it.file);
        let files: BTreeSet<_> = locked.iter().map(|(file, _)| *file).chain(sets).cloned().collect();
        ledger.retain(|file, _| files.contains(file));
        end_stale_rollouts(&mut ledger);
        let result = change(&mut ledger, database.now_ms);

        for (file, Coordination { rollout, turns, .. }) in &mut ledger {
            if *IS_TRACED {
                let slots: Vec<_> = turns.slots.iter().map(|slot| (slot.machine.0[0], slot.purpose)).collect();
                let trials: Vec<_> =
                    rollout.iter().flat_map(|it| &it.trials).map(|(id, it)| (id.0[0], &it.state)).collect();
                println!(
                    "{} server: {file} {slots:?} {:?} {trials:?}",
                    database.now_ms,
                    rollout.as_ref().map(|it| &it.state)
                );
            }
            rollout.iter().filter(|it| it.state == State::Passed).for_each(|it| database.add_set(&it.set));
            let Some(name) = database.names.iter_mut().find(|name| name.file == *file) else {
                database.restored = turns.clone();
                continue;
            };
            name.turns = turns.clone();
            name.rollout = rollout.take();
            name.promote();
            rollout.clone_from(&name.rollout);
        }
        database.follow_rollouts();
        Ok((ledger, result))
    }
}

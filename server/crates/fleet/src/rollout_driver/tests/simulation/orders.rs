//! The operator's sets, restarts and drains.

use grapevine_control::wire::rollout::Rollout;
use grapevine_control::wire::set::Tie;
use grapevine_control::wire::trial::Candidate;

use super::definition::{CODE, KEYS, SETTINGS};
use super::machine::{Flaw, IS_TRACED};
use super::world::World;

impl World {
    pub(crate) fn give_order(&mut self) {
        let choice = self.rng.below(10);
        let machine = self.rng.pick(&self.peers).unwrap().id;
        if *IS_TRACED {
            println!("{} operator: orders {choice} for {}", self.now_ms, machine.0[0]);
        }

        match choice {
            0..=4 => {
                let flaw = if self.rng.chance(1, 2) { Flaw::None } else { self.rng.pick(Flaw::ALL).unwrap() };
                let flaws = self.rng.pick([[flaw, Flaw::None], [Flaw::None, flaw], [Flaw::NeedsPartner; 2]]).unwrap();
                let is_now = self.rng.chance(1, 10);
                self.push_set(flaws, choice < 2 || is_now, is_now);
            }
            5 | 6 => self.order_restart(),
            7 | 8 => self.database.set_drain(machine, true),
            _ => self.undrain_all(),
        }
        self.hosts[0].is_woken = true;
    }

    pub(crate) fn order_restart(&mut self) {
        self.database.orders.restarts.insert("shop".to_owned(), self.now_ms);
    }

    pub(crate) fn undrain_all(&mut self) {
        self.peers.iter().for_each(|peer| self.database.set_drain(peer.id, false));
    }

    /// Stages new code and settings or, as a rollback does, publishes them at once. Does nothing without a policy.
    pub(crate) fn push_set(&mut self, flaws: [Flaw; 2], is_immediate: bool, is_now: bool) {
        let policy = |index: usize| {
            self.database.names[index].policy.clone().or(self.hosts[0].roster.declared(KEYS[index]).policy)
        };
        let policies = [CODE, SETTINGS].into_iter().filter_map(policy);
        let Some(policy) = policies.reduce(|one, other| one.strictest(other, self.peers.len())) else { return };

        let contents = [CODE, SETTINGS].map(|index| self.new_content(index, flaws[index]));
        let updates = [CODE, SETTINGS].map(|index| self.database.names[index].next(contents[index]));
        let tie = |index: usize| Tie {
            name: KEYS[index],
            file: updates[index].file.clone(),
            version: updates[index].version,
        };
        let set = vec![tie(CODE), tie(SETTINGS)];
        self.peers.iter().for_each(|peer| peer.machine().sets.push(contents));

        if is_immediate {
            self.database.add_set(&set);
        }
        for (index, update) in updates.into_iter().enumerate() {
            self.note_push(index);
            self.set_urgent(index, is_now, None);
            let name = &mut self.database.names[index];
            if is_immediate {
                name.publish(update);
            } else {
                let candidate = Candidate { rollout: self.now_ms, base: name.latest().version, update };
                name.rollout =
                    Some(Rollout { set: set.clone(), ..Rollout::new(candidate, policy.clone(), self.now_ms) });
            }
        }
    }
}

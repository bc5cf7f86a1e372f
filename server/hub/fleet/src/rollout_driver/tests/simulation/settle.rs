//! Ends a run: once the faults are over, the fleet must come to rest, and good versions must restore it.

use grapevine_client::wait::verdict::Terms;
use grapevine_control::wire::deploy_report::Activity;
use grapevine_control::wire::release_status::ReleaseState;
use grapevine_control::wire::turn::Need;
use parking_lot::MutexGuard;
use shared::ids::ContentHash;

use super::definition::{KEY, SETTINGS};
use super::facts;
use super::machine::{Faults, Machine};
use super::outcomes;
use super::peer::Peer;
use super::remedies::Operator;
use super::runner::Runner;
use super::script::{Flaw, How, Op};
use super::world::World;

/// Longer than a fault, or than a health check that hangs twice.
const QUIET_MS: u64 = 90_000;
/// Counts from the operator's latest remedy.
const SETTLING_MS: u64 = 1_800_000;

impl Runner {
    pub(crate) fn end_faults(&mut self) {
        self.change(|world| {
            for mut machine in world.peers.iter().flat_map(Peer::services) {
                machine.dies_in = None;
                machine.faults = Faults::default();
            }
            world.apply(Op::Unhold);
            world.apply(Op::Undrain);

            let before = world.definition.clone();
            world.definition.correct();
            if world.definition != before {
                world.push_definition();
            }
        });
        self.settle();
    }

    /// Runs until no machine has anything left to do.
    fn settle(&mut self) {
        let mut operator = Operator::new(&self.world);
        if self.await_definition(&mut operator) {
            self.settle_names(&mut operator);
        }
    }

    /// Runs until the fleet configuration has arrived, or has failed and nothing has moved for some time. Returns which.
    fn await_definition(&mut self, operator: &mut Operator) -> bool {
        while self.world.definition.is_published && !self.world.is_defined() {
            self.change(|world| operator.attend(world));
            self.tick();

            let now_ms = self.world.now_ms;
            if operator.is_idle(&self.world) && now_ms > self.world.active_ms().max(operator.acted_ms) + QUIET_MS {
                return false;
            }
            assert!(now_ms < operator.acted_ms + SETTLING_MS, "the fleet configuration does not settle");
        }
        true
    }

    fn settle_names(&mut self, operator: &mut Operator) {
        let mut quiet_since_ms = self.world.now_ms;
        let names = loop {
            self.change(|world| operator.attend(world));
            self.tick();

            let world = &self.world;
            let names = world.published_names();
            let end_ms = operator.acted_ms + SETTLING_MS;
            let unsettled: Vec<_> = world.peers.iter().filter(|peer| !self.is_settled(peer, &names)).collect();

            // Each retry is a report, which the host has yet to receive for a moment. Those of a failed reload are frequent,
            // and those of several checks that hang may never leave a gap.
            let is_late = world.now_ms > end_ms - SETTLING_MS / 3;
            let is_down = |peer: &&Peer| {
                let retries = peer.services().any(|it| !it.is_loaded() || (is_late && it.health().is_none()));
                retries && names.iter().any(|it| peer.has_failed(*it))
            };
            if !operator.is_idle(world) || !unsettled.iter().all(is_down) {
                quiet_since_ms = world.now_ms;
            }

            let is_quiet = world.now_ms >= quiet_since_ms + 15_000;
            if unsettled.is_empty() && is_quiet && !world.peers.iter().flat_map(Peer::services).any(is_restarting) {
                break names;
            }
            let numbers: Vec<_> = unsettled.iter().map(|peer| peer.id.0[0]).collect();
            assert!(world.now_ms < end_ms, "the machines {numbers:?} do not settle: {:?}", world.waits());
        };

        for index in names {
            self.views.check_settled(&self.world, index);
        }
        let service = self.service_status();
        facts::compare_at_rest(&self.world, &service);

        let end_ms = self.world.now_ms + QUIET_MS;
        while let Some(record) = outcomes::undecided(&self.world) {
            assert!(self.world.now_ms < end_ms, "it gets no outcome: {:?}", self.world.describe(record));
            self.tick();
        }
    }

    /// A machine may stay blocked by a failed change. The remedy for that is a fix, which [`Self::repair`] pushes.
    fn is_settled(&self, peer: &Peer, names: &[usize]) -> bool {
        let world = &self.world;
        let is_final = |index: &usize| {
            let Some((_, release)) = self.views.of(*index, peer) else { return false };
            let is_blocked = world.is_blocked(peer, *index);
            let is_final_in = |machine: MutexGuard<'_, Machine>| {
                let Some(report) = machine.report(*index) else { return machine.is_worker };
                let is_on_version = report.runs.as_ref().is_none_or(|runs| runs.rollout.is_none());
                // A retry of a failed version is still shown as the failure. That of a failed reload never ends.
                let is_retrying = report.live.is_some() && report.activity != Activity::Idle && machine.is_loaded();
                let has_result = report.outcome.is_some() || machine.wanted[*index].is_stalled;
                let is_pushed = report.pushes < machine.wanted[*index].pushes;
                let is_decided = is_on_version
                    && has_result
                    && !is_pushed
                    && matches!(release, ReleaseState::Live | ReleaseState::Failed);
                !is_retrying && report.claim.need != Need::Taken && (is_blocked || is_decided)
            };
            peer.services().all(is_final_in)
        };

        let is_well = peer.machine().illness.0 < world.now_ms && peer.withheld_ms.iter().all(|it| *it < world.now_ms);
        is_well && peer.definition.as_ref() == Some(&world.definition) && names.iter().all(is_final)
    }

    /// Whatever has happened, one good push of each name restores every machine, without `--now`.
    ///
    /// The operator discards the aborted candidates, lets every machine read the code, and begins with the names
    /// that are broken. A trial changes one name, so if several are, their fixes are rollbacks.
    pub(crate) fn repair(&mut self) {
        self.change(|world| {
            // The service still reads the symlink of a removed name.
            world.definition.has_key = true;
            world.discard_candidates();
            world.restore_readers();
            world.push_definition();
        });
        self.settle();

        let (broken, others): (Vec<_>, Vec<_>) =
            self.world.definition.names().rev().partition(|index| is_broken(&self.world, *index));
        let names = [&broken[..], &others].concat();
        let contents: Vec<_> = names.iter().map(|index| (*index, self.world.new_content(*index, Flaw::Good))).collect();
        let (fixes, updates) = contents.split_at(broken.len());

        let how = if fixes.len() > 1 || !self.world.is_defined() { How::Direct } else { How::Staged };
        for (index, content) in fixes {
            self.change(|world| world.push(*index, *content, how));
        }
        if !fixes.is_empty() {
            self.settle();
        }
        // A configuration that restarts the service cannot pass while a name is broken.
        if !self.world.is_defined() {
            self.change(World::push_definition);
            self.settle();
        }
        for (index, content) in updates {
            self.change(|world| world.push(*index, *content, How::Staged));
            self.settle();
        }

        assert!(self.world.is_defined(), "the good configuration does not arrive");
        for machine in self.world.peers.iter().flat_map(Peer::services) {
            check_restored(&self.world, &machine, &contents);
        }
    }

    pub(crate) fn verify(&mut self) {
        let reloads =
            |world: &World| -> Vec<_> { world.peers.iter().map(|peer| peer.machine().reloads).collect::<Vec<_>>() };
        let before = reloads(&self.world);

        self.change(|world| [Op::EditCommands, Op::Stop(0, 0)].into_iter().for_each(|op| world.apply(op)));
        self.settle();
        assert_eq!(reloads(&self.world), before, "neither other commands nor an upgrade restarts anything");

        if self.world.definition.policy.is_some() {
            for op in [Op::PushSet(Flaw::NeedsPartner, Flaw::NeedsPartner, How::Staged), Op::Restart] {
                self.change(|world| world.apply(op));
                self.settle();
            }
            let expected: Vec<_> = before.iter().map(|count| count + 2).collect();
            assert_eq!(reloads(&self.world), expected, "one restart for each order");
            assert_eq!(Terms::default().verdict_of_health(&self.service_status().verdict), Ok(()));
        }
    }
}

fn is_broken(world: &World, index: usize) -> bool {
    let name = &world.database.names[index];
    let runs = world.peers.iter().flat_map(Peer::services).filter_map(|machine| machine.fallback(index));
    // The code waits for settings that have failed, even if they have failed only beside it.
    let blocks_code =
        world.definition.has_after && index == SETTINGS && world.peers.iter().any(|it| it.has_failed(SETTINGS));
    runs.chain(name.latest.as_ref().and_then(|it| it.content)).any(|it| Flaw::of(it) != Flaw::Good)
        || name.latest.is_none()
        || blocks_code
}

fn check_restored(world: &World, machine: &Machine, contents: &[(usize, ContentHash)]) {
    let own: Vec<_> =
        contents.iter().filter(|(index, _)| !machine.is_worker || machine.report(*index).is_some()).collect();
    let is_current = |(index, content): &&(usize, ContentHash)| {
        let outcome = machine.report(*index).and_then(|report| report.outcome.as_ref());
        outcome.is_some_and(|it| it.result == Some(Ok(())))
            && machine.runs(*index) == Some(*content)
            && world.database.names[*index].latest().content == Some(*content)
    };

    let number = machine.number;
    let has_arrived = machine.health() == Some(true) && own.iter().all(is_current);
    assert!(has_arrived, "the good releases do not reach {number}: {:?}", world.waits());
    assert!(!machine.is_drained, "a healthy machine stays drained: {machine:#?}");
    assert_eq!(machine.slots.len(), own.len(), "a removed deployment has not ended: {machine:#?}");
}

/// Returns whether a service that has worked is in the middle of a retry, which makes its health unknown for a moment.
#[expect(clippy::needless_pass_by_value, reason = "an iterator's item")]
fn is_restarting(machine: MutexGuard<'_, Machine>) -> bool {
    let reports = || (0..=KEY).filter_map(|name| machine.report(name));
    reports().any(|report| report.activity != Activity::Idle) && reports().any(|report| report.live.is_some())
}

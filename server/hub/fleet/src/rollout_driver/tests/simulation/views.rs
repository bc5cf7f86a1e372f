//! Reads every view of the first host, and compares them with each other and with the simulated machines.

use std::collections::{BTreeMap, BTreeSet};

use dashboard::releases::Tone;
use grapevine_client::wait::verdict::{Terms, Verdict};
use grapevine_control::wire::delivery::{DeliveryMachine, DeliveryOut};
use grapevine_control::wire::deploy_report::Health;
use grapevine_control::wire::deploy_status::Outcome;
use grapevine_control::wire::order::DrainState;
use grapevine_control::wire::release_status::{ReleaseMachine, ReleaseState};
use grapevine_control::wire::rollout::{Rollout, State};
use grapevine_control::wire::service_status::ServiceStatus;
use grapevine_control::wire::verdict::{VerdictLevel, VerdictState};
use grapevine_storage::store::deployments::DeploymentChanges;
use shared::ids::{PeerId, Version};
use shared::wire::condition::Condition;
use shared::wire::fleet::{MachineState, RolloutState};

use super::definition::{CODE, FLEET, NAMES, SETTINGS, index_of};
use super::facts::{self, LIVE_PASS_MS};
use super::machine::OVERDUE_MS;
use super::name::Name;
use super::outcomes;
use super::peer::Peer;
use super::world::World;
use crate::{Listed, ServiceDetail, ServicePart};

/// The longest that a pass may count: the interval of checks, the time until one is overdue, and the report's delay.
pub(crate) const CANDIDATE_PASS_MS: u64 = 2000 + OVERDUE_MS + 3000;

#[derive(Default)]
pub(crate) struct Views {
    /// Of each published name. Empty while the host is down, or lacks a latest version.
    deliveries: BTreeMap<usize, DeliveryOut>,
    states: BTreeMap<(usize, PeerId), (RolloutState, ReleaseState)>,
    /// The level of each name's verdict.
    tones: BTreeMap<usize, Tone>,
    /// The rollouts that `states` were read with.
    rollouts: Vec<Option<Rollout>>,
    /// What the catalogue would have recorded.
    history: DeploymentChanges,
}

impl Views {
    pub(crate) fn check(&mut self, world: &mut World) {
        let host = &world.hosts[0];
        if host.has_stopped
            || world.database.names.iter().any(|name| host.roster.index().latest(&name.file) != name.versions.last())
        {
            return self.deliveries.clear();
        }
        let is_shown = |it: &&Rollout| it.is_open() || matches!(it.state, State::Aborted(_));
        let rollouts =
            world.database.names.each_ref().map(|name| {
                name.rollout.as_ref().filter(|it| it.candidate.base == name.latest().version).filter(is_shown)
            });
        if host.has_news || self.deliveries.is_empty() || !self.rollouts.iter().map(Option::as_ref).eq(rollouts) {
            self.rollouts = rollouts.map(Option::<&Rollout>::cloned).into();
            self.read(world);
            Self::compare_service(world);
        }
        for index in self.deliveries.keys().filter(|index| **index != FLEET) {
            world.peers.iter().for_each(|peer| self.compare(world, *index, peer));
        }
    }

    /// Returns a machine's states, once all its reports have arrived.
    pub(crate) fn of(&self, index: usize, peer: &Peer) -> Option<(RolloutState, ReleaseState)> {
        let is_current = !self.deliveries.is_empty() && peer.connections[0].is_current();
        let has_reported = peer.status.get(&index).is_some_and(|status| status.record.is_some());
        self.states.get(&(index, peer.id)).copied().filter(|_| is_current && has_reported)
    }

    pub(crate) fn outcome(&self, name: &Name, version: Version) -> Option<Outcome> {
        self.history.outcomes.get(&(name.file.clone(), version)).map(|it| it.outcome)
    }

    /// Compares the service's facts, and its verdict, which sets the exit status, with the machines.
    fn compare_service(world: &mut World) {
        let service = service(world);
        if let Some(shown) = &service.facts.operation {
            outcomes::check_shown(world, shown);
        }
        facts::compare(world, &service);
        for peer in world.peers.iter().filter(|peer| peer.connections[0].is_current()) {
            let machine = peer.machine();
            if service.machines.iter().any(|row| row.id == peer.id && row.state == VerdictState::Live) {
                let is_well = machine.health() == Some(true) || machine.pass_age_ms() <= LIVE_PASS_MS;
                let is_current = |index: usize| machine.runs(index) == world.database.names[index].latest().content;
                // A service that has become tables lasts as long as a former path does, and has only that path's name.
                let is_member = |index: &usize| {
                    machine
                        .slots
                        .iter()
                        .any(|it| index_of(&it.deployment) == *index && it.deployment.service.name.is_some())
                };
                assert!(
                    is_well && [CODE, SETTINGS].into_iter().filter(is_member).all(is_current),
                    "{} is not live at {}",
                    machine.number,
                    world.now_ms
                );
            }

            let drain = world.hosts[0].roster.machines().get(&peer.id).and_then(crate::machine::Machine::drain);
            let is_ordered = world.database.orders.drains.get(&peer.id).is_some_and(|it| it.mark.is_held);
            let is_drained = is_ordered && drain.is_some_and(|it| it.state == DrainState::Drained);
            assert!(
                !is_drained || !machine.is_serving() || machine.reloads == 0,
                "{} is not drained at {}",
                machine.number,
                world.now_ms
            );
        }
    }

    fn read(&mut self, world: &mut World) {
        world.hosts[0].has_news = false;
        let roster = &mut world.hosts[0].roster;
        roster.publish();
        roster.take_deployment_changes(&mut self.history);
        self.states.clear();
        for (index, name) in world.database.names.iter().enumerate().filter(|(_, name)| name.latest.is_some()) {
            let record = name.record();
            let delivery = roster.delivery(&record, record.version);
            let streamed = roster.hub().read(|overview| overview.files.get(&record.id).and_then(|view| view.rollout));
            assert!(streamed.is_none_or(|it| it == delivery.counts), "the stream has {streamed:?}: {delivery:#?}");
            let listing = roster.release(&world.database.release(index), &world.database.current_orders(), Listed::All);
            let is_well =
                |it: &ReleaseMachine| it.held || matches!(it.state, ReleaseState::Live | ReleaseState::Healthy);
            assert!(
                listing.verdict.level != VerdictLevel::Good || listing.machines.iter().all(is_well),
                "{listing:#?}"
            );
            self.tones.insert(index, listing.verdict.level.into());
            facts::check_sum(&listing.facts, listing.machines.len());
            for machine in listing.machines {
                let row = delivery.machines.iter().find(|row| row.id == machine.id).unwrap();
                assert!(machine.state != ReleaseState::Live || row.state == RolloutState::Done, "live, but {row:#?}");
                self.states.insert((index, row.id), (row.state, machine.state));
            }
            self.deliveries.insert(index, delivery);
        }
        let deliveries = &self.deliveries;
        let count =
            |matches: &dyn Fn(&DeliveryOut) -> bool| deliveries.values().filter(|it| matches(it)).count() as u64;
        let summary = roster.summary();
        assert_eq!(summary.incomplete, count(&|it| it.done < it.expected), "the metric disagrees: {deliveries:#?}");
        // The metric and the condition are defined for online machines. Another fails only by not being a reader.
        let has_failed = |row: &DeliveryMachine| row.state == RolloutState::Failed;
        let is_online = |row: &DeliveryMachine| row.machine_state == MachineState::Online;
        let mut failed_offline =
            deliveries.values().flat_map(|it| &it.machines).filter(|it| has_failed(it) && !is_online(it));
        assert!(failed_offline.all(|row| row.detail.starts_with("not a reader")), "{deliveries:#?}");
        let failed = count(&|it| it.machines.iter().any(|row| has_failed(row) && is_online(row)));
        assert_eq!(summary.failed, failed, "the metric disagrees: {deliveries:#?}");
        assert_eq!(roster.hub().is_active(Condition::RolloutFailed), failed > 0, "{deliveries:#?}");
        assert_eq!(roster.complete_positions().len(), count(&|it| it.complete), "{deliveries:#?}");
        for (position, machine) in roster.list().into_iter().enumerate() {
            // A machine that runs a healthy candidate is not done with the latest version, but is not behind it either.
            let is_canary = |delivery: &DeliveryOut| {
                let healthy = roster.machines()[&machine.id].records.values().filter(|it| it.health == Health::Passed);
                let mut candidates = healthy.filter_map(|it| it.candidate());
                machine.state == MachineState::Online
                    && candidates.any(|it| it.file.as_str() == delivery.id && it.version.0 > delivery.version)
            };
            let is_finished =
                |it: &DeliveryOut| matches!(it.machines[position].state, RolloutState::Done | RolloutState::Skipped);
            let behind = count(&|it| !is_finished(it) && !is_canary(it));
            assert_eq!(machine.files_behind.map(u64::from), Some(behind), "{machine:#?}");
            if machine.state == MachineState::Online {
                assert_eq!(
                    u64::from(machine.files_failed),
                    count(&|it| has_failed(&it.machines[position])),
                    "{machine:#?}"
                );
            }
        }
    }

    fn compare(&self, world: &World, index: usize, peer: &Peer) {
        let Some((delivery, release)) = self.of(index, peer) else { return };
        let name = &world.database.names[index];
        let status = &peer.status[&index];
        let record = status.record.as_ref().unwrap();
        let is_ticked = self.tones[&index] == Tone::Good && !world.hosts[0].roster.machines()[&peer.id].is_held();

        // A wait succeeds when every machine is done. Before a first start, that means linked.
        let is_done = delivery == RolloutState::Done || is_ticked;
        for service in peer.services().filter(|it| is_done && it.deploys(index) && it.has_started()) {
            let is_healthy = service.health() == Some(true) || service.pass_age_ms() <= LIVE_PASS_MS;
            assert_eq!(service.runs(index), name.latest().content, "{index} is done, but not running: {service:#?}");
            assert!(is_healthy, "{index} is done, but unhealthy: {service:#?}");
        }

        let machine = peer.machine();
        if delivery == RolloutState::Failed {
            // Without a result, the failure is that of a table which was removed and has just returned.
            let has_failed = status.result.is_none_or(|it| it == (name.latest().version, Some(false)));
            assert!(
                has_failed || !peer.is_reader || record.health > Health::Unknown,
                "{index} has failed: {machine:#?}"
            );
        }
        drop(machine);

        if let Some(rollout) = name.rollout.as_ref().filter(|_| release == ReleaseState::Healthy) {
            for service in peer.services().filter(|it| it.deploys(index)) {
                assert_eq!(service.runs(index), rollout.candidate.update.content, "healthy, but not on the candidate");
                assert!(service.pass_age_ms() <= CANDIDATE_PASS_MS, "healthy without a recent pass: {service:#?}");
            }
        }
    }

    /// Compares the views of a fleet in which nothing changes any more.
    pub(crate) fn check_settled(&self, world: &World, index: usize) {
        let name = &world.database.names[index];
        let latest = name.latest().version;
        let has_failed = |peer: &Peer| peer.status[&index].result == Some((latest, Some(false)));
        let is_waiting = |peer: &&Peer| {
            let is_unhealthy = peer.status[&index].record.as_ref().is_some_and(|it| it.health > Health::Unknown);
            world.is_blocked(peer, index)
                && !has_failed(peer)
                && !(is_unhealthy && peer.status[&index].result == Some((latest, Some(true))))
        };
        let works = |peer: &&Peer| {
            let worker = peer.services().nth(1).filter(|_| index == CODE);
            if worker.is_some_and(|it| it.version(index) != Some(latest) || !it.is_serving()) {
                return false;
            }

            let machine = peer.machine();
            let is_reader = peer.is_reader || index != CODE;
            // A first start that has failed remains a failure when the service gains a name.
            let has_tried = machine.reloads > 0 && has_failed(peer);
            let is_starting = machine.report(index).is_some_and(|it| !it.missing.is_empty()) && !has_tried;
            // Released tables keep their own result while another's check keeps the machine drained, unless they have `ready`.
            let is_other_failing = peer
                .status
                .iter()
                .any(|(other, it)| *other != index && it.record.as_ref().is_some_and(|it| it.health > Health::Unknown));
            let is_kept_out = world.definition.policy.is_none() && !world.definition.has_ready && is_other_failing;
            let is_well = machine.is_serving() || (is_kept_out && machine.health() == Some(true));
            let is_running = machine.version(index) == Some(latest) && is_well;
            is_reader && machine.linked(index) == name.latest().content && (is_starting || is_running)
        };
        let working = world.peers.iter().filter(|peer| !is_waiting(peer)).filter(works).count();
        let failed = world.peers.len() - working - world.peers.iter().filter(is_waiting).count();
        let delivery = &self.deliveries[&index];
        assert_eq!(
            [delivery.done, delivery.counts.failed].map(|count| count as usize),
            [working, failed],
            "it works on {:?}: {delivery:#?}",
            world.peers.iter().filter(works).map(|peer| peer.id.0[0]).collect::<Vec<_>>()
        );
        let tone = self.tones[&index];
        assert!(failed == 0 || matches!(tone, Tone::Bad | Tone::Wait), "{failed} failed, but the verdict is {tone:?}");
        let verdict = if failed > 0 { Verdict::Failed } else { Verdict::InProgress };
        assert_eq!(Terms::default().verdict(delivery).err(), (working < world.peers.len()).then_some(verdict));
        let states = self.states.iter().filter(|((of, _), _)| *of == index);
        let is_on_candidate = |peer: &&Peer| runs_candidate(peer, index);
        // A machine that waits to leave a failed candidate has failed, whatever becomes of the version.
        let has_failed_trial = |peer: &&Peer| {
            let trial = self.rollouts[index].as_ref().and_then(|rollout| rollout.trials.get(&peer.id));
            trial.is_some_and(|it| it.failure().is_some()) && is_on_candidate(peer)
        };
        let shown = states.filter(|(_, (_, release))| *release == ReleaseState::Failed).count();
        assert_eq!(
            shown,
            failed + world.peers.iter().filter(is_waiting).filter(has_failed_trial).count(),
            "{:#?}",
            self.states
        );

        let outcome = self.outcome(name, latest).unwrap_or_default();
        let [live, recorded, offline] = [outcome.good(), outcome.bad(), outcome.offline];
        // The version has been live on a machine that waits with a change of its definition.
        let redefined = world
            .peers
            .iter()
            .filter(is_waiting)
            .filter(|peer| peer.services().any(|it| it.version(index) == Some(latest)));
        // A machine whose revert is blocked keeps the result that the version had before its trial.
        let stranded = world.peers.iter().filter(is_on_candidate).count();
        assert!(
            (working..=working + redefined.count() + stranded).contains(&(live as usize)),
            "the history of {index} has {outcome:?}, but {working} work: {:?}",
            world.peers.iter().map(|it| (it.status[&index].result, is_waiting(&it), works(&it))).collect::<Vec<_>>()
        );
        assert!(failed.abs_diff(recorded as usize) <= stranded && offline == 0, "the history of {index}: {outcome:?}");
        check_running(world, index, has_failed);
    }
}

pub(crate) fn service(World { database, hosts, .. }: &mut World) -> ServiceStatus {
    let part = |index: usize| ServicePart {
        name: NAMES[index].clone(),
        release: database.names[index].latest.as_ref().map(|_| database.release(index)),
        is_visible: true,
    };
    let parts: Vec<_> = (0..FLEET).map(part).collect();
    hosts[0].roster.service_status("shop", &parts, &database.current_orders(), ServiceDetail::Machines)
}

fn runs_candidate(peer: &Peer, index: usize) -> bool {
    peer.status[&index].record.as_ref().is_some_and(|it| it.candidate().is_some())
}

fn check_running(world: &World, index: usize, has_failed: impl Fn(&Peer) -> bool) {
    let name = &world.database.names[index];
    let mut running: BTreeMap<Version, u32> = BTreeMap::new();
    // A version that is being retried, or waits to be reverted, is not the live release yet.
    let runs = |peer: &Peer| -> BTreeSet<_> {
        let may_differ = has_failed(peer) || world.is_blocked(peer, index);
        peer.services().filter_map(|it| it.version(index).or(it.live_version(index).filter(|_| may_differ))).collect()
    };
    for version in world.peers.iter().filter(|peer| !runs_candidate(peer, index)).flat_map(runs) {
        *running.entry(version).or_default() += 1;
    }
    assert_eq!(world.hosts[0].roster.running(&name.file), running, "the running versions of {index}");
}

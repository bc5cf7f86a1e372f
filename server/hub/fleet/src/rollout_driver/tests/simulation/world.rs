//! Two simulated hosts on one database, and their peers.

use grapevine_control::wire::operation::Operation;
use grapevine_control::wire::record::Record;
use grapevine_control::wire::rollout::{Pulse, Rollout};
use grapevine_control::wire::turn::Need;
use grapevine_control::wire::wait::WaitReason;

use super::database::{Database, Journal};
use super::definition::{CODE, Definition, FLEET, KEYS, index_of};
use super::host::{Host, send_requests};
use super::name::Name;
use super::peer::Peer;
use super::script::{STRICT, Setup};
use super::timing::TICK_MS;

pub(crate) struct World {
    pub(crate) setup: Vec<Setup>,
    pub(crate) now_ms: u64,
    pub(crate) database: Database,
    pub(crate) definition: Definition,
    pub(crate) peers: Vec<Peer>,
    /// The definition in each content of the fleet configuration.
    pub(crate) published: Vec<Definition>,
    /// The ID of the latest rollout.
    pub(crate) rollout_id: u64,
    pub(crate) saved_pulse: Pulse,
    pub(crate) saved_journal: Journal,
    pub(crate) hosts: [Host; 2],
}

impl World {
    pub(crate) fn new(setup: &[Setup]) -> Self {
        let mut database = Database::new();
        let mut machines = 1;
        let mut policy = Some(STRICT.policy());
        for option in setup {
            match option {
                Setup::Machines(count) => machines = *count,
                Setup::Limits(rules) => policy = Some(rules.policy()),
                Setup::FleetPolicy(rules) => database.names[FLEET].policy = Some(rules.policy()),
                _ => {}
            }
        }
        if setup.contains(&Setup::Tables) {
            database.names[CODE].policy = policy.take();
        }

        let mut world = Self {
            setup: setup.to_vec(),
            now_ms: 0,
            database,
            definition: Definition::new(setup, policy),
            peers: (0..machines).map(|number| Peer::new(number, setup)).collect(),
            published: Vec::new(),
            rollout_id: 0,
            saved_pulse: Pulse::default(),
            saved_journal: Journal::default(),
            hosts: [Host::new(), Host::new()],
        };
        if setup.contains(&Setup::ByHand) {
            world.peers.iter().flat_map(Peer::services).for_each(|mut machine| machine.start_by_hand());
        }
        world.push_definition();
        world
    }

    pub(crate) fn peer(&self, number: u8) -> &Peer {
        &self.peers[usize::from(number)]
    }

    /// Returns the names of the operator's definition that have a version.
    pub(crate) fn published_names(&self) -> Vec<usize> {
        self.definition.names().filter(|index| self.database.names[*index].latest.is_some()).collect()
    }

    /// Returns whether every machine serves the latest versions, and has returned its slot.
    pub(crate) fn is_deployed(&self) -> bool {
        let has_latest = |peer: &Peer, index: usize| {
            let name = &self.database.names[index];
            peer.status.get(&index).is_some_and(|it| it.result == Some((name.latest().version, Some(true))))
                && !name.rollout.as_ref().is_some_and(Rollout::is_open)
        };
        let is_deployed = |peer: &Peer| {
            self.published_names().into_iter().all(|index| has_latest(peer, index))
                && peer.services().all(|machine| machine.is_serving())
                && peer.status.slots.services.iter().all(|service| service.slot.is_none())
        };
        self.is_defined() && self.peers.iter().all(is_deployed)
    }

    /// Returns an operation as the first host shows it.
    pub(crate) fn describe(&self, record: &Record) -> Operation {
        let releases = self.database.case(record).releases;
        self.hosts[0].roster.describe_operation(record, &Vec::from_iter(&releases)).0
    }

    /// Returns when a rollout or a symlink last moved.
    pub(crate) fn active_ms(&self) -> u64 {
        let rollouts = self.database.names.iter().filter_map(|name| Some(name.rollout.as_ref()?.progressed_ms));
        rollouts.chain(self.peers.iter().flat_map(Peer::services).map(|it| it.swapped_ms)).max().unwrap_or(0)
    }

    /// Describes why the first host grants no turn or trial.
    pub(crate) fn waits(&self) -> Vec<String> {
        let roster = &self.hosts[0].roster;
        let mut waits = Vec::new();
        for (index, key) in KEYS.iter().enumerate() {
            waits.extend(roster.blockage(*key, true).map(|wait| format!("rollout of {index}: {wait:?}")));
            for machine in roster.machines().values() {
                waits.extend(machine.wait(*key).map(|wait| format!("{index} on {}: {wait:?}", machine.name)));
            }
        }
        waits
    }

    /// Returns whether a machine waits for something that only another push can bring.
    pub(crate) fn is_blocked(&self, peer: &Peer, index: usize) -> bool {
        let wait = self.hosts[0].roster.machines().get(&peer.id).and_then(|known| known.wait(KEYS[index]));
        let is_halted = wait.is_some_and(|it| it.reason >= WaitReason::Failed);
        peer.services().any(|machine| {
            // A move waits for the restart that the former path asks for.
            let paths = machine.all_slots().filter(|slot| index_of(&slot.deployment) == index);
            let is_asking = paths.flat_map(|slot| &slot.report).any(|it| it.claim.need == Need::Wanted);
            machine.report(index).is_some_and(|it| it.awaited.is_some() || (is_asking && is_halted))
        })
    }

    /// Returns whether every machine has the operator's definition for good.
    pub(crate) fn is_defined(&self) -> bool {
        let fleet = &self.database.names[FLEET];
        let has_applied = |peer: &Peer| {
            let result = peer.status.get(&FLEET).and_then(|status| status.result);
            peer.definition.as_ref() == Some(&self.definition)
                && result == fleet.latest.as_ref().map(|it| (it.version, Some(true)))
        };
        fleet.latest.as_ref().and_then(|it| it.content) == fleet.contents.last().copied()
            && self.peers.iter().all(has_applied)
    }

    pub(crate) fn tick(&mut self) {
        self.now_ms += TICK_MS;
        self.database.now_ms = self.now_ms;
        self.share_returns();
        for host in 0..2 {
            if self.hosts[host].down_until_ms <= self.now_ms {
                self.step_host(host);
            }
        }
        let latest = self.database.names.each_ref().map(|name| name.latest.clone());
        let is_restart_urgent = !self.database.orders.urgent(self.now_ms).is_empty();
        let is_urgent =
            |name: &Name| is_restart_urgent || self.now_ms < name.turns.urgent_until_ms.max(name.aftermath_ms);
        let is_urgent = self.database.names.each_ref().map(is_urgent);
        for peer in &mut self.peers {
            peer.services().for_each(|mut machine| machine.is_urgent = is_urgent);
            peer.observe(self.database.holds.get(&peer.id).copied().unwrap_or_default());
            peer.step(&latest, &self.definition, &self.published, self.now_ms);
        }
    }

    /// Real hosts learn from the shared roster that a forgotten machine has returned. These have none, so it reaches both or
    /// neither.
    fn share_returns(&mut self) {
        let absent = self
            .peers
            .iter_mut()
            .filter(|it| it.was_forgotten && !self.hosts[0].roster.machines().contains_key(&it.id));
        for Peer { connections, .. } in absent {
            let until_ms = connections[0].down_until_ms.max(connections[1].down_until_ms);
            for connection in connections {
                connection.down_until_ms = until_ms;
            }
        }
    }

    fn step_host(&mut self, number: usize) {
        let now_ms = self.now_ms;
        let host = &mut self.hosts[number];
        if host.has_stopped {
            host.restart(&self.peers);
        }
        for name in &self.database.names {
            let Some(latest) = name.versions.last() else { continue };
            host.learn(latest, name.readers.as_ref());
        }
        self.peers.iter_mut().for_each(|peer| host.hear(peer, number, &self.database.names, now_ms));
        let is_busy =
            |name: &Name| name.rollout.as_ref().is_some_and(Rollout::is_active) || !name.turns.slots.is_empty();
        let interval_ms = if self.database.names.iter().any(is_busy) { 2 * TICK_MS } else { 10 * TICK_MS };
        if std::mem::take(&mut host.is_woken) || now_ms.is_multiple_of(interval_ms) {
            host.drive(&mut self.database);
            host.review(&mut self.database);
        }
        self.peers.iter_mut().for_each(|peer| send_requests(peer, number, now_ms));
    }
}

//! Two simulated hosts on one database, and the operations on them and their peers.

use grapevine_control::wire::policy::{Limit, Policy, Stage};
use grapevine_control::wire::rollout::{Pulse, Rollout, State};
use grapevine_control::wire::trial::Candidate;
use grapevine_control::wire::turn::Need;
use grapevine_control::wire::wait::WaitReason;
use shared::ids::ContentHash;
use shared::rng::Rng;

use super::account::AFTERMATH_MS;
use super::database::Database;
use super::definition::{CODE, Definition, FLEET, KEY, KEYS, SETTINGS};
use super::host::{Host, send_requests};
use super::machine::{Flaw, IS_TRACED};
use super::name::Name;
use super::peer::{EVERY_LABEL, LABELS, Peer, TICK_MS};

const MAX_PEERS: u8 = 7;
pub(crate) const FIRST_SEED_WITH_ORDERS: u64 = 100_000;

pub(crate) struct World {
    pub(crate) rng: Rng,
    pub(crate) now_ms: u64,
    /// Whether the operator also pushes sets, restarts the service and drains machines.
    pub(crate) has_orders: bool,
    pub(crate) database: Database,
    pub(crate) definition: Definition,
    pub(crate) peers: Vec<Peer>,
    /// The definition in each content of the fleet configuration.
    pub(crate) published: Vec<Definition>,
    saved_pulse: Pulse,
    pub(crate) hosts: [Host; 2],
}

impl World {
    pub(crate) fn new(seed: u64) -> Self {
        let mut rng = Rng::from_seed(seed);
        let mut world = Self {
            peers: (0..5).map(|number| Peer::new(number, &mut rng)).collect(),
            definition: Definition {
                shares: rng.chance(3, 4),
                has_after: rng.chance(1, 3),
                has_ready: rng.chance(1, 2),
                is_published: seed.is_multiple_of(4),
                ..Definition::default()
            },
            rng,
            now_ms: 0,
            has_orders: seed >= FIRST_SEED_WITH_ORDERS,
            database: Database::new(),
            published: Vec::new(),
            saved_pulse: Pulse::default(),
            hosts: [Host::new(), Host::new()],
        };
        let policy = Some(world.new_policy());
        if world.rng.chance(1, 2) {
            world.definition.policy = policy;
            if world.rng.chance(1, 2) {
                world.peers.iter().for_each(|peer| peer.machine().start_by_hand());
            }
        } else {
            world.database.names[CODE].policy = policy;
        }
        if world.definition.is_published && world.rng.chance(1, 2) {
            world.database.names[FLEET].policy = Some(world.new_policy());
        }
        world.push_definition();
        world
    }

    /// Without a fleet configuration, the machines find the definition by themselves.
    pub(crate) fn push_definition(&mut self) {
        if self.definition.is_published {
            self.published.push(self.definition.clone());
            let content = self.new_content(FLEET, Flaw::None);
            self.push(FLEET, content, false, false);
        }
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

    pub(crate) fn publish_first_versions(&mut self) {
        for index in [CODE, SETTINGS] {
            let content = self.new_content(index, Flaw::None);
            self.push(index, content, false, false);
        }
    }

    pub(crate) fn new_content(&mut self, index: usize, flaw: Flaw) -> ContentHash {
        let contents = &mut self.database.names[index].contents;
        let mut content = ContentHash([u8::try_from(contents.len()).unwrap(); 32]);
        content.0[0] = flaw as u8;
        contents.push(content);
        content
    }

    fn new_policy(&mut self) -> Policy {
        let stages = [Stage::Machines(1), Stage::Pause, Stage::Percent(50), Stage::ALL];
        let policy = Policy {
            stages: stages.into_iter().filter(|stage| *stage != Stage::Pause || self.rng.chance(1, 3)).collect(),
            soak_ms: 3000,
            ..Policy::default()
        };
        let parallel = self.rng.pick([Limit::Machines(1), Limit::Machines(1), Limit::Percent(40), Limit::Machines(4)]);
        let policy = policy.with_limits(parallel.unwrap(), Limit::Machines(self.rng.pick([0, 1, 2]).unwrap()));
        Policy { one_zone_at_a_time: self.rng.chance(1, 3), ..policy }
    }

    pub(crate) fn set_urgent(&mut self, index: usize, is_now: bool, aborted: Option<u64>) {
        let name = &mut self.database.names[index];
        if name.turns.urgent_until_ms > 0 {
            name.aftermath_ms = self.now_ms + AFTERMATH_MS;
        }
        name.turns.set_urgent(is_now, aborted, self.now_ms);
    }

    /// Stages `content` or, for a rollback or with `is_now`, publishes it. A promotion from another name is a push too.
    pub(crate) fn push(&mut self, index: usize, content: ContentHash, is_rollback: bool, is_now: bool) {
        if *IS_TRACED {
            println!("{} operator: pushes {index} {content:?}, rollback {is_rollback}, now {is_now}", self.now_ms);
        }
        self.note_push(index);
        // An operator who publishes earlier content of one name may split the sets since then, on purpose.
        let own = &self.database.names[index];
        if own.latest.as_ref().is_some_and(|it| it.content != Some(content)) && is_rollback {
            self.peers.iter().for_each(|peer| peer.machine().republished.push((index, content)));
        }
        self.hosts[0].is_woken = true;
        self.set_urgent(index, is_now, None);
        let name = &mut self.database.names[index];
        let next = name.next(content);
        let Some(latest) = name.latest.clone() else { return name.publish(next) };
        let host = &mut self.hosts[0];
        if latest.content == Some(content) {
            if let Some(rollout) = name.rollout.as_mut().filter(|it| it.is_open() || it.is_undone()) {
                rollout.state = State::Withdrawn;
            }
            host.roster.request_retry(&name.record());
            host.has_news = true;
        } else if !is_now
            && !is_rollback
            && !host.roster.is_unstarted(KEYS[index])
            && let Some(policy) = name.policy.clone().or(host.roster.declared(KEYS[index]).policy)
        {
            let candidate = Candidate { rollout: self.now_ms, base: latest.version, update: next };
            name.rollout = Some(Rollout::new(candidate, policy, self.now_ms));
        } else {
            name.publish(next);
        }
    }

    pub(crate) fn note_push(&self, index: usize) {
        for mut machine in self.peers.iter().map(Peer::machine) {
            machine.rejected[index] = None;
            machine.pushed_ms = self.now_ms;
        }
    }

    pub(crate) fn resume_all(&mut self) {
        self.database
            .names
            .iter_mut()
            .filter_map(|name| name.rollout.as_mut())
            .for_each(|rollout| rollout.resume(self.now_ms));
    }

    fn pause(&mut self, index: usize) {
        let id = self.database.names[index].rollout.as_ref().map(|it| it.candidate.rollout);
        let all = self.database.names.iter_mut().flat_map(|name| &mut name.rollout);
        all.filter(|it| Some(it.candidate.rollout) == id).for_each(Rollout::pause);
    }

    pub(crate) fn abort(&mut self, index: usize, is_now: bool) {
        self.database.names[index].rollout.iter_mut().for_each(|rollout| rollout.abort("an operator aborted it"));
        let aborted = self.database.names[index]
            .rollout
            .as_ref()
            .filter(|it| it.keeps_candidate())
            .map(|it| it.candidate.rollout);
        if is_now && aborted.is_some() {
            self.set_urgent(index, true, aborted);
        }
    }

    /// Does what an operator might.
    pub(crate) fn operate(&mut self) {
        let is_now = self.rng.chance(1, 10);
        let index = self.rng.pick([CODE, CODE, SETTINGS, SETTINGS, KEY]).unwrap();
        let latest = self.database.names[index].latest.as_ref().and_then(|latest| latest.content);
        let choice = self.rng.below(32);
        if *IS_TRACED {
            println!("{} operator: chooses {choice} for {index}", self.now_ms);
        }
        match (choice, latest) {
            (0..=9, _) | (10..=13, None) => {
                let flaw = if self.rng.chance(1, 3) { Flaw::None } else { self.rng.pick(Flaw::ALL).unwrap() };
                let content = self.new_content(index, flaw);
                self.push(index, content, false, is_now);
            }
            (10, Some(latest)) => self.push(index, latest, false, is_now),
            (11..=13, _) => {
                let earlier = self.rng.pick(self.database.names[index].contents.iter().rev().take(3).copied()).unwrap();
                self.push(index, earlier, true, is_now);
            }
            (14, _) => self.pause(index),
            (15 | 16, _) => self.abort(index, is_now),
            (17 | 18, _) => {
                let policy = self.rng.chance(2, 3).then(|| self.new_policy());
                if index == KEY {
                    self.definition.policy = policy;
                    self.push_definition();
                } else {
                    self.database.names[index].policy = policy;
                }
            }
            (19 | 20, _) => self.database.set_hold(self.rng.pick(&self.peers).unwrap().id, true),
            (21, _) => self.write_off(),
            (22, _) => {
                self.note_push(CODE);
                let code = &mut self.database.names[CODE];
                let readers = code.readers.insert(self.rng.pick(LABELS).unwrap().parse().unwrap());
                self.peers.iter_mut().for_each(|peer| peer.is_reader = peer.labels.has_all(readers));
                code.publish(code.next(code.latest().content.unwrap()));
            }
            (23, _) => {
                self.database.names.iter_mut().for_each(|name| name.backup.clone_from(&name.rollout));
                self.saved_pulse = self.database.pulse.clone();
            }
            (24, _) => self.restore(),
            _ => {
                self.definition.change(&mut self.rng);
                self.push_definition();
            }
        }
    }

    /// A drained machine's peer dies. The operator holds or forgets the machine, and undrains it if it has ever worked.
    fn write_off(&mut self) {
        let Some(peer) = self.peers.iter_mut().find(|peer| peer.machine().is_drained) else { return };
        if self.hosts.iter().any(|host| host.has_stopped) {
            return;
        }
        peer.kill();
        peer.restart_ms = self.now_ms + 3000 + self.rng.below(20_000);
        let has_worked = peer.machine().version(CODE).is_some();
        peer.machine().is_drained = !has_worked;
        peer.machine().account.taken_out_ms = None;
        self.database.set_drain(peer.id, false);
        if self.rng.chance(1, 2) {
            return self.database.set_hold(peer.id, true);
        }

        peer.was_forgotten = true;
        for (number, host) in self.hosts.iter_mut().enumerate() {
            host.hear(peer, number, &self.database.names, self.now_ms);
            host.roster.forget(peer.id);
            host.has_news = true;
            host.drive(&mut self.database);
        }
    }

    pub(crate) fn discard_candidates(&mut self) {
        for rollout in
            self.database.names.iter_mut().filter_map(|it| it.rollout.as_mut()).filter(|it| it.keeps_candidate())
        {
            rollout.state = State::Withdrawn;
        }
    }

    pub(crate) fn restore_readers(&mut self) {
        if self.peers.iter().any(|peer| !peer.is_reader) {
            self.note_push(CODE);
            self.set_urgent(CODE, false, None);
            self.peers.iter_mut().for_each(|peer| peer.is_reader = true);
            let code = &mut self.database.names[CODE];
            code.readers = Some(EVERY_LABEL.parse().unwrap());
            code.publish(code.next(code.latest().content.unwrap()));
        }
    }

    /// Ends a hold at any time, also a moment after it has begun.
    pub(crate) fn unhold(&mut self) {
        for (id, _) in self.database.holds.clone().into_iter().filter(|(_, hold)| hold.is_held) {
            self.database.set_hold(id, false);
        }
    }

    /// Versions return from the peers, but the rollouts are those of the backup.
    fn restore(&mut self) {
        for name in &mut self.database.names {
            name.rollout.clone_from(&name.backup);
            name.turns.slots.clear();
        }
        self.database.pulse = self.saved_pulse.clone();
        self.database.restored.slots = self.hosts.iter().flat_map(|host| host.roster.presumed_slots()).collect();
        self.stop_hosts(0..2, self.now_ms + 8000);
    }

    fn stop_hosts(&mut self, hosts: std::ops::Range<usize>, until_ms: u64) {
        for host in hosts {
            self.hosts[host].down_until_ms = self.hosts[host].down_until_ms.max(until_ms);
            self.hosts[host].has_stopped = true;
            for connection in self.peers.iter_mut().map(|peer| &mut peer.connections[host]) {
                connection.cut(until_ms);
                connection.ended = None;
            }
        }
    }

    /// Does what a machine, a service or the network might.
    pub(crate) fn disturb(&mut self) {
        let longest_ms = self.rng.pick([3000, 3000, 40_000]).unwrap();
        let until_ms = self.now_ms + self.rng.below(longest_ms);
        let hosts = self.rng.pick([0..1, 1..2, 0..2]).unwrap();
        let count = u8::try_from(self.peers.len()).unwrap();
        let peer = self.rng.pick(&mut self.peers).unwrap();
        let choice = self.rng.below(17);
        if *IS_TRACED {
            println!("{} fault: {choice} of {} until {until_ms}", self.now_ms, peer.id.0[0]);
        }
        if choice < 4 {
            peer.restart_ms = until_ms;
        }
        match choice {
            0 => peer.kill(),
            1 => peer.machine().dies_in = Some(1 + self.rng.below(40)),
            // An upgrade is a clean stop.
            2 | 3 => peer.stop(),
            4 | 5 => peer.connections[hosts].iter_mut().for_each(|connection| connection.cut(until_ms)),
            6 => peer.machine().illness = (until_ms, self.rng.chance(1, 2)),
            7 => self.stop_hosts(hosts, until_ms),
            8 if count < MAX_PEERS => {
                let mut peer = Peer::new(count, &mut self.rng);
                peer.is_reader =
                    self.database.names[CODE].readers.as_ref().is_none_or(|readers| peer.labels.has_all(readers));
                peer.connections.iter_mut().zip(&self.hosts).for_each(|(it, host)| it.cut(host.down_until_ms));
                self.peers.push(peer);
            }
            9 => peer.machine().faults.check_ms = until_ms,
            10 => self.peers.iter().for_each(|peer| peer.machine().faults.check_ms = until_ms),
            11 => self.peers.iter().for_each(|peer| peer.machine().faults.restart_ms = until_ms),
            12 => self.peers.iter().for_each(|peer| peer.machine().faults.undrain_ms = until_ms),
            13 => peer.machine().crash(),
            _ => peer.machine().write(self.now_ms, self.rng.chance(1, 2)),
        }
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
        let is_urgent =
            self.database.names.each_ref().map(|name| self.now_ms < name.turns.urgent_until_ms.max(name.aftermath_ms));
        for peer in &mut self.peers {
            peer.machine().is_urgent = is_urgent;
            peer.observe(self.database.holds.get(&peer.id).copied().unwrap_or_default());
            peer.step(&latest, &self.definition, &self.published, self.now_ms, &mut self.rng);
        }
    }

    /// Returns whether a machine waits for something that only another push can bring.
    pub(crate) fn is_blocked(&self, peer: &Peer, index: usize) -> bool {
        let machine = peer.machine();
        let Some(report) = machine.report(index) else { return false };
        let wait = self.hosts[0].roster.machines().get(&peer.id).and_then(|known| known.wait(KEYS[index]));
        report.awaited.is_some()
            || (report.claim.need == Need::Wanted && wait.is_some_and(|it| it.reason >= WaitReason::Failed))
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
        }
        self.peers.iter_mut().for_each(|peer| send_requests(peer, number, now_ms, &mut self.rng));
    }
}

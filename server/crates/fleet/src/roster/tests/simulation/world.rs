//! Two simulated hosts on one database, and the operations on them and their peers.

use std::sync::Arc;

use grapevine_control::rollout::turns::Coordination;
use grapevine_control::wire::policy::{Limit, Policy, Stage};
use grapevine_control::wire::rollout::{Pulse, Rollout, State};
use grapevine_control::wire::trial::Candidate;
use grapevine_control::wire::turn::{HoldMark, Turns};
use grapevine_storage::store::metadata::FileRecord;
use shared::hybrid_clock::Stamp;
use shared::ids::{ContentHash, PeerId, Version};
use shared::rng::Rng;
use shared::wire::labels::Labels;
use shared::wire::update::FileUpdate;

use super::host::{Host, name, send_requests};
use super::machine::{Flaw, IS_TRACED};
use super::peer::{LABELS, Peer};

pub(crate) const TICK_MS: u64 = 200;
/// Longer than any change that an earlier rule has allowed.
const AFTERMATH_MS: u64 = 60_000;
const MAX_PEERS: u8 = 7;

pub(crate) struct World {
    pub(crate) rng: Rng,
    pub(crate) now_ms: u64,
    pub(crate) latest: Arc<FileUpdate>,
    pub(crate) rollout: Option<Rollout>,
    pub(crate) peers: Vec<Peer>,
    pub(crate) policy: Option<Policy>,
    pub(crate) turns: Turns,
    /// Until when the policy's limit need not hold, because of `--now`, a restore or another policy.
    pub(crate) unlimited_until_ms: u64,
    /// Every content that has been pushed.
    contents: Vec<ContentHash>,
    pulse: Pulse,
    backup: (Option<Rollout>, Pulse),
    pub(crate) hosts: [Host; 2],
    /// Every version, as the overlay has it.
    pub(crate) versions: Vec<Arc<FileUpdate>>,
    readers: Option<Labels>,
}

fn update(version: Version, content: ContentHash) -> FileUpdate {
    let bare = FileUpdate::injected("site".parse().unwrap(), version, Stamp(1), PeerId([0; 32]));
    FileUpdate { owner: "ci".parse().ok(), name: "site".to_owned(), content: Some(content), ..bare }
}

impl World {
    pub(crate) fn new(seed: u64) -> Self {
        let mut rng = Rng::from_seed(seed);
        let first = ContentHash([0; 32]);
        Self {
            peers: (0..5).map(|number| Peer::new(number, &mut rng)).collect(),
            rng,
            now_ms: 0,
            latest: Arc::new(update(Version::FIRST, first)),
            rollout: None,
            policy: None,
            turns: Turns::default(),
            unlimited_until_ms: 0,
            contents: vec![first],
            pulse: Pulse::default(),
            backup: (None, Pulse::default()),
            hosts: [Host::new(), Host::new()],
            versions: vec![Arc::new(update(Version::FIRST, first))],
            readers: None,
        }
    }

    pub(crate) fn new_content(&mut self, flaw: Flaw) -> ContentHash {
        let mut content = ContentHash([u8::try_from(self.contents.len()).unwrap(); 32]);
        content.0[0] = flaw as u8;
        self.contents.push(content);
        content
    }

    pub(crate) fn set_policy(&mut self) {
        let stages = [Stage::Machines(1), Stage::Pause, Stage::Percent(50), Stage::ALL];
        let policy = Policy {
            stages: stages.into_iter().filter(|stage| *stage != Stage::Pause || self.rng.chance(1, 3)).collect(),
            soak_ms: 3000,
            ..Policy::default()
        };
        let parallel = self.rng.pick([Limit::Machines(1), Limit::Machines(1), Limit::Percent(40), Limit::Machines(4)]);
        let policy = policy.with_limits(parallel.unwrap(), Limit::Machines(self.rng.pick([0, 1, 2]).unwrap()));
        self.policy = Some(Policy { one_zone_at_a_time: self.rng.chance(1, 3), ..policy });
    }

    pub(crate) fn set_urgent(&mut self, is_now: bool) {
        if self.turns.urgent_until_ms > 0 {
            self.lift_limit();
        }
        self.turns.set_urgent(is_now, self.now_ms);
    }

    fn lift_limit(&mut self) {
        self.unlimited_until_ms = self.now_ms + AFTERMATH_MS;
    }

    /// Stages `content` or, for a rollback or with `is_now`, publishes it. A promotion from another name is a push too.
    pub(crate) fn push(&mut self, content: ContentHash, is_rollback: bool, is_now: bool) {
        self.note_push();
        self.set_urgent(is_now);
        let next = update(self.latest.version.next().unwrap(), content);
        if self.latest.content == Some(content) {
            if let Some(rollout) = self.rollout.as_mut().filter(|it| it.is_open() || it.is_undone()) {
                rollout.state = State::Withdrawn;
            }
            let record = self.record();
            self.hosts[0].roster.request_retry(&record);
            self.hosts[0].has_news = true;
        } else if !is_now
            && !is_rollback
            && let Some(policy) = self.policy.clone()
        {
            let candidate = Candidate { rollout: self.now_ms, base: self.latest.version, update: next };
            self.rollout = Some(Rollout::new(candidate, policy, self.now_ms));
        } else {
            self.publish(next);
        }
    }

    fn note_push(&self) {
        for mut machine in self.peers.iter().map(Peer::machine) {
            machine.rejected = None;
            machine.pushed_ms = self.now_ms;
        }
    }

    pub(crate) fn control(&mut self, action: impl FnOnce(&mut Rollout, u64)) {
        if let Some(rollout) = &mut self.rollout {
            action(rollout, self.now_ms);
        }
    }

    /// Does what an operator might.
    pub(crate) fn operate(&mut self) {
        let is_now = self.rng.chance(1, 10);
        match self.rng.below(24) {
            0..=8 => {
                let flaw = if self.rng.chance(1, 2) { Flaw::None } else { self.rng.pick(Flaw::ALL).unwrap() };
                let content = self.new_content(flaw);
                self.push(content, false, is_now);
            }
            9 => self.push(self.latest.content.unwrap(), false, is_now),
            10 | 11 | 20 => {
                let earlier = self.rng.pick(self.contents.iter().rev().take(3).copied()).unwrap();
                self.push(earlier, true, is_now);
            }
            12 => self.control(|rollout, _| rollout.pause()),
            13 | 21 => {
                self.control(|rollout, _| rollout.abort("an operator aborted it"));
                self.set_urgent(is_now);
            }
            14 => self.policy = None,
            15 | 16 => {
                self.set_policy();
                self.lift_limit();
            }
            22 | 23 => {
                let now_ms = self.now_ms;
                let hold = &mut self.rng.pick(&mut self.peers).unwrap().hold;
                // A shorter hold could cut a soak short.
                if now_ms > hold.at_ms + AFTERMATH_MS || !hold.is_held {
                    *hold = HoldMark { at_ms: now_ms, is_held: !hold.is_held };
                }
            }
            17 => {
                self.note_push();
                let readers = self.readers.insert(self.rng.pick(LABELS).unwrap().parse().unwrap());
                self.peers.iter_mut().for_each(|peer| peer.is_reader = peer.labels.has_all(readers));
                self.publish(update(self.latest.version.next().unwrap(), self.latest.content.unwrap()));
            }
            18 => self.backup = (self.rollout.clone(), self.pulse.clone()),
            _ => self.restore(),
        }
    }

    /// Versions return from the peers, but the rollout is that of the backup.
    fn restore(&mut self) {
        (self.rollout, self.pulse) = self.backup.clone();
        self.turns.holders.clear();
        self.lift_limit();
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
        let choice = self.rng.below(12);
        if choice < 4 {
            peer.restart_ms = until_ms;
        }
        match self.rng.below(12) {
            0 | 1 => peer.redefine(),
            2 => peer.machine().awaits_until_ms = until_ms,
            _ => {}
        }
        match choice {
            0 => peer.kill(),
            1 => peer.machine().dies_in = Some(1 + self.rng.below(40)),
            2 => peer.stop(),
            3 => {
                peer.kill();
                let mut machine = peer.machine();
                // Other settings are a reason to try a release again.
                machine.rejected = machine.rejected.filter(|_| machine.shares);
                machine.shares = true;
            }
            4 | 5 => peer.connections[hosts].iter_mut().for_each(|connection| connection.cut(until_ms)),
            6 => peer.machine().illness = (until_ms, self.rng.chance(1, 2)),
            7 => self.stop_hosts(hosts, until_ms),
            8 if count < MAX_PEERS => {
                let mut peer = Peer::new(count, &mut self.rng);
                peer.is_reader = self.readers.as_ref().is_none_or(|readers| peer.labels.has_all(readers));
                peer.connections.iter_mut().zip(&self.hosts).for_each(|(it, host)| it.cut(host.down_until_ms));
                self.peers.push(peer);
            }
            _ => peer.machine().write(self.now_ms, self.rng.chance(1, 2)),
        }
    }

    pub(crate) fn tick(&mut self) {
        self.now_ms += TICK_MS;
        for host in 0..2 {
            if self.hosts[host].down_until_ms <= self.now_ms {
                self.step_host(host);
            }
        }
        self.peers.iter_mut().for_each(|peer| peer.step(&self.latest, self.now_ms, &mut self.rng));
    }

    /// Returns whether the first host knows that the latest version has failed in a machine's turn.
    pub(crate) fn is_halted(&self) -> bool {
        self.hosts[0].roster.halting(name(), &self.latest.file).is_some()
    }

    pub(crate) fn record(&self) -> FileRecord {
        FileRecord::told(&self.latest, 0).unwrap()
    }

    /// The overlay has no hash of a confidential version.
    fn publish(&mut self, update: FileUpdate) {
        let content = if self.readers.is_some() { None } else { update.content };
        self.versions.push(Arc::new(FileUpdate { content, ..update.clone() }));
        self.latest = Arc::new(update);
    }

    fn step_host(&mut self, number: usize) {
        let now_ms = self.now_ms;
        let host = &mut self.hosts[number];
        if host.has_stopped {
            host.restart();
        }
        self.pulse.beat(now_ms - host.down_until_ms, now_ms);
        host.learn(self.versions.last().unwrap(), self.readers.as_ref());
        self.peers.iter_mut().for_each(|peer| host.hear(peer, number, &self.versions, now_ms));
        if let Some(rollout) =
            self.rollout.as_mut().filter(|it| it.is_open() && it.candidate.base != self.latest.version)
        {
            rollout.state = State::Superseded;
        }
        let turns = std::mem::take(&mut self.turns);
        let mut stored = Coordination { rollout: self.rollout.take(), policy: self.policy.clone(), turns };
        let before = IS_TRACED.then(|| stored.clone());
        let mut promoted = None;
        host.drive(&mut stored, (&self.latest, &self.pulse), now_ms, |rollout| {
            if rollout.state != State::Passed {
                return self.latest.version;
            }
            let version = promoted.insert(rollout.candidate.update.clone()).version;
            rollout.state = State::Promoted(version);
            version
        });
        if before.is_some_and(|before| before != stored) {
            let trials = stored.rollout.iter().flat_map(|it| &it.trials).map(|(id, trial)| (id, &trial.state));
            let state = stored.rollout.as_ref().map(|rollout| &rollout.state);
            println!("{now_ms} server {number}: {:?} {state:?} {:?}", stored.turns, trials.collect::<Vec<_>>());
        }
        Coordination { rollout: self.rollout, turns: self.turns, .. } = stored;
        if let Some(update) = promoted {
            self.publish(update);
        }
        self.peers.iter_mut().for_each(|peer| send_requests(peer, number, now_ms, &mut self.rng));
    }
}

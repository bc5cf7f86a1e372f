//! Two simulated hosts on one database, which step the real coordinator, and the operations on them and their peers.

use std::sync::Arc;

use shared::hybrid_clock::Stamp;
use shared::ids::{ContentHash, PeerId, Version};
use shared::rng::Rng;
use shared::rollout::coordinator::{Absence, Observation, Observations};
use shared::rollout::turns::{Coordination, REMINDER_MS, fallback_delay_ms};
use shared::wire::policy::{Limit, Policy, Stage};
use shared::wire::rollout::{Pulse, Rollout, State};
use shared::wire::status::{NameKey, Revision};
use shared::wire::status_message::ToMachine;
use shared::wire::trial::{Candidate, Progress, RolloutEnd, progress_in};
use shared::wire::turn::{HoldMark, Need, TurnOrder, Turns};
use shared::wire::update::FileUpdate;
use shared::wire::zone::Zone;

use crate::machine::{Flaw, IS_TRACED};
use crate::peer::{Connection, MAX_DELAY_MS, Peer, Status};

const TICK_MS: u64 = 200;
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
    hosts_down_until_ms: [u64; 2],
}

/// Two zones, and some machines without one.
pub(crate) fn zone(machine: PeerId) -> Option<Zone> {
    ["", "a", "b"][usize::from(machine.0[0]) % 3].parse().ok()
}

pub(crate) fn name() -> NameKey {
    NameKey::new(&"ci".parse().unwrap(), "site")
}

fn update(version: Version, content: ContentHash) -> FileUpdate {
    let bare = FileUpdate::injected("site".parse().unwrap(), version, Stamp(1), PeerId([0; 32]));
    FileUpdate { content: Some(content), ..bare }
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
            hosts_down_until_ms: [0; 2],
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
            let retry = ToMachine::Retry { file: next.file, revision: Revision::of(&self.latest) };
            let now_ms = self.now_ms;
            let connections = self.peers.iter_mut().map(|peer| &mut peer.connections[0]);
            connections
                .filter(|it| it.received.is_some())
                .for_each(|it| it.requests.push_back((now_ms, retry.clone())));
        } else if !is_now
            && !is_rollback
            && let Some(policy) = self.policy.clone()
        {
            let candidate = Candidate { rollout: self.now_ms, base: self.latest.version, update: next };
            self.rollout = Some(Rollout::new(candidate, policy, self.now_ms));
        } else {
            self.latest = Arc::new(next);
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
                self.peers.iter_mut().for_each(|peer| peer.is_reader = self.rng.chance(4, 5));
                self.latest = Arc::new(update(self.latest.version.next().unwrap(), self.latest.content.unwrap()));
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
            self.hosts_down_until_ms[host] = self.hosts_down_until_ms[host].max(until_ms);
            self.peers.iter_mut().for_each(|peer| peer.connections[host].cut(until_ms));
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
                peer.connections.iter_mut().zip(self.hosts_down_until_ms).for_each(|(it, until_ms)| it.cut(until_ms));
                self.peers.push(peer);
            }
            _ => peer.machine().write(self.now_ms, self.rng.chance(1, 2)),
        }
    }

    pub(crate) fn tick(&mut self) {
        self.now_ms += TICK_MS;
        for host in 0..2 {
            if self.hosts_down_until_ms[host] <= self.now_ms {
                self.step_host(host);
            }
        }
        self.peers.iter_mut().for_each(|peer| peer.step(&self.latest, self.now_ms, &mut self.rng));
    }

    /// Returns whether a host knows that the latest version has failed in a machine's turn.
    pub(crate) fn is_halted(&self, host: usize) -> bool {
        let mut counted = self.peers.iter().filter(|peer| peer.is_reader && !peer.hold.is_held);
        counted.any(|peer| matches!(peer.connections[host].claim.need, Need::Failed(it) if it >= self.latest.version))
    }

    fn observe(&mut self, host: usize) -> Observations {
        let mut seen = Observations { pulse: self.pulse.clone(), ..Observations::default() };
        for peer in &mut self.peers {
            let connection = &mut peer.connections[host];
            while let Some((_, status)) = connection.reports.pop_front_if(|(at_ms, _)| *at_ms <= self.now_ms) {
                connection.claim = status.report.claim;
                connection.received = Some(status);
            }
            if peer.hold.is_held || !peer.is_reader {
                seen.away.insert(peer.id, Absence::Excused);
            } else {
                seen.deploying += 1;
                seen.away.extend(
                    (peer.has_stopped && connection.claim.need != Need::Taken).then_some((peer.id, Absence::Stopped)),
                );
            }
            if let Some(Status { report, .. }) = &connection.received {
                let trial = report.trial.clone().map(|trial| (trial.rollout, trial.progress));
                let claim = Some(report.claim);
                seen.online.insert(
                    peer.id,
                    Observation {
                        name: String::new(),
                        is_canary: false,
                        zone: zone(peer.id),
                        trial,
                        claim,
                        passes: None,
                    },
                );
            }
        }
        Observations { is_halted: self.is_halted(host), ..seen }
    }

    fn step_host(&mut self, host: usize) {
        let now_ms = self.now_ms;
        self.pulse.beat(now_ms - self.hosts_down_until_ms[host], now_ms);
        let observations = self.observe(host);
        if let Some(rollout) =
            self.rollout.as_mut().filter(|it| it.is_open() && it.candidate.base != self.latest.version)
        {
            rollout.state = State::Superseded;
        }
        let turns = std::mem::take(&mut self.turns);
        let mut stored = Coordination { rollout: self.rollout.take(), policy: self.policy.clone(), turns };
        let before = IS_TRACED.then(|| stored.clone());
        stored.step(&observations, now_ms);
        if before.is_some_and(|before| before != stored) {
            let trials = stored.rollout.iter().flat_map(|it| &it.trials).map(|(id, trial)| (id, &trial.state));
            let state = stored.rollout.as_ref().map(|rollout| &rollout.state);
            println!("{now_ms} server {host}: {:?} {state:?} {:?}", stored.turns, trials.collect::<Vec<_>>());
        }
        Coordination { rollout: self.rollout, turns: self.turns, .. } = stored;
        if let Some(rollout) = self.rollout.as_mut().filter(|rollout| rollout.state == State::Passed) {
            self.latest = Arc::new(rollout.candidate.update.clone());
            rollout.state = State::Promoted(self.latest.version);
        }
        for peer in 0..self.peers.len() {
            self.send_orders(peer, host);
            self.send_request(peer, host);
        }
    }

    /// Tells a machine about the policy, its turn and its hold.
    fn send_orders(&mut self, peer: usize, host: usize) {
        let is_halted = self.is_halted(host);
        let Peer { id, connections, hold, .. } = &mut self.peers[peer];
        let Some(connection) = Some(&mut connections[host]).filter(|it| it.received.is_some()) else { return };
        let is_waiting = connection.claim.need == Need::Wanted;
        let delay_ms = self.policy.as_ref().map(|_| fallback_delay_ms(id, is_halted && is_waiting));
        let order = TurnOrder { name: name(), delay_ms, granted: self.turns.granted(id) };
        let is_due =
            |(told, at_ms): (TurnOrder, u64)| told != order || (is_waiting && self.now_ms >= at_ms + REMINDER_MS);
        let at_ms = self.now_ms + self.rng.below(MAX_DELAY_MS);
        if (is_waiting || delay_ms.is_some()) && connection.told.is_none_or(is_due) {
            connection.told = Some((order, self.now_ms));
            connection.requests.push_back((at_ms, ToMachine::Turn(order)));
        }
        if std::mem::replace(&mut connection.told_hold, *hold) != *hold {
            connection.requests.push_back((at_ms, ToMachine::Hold(*hold)));
        }
    }

    /// Sends a machine its position in the rollout, or tells it to leave one that is not open.
    fn send_request(&mut self, peer: usize, host: usize) {
        let Peer { id, connections, is_reader, .. } = &mut self.peers[peer];
        let connection = &mut connections[host];
        let Some(status) = &connection.received else { return };
        let offer = self.rollout.as_ref().filter(|it| it.is_active()).and_then(|it| it.offer(id, self.now_ms));
        let offer = offer.filter(|offer| *is_reader || matches!(offer, ToMachine::End(_)));
        let end = status.report.trial.as_ref().filter(|trial| trial.progress != Progress::Ended).and_then(|trial| {
            let stored = self.rollout.as_ref().filter(|rollout| rollout.candidate.rollout == trial.rollout);
            let has_moved_on = stored.is_some_and(|it| !it.is_undone() && self.latest.version > it.candidate.base);
            let end = RolloutEnd { file: trial.file.clone(), rollout: trial.rollout, has_moved_on };
            (!stored.is_some_and(Rollout::is_open)).then_some(ToMachine::End(end))
        });
        let Some(request) = offer.or(end) else { return };
        let mut position = request.clone();
        if let ToMachine::Offer(offer) = &mut position {
            offer.remaining_ms = 0;
        }
        if connection.requested.replace(position.clone()) != Some(position) {
            connection.requests.push_back((self.now_ms + self.rng.below(MAX_DELAY_MS), request));
            if let Some(rollout) = self.rollout.as_mut().filter(|it| it.is_undone() && !it.is_active()) {
                rollout.hear(&[*id], self.now_ms);
            }
        }
    }
}

pub(crate) fn progress<'a>(connection: &'a Connection, rollout: &Rollout) -> Option<&'a Progress> {
    let trial = connection.received.as_ref()?.report.trial.as_ref()?;
    progress_in(rollout.candidate.rollout, trial.rollout, &trial.progress)
}

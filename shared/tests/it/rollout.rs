//! A seeded simulation of staged rollouts: two hosts on one database, and machines that are killed and cut off.

use std::collections::{BTreeSet, VecDeque};

use shared::hybrid_clock::Stamp;
use shared::ids::{PeerId, Version};
use shared::rng::Rng;
use shared::rollout::coordinator::{Observation, Observations};
use shared::rollout::participant::{Participant, Verdict};
use shared::wire::policy::{Policy, Stage};
use shared::wire::rollout::{Rollout, State, TrialState};
use shared::wire::status_message::ToMachine;
use shared::wire::trial::{Candidate, Failure, Progress, RolloutEnd};
use shared::wire::update::FileUpdate;
use shared::wire::zone::Zone;

const TICK_MS: u64 = 200;
const RELOAD_MS: u64 = 1000;
const ROLLOUT: u64 = 1;
/// Faults stop after this time, and the rollout must end within as much again.
const FAULTS_MS: u64 = 600_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Runs {
    Base,
    /// Reloading and soaking until the given time.
    Trial {
        attempt: u32,
        until_ms: u64,
    },
    Healthy {
        attempt: u32,
    },
    Confirmed {
        attempt: u32,
    },
    Reverting {
        until_ms: u64,
    },
    Promoted,
}

/// A connection to one host. Messages are delayed, and lost when it breaks.
#[derive(Debug, Default)]
struct Link {
    down_until_ms: u64,
    requests: VecDeque<(u64, ToMachine)>,
    reports: VecDeque<(u64, Progress)>,
    /// The latest report that the host has received.
    reported: Option<Progress>,
}

/// Follows the rules of a deployment's worker.
#[derive(Debug)]
struct Machine {
    id: PeerId,
    rejects_candidate: bool,
    runs: Runs,
    dead_until_ms: u64,
    participant: Participant,
    progress: Option<Progress>,
    last_attempt: u32,
    links: [Link; 2],
}

impl Machine {
    fn kill(&mut self, until_ms: u64) {
        self.dead_until_ms = until_ms;
        self.links = [(); 2].map(|()| Link { down_until_ms: until_ms, ..Link::default() });
        self.participant = Participant::default();
        self.progress = None;
        self.last_attempt = 0;
        match self.runs {
            Runs::Confirmed { attempt } => self.confirm(attempt),
            Runs::Trial { .. } | Runs::Healthy { .. } => self.revert(Some(None), until_ms),
            Runs::Reverting { .. } => self.runs = Runs::Reverting { until_ms: until_ms + RELOAD_MS },
            Runs::Base | Runs::Promoted => {}
        }
    }

    fn confirm(&mut self, attempt: u32) {
        self.participant.resume(ROLLOUT, attempt);
        self.runs = Runs::Confirmed { attempt };
        self.progress = Some(Progress::Healthy { attempt });
    }

    /// `failure` is `Some` of the expired attempt, if any.
    #[expect(clippy::option_option, reason = "an abort, a failure or an expiry")]
    fn revert(&mut self, failure: Option<Option<u32>>, now_ms: u64) {
        self.runs = Runs::Reverting { until_ms: now_ms + RELOAD_MS };
        if let Some(expired) = failure {
            self.progress =
                Some(Progress::Failed(Failure { is_reverted: false, expired, reason: "failed".to_owned() }));
        }
    }

    /// Returns the attempt that begins now, if any.
    fn step(&mut self, now_ms: u64, is_promoted: bool) -> Option<u32> {
        let verdict = |attempt| self.participant.verdict(ROLLOUT, attempt, now_ms);
        match self.runs {
            Runs::Base | Runs::Confirmed { .. } if is_promoted => self.runs = Runs::Promoted,
            Runs::Base => return self.begin(now_ms),
            Runs::Trial { attempt, until_ms } => match verdict(attempt) {
                Verdict::Until(_) if self.rejects_candidate => self.revert(Some(None), now_ms),
                Verdict::Until(_) if now_ms >= until_ms => {
                    self.runs = Runs::Healthy { attempt };
                    self.progress = Some(Progress::Healthy { attempt });
                }
                Verdict::Until(_) => {}
                Verdict::Expired => self.revert(Some(Some(attempt)), now_ms),
                Verdict::Confirmed => panic!("confirmed before the end of the soak"),
                Verdict::Aborted | Verdict::MovedOn => self.revert(None, now_ms),
            },
            Runs::Healthy { attempt } | Runs::Confirmed { attempt } => match verdict(attempt) {
                Verdict::Until(_) => {}
                Verdict::Confirmed | Verdict::MovedOn => self.confirm(attempt),
                Verdict::Expired => self.revert(Some(Some(attempt)), now_ms),
                Verdict::Aborted => self.revert(None, now_ms),
            },
            Runs::Reverting { until_ms } if now_ms >= until_ms => {
                self.runs = Runs::Base;
                self.progress = Some(match self.progress.take() {
                    Some(Progress::Failed(failure)) => Progress::Failed(Failure { is_reverted: true, ..failure }),
                    _ => Progress::Ended,
                });
            }
            Runs::Reverting { .. } | Runs::Promoted => {}
        }
        None
    }

    fn begin(&mut self, now_ms: u64) -> Option<u32> {
        match &self.progress {
            None if self.participant.rollout() == ROLLOUT && !self.participant.is_open(ROLLOUT) => {
                self.progress = Some(Progress::Ended);
            }
            None if self.participant.is_open(ROLLOUT) => self.progress = Some(Progress::Ready { budget_ms: RELOAD_MS }),
            Some(Progress::Ready { .. }) if !self.participant.is_open(ROLLOUT) => self.progress = Some(Progress::Ended),
            Some(Progress::Ready { .. } | Progress::Failed(Failure { expired: Some(_), .. })) => {
                let grant = self.participant.grant(ROLLOUT, self.last_attempt, now_ms)?;
                self.last_attempt = grant.attempt;
                self.runs = Runs::Trial { attempt: grant.attempt, until_ms: now_ms + RELOAD_MS + grant.soak_ms };
                self.progress = Some(Progress::Trying { attempt: grant.attempt });
                return Some(grant.attempt);
            }
            _ => {}
        }
        None
    }
}

struct World {
    rng: Rng,
    now_ms: u64,
    rollout: Rollout,
    machines: Vec<Machine>,
    hosts_down_until_ms: [u64; 2],
    /// The machines that have ever activated the candidate.
    activated: BTreeSet<PeerId>,
}

impl World {
    fn new(seed: u64, machines: u8, policy: Policy, rejects: impl Fn(&mut Rng) -> bool) -> Self {
        let mut rng = Rng::from_seed(seed);
        let update = FileUpdate::injected("site".parse().unwrap(), Version(2), Stamp(1), PeerId([0; 32]));
        let machine = |number| Machine {
            id: PeerId([number; 32]),
            rejects_candidate: rejects(&mut rng),
            runs: Runs::Base,
            dead_until_ms: 0,
            participant: Participant::default(),
            progress: None,
            last_attempt: 0,
            links: Default::default(),
        };
        let machines = (1..=machines).map(machine).collect();
        let rollout = Rollout::new(Candidate { rollout: ROLLOUT, base: Version(1), update }, policy, 0);
        Self { rng, now_ms: 0, rollout, machines, hosts_down_until_ms: [0; 2], activated: BTreeSet::new() }
    }

    fn inject_fault(&mut self) {
        let longest_ms = if self.rng.below(2) == 0 { 3000 } else { 60_000 };
        let until_ms = self.now_ms + self.rng.below(longest_ms);
        let hosts = [0..1, 1..2, 0..2][usize::try_from(self.rng.below(3)).unwrap()].clone();
        let victim = usize::try_from(self.rng.below(self.machines.len() as u64)).unwrap();
        let cut = |machine: &mut Machine| {
            for link in &mut machine.links[hosts.clone()] {
                *link = Link { down_until_ms: link.down_until_ms.max(until_ms), ..Link::default() };
            }
        };
        match self.rng.below(3) {
            0 if self.machines[victim].dead_until_ms <= self.now_ms => self.machines[victim].kill(until_ms),
            1 => cut(&mut self.machines[victim]),
            _ => {
                self.machines.iter_mut().for_each(cut);
                self.hosts_down_until_ms[hosts].iter_mut().for_each(|down| *down = until_ms.max(*down));
            }
        }
    }

    fn step_host(&mut self, host: usize) {
        let now_ms = self.now_ms;
        let mut observations = Observations { deploying: self.machines.len(), ..Observations::default() };
        for machine in self.machines.iter_mut().filter(|machine| machine.links[host].down_until_ms <= now_ms) {
            let link = &mut machine.links[host];
            while let Some((_, progress)) = link.reports.pop_front_if(|(at_ms, _)| *at_ms <= now_ms) {
                link.reported = Some(progress);
            }
            let progress = link.reported.clone();
            let observation = Observation { name: String::new(), is_canary: false, zone: zone(machine.id), progress };
            observations.online.insert(machine.id, observation);
        }
        self.rollout.step(&observations, now_ms);
        if self.rollout.state == State::Passed {
            self.rollout.state = State::Promoted(Version(2));
        }
        let has_moved_on = matches!(self.rollout.state, State::Promoted(_));
        let end = RolloutEnd { file: self.rollout.candidate.update.file.clone(), rollout: ROLLOUT, has_moved_on };
        for machine in self.machines.iter_mut().filter(|machine| observations.online.contains_key(&machine.id)) {
            let has_not_left = machine.links[host].reported.as_ref().is_some_and(|known| *known != Progress::Ended);
            let ending = (has_not_left && !self.rollout.is_open()).then(|| ToMachine::End(end.clone()));
            let request = self.rollout.offer(&machine.id, now_ms).or(ending);
            let at_ms = now_ms + self.rng.below(1500);
            machine.links[host].requests.extend(request.map(|request| (at_ms, request)));
        }
    }

    fn step_machines(&mut self) {
        let now_ms = self.now_ms;
        let is_promoted = matches!(self.rollout.state, State::Promoted(_));
        for machine in self.machines.iter_mut().filter(|machine| machine.dead_until_ms <= now_ms) {
            for link in &mut machine.links {
                while let Some((_, request)) = link.requests.pop_front_if(|(at_ms, _)| *at_ms <= now_ms) {
                    match request {
                        ToMachine::Offer(offer) => machine.participant.receive_offer(*offer, now_ms),
                        ToMachine::End(end) => machine.participant.receive_end(&end),
                        other => panic!("{other:?} is not about a rollout"),
                    }
                }
            }
            // Gossip takes its own time.
            if let Some(attempt) = machine.step(now_ms, is_promoted && self.rng.below(10) == 0) {
                let trial = &self.rollout.trials[&machine.id];
                assert!(trial.attempt >= attempt && trial.state != TrialState::Preparing, "activated without a grant");
                self.activated.insert(machine.id);
            }
            for link in machine.links.iter_mut().filter(|link| link.down_until_ms <= now_ms) {
                let at_ms = now_ms + self.rng.below(1500);
                link.reports.extend(machine.progress.clone().map(|progress| (at_ms, progress)));
            }
        }
    }

    /// Runs until all machines have one version, with a fault in one of `fault_odds` ticks. Returns the final state.
    fn run(&mut self, fault_odds: Option<u64>) -> State {
        loop {
            self.now_ms += TICK_MS;
            assert!(self.now_ms < 2 * FAULTS_MS, "no convergence: {:#?}\n{:#?}", self.rollout, self.machines);
            if fault_odds.is_some_and(|odds| self.rng.below(odds) == 0) && self.now_ms < FAULTS_MS {
                self.inject_fault();
            }
            for host in 0..2 {
                if self.hosts_down_until_ms[host] <= self.now_ms {
                    self.step_host(host);
                }
            }
            if self.rng.below(20) == 0 {
                self.rollout.resume(self.now_ms);
            }
            self.step_machines();
            let is_in_trial = |machine: &&Machine| matches!(machine.runs, Runs::Trial { .. });
            assert!(self.machines.iter().filter(is_in_trial).count() <= self.rollout.policy.max_parallel as usize);
            let zones: BTreeSet<_> = self.machines.iter().filter(is_in_trial).map(|machine| zone(machine.id)).collect();
            assert!(zones.len() <= 1 || !self.rollout.policy.one_zone_at_a_time, "trials in {zones:?}");
            let all_run =
                |runs| self.machines.iter().all(|machine| machine.runs == runs && machine.dead_until_ms <= self.now_ms);
            match self.rollout.state {
                State::Promoted(_) if all_run(Runs::Promoted) => return self.rollout.state.clone(),
                State::Aborted(_) if all_run(Runs::Base) && !self.rollout.is_active() => {
                    return self.rollout.state.clone();
                }
                _ => {}
            }
        }
    }
}

/// Two zones, and some machines without one.
fn zone(machine: PeerId) -> Option<Zone> {
    ["", "a", "b"][usize::from(machine.0[0]) % 3].parse().ok()
}

fn policy(max_parallel: u32, max_failures: u32) -> Policy {
    let stages = vec![Stage::Machines(1), Stage::Percent(50), Stage::Pause, Stage::ALL];
    Policy { stages, max_parallel, max_failures, soak_ms: 3000, one_zone_at_a_time: false }
}

#[test]
fn trials_stay_within_their_limit_and_the_fleet_converges_despite_faults() {
    let mut promotions = 0;
    for seed in 0..300 {
        let limits =
            Policy { one_zone_at_a_time: seed % 5 < 2, ..policy([1, 2, 4][seed % 3], [0, 2, 12, 12][seed % 4]) };
        let mut world = World::new(seed as u64, 12, limits, |rng| rng.below(20) == 0);
        println!("seed {seed}");
        promotions += u32::from(matches!(world.run(Some(40)), State::Promoted(_)));
    }
    assert!((60..=270).contains(&promotions), "both endings need coverage, but {promotions} of 300 were promoted");
}

#[test]
fn good_candidate_is_tried_everywhere_and_a_bad_one_on_one_machine() {
    for seed in 0..20 {
        let mut good = World::new(seed, 12, policy(4, 0), |_| false);
        assert_eq!((good.run(None), good.activated.len()), (State::Promoted(Version(2)), 12));
        let mut bad = World::new(seed, 12, policy(4, 0), |_| true);
        assert_eq!((matches!(bad.run(None), State::Aborted(_)), bad.activated.len()), (true, 1));
    }
}

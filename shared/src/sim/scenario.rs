//! Simulation scenarios: workloads and fault schedules generated from a seed.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use crate::gossip::config::Config;
use crate::rng::Rng;
use crate::sim::network::Network;

/// Largest overlay simulated with the census (the replicated peer directory), which needs n² records in total.
const CENSUS_MAX: usize = 512;
/// Maximum interval between two hosts joining the overlay at the start of a scenario.
const JOIN_EVERY: Duration = Duration::from_millis(20);
/// Maximum duration of the join phase. Large overlays shorten the interval to fit.
const JOIN_PHASE: Duration = Duration::from_secs(20);
/// Unmeasured warm-up broadcasts. The first floods the overlay, and its duplicates prune the tree.
const WARM_UP: u32 = 10;
/// Number of measured broadcasts.
const ROUNDS: u32 = 30;

/// The complete input of a simulation run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Scenario {
    /// Seed for all randomness in the run.
    pub seed: u64,
    /// Number of hosts, running or not.
    pub hosts: usize,
    /// Protocol configuration of every node.
    pub config: Config,
    pub network: Network,
    /// Maximum latency of a disk commit.
    pub commit: Duration,
    /// Actions and their times since the start of the run.
    pub actions: Vec<(Duration, Action)>,
    /// End of the warm-up. Earlier updates are excluded from the report.
    pub measured_from: Duration,
    /// Time of the fault whose recovery the report measures; zero if the scenario has none.
    pub fault_at: Duration,
    /// Time at which the actions are over and the network heals.
    pub faults_end: Duration,
}

/// An action on the simulation. `usize` fields are host indices.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// Starts the first host from its disk state, with the second as its contact.
    Start(usize, usize),
    /// Shuts the host down gracefully.
    Leave(usize),
    /// Crashes the host, losing uncommitted updates.
    Kill(usize),
    /// Moves the host to a partition group. Packets between groups are dropped.
    Partition(usize, u8),
    /// Suspends the host as if by SIGSTOP (`true`), or resumes it.
    Pause(usize, bool),
    /// Sets the host's extra latency in milliseconds.
    Slow(usize, u32),
    /// Publishes the next version of the numbered file from the host.
    Publish(usize, u32),
    /// Sets the network's loss rate in messages per 1,000.
    Lose(u64),
}

/// The built-in scenarios.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ScenarioName {
    /// A single peer publishes every update.
    OneSender,
    /// A random peer publishes each update.
    RandomSenders,
    /// This percentage of peers crashes at once, and the rest keep publishing.
    Kill(u32),
    /// The network splits in half for a minute, and both halves keep publishing.
    Partition,
    /// Peers continually join, leave and crash.
    Churn,
    /// The network drops 5% of messages.
    Loss,
    /// A random mix of faults.
    Chaos,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("unknown scenario; expected one of: {names}", names = ScenarioName::ALL.map(|name| name.to_string()).join(", "))]
pub struct UnknownScenario;

impl ScenarioName {
    pub const ALL: [Self; 10] = [
        Self::OneSender,
        Self::RandomSenders,
        Self::Kill(30),
        Self::Kill(50),
        Self::Kill(80),
        Self::Kill(95),
        Self::Partition,
        Self::Churn,
        Self::Loss,
        Self::Chaos,
    ];
}

impl fmt::Display for ScenarioName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::OneSender => f.write_str("one-sender"),
            Self::RandomSenders => f.write_str("random-senders"),
            Self::Kill(percent) => write!(f, "kill-{percent}"),
            Self::Partition => f.write_str("partition"),
            Self::Churn => f.write_str("churn"),
            Self::Loss => f.write_str("loss"),
            Self::Chaos => f.write_str("chaos"),
        }
    }
}

impl FromStr for ScenarioName {
    type Err = UnknownScenario;

    fn from_str(text: &str) -> Result<Self, UnknownScenario> {
        Self::ALL.into_iter().find(|name| name.to_string() == text).ok_or(UnknownScenario)
    }
}

/// Builds a scenario's action list.
struct Script {
    rng: Rng,
    hosts: usize,
    now: Duration,
    files: u32,
    actions: Vec<(Duration, Action)>,
}

impl Script {
    /// Starts a script in which every host joins through host 0.
    fn new(hosts: usize, seed: u64) -> Self {
        let mut actions = vec![(Duration::ZERO, Action::Start(0, 0))];
        let mut now = Duration::from_millis(100);
        let pause = JOIN_EVERY.min(JOIN_PHASE / u32::try_from(hosts.max(1)).unwrap_or(u32::MAX));
        for host in 1..hosts {
            actions.push((now, Action::Start(host, 0)));
            now += pause;
        }
        Self { rng: Rng::from_seed(seed ^ 0x5c12), hosts, now: now + Duration::from_secs(10), files: 0, actions }
    }

    fn act(&mut self, action: Action) {
        self.actions.push((self.now, action));
    }

    /// Publishes `rounds` new files, each from a host chosen by `by`.
    fn publish(&mut self, rounds: u32, every: Duration, mut by: impl FnMut(&mut Rng) -> usize) {
        for _ in 0..rounds {
            let host = by(&mut self.rng);
            let file = self.files;
            self.act(Action::Publish(host, file));
            self.files += 1;
            self.now += every;
        }
    }

    fn any_host(&mut self) -> usize {
        self.rng.pick(0..self.hosts).unwrap_or(0)
    }
}

impl Scenario {
    /// Builds a built-in scenario with `hosts` peers.
    pub fn named(name: ScenarioName, hosts: usize, seed: u64) -> Self {
        let mut script = Script::new(hosts, seed);
        let second = Duration::from_secs(1);
        let sender = script.any_host();
        let any = move |rng: &mut Rng| rng.pick(0..hosts).unwrap_or(0);
        script.publish(WARM_UP, second, |rng| if name == ScenarioName::OneSender { sender } else { any(rng) });
        let measured_from = script.now;
        let mut fault_at = Duration::ZERO;
        let mut network = Network::good();
        match name {
            ScenarioName::OneSender => script.publish(ROUNDS, second, |_| sender),
            ScenarioName::RandomSenders => script.publish(ROUNDS, second, any),
            ScenarioName::Kill(percent) => {
                fault_at = script.now;
                let dead = kill(&mut script, percent);
                let alive: Vec<usize> = (0..hosts).filter(|host| !dead.contains(host)).collect();
                script.publish(ROUNDS, second / 2, |rng| rng.pick(&alive).copied().unwrap_or(0));
            }
            ScenarioName::Partition => fault_at = partition(&mut script),
            ScenarioName::Churn => churn(&mut script),
            ScenarioName::Loss => {
                network.lost = 50;
                script.publish(ROUNDS, second, any);
            }
            ScenarioName::Chaos => return Self::chaos(seed),
        }
        let mut config = Config::default();
        if hosts > CENSUS_MAX {
            config.census.peers = 0;
        }
        let faults_end = script.now;
        let commit = Duration::from_millis(5);
        Self { seed, hosts, config, network, commit, actions: script.actions, measured_from, fault_at, faults_end }
    }

    /// Builds a random scenario: 2 to 14 hosts join, leave, crash, restart, pause, are partitioned and publish for 30
    /// seconds.
    pub fn chaos(seed: u64) -> Self {
        let mut rng = Rng::from_seed(seed);
        let hosts = 2 + usize::try_from(rng.below(13)).unwrap_or(0);
        let faults_end = Duration::from_secs(30);
        let mut actions = vec![(Duration::ZERO, Action::Start(0, 0))];
        for host in 1..hosts {
            let contact = rng.pick(0..host).unwrap_or(0);
            actions.push((rng.duration(Duration::ZERO, Duration::from_secs(5)), Action::Start(host, contact)));
        }
        for _ in 0..rng.below(120) {
            let at = rng.duration(Duration::from_secs(1), faults_end);
            actions.push((at, Self::any_action(hosts, &mut rng)));
        }
        actions.sort_by_key(|(at, _)| *at);
        let network = Network {
            latency: (Duration::from_millis(1), Duration::from_millis(1 + rng.below(50))),
            jitter: Duration::from_millis(rng.below(20)),
            lost: rng.below(50),
            duplicated: rng.below(100),
            delayed: rng.below(200),
            bandwidth: 0,
        };
        let commit = Duration::from_millis(rng.below(20));
        let config = Config::default();
        let (measured_from, fault_at) = (Duration::ZERO, Duration::ZERO);
        Self { seed, hosts, config, network, commit, actions, measured_from, fault_at, faults_end }
    }

    fn any_action(hosts: usize, rng: &mut Rng) -> Action {
        let host = rng.pick(0..hosts).unwrap_or(0);
        match rng.below(12) {
            0 => Action::Leave(host),
            1 | 2 => Action::Kill(host),
            3 | 4 => Action::Start(host, rng.pick(0..hosts).unwrap_or(0)),
            5 => Action::Partition(host, u8::try_from(rng.below(3)).unwrap_or(0)),
            6 => Action::Pause(host, true),
            7 => Action::Pause(host, false),
            _ => Action::Publish(host, u32::try_from(rng.below(5)).unwrap_or(0)),
        }
    }
}

fn kill(script: &mut Script, percent: u32) -> BTreeSet<usize> {
    let count = script.hosts * usize::try_from(percent).unwrap_or(0) / 100;
    let dead = BTreeSet::from_iter(script.rng.sample((0..script.hosts).collect(), count));
    for host in &dead {
        script.act(Action::Kill(*host));
    }
    dead
}

fn partition(script: &mut Script) -> Duration {
    let half = script.hosts / 2;
    for host in half..script.hosts {
        script.act(Action::Partition(host, 1));
    }
    let hosts = script.hosts;
    let mut turn = false;
    script.publish(120, Duration::from_millis(500), |rng| {
        turn = !turn;
        let side = if turn { 0..half } else { half..hosts };
        rng.pick(side).unwrap_or(0)
    });
    for host in half..script.hosts {
        script.act(Action::Partition(host, 0));
    }
    script.now
}

/// Kills, stops or restarts a random host every 200 ms for a minute, and publishes once per second.
fn churn(script: &mut Script) {
    for step in 0..300 {
        let (host, contact) = (script.any_host(), script.any_host());
        let action = match script.rng.below(4) {
            0 => Action::Leave(host),
            1 => Action::Kill(host),
            _ => Action::Start(host, contact),
        };
        script.act(action);
        if step % 5 == 0 {
            let (host, file) = (script.any_host(), script.files);
            script.act(Action::Publish(host, file));
            script.files += 1;
        }
        script.now += Duration::from_millis(200);
    }
}

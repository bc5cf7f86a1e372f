//! Interactive simulation: runs the real protocol code in virtual time, accepts injected faults and emits the same
//! events as a server.

use std::ops::RangeInclusive;
use std::time::Duration;

use shared::gossip::config::Config;
use shared::ids::{FileId, PeerId};
use shared::rng::Rng;
use shared::sim::check::Violation;
use shared::sim::host::{file_id, peer_id};
use shared::sim::outcome::{CONVERGE_LIMIT, Outcome};
use shared::sim::scenario::{Action, Name, Scenario};
use shared::sim::story::Told;
use shared::sim::world::{Faults, World};
use shared::time::Instant;
use shared::wire::overview::Overview;
use shared::wire::stream::StreamFrame;

use crate::film::Film;
use crate::format;
use crate::layout::clockwise;
use crate::model::Model;
use crate::place::Place;

/// Peer counts allowed in the browser. A larger graph is unreadable; `grapevine simulate` has no such limit.
pub const PEERS: RangeInclusive<usize> = 2..=2000;
/// Maximum virtual time simulated between checks of the caller's time budget.
const STEP: Duration = Duration::from_millis(2);
/// Latency added to a slowed peer, chosen to be clearly visible.
const SLOW_MS: u32 = 500;
/// Number of files the model tracks: enough for any scenario plus as many manual publishes.
const FILES: u32 = 300;
/// First file number for manual publishes. Scenarios number their files from 0.
const BY_HAND: u32 = 1_000_000;

/// Simulation parameters, as encoded in the URL fragment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Setting {
    pub scenario: Name,
    pub peers: usize,
    /// Seed for all randomness in the run.
    pub seed: u64,
}

impl Default for Setting {
    fn default() -> Self {
        Self { scenario: Name::OneSender, peers: 32, seed: 1 }
    }
}

impl Setting {
    /// Parses a URL fragment such as `#simulator/churn/32/1`. Missing or invalid values come from [`Setting::default`].
    pub fn at(address: &str) -> Self {
        let mut parts = address.split('/').skip(1);
        let default = Self::default();
        let scenario = parts.next().and_then(|name| name.parse().ok());
        let peers = parts.next().and_then(|count| count.parse().ok()).filter(|count| PEERS.contains(count));
        let seed = parts.next().and_then(|seed| seed.parse().ok());
        Self {
            scenario: scenario.unwrap_or(default.scenario),
            peers: peers.unwrap_or(default.peers),
            seed: seed.unwrap_or(default.seed),
        }
    }

    /// Returns the URL fragment for these parameters.
    pub fn address(self) -> String {
        format!("{}/{}/{}/{}", Place::Simulator.address(), self.scenario, self.peers, self.seed)
    }

    /// Returns the equivalent `grapevine simulate` command.
    pub fn command(self) -> String {
        let Self { scenario, peers, seed } = self;
        format!("grapevine simulate --scenario {scenario} --peers {peers} --seed {seed}")
    }
}

/// An action that the user can apply to a running simulation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Deed {
    /// Publishes a new file at the given peer, or at a random one.
    Publish(Option<PeerId>),
    /// Crashes the peer.
    Kill(PeerId),
    /// Crashes this percentage of the running peers.
    KillSome(u32),
    /// Restarts all stopped peers from their persisted state.
    StartAll,
    /// Partitions the peer from all others, except those isolated earlier.
    CutOff(PeerId),
    /// Pauses the peer until [`Self::Heal`]. Its incoming messages are queued.
    Freeze(PeerId),
    /// Delays messages to and from the peer until [`Self::Heal`].
    Slow(PeerId),
    /// Partitions the network into two halves.
    Part,
    /// Removes all partitions, pauses and added latency.
    Heal,
    /// Sets the message loss rate, per thousand.
    Lose(u64),
}

/// A simulation run that can be rewound and replayed, including the user's actions.
#[derive(Debug)]
pub struct Simulation {
    setting: Setting,
    /// Maximum number of peers in the scenario.
    hosts: usize,
    /// Minimum link latency.
    shortest_link: Duration,
    world: World,
    now: Duration,
    end: Duration,
    /// The user's actions and their virtual times.
    by_hand: Vec<(Duration, Action)>,
    /// Number of manual actions applied since the last rewind.
    done_again: usize,
    is_told: bool,
    broken: Option<Violation>,
    /// Whether all faults have ended and the run is only waiting for convergence.
    is_healed: bool,
    outcome: Option<Outcome>,
}

impl Simulation {
    pub fn new(setting: Setting) -> Self {
        let scenario = Scenario::named(setting.scenario, setting.peers, setting.seed);
        let (end, hosts, shortest_link) = (scenario.faults_end, scenario.hosts, scenario.network.latency.0);
        Self {
            setting,
            hosts,
            shortest_link,
            world: World::new(scenario).with_story(0..hosts),
            now: Duration::ZERO,
            end,
            by_hand: Vec::new(),
            done_again: 0,
            is_told: false,
            broken: None,
            is_healed: false,
            outcome: None,
        }
    }

    /// Returns the results, or `None` until the run finishes.
    pub fn outcome(&self) -> Option<&Outcome> {
        self.outcome.as_ref()
    }

    /// Returns lower bounds on the hops and time an update needs to reach every peer. `None` if the run has faults or
    /// manual actions.
    pub fn least(&self) -> Option<(u32, Duration)> {
        let is_calm = matches!(self.setting.scenario, Name::OneSender | Name::RandomSenders) && self.by_hand.is_empty();
        let hops = least_hops(self.hosts);
        is_calm.then_some((hops, self.shortest_link * hops))
    }

    /// Describes the active network faults. Empty if there are none.
    pub fn faults(&self) -> String {
        let Faults { parted, slow, lost_per_mille } = self.world.faults();
        let counted = |count: usize| {
            format!("{count} of {}", format::counted(u64::try_from(self.hosts).unwrap_or(u64::MAX), "peer"))
        };
        let words = [
            (parted > 0).then(|| format!("{} partitioned from the others", counted(parted))),
            (slow > 0).then(|| format!("{} slow", counted(slow))),
            (lost_per_mille > 0).then(|| format!("{}% message loss", lost_per_mille / 10)),
        ];
        words.into_iter().flatten().collect::<Vec<_>>().join(" · ")
    }

    /// Returns whether the run includes manual actions, whether applied or awaiting replay.
    pub fn is_disturbed(&self) -> bool {
        !self.by_hand.is_empty()
    }

    /// Returns the last file that the user published before the current position.
    pub fn published(&self) -> Option<FileId> {
        let done = self.by_hand.iter().take(self.done_again).rev();
        let mut files =
            done.filter_map(|(_, action)| if let Action::Publish(_, file) = action { Some(*file) } else { None });
        file_id(files.next()?)
    }

    /// Returns the invariant violation that stopped the run, if any.
    pub fn broken(&self) -> Option<&Violation> {
        self.broken.as_ref()
    }

    /// Applies a manual action now, discarding any later actions left over from before a rewind.
    pub fn act(&mut self, deed: Deed) {
        if self.is_healed || self.broken.is_some() {
            return;
        }
        self.by_hand.truncate(self.done_again);
        for action in self.actions(deed) {
            self.by_hand.push((self.now, action));
            self.done_again += 1;
            let done = self.world.act(action);
            self.note(done);
        }
    }

    /// Advances by at most [`STEP`], stopping at the next manual action.
    fn step(&mut self, until: Duration) -> Result<(), Violation> {
        if self.is_healed {
            let converged = self.world.agree(CONVERGE_LIMIT)?;
            let Setting { scenario, seed, .. } = self.setting;
            self.outcome = converged.map(|converged| Outcome::of(&self.world, converged, scenario, seed));
            return Ok(());
        }
        let by_hand = self.by_hand.get(self.done_again).map_or(until, |(at, _)| *at);
        self.now = (self.now + STEP).min(until).min(by_hand);
        self.world.run_until(Instant::START + self.now)?;
        self.do_again()?;
        if self.now == self.end {
            self.is_healed = true;
            self.world.heal()?;
        }
        Ok(())
    }

    /// Replays the manual actions that are due.
    fn do_again(&mut self) -> Result<(), Violation> {
        while let Some((_, action)) = self.by_hand.get(self.done_again).copied().filter(|(at, _)| *at <= self.now) {
            self.done_again += 1;
            self.world.act(action)?;
        }
        Ok(())
    }

    fn note(&mut self, done: Result<(), Violation>) {
        self.broken = self.broken.take().or(done.err());
    }

    fn actions(&self, deed: Deed) -> Vec<Action> {
        let (hosts, alive) = (0..self.hosts, self.world.nodes().map(|(host, _)| host).collect::<Vec<_>>());
        let awake: Vec<usize> = alive.iter().copied().filter(|host| !self.world.is_paused(*host)).collect();
        let number = u32::try_from(self.by_hand.len()).unwrap_or(u32::MAX - BY_HAND);
        let mut rng = Rng::from_seed(self.setting.seed ^ u64::from(BY_HAND + number));
        let host_of = |peer: PeerId| hosts.clone().find(|host| peer_id(*host) == peer);
        match deed {
            Deed::Publish(at) => {
                let host = at.and_then(host_of).or_else(|| rng.pick(awake));
                host.map(|host| Action::Publish(host, BY_HAND + number)).into_iter().collect()
            }
            Deed::Kill(peer) => host_of(peer).map(Action::Kill).into_iter().collect(),
            Deed::CutOff(peer) => host_of(peer).map(|host| Action::Partition(host, 1)).into_iter().collect(),
            Deed::Freeze(peer) => host_of(peer).map(|host| Action::Pause(host, true)).into_iter().collect(),
            Deed::Slow(peer) => host_of(peer).map(|host| Action::Slow(host, SLOW_MS)).into_iter().collect(),
            Deed::KillSome(percent) => {
                let count = alive.len() * usize::try_from(percent).unwrap_or(100) / 100;
                rng.sample(alive, count.max(1)).into_iter().map(Action::Kill).collect()
            }
            Deed::StartAll => {
                let contact = awake.first().copied().unwrap_or(0);
                hosts.filter(|host| !alive.contains(host)).map(|host| Action::Start(host, contact)).collect()
            }
            // Split into the graph's left and right halves, so that the partition is visible.
            Deed::Part => {
                let round = clockwise((0..).take(self.hosts)).into_iter().enumerate();
                round.map(|(number, host)| Action::Partition(host, u8::from(number * 2 >= self.hosts))).collect()
            }
            Deed::Heal => hosts
                .flat_map(|host| [Action::Partition(host, 0), Action::Pause(host, false), Action::Slow(host, 0)])
                .collect(),
            Deed::Lose(per_mille) => vec![Action::Lose(per_mille)],
        }
    }
}

impl Film for Simulation {
    /// Stays just short of the end until the peers converge.
    fn now(&self) -> Duration {
        let is_over = self.outcome.is_some() || self.broken.is_some();
        if is_over { self.now } else { self.now.min(self.end.saturating_sub(Duration::from_nanos(1))) }
    }

    /// Returns the end of the scenario, or the time of an invariant violation.
    fn end(&self) -> Duration {
        if self.broken.is_some() { self.now } else { self.end }
    }

    /// Restarts the run. Manual actions are replayed at their original times.
    fn rewind(&mut self) {
        let by_hand = std::mem::take(&mut self.by_hand);
        *self = Self { by_hand, ..Self::new(self.setting) };
    }

    fn advance(&mut self, until: Duration, may_go_on: &dyn Fn() -> bool) {
        let until = until.min(self.end);
        let done = self.do_again();
        self.note(done);
        let is_there = |run: &Self| run.now >= until && (until < run.end || run.outcome.is_some());
        while !is_there(self) && self.broken.is_none() && may_go_on() {
            let done = self.step(until);
            self.note(done);
        }
    }

    fn tell(&mut self, model: &mut Model, watched: bool) -> bool {
        let is_first = !std::mem::replace(&mut self.is_told, true);
        if is_first {
            // There is no server.
            let overview = Overview { broker: None, ..Overview::new(FILES, false) };
            take(model, StreamFrame::snapshot(overview), watched);
        }
        let story = self.world.take_story();
        let has_news = !story.is_empty();
        for told in story {
            let frame = match told {
                Told::Happened(entry) => StreamFrame::Batch { entries: vec![entry] },
                Told::Kept(kept) => StreamFrame::Kept(kept),
            };
            take(model, frame, watched);
        }
        is_first || has_news
    }
}

/// Applies a simulator frame. Cannot fail, because the stream starts with a snapshot and has no gaps.
fn take(model: &mut Model, frame: StreamFrame, watched: bool) {
    let taken = model.apply(frame, watched);
    debug_assert_eq!(taken, Ok(()));
}

/// Returns the minimum hops needed to reach `peers` peers if each forwards to a full active view.
fn least_hops(peers: usize) -> u32 {
    let neighbours = Config::default().views.active_max;
    let (mut hops, mut reached, mut newest) = (0, 1_usize, 1_usize);
    while reached < peers {
        newest *= if hops == 0 { neighbours } else { neighbours - 1 };
        reached += newest;
        hops += 1;
    }
    hops
}

#[cfg(test)]
mod tests {
    use shared::sim::outcome::simulate;
    use shared::wire::event::PeerState;

    use super::*;
    use crate::picture;

    const SECOND: Duration = Duration::from_secs(1);

    fn told(run: &mut Simulation) -> Model {
        let mut model = Model::default();
        run.tell(&mut model, true);
        model
    }

    fn count(model: &Model, state: PeerState) -> usize {
        model.overview().unwrap().peers.values().filter(|peer| peer.state == state).count()
    }

    #[test]
    fn fragment_round_trips_and_falls_back_to_defaults() {
        let setting = Setting { scenario: Name::Kill(80), peers: 64, seed: 7 };
        assert_eq!(setting.address(), "#simulator/kill-80/64/7");
        assert_eq!(Setting::at(&setting.address()), setting);
        for nowhere in ["#simulator", "#simulator/", "#simulator/nothing/1/-1", "#simulator//2001"] {
            assert_eq!(Setting::at(nowhere), Setting::default(), "{nowhere}");
        }
    }

    #[test]
    fn stepped_run_matches_batch_run() {
        let setting = Setting { scenario: Name::Churn, peers: 8, seed: 3 };
        let mut run = Simulation::new(setting);
        while run.outcome().is_none() {
            run.advance(run.now() + Duration::from_micros(333_333), &|| true);
        }
        assert_eq!(run.outcome(), Some(&simulate(Name::Churn, 8, 3).unwrap()));
    }

    #[test]
    fn manual_actions_replay_after_rewind() {
        let mut run = Simulation::new(Setting { peers: 20, ..Setting::default() });
        run.advance(12 * SECOND, &|| true);
        assert_eq!(count(&told(&mut run), PeerState::Up), 20);
        run.act(Deed::KillSome(50));
        run.act(Deed::Publish(None));
        run.advance(14 * SECOND, &|| true);
        let digest = run.world.digest();
        run.rewind();
        run.advance(12 * SECOND, &|| true);
        assert_eq!(count(&told(&mut run), PeerState::Killed), 10, "all kills replay at the same instant");
        run.rewind();
        run.advance(14 * SECOND, &|| true);
        let model = told(&mut run);
        assert_eq!((run.world.digest(), count(&model, PeerState::Killed)), (digest, 10));
        let file = "file-1000010".parse().unwrap();
        assert_eq!(model.overview().unwrap().files[&file].reached.map(|reached| reached.peers), Some(10));
        assert_eq!(picture::parts(&model, None), []);

        run.act(Deed::StartAll);
        run.act(Deed::Kill(peer_id(3)));
        run.advance(20 * SECOND, &|| true);
        assert_eq!(run.world.nodes().count(), 19);
    }

    #[test]
    fn partitioned_halves_diverge_until_healed() {
        let mut run = Simulation::new(Setting { peers: 10, ..Setting::default() });
        run.advance(11 * SECOND, &|| true);
        assert_eq!(run.faults(), "");
        run.act(Deed::Part);
        run.act(Deed::Lose(200));
        assert_eq!(run.faults(), "5 of 10 peers partitioned from the others · 20% message loss");
        run.act(Deed::Lose(0));
        run.act(Deed::Publish(Some(peer_id(0))));
        run.advance(15 * SECOND, &|| true);
        let file = |run: &Simulation| -> usize {
            let file = format!("file-{}", BY_HAND + 12).parse().unwrap();
            run.world.nodes().filter(|(_, node)| node.catalogue().of_file(&file).is_some()).count()
        };
        assert_eq!(file(&run), 5);
        run.act(Deed::Heal);
        run.advance(run.end(), &|| true);
        assert_eq!(file(&run), 10);
    }

    #[test]
    fn paused_and_slow_peers_receive_updates_later() {
        let mut run = Simulation::new(Setting { peers: 10, ..Setting::default() });
        run.advance(11 * SECOND, &|| true);
        run.act(Deed::Freeze(peer_id(3)));
        run.act(Deed::Slow(peer_id(4)));
        run.act(Deed::Publish(Some(peer_id(0))));
        let file = format!("file-{}", BY_HAND + 2).parse().unwrap();
        let mut model = Model::default();
        let mut lacks = |run: &mut Simulation, ms: u64| {
            run.advance(11 * SECOND + Duration::from_millis(ms), &|| true);
            run.tell(&mut model, true);
            let (overview, holders) = (model.overview().unwrap(), &model.overview().unwrap().files[&file].holders);
            let lack = (0..10).filter(|host| !holders.contains_key(&peer_id(*host))).collect::<Vec<_>>();
            (lack, overview.peers[&peer_id(3)].state)
        };
        assert_eq!(lacks(&mut run, 450), (vec![3, 4], PeerState::Frozen));
        assert_eq!(lacks(&mut run, 1200), (vec![3], PeerState::Frozen));
        run.act(Deed::Heal);
        assert_eq!(lacks(&mut run, 1300), (vec![], PeerState::Up));
    }

    #[test]
    fn slow_playback_reaches_the_end() {
        let mut run = Simulation::new(Setting { scenario: Name::OneSender, peers: 3, seed: 1 });
        run.advance(run.end().saturating_sub(Duration::from_millis(5)), &|| true);
        for _ in 0..100 {
            run.advance(run.now() + Duration::from_micros(170), &|| true);
        }
        assert!(run.outcome().is_some() && run.now() == run.end());
    }

    #[test]
    fn advance_stops_when_budget_is_exhausted() {
        let mut run = Simulation::new(Setting::default());
        run.advance(SECOND, &|| false);
        assert_eq!(run.now(), Duration::ZERO);
    }

    #[test]
    fn minimum_hops_grow_logarithmically() {
        assert_eq!([1, 2, 9, 10, 65, 66, 2000].map(least_hops), [0, 1, 1, 2, 2, 3, 4]);
    }
}

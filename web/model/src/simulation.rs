//! Interactive simulation: runs the real protocol code in virtual time, accepts injected faults and emits the same
//! events as a server.

use std::ops::RangeInclusive;
use std::time::Duration;

use shared::gossip::config::Config;
use shared::ids::{FileId, PeerId};
use shared::rng::Rng;
use shared::sim::event_log::SimEvent;
use shared::sim::host::{file_id, peer_id};
use shared::sim::invariants::Violation;
use shared::sim::outcome::{CONVERGE_LIMIT, Outcome};
use shared::sim::scenario::{Action, Scenario, ScenarioName};
use shared::sim::world::{Faults, World};
use shared::time::Instant;
use shared::wire::overview::Overview;
use shared::wire::stream::StreamFrame;

use crate::format;
use crate::model::Model;
use crate::playback::Playback;
use crate::route::Tab;

/// Peer counts allowed in the browser. A larger graph is unreadable; `grapevine simulate` has no such limit.
pub const PEERS: RangeInclusive<usize> = 2..=2000;
/// Maximum virtual time simulated between checks of the caller's time budget.
const STEP: Duration = Duration::from_millis(2);
/// Latency added to a slowed peer, chosen to be clearly visible.
const SLOW_MS: u32 = 500;
/// Number of files the model tracks: enough for any scenario plus as many manual publishes.
const FILES: u32 = 300;
/// First file number for manual publishes. Scenarios number their files from 0.
const FIRST_MANUAL_FILE: u32 = 1_000_000;

/// Simulation parameters, as encoded in the URL fragment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SimulationParams {
    pub scenario: ScenarioName,
    pub peers: usize,
    pub seed: u64,
}

impl Default for SimulationParams {
    fn default() -> Self {
        Self { scenario: ScenarioName::OneSender, peers: 32, seed: 1 }
    }
}

impl SimulationParams {
    /// Parses a URL fragment such as `#simulator/churn/32/1`. Missing or invalid values take their defaults.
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
        format!("{}/{}/{}/{}", Tab::Simulator.address(), self.scenario, self.peers, self.seed)
    }

    /// Returns the equivalent `grapevine simulate` command.
    pub fn command(self) -> String {
        let Self { scenario, peers, seed } = self;
        let peers = if self.has_peer_count() { format!(" --peers {peers}") } else { String::new() };
        format!("grapevine simulate --scenario {scenario}{peers} --seed {seed}")
    }

    /// Returns whether `peers` applies. Otherwise the seed chooses their number.
    pub fn has_peer_count(self) -> bool {
        self.scenario != ScenarioName::Chaos
    }
}

/// An action that the user can apply to a running simulation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ManualAction {
    /// Publishes a new file at the given peer, or at a random one.
    Publish(Option<PeerId>),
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
    params: SimulationParams,
    /// Maximum number of peers in the scenario.
    hosts: usize,
    min_latency: Duration,
    world: World,
    now: Duration,
    end: Duration,
    /// The user's actions and their virtual times.
    manual_actions: Vec<(Duration, Action)>,
    /// Number of manual actions applied since the last rewind.
    applied_actions: usize,
    snapshot_sent: bool,
    broken: Option<Violation>,
    /// Whether all faults have ended and the run is only waiting for convergence.
    is_healed: bool,
    outcome: Option<Outcome>,
}

impl Simulation {
    pub fn new(params: SimulationParams) -> Self {
        let scenario = Scenario::named(params.scenario, params.peers, params.seed);
        let (end, hosts, min_latency) = (scenario.faults_end, scenario.hosts, scenario.network.latency.0);
        Self {
            params,
            hosts,
            min_latency,
            world: World::new(scenario).with_story(0..hosts),
            now: Duration::ZERO,
            end,
            manual_actions: Vec::new(),
            applied_actions: 0,
            snapshot_sent: false,
            broken: None,
            is_healed: false,
            outcome: None,
        }
    }

    /// Returns the number of peers once all have joined.
    pub fn peers(&self) -> usize {
        self.hosts
    }

    /// Returns the results, or `None` until the run finishes.
    pub fn outcome(&self) -> Option<&Outcome> {
        self.outcome.as_ref()
    }

    /// Returns lower bounds on the hops and time an update needs to reach every peer. `None` if the run has faults or
    /// manual actions.
    pub fn least(&self) -> Option<(u32, Duration)> {
        let is_fault_free = matches!(self.params.scenario, ScenarioName::OneSender | ScenarioName::RandomSenders)
            && self.manual_actions.is_empty();
        let hops = min_hops(self.hosts);
        is_fault_free.then_some((hops, self.min_latency * hops))
    }

    /// Describes the active network faults. Empty if there are none.
    pub fn faults(&self) -> String {
        let Faults { parted, slow, lost_per_mille } = self.world.faults();
        let counted = |count: usize| {
            format!("{count} of {}", format::counted(u64::try_from(self.hosts).unwrap_or(u64::MAX), "peer"))
        };
        let labels = [
            (parted > 0).then(|| format!("{} partitioned from the others", counted(parted))),
            (slow > 0).then(|| format!("{} slow", counted(slow))),
            (lost_per_mille > 0).then(|| format!("{}% message loss", lost_per_mille / 10)),
        ];
        labels.into_iter().flatten().collect::<Vec<_>>().join(" · ")
    }

    /// Returns whether the run includes manual actions, whether applied or awaiting replay.
    pub fn is_disturbed(&self) -> bool {
        !self.manual_actions.is_empty()
    }

    /// Returns the last file that the user published before the current position.
    pub fn published(&self) -> Option<FileId> {
        let done = self.manual_actions.iter().take(self.applied_actions).rev();
        let mut files =
            done.filter_map(|(_, action)| if let Action::Publish(_, file) = action { Some(*file) } else { None });
        file_id(files.next()?)
    }

    /// Returns the invariant violation that stopped the run, if any.
    pub fn broken(&self) -> Option<&Violation> {
        self.broken.as_ref()
    }

    /// Applies a manual action now, discarding any later actions left over from before a rewind.
    pub fn act(&mut self, manual_action: ManualAction) {
        if self.is_healed || self.broken.is_some() {
            return;
        }
        self.manual_actions.truncate(self.applied_actions);
        for action in self.actions(manual_action) {
            self.manual_actions.push((self.now, action));
            self.applied_actions += 1;
            let done = self.world.act(action);
            self.record_violation(done);
        }
    }

    /// Advances by at most [`STEP`], stopping at the next manual action.
    fn step(&mut self, until: Duration) -> Result<(), Violation> {
        if self.is_healed {
            let converged = self.world.agree(CONVERGE_LIMIT)?;
            let SimulationParams { scenario, seed, .. } = self.params;
            self.outcome = converged.map(|converged| Outcome::of(&self.world, converged, scenario, seed));
            return Ok(());
        }
        let manual = self.manual_actions.get(self.applied_actions).map_or(until, |(at, _)| *at);
        self.now = (self.now + STEP).min(until).min(manual);
        self.world.run_until(Instant::START + self.now)?;
        self.replay_due_actions()?;
        if self.now == self.end {
            self.is_healed = true;
            self.world.heal()?;
        }
        Ok(())
    }

    fn replay_due_actions(&mut self) -> Result<(), Violation> {
        while let Some((_, action)) =
            self.manual_actions.get(self.applied_actions).copied().filter(|(at, _)| *at <= self.now)
        {
            self.applied_actions += 1;
            self.world.act(action)?;
        }
        Ok(())
    }

    fn record_violation(&mut self, done: Result<(), Violation>) {
        self.broken = self.broken.take().or(done.err());
    }

    fn actions(&self, manual_action: ManualAction) -> Vec<Action> {
        let (hosts, alive) = (0..self.hosts, self.world.nodes().map(|(host, _)| host).collect::<Vec<_>>());
        let awake: Vec<usize> = alive.iter().copied().filter(|host| !self.world.is_paused(*host)).collect();
        let number = u32::try_from(self.manual_actions.len()).unwrap_or(u32::MAX - FIRST_MANUAL_FILE);
        let mut rng = Rng::from_seed(self.params.seed ^ u64::from(FIRST_MANUAL_FILE + number));
        let host_of = |peer: PeerId| hosts.clone().find(|host| peer_id(*host) == peer);
        match manual_action {
            ManualAction::Publish(at) => {
                let host = at.and_then(host_of).or_else(|| rng.pick(awake));
                host.map(|host| Action::Publish(host, FIRST_MANUAL_FILE + number)).into_iter().collect()
            }
            ManualAction::Kill(peer) => host_of(peer).map(Action::Kill).into_iter().collect(),
            ManualAction::CutOff(peer) => host_of(peer).map(|host| Action::Partition(host, 1)).into_iter().collect(),
            ManualAction::Freeze(peer) => host_of(peer).map(|host| Action::Pause(host, true)).into_iter().collect(),
            ManualAction::Slow(peer) => host_of(peer).map(|host| Action::Slow(host, SLOW_MS)).into_iter().collect(),
            ManualAction::KillSome(percent) => {
                let count = alive.len() * usize::try_from(percent).unwrap_or(100) / 100;
                rng.sample(alive, count.max(1)).into_iter().map(Action::Kill).collect()
            }
            ManualAction::StartAll => {
                let contact = awake.first().copied().unwrap_or(0);
                hosts.filter(|host| !alive.contains(host)).map(|host| Action::Start(host, contact)).collect()
            }
            // Split into the graph's left and right halves, so that the partition is visible.
            ManualAction::Part => hosts.map(|host| Action::Partition(host, u8::from(host * 2 >= self.hosts))).collect(),
            ManualAction::Heal => hosts
                .flat_map(|host| [Action::Partition(host, 0), Action::Pause(host, false), Action::Slow(host, 0)])
                .collect(),
            ManualAction::Lose(per_mille) => vec![Action::Lose(per_mille)],
        }
    }
}

impl Playback for Simulation {
    /// Returns the playback position, held just short of the end until the peers converge.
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
        let manual = std::mem::take(&mut self.manual_actions);
        *self = Self { manual_actions: manual, ..Self::new(self.params) };
    }

    fn advance(&mut self, until: Duration, should_continue: &dyn Fn() -> bool) {
        let until = until.min(self.end);
        let done = self.replay_due_actions();
        self.record_violation(done);
        let has_arrived = |run: &Self| run.now >= until && (until < run.end || run.outcome.is_some());
        while !has_arrived(self) && self.broken.is_none() && should_continue() {
            let done = self.step(until);
            self.record_violation(done);
        }
    }

    fn tell(&mut self, model: &mut Model, is_visible: bool) -> bool {
        let is_first = !std::mem::replace(&mut self.snapshot_sent, true);
        if is_first {
            // There is no server.
            let overview = Overview { broker: None, ..Overview::new(FILES, false) };
            apply_frame(model, StreamFrame::snapshot(overview), is_visible);
        }
        let events = self.world.take_story();
        let has_events = !events.is_empty();
        for event in events {
            let frame = match event {
                SimEvent::Happened(entry) => StreamFrame::Batch { entries: vec![entry] },
                SimEvent::Kept(kept) => StreamFrame::Kept(kept),
            };
            apply_frame(model, frame, is_visible);
        }
        is_first || has_events
    }
}

/// Applies a simulator frame. Cannot fail, because the stream starts with a snapshot and has no gaps.
fn apply_frame(model: &mut Model, frame: StreamFrame, is_visible: bool) {
    let taken = model.apply(frame, is_visible);
    debug_assert_eq!(taken, Ok(()));
}

/// Returns the minimum hops needed to reach `peers` peers if each forwards to a full active view.
fn min_hops(peers: usize) -> u32 {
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
    use crate::topology;

    const SECOND: Duration = Duration::from_secs(1);

    fn model_of(run: &mut Simulation) -> Model {
        let mut model = Model::default();
        run.tell(&mut model, true);
        model
    }

    fn count(model: &Model, state: PeerState) -> usize {
        model.overview().unwrap().peers.values().filter(|peer| peer.state == state).count()
    }

    #[test]
    fn fragment_round_trips_and_falls_back_to_defaults() {
        let params = SimulationParams { scenario: ScenarioName::Kill(80), peers: 64, seed: 7 };
        assert_eq!(params.address(), "#simulator/kill-80/64/7");
        assert_eq!(SimulationParams::at(&params.address()), params);
        for invalid in ["#simulator", "#simulator/", "#simulator/nothing/1/-1", "#simulator//2001"] {
            assert_eq!(SimulationParams::at(invalid), SimulationParams::default(), "{invalid}");
        }
    }

    #[test]
    fn stepped_run_matches_batch_run() {
        let params = SimulationParams { scenario: ScenarioName::Churn, peers: 8, seed: 3 };
        let mut run = Simulation::new(params);
        while run.outcome().is_none() {
            run.advance(run.now() + Duration::from_micros(333_333), &|| true);
        }
        assert_eq!(run.outcome(), Some(&simulate(ScenarioName::Churn, 8, 3).unwrap()));
    }

    #[test]
    fn manual_actions_replay_after_rewind() {
        let mut run = Simulation::new(SimulationParams { peers: 20, ..SimulationParams::default() });
        run.advance(12 * SECOND, &|| true);
        assert_eq!(count(&model_of(&mut run), PeerState::Up), 20);
        run.act(ManualAction::KillSome(50));
        run.act(ManualAction::Publish(None));
        run.advance(14 * SECOND, &|| true);
        let digest = run.world.digest();
        run.rewind();
        run.advance(12 * SECOND, &|| true);
        assert_eq!(count(&model_of(&mut run), PeerState::Killed), 10, "all kills replay at the same instant");
        run.rewind();
        run.advance(14 * SECOND, &|| true);
        let model = model_of(&mut run);
        assert_eq!((run.world.digest(), count(&model, PeerState::Killed)), (digest, 10));
        let file = "file-1000010".parse().unwrap();
        assert_eq!(model.overview().unwrap().files[&file].reached.map(|reached| reached.peers), Some(10));
        assert_eq!(topology::server_components(&model, None), []);

        run.act(ManualAction::StartAll);
        run.act(ManualAction::Kill(peer_id(3)));
        run.advance(20 * SECOND, &|| true);
        assert_eq!(run.world.nodes().count(), 19);
    }

    #[test]
    fn partitioned_halves_diverge_until_healed() {
        let mut run = Simulation::new(SimulationParams { peers: 10, ..SimulationParams::default() });
        run.advance(11 * SECOND, &|| true);
        assert_eq!(run.faults(), "");
        run.act(ManualAction::Part);
        run.act(ManualAction::Lose(200));
        assert_eq!(run.faults(), "5 of 10 peers partitioned from the others · 20% message loss");
        run.act(ManualAction::Lose(0));
        run.act(ManualAction::Publish(Some(peer_id(0))));
        run.advance(15 * SECOND, &|| true);
        let file = |run: &Simulation| -> usize {
            let file = format!("file-{}", FIRST_MANUAL_FILE + 12).parse().unwrap();
            run.world.nodes().filter(|(_, node)| node.catalogue().of_file(&file).is_some()).count()
        };
        assert_eq!(file(&run), 5);
        run.act(ManualAction::Heal);
        run.advance(run.end(), &|| true);
        assert_eq!(file(&run), 10);
    }

    /// A file that peer 0 publishes to ten peers, right after some faults.
    struct Delivery {
        run: Simulation,
        model: Model,
    }

    impl Delivery {
        const START: Duration = Duration::from_secs(11);

        fn after(faults: &[ManualAction]) -> Self {
            let mut run = Simulation::new(SimulationParams { peers: 10, ..SimulationParams::default() });
            run.advance(Self::START, &|| true);
            for fault in faults {
                run.act(*fault);
            }
            run.act(ManualAction::Publish(Some(peer_id(0))));
            Self { run, model: Model::default() }
        }

        /// Returns the peers that lack the file `ms` after its publication, and the state of peer 3.
        fn lacks(&mut self, ms: u64) -> (Vec<usize>, PeerState) {
            self.run.advance(Self::START + Duration::from_millis(ms), &|| true);
            self.run.tell(&mut self.model, true);

            let overview = self.model.overview().unwrap();
            let holders = &overview.files[&self.run.published().unwrap()].holders;
            let lacking = (0..10).filter(|host| !holders.contains_key(&peer_id(*host))).collect();
            (lacking, overview.peers[&peer_id(3)].state)
        }
    }

    #[test]
    fn slow_peer_receives_an_update_later() {
        let mut delivery = Delivery::after(&[ManualAction::Slow(peer_id(4))]);
        assert_eq!(delivery.lacks(450), (vec![4], PeerState::Up));
        assert_eq!(delivery.lacks(1200), (vec![], PeerState::Up));
    }

    #[test]
    fn paused_peer_receives_an_update_once_it_resumes() {
        let mut delivery = Delivery::after(&[ManualAction::Freeze(peer_id(3))]);
        assert_eq!(delivery.lacks(1200), (vec![3], PeerState::Frozen));
        delivery.run.act(ManualAction::Heal);
        assert_eq!(delivery.lacks(1300), (vec![], PeerState::Up));
    }

    /// Peer 4 is below peer 3 in the broadcast tree. So an announcement and a graft must cross its slow link before the update.
    #[test]
    fn slow_peer_repairs_the_tree_around_a_paused_one() {
        let mut delivery = Delivery::after(&[ManualAction::Freeze(peer_id(3)), ManualAction::Slow(peer_id(4))]);
        assert_eq!(delivery.lacks(450), (vec![3, 4], PeerState::Frozen));
        assert_eq!(delivery.lacks(1200 + 2 * u64::from(SLOW_MS)), (vec![3], PeerState::Frozen));
    }

    #[test]
    fn slow_playback_reaches_the_end() {
        let mut run = Simulation::new(SimulationParams { scenario: ScenarioName::OneSender, peers: 3, seed: 1 });
        run.advance(run.end().saturating_sub(Duration::from_millis(5)), &|| true);
        for _ in 0..100 {
            run.advance(run.now() + Duration::from_micros(170), &|| true);
        }
        assert!(run.outcome().is_some() && run.now() == run.end());
    }

    #[test]
    fn advance_stops_when_budget_is_exhausted() {
        let mut run = Simulation::new(SimulationParams::default());
        run.advance(SECOND, &|| false);
        assert_eq!(run.now(), Duration::ZERO);
    }

    #[test]
    fn minimum_hops_grow_logarithmically() {
        assert_eq!([1, 2, 9, 10, 65, 66, 2000].map(min_hops), [0, 1, 1, 2, 2, 3, 4]);
    }
}

//! Reads every view of the first host, and compares them with each other and with the simulated machines.

use std::collections::BTreeMap;

use grapevine_client::wait::verdict::{Terms, Verdict};
use grapevine_control::wire::delivery::DeliveryOut;
use grapevine_control::wire::deploy_report::Health;
use grapevine_control::wire::deploy_status::Outcome;
use grapevine_control::wire::release_status::ReleaseState;
use grapevine_control::wire::rollout::{Rollout, State};
use grapevine_storage::store::deployments::DeploymentChanges;
use shared::ids::{PeerId, Version};
use shared::wire::condition::Condition;
use shared::wire::fleet::{MachineState, RolloutState};

use super::machine::OVERDUE_MS;
use super::peer::Peer;
use super::world::World;
use crate::{LegacyProbes, Listed};

/// The longest that a pass may count: the interval of checks, the time until one is overdue, and the report's delay.
pub(crate) const CANDIDATE_PASS_MS: u64 = 2000 + OVERDUE_MS + 3000;
const LIVE_PASS_MS: u64 = 10_000 + OVERDUE_MS + 3000;

#[derive(Default)]
pub(crate) struct Views {
    /// `None` while the host is down, or lacks the latest version.
    delivery: Option<DeliveryOut>,
    states: BTreeMap<PeerId, (RolloutState, ReleaseState)>,
    /// The rollout that `states` were read with.
    rollout: Option<Rollout>,
    /// What the catalogue would have recorded.
    history: DeploymentChanges,
}

impl Views {
    pub(crate) fn check(&mut self, world: &mut World) {
        let host = &world.hosts[0];
        if host.has_stopped || host.roster.index.latest(&world.latest.file) != world.versions.last() {
            self.delivery = None;
            return;
        }
        let is_shown = |it: &&Rollout| it.is_open() || matches!(it.state, State::Aborted(_));
        let rollout = world.rollout.as_ref().filter(|it| it.candidate.base == world.latest.version).filter(is_shown);
        if host.has_news || self.delivery.is_none() || self.rollout.as_ref() != rollout {
            self.rollout = rollout.cloned();
            self.read(world);
        }
        world.peers.iter().for_each(|peer| self.compare(world, peer));
    }

    /// Returns a machine's states, once all its reports have arrived.
    pub(crate) fn of(&self, peer: &Peer) -> Option<(RolloutState, ReleaseState)> {
        let is_current = self.delivery.is_some() && peer.connections[0].received.as_ref() == Some(&peer.status);
        self.states.get(&peer.id).copied().filter(|_| is_current)
    }

    /// Returns the verdict of `grapevine status` on the latest version.
    pub(crate) fn verdict(&self) -> Result<(), Verdict> {
        Terms::default().verdict(self.delivery.as_ref().unwrap())
    }

    fn read(&mut self, world: &mut World) {
        let record = world.record();
        world.hosts[0].has_news = false;
        let roster = &mut world.hosts[0].roster;
        roster.publish();
        roster.take_deployment_changes(&mut self.history);
        let delivery = roster.delivery(&record, record.version, &LegacyProbes::default());
        let counts = delivery.counts;
        let summary = roster.summary();
        assert_eq!(summary.incomplete, u64::from(counts.done < counts.expected), "the metric disagrees: {delivery:#?}");
        // The metric and the condition are defined for online machines. Another fails only by not being a reader.
        let failed = || delivery.machines.iter().filter(|row| row.state == RolloutState::Failed);
        let has_failed = failed().any(|row| row.machine_state == MachineState::Online);
        assert!(has_failed || failed().all(|row| row.detail.starts_with("not a reader")), "{delivery:#?}");
        assert_eq!(summary.failed, u64::from(has_failed), "the metric disagrees: {delivery:#?}");
        assert_eq!(roster.hub().is_active(Condition::RolloutFailed), has_failed, "{delivery:#?}");
        assert_eq!(!roster.complete_positions().is_empty(), delivery.complete, "{delivery:#?}");
        let streamed = roster.hub().read(|overview| overview.files.get(&record.id).and_then(|view| view.rollout));
        assert!(streamed.is_none_or(|streamed| streamed == counts), "the stream has {streamed:?}: {delivery:#?}");
        let release = roster.release(&record, self.rollout.as_ref(), Listed::All);
        self.states.clear();
        for (row, machine) in delivery.machines.iter().zip(roster.list()) {
            let is_behind = !matches!(row.state, RolloutState::Done | RolloutState::Skipped);
            assert_eq!(machine.files_behind, Some(u32::from(is_behind)), "{row:#?}");
            if machine.state == MachineState::Online {
                assert_eq!(machine.files_failed, u32::from(row.state == RolloutState::Failed), "{row:#?}");
            }
            let state = release.machines.iter().find(|it| it.id == row.id).unwrap().state;
            assert!(state != ReleaseState::Live || row.state == RolloutState::Done, "live, but {row:#?}");
            self.states.insert(row.id, (row.state, state));
        }
        self.delivery = Some(delivery);
    }

    fn compare(&self, world: &World, peer: &Peer) {
        let Some((delivery, release)) = self.of(peer) else { return };
        let machine = peer.machine();
        let pass_age_ms = machine.pass_age_ms();
        // A wait succeeds when every machine is done.
        if delivery == RolloutState::Done {
            assert_eq!(machine.runs(), world.latest.content, "done, but runs other content: {machine:#?}");
            assert!(machine.health() == Some(true) || pass_age_ms <= LIVE_PASS_MS, "done, but unhealthy: {machine:#?}");
        }
        if delivery == RolloutState::Failed {
            let has_failed = peer.status.result == Some((world.latest.version, Some(false)));
            assert!(has_failed || !peer.is_reader || machine.report.health > Health::Unknown, "failed: {machine:#?}");
        }
        if let Some(rollout) = world.rollout.as_ref().filter(|_| release == ReleaseState::Healthy) {
            assert_eq!(machine.runs(), rollout.candidate.update.content, "healthy, but not on the candidate");
            assert!(pass_age_ms <= CANDIDATE_PASS_MS, "healthy without a recent pass: {machine:#?}");
        }
    }

    /// Compares the views of a fleet in which nothing changes any more.
    pub(crate) fn check_settled(&self, world: &World) {
        let latest = world.latest.version;
        let works = |peer: &&Peer| {
            let machine = peer.machine();
            peer.is_reader && machine.version() == Some(latest) && machine.health() == Some(true)
        };
        let working = world.peers.iter().filter(works).count();
        let expected = if working == world.peers.len() { Ok(()) } else { Err(Verdict::Failed) };
        assert_eq!(self.verdict(), expected, "{:#?}", self.delivery);
        let failed = self.states.values().filter(|(_, release)| *release == ReleaseState::Failed).count();
        assert_eq!(failed, world.peers.len() - working, "{:#?}", self.states);

        let (Outcome { live, failed, offline }, _) = self.history.outcomes[&(world.latest.file.clone(), latest)];
        assert_eq!([live, failed, offline].map(|count| count as usize), [working, world.peers.len() - working, 0]);
        let mut running: BTreeMap<Version, u32> = BTreeMap::new();
        for version in world.peers.iter().filter_map(|peer| peer.machine().version()) {
            *running.entry(version).or_default() += 1;
        }
        assert_eq!(world.hosts[0].roster.running(&world.latest.file), running);
    }
}

//! A simulated server host: the real roster, with the status connections and the steps of the driver around it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;

use grapevine_base::events::Hub;
use grapevine_control::rollout::coordinator::Observations;
use grapevine_control::rollout::turns::Coordination;
use grapevine_control::wire::ability::Abilities;
use grapevine_control::wire::deploy_report::DeploymentReport;
use grapevine_control::wire::deploy_status::Details;
use grapevine_control::wire::rollout::{Pulse, Rollout};
use grapevine_control::wire::status_message::{ToMachine, ToServer};
use grapevine_control::wire::trial::RolloutEnd;
use grapevine_control::wire::turn::Hold;
use shared::ids::{ClusterName, PeerId, Version};
use shared::rng::Rng;
use shared::wire::fleet::MachineState;
use shared::wire::labels::Labels;
use shared::wire::status::{FileReport, Hello, MAX_DEPLOYMENTS, MachineInfo, NameKey, Phase, Revision};
use shared::wire::update::FileUpdate;
use shared::wire::zone::Zone;
use tokio::sync::mpsc;

use super::peer::{MAX_DELAY_MS, Peer, Status};
use crate::file_states::FileStates;
use crate::machine::Machine;
use crate::roster::Roster;
use crate::roster::reports::Ticket;
use crate::store::Loaded;

const SERVER: PeerId = PeerId([255; 32]);

pub(crate) struct Host {
    pub(crate) roster: Roster,
    pub(crate) down_until_ms: u64,
    /// Whether it must load its roster again when it is next up.
    pub(crate) has_stopped: bool,
    /// Whether it has learnt something since its views were last read.
    pub(crate) has_news: bool,
}

/// Two zones, and some machines without one.
pub(crate) fn zone(machine: PeerId) -> Option<Zone> {
    ["", "a", "b"][usize::from(machine.0[0]) % 3].parse().ok()
}

pub(crate) fn name() -> NameKey {
    NameKey::new(&"ci".parse().unwrap(), "site")
}

impl Host {
    pub(crate) fn new() -> Self {
        Self {
            roster: Roster::new(Hub::new(1, true), SERVER, Loaded::default()),
            down_until_ms: 0,
            has_stopped: false,
            has_news: true,
        }
    }

    /// Keeps only what the roster and the catalogue store.
    pub(crate) fn restart(&mut self) {
        let reload = |(id, machine): (&PeerId, &Machine)| {
            let files = FileStates::decode_phases(&machine.files.encode_phases()).unwrap();
            let mut loaded = Machine::restore(machine.stored(), files);
            loaded.live.clone_from(&machine.live);
            (*id, loaded)
        };
        let machines = self.roster.machines.iter().map(reload).collect();
        let loaded = Loaded { index: std::mem::take(&mut self.roster.index), machines, ..Loaded::default() };
        self.roster = Roster::new(Hub::new(1, true), SERVER, loaded);
        self.has_stopped = false;
        self.has_news = true;
    }

    /// `version` is the latest one, as the overlay has it.
    pub(crate) fn learn(&mut self, version: &Arc<FileUpdate>, readers: Option<&Labels>) {
        if self.roster.index.latest(&version.file) != Some(version) {
            self.roster.set_readers(version, readers.cloned());
            self.roster.register(version, true);
            self.has_news = true;
        }
    }

    /// Ends and opens the peer's connection number `number`, and applies the reports that have arrived on it.
    pub(crate) fn hear(&mut self, peer: &mut Peer, number: usize, versions: &[Arc<FileUpdate>], now_ms: u64) {
        let is_running = peer.is_running();
        let connection = &mut peer.connections[number];
        if let Some((ticket, last)) = connection.ended.take() {
            if let Some(status) = last {
                self.apply(ticket, messages(peer.id, None, &status, versions));
                self.apply(ticket, vec![ToServer::Goodbye]);
            }
            self.roster.disconnect(ticket, MachineState::Offline);
            self.has_news = true;
        }
        if is_running && connection.session.is_none() && connection.down_until_ms <= now_ms {
            connection.session = Some(self.accept(peer.id, peer.labels.clone()));
        }
        while let Some((_, status)) = connection.reports.pop_front_if(|(at_ms, _)| *at_ms <= now_ms) {
            let known = connection.received.as_ref();
            let (ticket, _) = connection.session.as_ref().unwrap();
            self.apply(*ticket, messages(peer.id, known, &status, versions));
            connection.received = Some(status);
        }
        if peer.hold.at_ms > 0 {
            self.has_news |= self.roster.machines.get(&peer.id).is_some_and(|known| known.hold.mark != peer.hold);
            self.roster.set_hold(peer.id, Hold { mark: peer.hold, ..Hold::default() });
        }
    }

    fn accept(&mut self, peer: PeerId, labels: Labels) -> (Ticket, mpsc::Receiver<ToMachine>) {
        let info = MachineInfo {
            name: format!("web-{}", peer.0[0]),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            ephemeral: false,
            deployments: vec![name()],
            ..Machine::unreported().info
        };
        let hello = Hello { cluster: ClusterName::default(), peer, incarnation: 1, info };
        let (ticket, _digests) = self.roster.connect(hello, Some(Ipv4Addr::LOCALHOST.into()), None).unwrap();
        let (sender, requests) = mpsc::channel(MAX_DEPLOYMENTS);
        self.roster.set_link(ticket, labels, Some(sender));
        self.apply(ticket, vec![ToServer::Abilities(Abilities::own(false)), ToServer::Synced { buckets: 0 }]);
        (ticket, requests)
    }

    fn apply(&mut self, ticket: Ticket, messages: Vec<ToServer>) {
        for message in messages {
            self.roster.report(ticket, message).unwrap();
        }
        self.has_news = true;
    }

    /// Steps `stored` and tells the machines the result, in the order of the driver. `promote` stands for the store.
    pub(crate) fn drive(
        &mut self,
        stored: &mut Coordination,
        (latest, pulse): (&FileUpdate, &Pulse),
        now_ms: u64,
        promote: impl FnOnce(&mut Rollout) -> Version,
    ) {
        let file = &latest.file;
        let unended = self.roster.unended_trials();
        let was_active = stored.rollout.as_ref().is_some_and(Rollout::is_active);
        let paced = Coordination { policy: stored.policy.clone(), ..Coordination::default() };
        self.roster.announce_policies(&BTreeMap::from([(file.clone(), paced)]));
        let trials = stored.rollout.iter().flat_map(|rollout| rollout.trials.keys());
        let seen = self.roster.observations(name(), file, trials.chain(stored.turns.holders.keys()));
        stored.step(&Observations { pulse: pulse.clone(), ..seen }, now_ms);
        let latest = stored.rollout.as_mut().map_or(latest.version, promote);
        self.roster.answer_claims(file, Some(name()), stored.policy.as_ref().map(|_| &stored.turns));
        if let Some(rollout) = stored.rollout.as_ref().filter(|rollout| was_active || rollout.is_open()) {
            self.roster.send_offers(rollout, &BTreeSet::new(), now_ms);
        }
        for ((file, id), machines) in unended {
            let mut own = stored.rollout.as_mut().filter(|rollout| rollout.candidate.rollout == id);
            if own.as_ref().is_some_and(|rollout| rollout.is_open()) {
                continue;
            }
            if let Some(rollout) = own.as_mut().filter(|rollout| rollout.is_undone() && !rollout.is_active()) {
                rollout.hear(&machines, now_ms);
            }
            let has_moved_on = own.is_some_and(|rollout| !rollout.is_undone() && latest > rollout.candidate.base);
            for machine in machines {
                let end = RolloutEnd { file: file.clone(), rollout: id, has_moved_on };
                self.roster.send_trial_request(machine, ToMachine::End(end));
            }
        }
    }
}

/// Puts the requests that a host has queued for a peer on the network.
pub(crate) fn send_requests(peer: &mut Peer, number: usize, now_ms: u64, rng: &mut Rng) {
    let connection = &mut peer.connections[number];
    while let Some(request) = connection.session.as_mut().and_then(|(_, requests)| requests.try_recv().ok()) {
        connection.requests.push_back((now_ms + rng.below(MAX_DELAY_MS), request));
    }
}

/// Returns what a peer sends when its status changes from `known`, in the order of its sender.
fn messages(peer: PeerId, known: Option<&Status>, now: &Status, versions: &[Arc<FileUpdate>]) -> Vec<ToServer> {
    let report = &now.report;
    let idle = DeploymentReport::new(name(), report.runs.clone(), report.health.clone());
    let awaited = report.awaited.as_ref().map(ToString::to_string);
    let record =
        DeploymentReport { activity: report.activity, claim: report.claim, hold: report.hold, awaited, ..idle };
    let mut messages = vec![ToServer::Deployment(record)];
    let is_news = known.is_none_or(|known| (known.result, known.retries) != (now.result, now.retries));
    if is_news && let Some((version, result)) = now.result {
        let update = versions.iter().find(|update| update.version == version).unwrap();
        let phase = result.map_or(Phase::Stored, |is_done| if is_done { Phase::Done } else { Phase::ExportFailed });
        let file = update.file.clone();
        let result =
            FileReport { file, revision: Revision::of(update), phase, arrival: None, progress: None, error: None };
        messages.push(ToServer::Files(vec![result]));
    }
    messages.push(ToServer::Details(Details {
        live: Vec::from_iter(report.live.clone()),
        disks: Vec::new(),
        zone: zone(peer),
    }));
    if known.is_none() {
        messages.push(ToServer::Join { canary_for: Vec::new() });
    }
    let is_new_trial = known.is_none_or(|known| known.report.trial != report.trial);
    messages.extend(report.trial.clone().filter(|_| is_new_trial).map(ToServer::Trial));
    messages
}

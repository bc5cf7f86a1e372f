//! A simulated server host: the real roster, driver and referee, with the status connections around them.

use std::net::Ipv4Addr;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use grapevine_base::events::Hub;
use grapevine_control::wire::ability::Abilities;
use grapevine_control::wire::deploy_status::Details;
use grapevine_control::wire::slot::SlotReport;
use grapevine_control::wire::status_message::{ToMachine, ToServer};
use shared::ids::{ClusterName, PeerId};
use shared::wire::fleet::MachineState;
use shared::wire::labels::Labels;
use shared::wire::status::{FileReport, Hello, MAX_DEPLOYMENTS, MachineInfo, Phase, Revision};
use shared::wire::update::FileUpdate;
use shared::wire::zone::Zone;
use tokio::sync::mpsc;

use super::database::{Database, Lender};
use super::definition::KEYS;
use super::name::Name;
use super::peer::{Peer, Status};
use crate::file_states::FileStates;
use crate::machine::Machine;
use crate::referee::Referee;
use crate::rollout_driver::Driver;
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
    /// Whether a report or an operator has woken its driver.
    pub(crate) is_woken: bool,
    lender: Rc<Lender>,
    driver: Driver<Rc<Lender>>,
    referee: Referee,
}

/// Two zones, and some machines without one.
pub(crate) fn zone(machine: PeerId) -> Option<Zone> {
    ["", "a", "b"][usize::from(machine.0[0]) % 3].parse().ok()
}

impl Host {
    pub(crate) fn new() -> Self {
        let roster = Roster::new(Hub::new(1, true), SERVER, Loaded::default()).into();
        let lender = Rc::new(Lender { roster, database: Database::new().into() });
        Self {
            driver: Driver::new(Rc::clone(&lender)),
            referee: Referee::default(),
            lender,
            roster: Roster::new(Hub::new(1, true), SERVER, Loaded::default()),
            down_until_ms: 0,
            has_stopped: false,
            has_news: true,
            is_woken: true,
        }
    }

    /// Keeps only what the roster and the catalogue store.
    pub(crate) fn restart(&mut self, peers: &[Peer]) {
        let reload = |(id, machine): (&PeerId, &Machine)| {
            let files = FileStates::decode_phases(&machine.files.encode_phases()).unwrap();
            let mut loaded = Machine::restore(machine.stored(), files);
            loaded.live.clone_from(&machine.live);
            (*id, loaded)
        };
        let machines = self.roster.machines().iter().map(reload).collect();
        let absent = peers.iter().filter(|peer| peer.was_forgotten && !self.roster.machines().contains_key(&peer.id));
        let forgotten = absent.map(|peer| (peer.id, 0)).collect();
        let loaded = Loaded { index: self.roster.take_index(), machines, forgotten };
        self.roster = Roster::new(Hub::new(1, true), SERVER, loaded);
        self.driver = Driver::new(Rc::clone(&self.lender));
        self.referee = Referee::default();
        self.has_stopped = false;
        self.has_news = true;
    }

    /// `version` is the latest one, as the overlay has it.
    pub(crate) fn learn(&mut self, version: &Arc<FileUpdate>, readers: Option<&Labels>) {
        if self.roster.index().latest(&version.file) != Some(version) {
            self.roster.set_readers(version, readers.cloned());
            self.roster.register(version, true);
            self.has_news = true;
        }
    }

    /// Ends and opens the peer's connection number `number`, and applies the reports that have arrived on it.
    pub(crate) fn hear(&mut self, peer: &mut Peer, number: usize, names: &[Name], now_ms: u64) {
        let is_running = peer.is_running();
        let connection = &mut peer.connections[number];
        if let Some((ticket, last)) = connection.ended.take() {
            if let Some(status) = last {
                self.apply(ticket, messages(peer.id, None, &status, names));
                self.apply(ticket, vec![ToServer::Goodbye]);
            }
            self.roster.disconnect(ticket, MachineState::Offline);
            self.has_news = true;
        }
        if is_running && connection.session.is_none() && connection.down_until_ms <= now_ms {
            connection.session = Some(self.accept(peer.id, peer.labels.clone(), &peer.status));
        }
        while connection.reports.front().is_some_and(|(at_ms, _)| *at_ms <= now_ms)
            && let Some((_, status)) = connection.reports.pop_front()
        {
            let known = connection.received.as_ref();
            let (ticket, _) = connection.session.as_ref().unwrap();
            self.apply(*ticket, messages(peer.id, known, &status, names));
            connection.received = Some(status);
        }
    }

    fn accept(&mut self, peer: PeerId, labels: Labels, status: &Status) -> (Ticket, mpsc::Receiver<ToMachine>) {
        let hello = Hello { cluster: ClusterName::default(), peer, incarnation: 1, info: info(peer, status) };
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
        self.is_woken = true;
        self.has_news = true;
    }

    /// Lends the roster and the database to the real driver for one step.
    pub(crate) fn drive(&mut self, database: &mut Database) {
        let mut lend = |lender: &Lender| {
            std::mem::swap(&mut self.roster, &mut lender.roster.borrow_mut());
            std::mem::swap(database, &mut lender.database.borrow_mut());
        };
        lend(&self.lender);
        let stepped = pin!(self.driver.step_all()).poll(&mut Context::from_waker(Waker::noop()));
        lend(&self.lender);
        self.has_news |= self.roster.has_changed_files();
        assert!(matches!(stepped, Poll::Ready(Ok(_))));
    }

    /// Stores what the referee finds, as the store does.
    pub(crate) fn review(&mut self, database: &mut Database) {
        let watched = database.journal.records.iter().filter(|it| it.is_watched);
        let cases = watched.map(|it| database.case(it)).collect();
        for found in self.referee.review(&mut self.roster, cases, database.now_ms) {
            database.journal.records.iter_mut().find(|it| it.operation.id == found.operation.id).unwrap().merge(found);
        }
    }
}

/// Puts the requests that a host has queued for a peer on the network.
pub(crate) fn send_requests(peer: &mut Peer, number: usize, now_ms: u64) {
    while let Some(request) = peer.connections[number].session.as_mut().and_then(|(_, it)| it.try_recv().ok()) {
        let delay_ms = peer.machine().timing.delay_ms(peer.connections[number].lag_ms);
        peer.connections[number].requests.push_back((now_ms + delay_ms, request));
    }
}

fn info(peer: PeerId, status: &Status) -> MachineInfo {
    MachineInfo {
        name: format!("web-{}", peer.0[0]),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        ephemeral: false,
        patterns: Some(Vec::new()),
        deployments: status.keys().map(|name| KEYS[*name]).collect(),
        ..Machine::unreported().info
    }
}

/// Returns what a peer sends when its status changes from `known`, in the order of its sender.
fn messages(peer: PeerId, known: Option<&Status>, now: &Status, names: &[Name]) -> Vec<ToServer> {
    let known = known.filter(|known| known.keys().eq(now.keys()) && known.selections == now.selections);
    let mut messages = Vec::from_iter(known.is_none().then(|| ToServer::Info(info(peer, now))));
    messages.extend(now.values().filter_map(|status| status.record.clone()).map(ToServer::Deployment));
    messages.push(ToServer::Slots(SlotReport::clone(&now.slots)));
    for (name, status) in now.iter() {
        let is_news =
            known.is_none_or(|known| (known[name].result, known[name].retries) != (status.result, status.retries));
        if is_news && let Some((version, result)) = status.result {
            let update = names[*name].versions.iter().find(|update| update.version == version).unwrap();
            let phase = result.map_or(Phase::Stored, |is_done| if is_done { Phase::Done } else { Phase::ExportFailed });
            let file = update.file.clone();
            let result =
                FileReport { file, revision: Revision::of(update), phase, arrival: None, progress: None, error: None };
            messages.push(ToServer::Files(vec![result]));
        }
    }
    let live = now.values().flat_map(|status| status.live.clone()).collect();
    messages.push(ToServer::Details(Details { live, disks: Vec::new(), zone: zone(peer) }));
    if known.is_none() {
        messages.push(ToServer::Join { canary_for: Vec::new() });
    }
    let changed = now.iter().filter(|(name, status)| known.is_none_or(|known| known[name].trial != status.trial));
    messages.extend(changed.filter_map(|(_, status)| status.trial.clone()).map(ToServer::Trial));
    messages
}

//! Applies status reports to the roster.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use grapevine_base::clock;
use grapevine_control::wire::status_message::{ToMachine, ToServer};
use roaring::RoaringBitmap;
use shared::ids::PeerId;
use shared::wire::fleet::MachineState;
use shared::wire::labels::Labels;
use shared::wire::roster::MachineSource;
use shared::wire::status::{Digests, FileReport, Hello, MachineInfo};
use tokio::sync::mpsc;

use crate::legacy::{is_too_old, upgrade_notice};
use crate::machine::{Connected, Machine, Trials};
use crate::roster::{MAX_MACHINES, Roster};

/// Precision of a stored `last_seen` time after a server crash. Heartbeats cause one write per interval.
const LAST_SEEN_INTERVAL_MS: u64 = 600_000;

/// Why the roster rejects a machine's connection.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("another running peer has the same identity")]
    Duplicate,
    #[error("the roster is full ({MAX_MACHINES} machines); forget the machines that no longer exist")]
    Full,
    #[error("the machine has reconnected or was removed from the roster")]
    Replaced,
    #[error("status message out of sequence")]
    OutOfSequence,
    #[error("this machine {}", upgrade_notice(.0))]
    TooOld(String),
}

/// Identifies one status connection.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Ticket {
    peer: PeerId,
    number: u64,
    /// The connection's source address. `None` for a local peer.
    remote: Option<IpAddr>,
}

/// Replaces the wildcard in a machine's address with the source address of its connection.
fn observed(mut addr: SocketAddr, remote: Option<IpAddr>) -> SocketAddr {
    if let Some(ip) = remote
        && addr.ip().is_unspecified()
    {
        addr.set_ip(ip);
    }
    addr
}

impl Roster {
    /// Marks a machine as online and returns the digests that start its synchronisation.
    pub(crate) fn connect(
        &mut self,
        Hello { peer, incarnation, mut info, cluster: _ }: Hello,
        remote: Option<IpAddr>,
        member: Option<PeerId>,
    ) -> Result<(Ticket, Digests), Refusal> {
        let is_taken = |machine: &Machine| {
            machine.source == MachineSource::Local
                || machine.connection.as_ref().is_some_and(|open| open.incarnation != incarnation)
        };
        match self.machines.get(&peer) {
            _ if peer == self.server => return Err(Refusal::Duplicate),
            Some(machine) if remote.is_some() && is_taken(machine) => return Err(Refusal::Duplicate),
            None if remote.is_some() && self.machines.len() >= MAX_MACHINES => return Err(Refusal::Full),
            Some(_) | None => {}
        }
        if is_too_old(&info.version) {
            let refusal = Refusal::TooOld(info.version.clone());
            info.addr = observed(info.addr, remote);
            self.list_as_legacy(peer, info);
            let machine = self.entry(peer);
            (machine.member, machine.last_seen_ms) = (member, Some(clock::now_ms()));
            if machine.state == MachineState::Stopped {
                machine.set_state(MachineState::Offline);
                self.touch(peer);
            }
            return Err(refusal);
        }

        self.forgotten.remove(&peer);
        self.last_connection += 1;
        let ticket = Ticket { peer, number: self.last_connection, remote };
        if self.machines.contains_key(&peer) {
            self.mark_changed(peer);
        }
        self.entry(peer);
        let machine = self.machines.get_mut(&peer).ok_or(Refusal::Replaced)?;
        let is_new = !machine.is_reporter();
        machine.source = if remote.is_some() { MachineSource::Remote } else { MachineSource::Local };
        machine.member = member;
        machine.set_slots(None);
        machine.set_state(MachineState::Online);
        machine.connection = Some(Connected {
            number: ticket.number,
            incarnation,
            syncing: Some(RoaringBitmap::new()),
            dropped_at: None,
            requests: None,
            has_details: false,
            retrying: BTreeSet::new(),
            trials: None,
        });
        let digests = machine.files.begin_sync(&self.index);
        self.set_info(ticket, info);
        if is_new {
            self.names_changed = true;
            self.forget_predecessor(peer);
        }
        Ok((ticket, digests))
    }

    /// Completes [`Self::connect`] with what only the connection knows.
    pub(crate) fn set_link(&mut self, ticket: Ticket, labels: Labels, requests: Option<mpsc::Sender<ToMachine>>) {
        if let Some(machine) = self.machines.get_mut(&ticket.peer)
            && let Some(open) = &mut machine.connection
        {
            machine.labels = Some(labels);
            open.requests = requests;
        }
    }

    /// A peer without a data directory gets a new identity at each start. Removes the entry of its previous run.
    fn forget_predecessor(&mut self, peer: PeerId) {
        let Some(new) = self.machines.get(&peer) else { return };
        let is_predecessor = |old: &Machine| {
            let is_same = (old.source, old.member, old.info.addr) == (new.source, new.member, new.info.addr);
            is_same && old.info.name == new.info.name && old.info.ephemeral && !old.is_online()
        };
        if let Some((&old, _)) = self.machines.iter().find(|(_, machine)| is_predecessor(machine)) {
            self.forget(old);
        }
    }

    /// Returns whether the server's peers have every version that the remote machines have reported. If such machines
    /// are known, at least one must have reported since the server started.
    pub(crate) fn has_caught_up(&self) -> bool {
        let remote = || self.machines.values().filter(|machine| machine.source == MachineSource::Remote);
        let is_ahead = |machine: &Machine| {
            let is_syncing = machine.connection.as_ref().is_some_and(|open| open.syncing.is_some());
            machine.is_online() && (is_syncing || machine.files.unindexed_files().next().is_some())
        };
        let is_expected = |machine: &Machine| machine.state == MachineState::Offline;
        (remote().any(|machine| machine.was_online) || !remote().any(is_expected)) && !remote().any(is_ahead)
    }

    /// Applies a report. Returns digests if the machine must synchronise again.
    pub(crate) fn report(&mut self, ticket: Ticket, report: ToServer) -> Result<Option<Digests>, Refusal> {
        let peer = ticket.peer;
        let now_ms = clock::now_ms();
        let machine = self.machines.get_mut(&peer).ok_or(Refusal::Replaced)?;
        let open = machine.connection.as_mut().filter(|open| open.number == ticket.number).ok_or(Refusal::Replaced)?;
        let previous_ms = machine.last_seen_ms.replace(now_ms).unwrap_or(0);
        match report {
            ToServer::Hello(_) => return Err(Refusal::OutOfSequence),
            ToServer::Info(info) => self.set_info(ticket, info),
            ToServer::Files(files) => self.apply_files(peer, files, now_ms),
            ToServer::Synced { buckets } => {
                let reported = open.syncing.take().ok_or(Refusal::OutOfSequence)?;
                if buckets != 0 {
                    machine.files.end_sync(&self.index, buckets, &reported);
                    self.touch(peer);
                }
            }
            ToServer::Heartbeat => {
                // Dropped reports may concern versions that have been indexed since.
                let next = self.index.next_position();
                if open.syncing.is_none() && open.dropped_at.take_if(|then| *then != next).is_some() {
                    open.syncing = Some(RoaringBitmap::new());
                    self.stale.insert(peer);
                    return Ok(Some(machine.files.begin_sync(&self.index)));
                }
            }
            ToServer::Goodbye => {
                machine.note_report(now_ms);
                self.disconnect(ticket, MachineState::Stopped);
            }
            ToServer::Details(details) => {
                open.has_details = true;
                self.set_details(peer, details);
            }
            ToServer::Join { canary_for } => {
                // The machine's names have changed, so it needs every order again.
                let Trials { reports, granted, .. } = open.trials.take().unwrap_or_default();
                open.trials = Some(Trials { canary_for, reports, granted, ..Trials::default() });
            }
            ToServer::Trial(report) => open.trials.as_mut().ok_or(Refusal::OutOfSequence)?.record(report),
            ToServer::Deployment(record) => self.set_record(peer, record),
            ToServer::Slots(report) => self.set_slots(peer, report),
            ToServer::Abilities(abilities) => {
                machine.abilities = Some(abilities);
                self.mark_changed(peer);
            }
        }
        if let Some(machine) = self.machines.get_mut(&peer) {
            machine.note_report(now_ms);
        }
        if previous_ms / LAST_SEEN_INTERVAL_MS != now_ms / LAST_SEEN_INTERVAL_MS {
            self.mark_changed(peer);
        }
        Ok(None)
    }

    pub(crate) fn disconnect(&mut self, ticket: Ticket, state: MachineState) {
        let open = self.machines.get(&ticket.peer).and_then(|machine| machine.connection.as_ref());
        if open.is_some_and(|open| open.number == ticket.number) {
            self.presume_trials(ticket.peer);
            self.machines.entry(ticket.peer).and_modify(|machine| machine.set_state(state));
            self.note_outcomes_of(ticket.peer);
            self.touch(ticket.peer);
        }
    }

    fn set_info(&mut self, ticket: Ticket, mut info: MachineInfo) {
        self.note_removals(ticket.peer, &info.deployments);
        let Some(machine) = self.machines.get_mut(&ticket.peer) else { return };
        info.addr = observed(info.addr, ticket.remote);
        self.names_changed |= (&machine.info.name, machine.info.addr) != (&info.name, info.addr);
        let removed: Vec<_> = machine.records.keys().filter(|name| !info.deployments.contains(name)).copied().collect();
        machine.set_info(info);
        removed.into_iter().filter_map(|name| self.file_of(name)).for_each(|file| self.announce_progress(file));
        self.touch(ticket.peer);
    }

    fn committed_ms(&self, FileReport { file, revision, .. }: &FileReport) -> Option<u64> {
        self.hub.read(|overview| overview.files.get(file).filter(|view| view.version == revision.version)?.stored_ms)
    }

    pub(super) fn apply_files(&mut self, peer: PeerId, files: Vec<FileReport>, at_ms: u64) {
        for report in files {
            self.note_result(peer, &report);
            let position = self.index.position(&report.file, report.revision);
            if let Some(position) = position {
                self.time_report(peer, position, &report, at_ms);
            }
            let mut committed = None;
            if let Some(position) = position.filter(|position| self.index.is_recent(*position)) {
                self.publish_report(peer, position, &report, at_ms);
                committed = self.committed_ms(&report).zip(Some(position));
            }
            let Some(machine) = self.machines.get_mut(&peer) else { return };
            if position.is_none() {
                self.ahead.insert(peer);
            }
            let is_kept = machine.files.set(&self.index, report, at_ms);
            if let Some((at_ms, position)) = committed {
                machine.files.timings.entry(position).and_modify(|timing| timing.committed_ms = Some(at_ms));
            }
            let Some(open) = &mut machine.connection else { continue };
            if let Some(reported) = &mut open.syncing {
                reported.extend(position);
            }
            if !is_kept {
                open.dropped_at.get_or_insert(self.index.next_position());
            }
        }
        self.files_changed = true;
        self.mark_changed(peer);
    }
}

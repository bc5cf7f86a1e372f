//! A simulated peer process: it runs the sequence, receives versions, and has a status connection to each host.

use std::collections::VecDeque;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Waker};

use grapevine_control::wire::status_message::ToMachine;
use grapevine_control::wire::turn::HoldMark;
use grapevine_deploy::deploy::sequence::Sequence;
use grapevine_deploy::deploy::sequence::host::{Goal, Report, Wanted};
use parking_lot::{Mutex, MutexGuard};
use shared::ids::{PeerId, Version};
use shared::rng::Rng;
use shared::wire::labels::Labels;
use shared::wire::update::FileUpdate;
use tokio::sync::mpsc;

use super::machine::{Flaw, Handle, Machine};
use crate::roster::reports::Ticket;

pub(crate) const MAX_DELAY_MS: u64 = 1500;
/// A machine has most of them, and a confidential name needs one.
pub(crate) const LABELS: [&str; 4] = ["a=1", "b=1", "c=1", "d=1"];
const SHUTDOWN_GRACE_MS: u64 = 5000;

/// All that a peer has told a host.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Status {
    pub(crate) report: Report,
    /// The newest version that the peer knows, and whether its deployment has succeeded.
    pub(crate) result: Option<(Version, Option<bool>)>,
    /// Counts the requests to retry, each of which the peer answers with its result.
    pub(crate) retries: u64,
}

/// A connection to one host. Messages are delayed, and lost when it breaks.
#[derive(Debug, Default)]
pub(crate) struct Connection {
    pub(crate) down_until_ms: u64,
    /// The host's end, and the requests that it has queued.
    pub(crate) session: Option<(Ticket, mpsc::Receiver<ToMachine>)>,
    /// The session that has ended without the host's knowledge, and the peer's last status if it said goodbye.
    pub(crate) ended: Option<(Ticket, Option<Status>)>,
    pub(crate) requests: VecDeque<(u64, ToMachine)>,
    pub(crate) reports: VecDeque<(u64, Status)>,
    pub(crate) received: Option<Status>,
    sent: Option<Status>,
}

impl Connection {
    pub(crate) fn cut(&mut self, until_ms: u64) {
        let ended = self.ended.take().or(self.session.take().map(|(ticket, _)| (ticket, None)));
        *self = Self { down_until_ms: self.down_until_ms.max(until_ms), ended, ..Self::default() };
    }
}

pub(crate) struct Peer {
    pub(crate) id: PeerId,
    pub(crate) connections: [Connection; 2],
    pub(crate) labels: Labels,
    pub(crate) is_reader: bool,
    pub(crate) hold: HoldMark,
    pub(crate) status: Status,
    /// When the process starts again after it has ended.
    pub(crate) restart_ms: u64,
    handle: Handle,
    offered: Option<Arc<FileUpdate>>,
    process: Option<Pin<Box<dyn Future<Output = ()>>>>,
    stop_ms: u64,
}

impl Peer {
    pub(crate) fn new(number: u8, rng: &mut Rng) -> Self {
        let labels: Vec<_> = LABELS.into_iter().filter(|_| rng.chance(4, 5)).collect();
        Self {
            labels: labels.join(",").parse().unwrap_or_default(),
            id: PeerId([number; 32]),
            connections: Default::default(),
            is_reader: true,
            hold: HoldMark::default(),
            status: Status::default(),
            restart_ms: 0,
            handle: Handle(Arc::new(Mutex::new(Machine::new(number, Rng::from_seed(rng.any()))))),
            offered: None,
            process: None,
            stop_ms: u64::MAX,
        }
    }

    pub(crate) fn machine(&self) -> MutexGuard<'_, Machine> {
        self.handle.0.lock()
    }

    pub(crate) fn is_running(&self) -> bool {
        self.process.is_some()
    }

    pub(crate) fn stop(&mut self) {
        let mut machine = self.handle.0.lock();
        machine.wanted.is_stopping = true;
        machine.wanted.revision += 1;
        self.stop_ms = self.stop_ms.min(machine.now_ms + SHUTDOWN_GRACE_MS);
    }

    /// Gives the running peer other commands.
    pub(crate) fn redefine(&mut self) {
        let mut machine = self.handle.0.lock();
        machine.definition += 1;
        machine.wanted.target = Some(machine.target());
        machine.wanted.revision += 1;
        // A peer that restarts with other settings tries a rejected release again.
        machine.has_new_settings = true;
    }

    pub(crate) fn kill(&mut self) {
        self.machine().trace(|| "ends".to_owned());
        self.process = None;
        self.connections.iter_mut().for_each(|connection| connection.cut(0));
    }

    fn start(&mut self, rng: &mut Rng) {
        let mut machine = self.handle.0.lock();
        let Wanted { latest, is_stalled, version, .. } = machine.wanted.clone();
        machine.wanted = Wanted { latest, is_stalled, version, ..Wanted::default() };
        machine.report = Report::default();
        machine.dies_in = None;
        self.status = Status::default();
        self.stop_ms = u64::MAX;
        machine.has_reported = false;
        if std::mem::take(&mut machine.has_new_settings) {
            machine.rejected = None;
        }
        let target = machine.target();
        machine.wanted.target = Some(Arc::clone(&target));
        machine.adopted = Some(Arc::clone(&target));
        self.process =
            Some(Box::pin(Sequence::new(self.handle.clone(), target, false, Rng::from_seed(rng.any())).run()));
    }

    pub(crate) fn step(&mut self, latest: &Arc<FileUpdate>, now_ms: u64, rng: &mut Rng) {
        self.machine().now_ms = now_ms;
        self.machine().steps_in_tick = 0;
        if !self.is_running() && now_ms >= self.restart_ms {
            self.start(rng);
        }
        if self.is_running() {
            self.receive(latest, now_ms, rng);
        }
        let Some(process) = &mut self.process else { return };
        let has_ended = process.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready();
        if has_ended || now_ms >= self.stop_ms || self.machine().dies_in == Some(0) {
            self.update_status();
            for connection in self.connections.iter_mut().filter(|_| has_ended) {
                if let Some((ticket, _)) = connection.session.take() {
                    connection.ended = Some((ticket, Some(self.status.clone())));
                }
            }
            return self.kill();
        }
        self.update_status();
        let has_reported = self.machine().has_reported;
        for connection in self.connections.iter_mut().filter(|connection| has_reported && connection.session.is_some())
        {
            if connection.sent.as_ref() != Some(&self.status) {
                connection.sent = Some(self.status.clone());
                connection.reports.push_back((now_ms + rng.below(MAX_DELAY_MS), self.status.clone()));
            }
        }
    }

    fn update_status(&mut self) {
        let machine = self.handle.0.lock();
        self.status.report = machine.report.clone();
        let Some(latest) = &machine.wanted.latest else { return };
        let outcome = machine.report.outcome.as_ref().filter(|outcome| outcome.update == *latest);
        let known = self.status.result.filter(|(version, _)| *version == latest.version).and_then(|(_, it)| it);
        let result = outcome.map_or(known, |outcome| outcome.result.as_ref().map(Result::is_ok));
        let result = if machine.wanted.is_stalled { Some(false) } else { result };
        self.status.result = Some((latest.version, result));
    }

    fn receive(&mut self, latest: &Arc<FileUpdate>, now_ms: u64, rng: &mut Rng) {
        let mut machine = self.handle.0.lock();
        for connection in &mut self.connections {
            while let Some((_, request)) = connection.requests.pop_front_if(|(at_ms, _)| *at_ms <= now_ms) {
                machine.trace(|| format!("receives {request:?}"));
                let wanted = &mut machine.wanted;
                match request {
                    ToMachine::Offer(offer) => wanted.participant.receive_offer(*offer, now_ms),
                    ToMachine::End(end) => wanted.participant.receive_end(&end),
                    ToMachine::Turn(order) => wanted.orders.receive(order, now_ms),
                    ToMachine::Hold(mark) => wanted.orders.hold = wanted.orders.hold.max(mark),
                    _ => {
                        wanted.pushes += 1;
                        self.status.retries += 1;
                    }
                }
                wanted.revision += 1;
            }
        }
        let awaited = (now_ms < machine.awaits_until_ms).then(|| "ci/unit".parse().unwrap());
        let wanted = &mut machine.wanted;
        if std::mem::replace(&mut wanted.awaited, awaited) != wanted.awaited {
            wanted.revision += 1;
        }
        let offered = wanted.participant.candidate().map(|candidate| Arc::new(candidate.update.clone()));
        if std::mem::replace(&mut self.offered, offered.clone()) != offered {
            wanted.candidate = None;
        }
        // Announcements and downloads take their own time.
        if self.connections.iter().all(|connection| connection.down_until_ms > now_ms) || !rng.chance(1, 4) {
            return;
        }
        if wanted.latest.as_ref().is_none_or(|known| known.version < latest.version) {
            let content = latest.content.filter(|_| self.is_reader);
            wanted.latest = Some(Arc::new(FileUpdate { content, ..FileUpdate::clone(latest) }));
            wanted.is_stalled = content.is_none_or(|content| Flaw::of(content) == Flaw::TooLarge);
            wanted.version = None;
        } else if wanted.version.is_none() && !wanted.is_stalled {
            wanted.version = wanted.latest.clone().and_then(|update| download(update).ok());
        } else if let Some(offered) = offered.filter(|_| wanted.candidate.is_none()) {
            wanted.candidate = Some(download(offered));
        } else {
            return;
        }
        wanted.revision += 1;
        let Wanted { latest, version, candidate, .. } = &machine.wanted;
        machine.trace(|| {
            format!("has {:?}", (latest.as_ref().map(|it| it.version), version.is_some(), candidate.is_some()))
        });
    }
}

fn download(update: Arc<FileUpdate>) -> Result<Goal, String> {
    let content = update.content.filter(|content| Flaw::of(*content) != Flaw::TooLarge).ok_or("the disk is full")?;
    Ok(Goal { update, content, publisher: None, blob_dir: Path::new("").into(), is_confidential: false })
}

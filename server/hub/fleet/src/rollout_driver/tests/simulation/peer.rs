//! A simulated peer process: it runs the sequence, receives versions, and has a status connection to each host.

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::ops::Deref;
use std::path::Path;
use std::sync::Arc;
use std::task::Poll;

use grapevine_control::rollout::participant::Orders;
use grapevine_control::wire::deploy_report::DeploymentReport;
use grapevine_control::wire::deploy_status::LiveRelease;
use grapevine_control::wire::slot::SlotReport;
use grapevine_control::wire::status_message::ToMachine;
use grapevine_control::wire::trial::{RolloutEnd, TrialReport};
use grapevine_control::wire::turn::{HoldMark, TurnOrder};
use grapevine_deploy::deploy::deployment::deployments;
use grapevine_deploy::deploy::grouping;
use grapevine_deploy::deploy::record::least_advanced;
use grapevine_deploy::deploy::sequence::host::{Fit, Goal, Report, Wanted};
use grapevine_deploy::deploy::sequence::{Member, Sequence};
use grapevine_deploy::deploy::service::{Removal, Service};
use parking_lot::{Mutex, MutexGuard};
use shared::ids::{FileId, PeerId, Version};
use shared::rng::Rng;
use shared::wire::labels::Labels;
use shared::wire::status::NameKey;
use shared::wire::update::FileUpdate;
use tokio::sync::mpsc;

use super::definition::{CODE, Definition, FLEET, KEYS, NAMES, index_of, only_deployment};
use super::handle::{GroupHandle, Handle, Process, poll};
use super::machine::{Machine, Slot};
use super::script::{Event, Flaw, Setup};
use super::timing::{TICK_MS, Timing};
use super::worker::Worker;
use crate::roster::reports::Ticket;

pub(crate) const EVERY_LABEL: &str = "all=1";
/// How long a restarted peer waits to hear of a hold.
const RECALL_MS: u64 = 10_000;
const SHUTDOWN_GRACE_MS: u64 = 5000;

/// All that a peer has told a host.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Status {
    names: BTreeMap<usize, NameStatus>,
    pub(crate) slots: Arc<SlotReport>,
    /// How often a name has been added, which may undo its removal before a host has heard of that.
    pub(crate) selections: u64,
}

impl Deref for Status {
    type Target = BTreeMap<usize, NameStatus>;

    fn deref(&self) -> &Self::Target {
        &self.names
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NameStatus {
    /// `None` until each deployment of the name has reported.
    pub(crate) record: Option<DeploymentReport>,
    pub(crate) live: Vec<LiveRelease>,
    pub(crate) trial: Option<TrialReport>,
    /// The newest version that the peer knows, and whether its deployment has succeeded.
    pub(crate) result: Option<(Version, Option<bool>)>,
    /// Counts the requests to retry, each of which the peer answers with its result.
    pub(crate) retries: u64,
}

/// A connection to one host. Messages are delayed, and lost when it breaks.
#[derive(Debug, Default)]
pub(crate) struct Connection {
    pub(crate) down_until_ms: u64,
    /// How long a message usually takes.
    pub(crate) lag_ms: u64,
    /// The host's end, and the requests that it has queued.
    pub(crate) session: Option<(Ticket, mpsc::Receiver<ToMachine>)>,
    /// The session that has ended without the host's knowledge, and the peer's last status if it said goodbye.
    pub(crate) ended: Option<(Ticket, Option<Status>)>,
    pub(crate) requests: VecDeque<(u64, ToMachine)>,
    pub(crate) reports: VecDeque<(u64, Status)>,
    pub(crate) received: Option<Status>,
    sent: Option<Status>,
    checked: Option<u64>,
}

impl Connection {
    /// Returns whether the host has all that the peer has to say.
    pub(crate) fn is_current(&self) -> bool {
        self.received.is_some() && self.reports.is_empty()
    }

    pub(crate) fn cut(&mut self, until_ms: u64) {
        let ended = self.ended.take().or(self.session.take().map(|(ticket, _)| (ticket, None)));
        *self = Self { down_until_ms: self.down_until_ms.max(until_ms), lag_ms: self.lag_ms, ended, ..Self::default() };
    }
}

pub(crate) struct Peer {
    pub(crate) id: PeerId,
    pub(crate) connections: [Connection; 2],
    pub(crate) labels: Labels,
    /// Only the code is ever confidential.
    pub(crate) is_reader: bool,
    hold: HoldMark,
    pub(crate) was_forgotten: bool,
    started_ms: u64,
    pub(crate) status: Status,
    /// Grows whenever `status` may have changed, which saves comparing it.
    status_number: u64,
    /// When the process starts again after it has ended.
    pub(crate) restart_ms: u64,
    /// `None` until it has its first fleet configuration.
    pub(crate) definition: Option<Definition>,
    /// Until when gossip brings nothing about each name.
    pub(crate) withheld_ms: [u64; 4],
    machine: Arc<Mutex<Machine>>,
    worker: Option<Worker>,
    offered: [Option<Arc<FileUpdate>>; 4],
    retries: [u64; 4],
    process: Option<Process>,
    /// The sequence of the fleet configuration.
    configurer: Option<Process>,
    stop_ms: u64,
    /// How many of a host's messages arrive in one tick.
    batch: usize,
}

impl Peer {
    pub(crate) fn new(number: u8, setup: &[Setup]) -> Self {
        let new_machine = |stream: u64| {
            let mut machine = Machine::new(number, Timing(None));
            for option in setup {
                match *option {
                    Setup::Jitter(seed) => machine.timing.0 = Some(Rng::from_seed(seed << 8 | stream)),
                    Setup::WebSockets => machine.has_web_sockets = true,
                    Setup::SlowStop(stop_ms) => machine.stop_ms = stop_ms,
                    _ => {}
                }
            }
            machine
        };
        let has_worker = setup.iter().any(|it| matches!(it, Setup::Workers(count) if number < *count));
        let mut machine = new_machine(number.into());
        machine.has_worker = has_worker;

        let labels: Vec<_> = (0..8).filter(|other| *other != number).map(label_without).collect();
        Self {
            labels: format!("{},{EVERY_LABEL}", labels.join(",")).parse().unwrap(),
            withheld_ms: [0; 4],
            worker: has_worker.then(|| Worker::new(new_machine(u64::from(number) + 128))),
            id: PeerId([number; 32]),
            connections: Default::default(),
            is_reader: true,
            hold: HoldMark::default(),
            was_forgotten: false,
            started_ms: 0,
            status: Status::default(),
            status_number: 0,
            restart_ms: 0,
            definition: None,
            machine: Arc::new(Mutex::new(machine)),
            offered: Default::default(),
            retries: [0; 4],
            process: None,
            configurer: None,
            stop_ms: u64::MAX,
            batch: if setup.contains(&Setup::Trickle) { 1 } else { usize::MAX },
        }
    }

    pub(crate) fn machine(&self) -> MutexGuard<'_, Machine> {
        self.machine.lock()
    }

    /// Returns the state of each service, and locks one at a time.
    pub(crate) fn services(&self) -> impl Iterator<Item = MutexGuard<'_, Machine>> {
        std::iter::once(&self.machine).chain(self.worker.as_ref().map(|it| &it.machine)).map(|machine| machine.lock())
    }

    /// Varies the pauses between a sequence's attempts.
    fn rng(&self) -> Rng {
        let salt = self.machine().timing.delay_ms(0);
        Rng::from_seed(u64::from(self.id.0[0]) + (salt << 8))
    }

    /// Returns whether it reports that the name's latest version has failed.
    pub(crate) fn has_failed(&self, name: usize) -> bool {
        self.status.get(&name).and_then(|status| status.result).is_some_and(|(_, result)| result == Some(false))
    }

    pub(crate) fn is_running(&self) -> bool {
        self.process.is_some()
            || self.configurer.is_some()
            || self.worker.as_ref().is_some_and(|it| it.process.is_some())
    }

    /// Tells the judge what an operator can see of the peer.
    pub(crate) fn observe(&mut self, hold: HoldMark) {
        let is_news = std::mem::replace(&mut self.hold, hold) != hold;
        for mut machine in self.services() {
            if self.connections.iter().any(|connection| connection.received.is_none()) {
                machine.account.has_failed = true;
                machine.offline_ms = machine.now_ms;
            }
            if is_news {
                machine.account.taken_out_ms = None;
            }

            let is_cut_off =
                machine.now_ms + TICK_MS >= self.started_ms + RECALL_MS && machine.wanted[CODE].orders.hold < hold;
            machine.is_unaware = (machine.is_unaware || is_news || is_cut_off) && machine.hold() < hold;
        }
    }

    fn tell_all(&self, change: impl Fn(&mut Wanted)) {
        for wanted in &mut self.machine().wanted {
            change(wanted);
            wanted.revision += 1;
        }
    }

    fn set_outdated(&self, is_outdated: bool) {
        for wanted in &mut self.machine().wanted[..FLEET] {
            wanted.is_outdated = is_outdated;
            wanted.revision += 1;
        }
    }

    /// Adopts the linked fleet configuration, or else the `local` definition.
    fn redefine(&mut self, local: &Definition, published: &[Definition]) {
        let definition = if local.is_published {
            let mut machine = self.machine();
            if !std::mem::take(&mut machine.must_read) {
                return;
            }
            let linked = machine.disk.linked(&machine.configuration.as_ref().unwrap().deployment.artifact.path);
            linked.map(|release| &published[usize::from(release.content.0[1])])
        } else {
            Some(local)
        };
        let is_prompt = local.is_published || !self.is_running();
        if self.definition.as_ref() != definition && (is_prompt || self.machine().timing.happens(true, 25)) {
            self.machine().events.push(Event::Redefines);
            self.definition = definition.cloned();
            self.set_outdated(true);
        }
    }

    pub(crate) fn stop(&mut self) {
        self.tell_all(|wanted| wanted.is_stopping = true);
        let now_ms = self.machine().now_ms;
        self.stop_ms = self.stop_ms.min(now_ms + SHUTDOWN_GRACE_MS);
    }

    pub(crate) fn kill(&mut self) {
        self.machine().trace(|| "ends".to_owned());
        self.process = None;
        self.configurer = None;
        self.worker.iter_mut().for_each(|worker| worker.process = None);
        self.connections.iter_mut().for_each(|connection| connection.cut(0));
    }

    fn start(&mut self, has_configuration: bool) {
        self.tell_all(|wanted| {
            let Wanted { latest, is_stalled, version, unstored, .. } = wanted.clone();
            *wanted = Wanted { latest, is_stalled, version, unstored, ..Wanted::default() };
        });
        self.machine().slots.iter_mut().for_each(|slot| slot.report = None);
        self.machine().forget_services();
        self.machine().disk.forget_deleted_groups();
        self.machine().dies_in = None;
        self.status = Status::default();
        self.stop_ms = u64::MAX;
        self.started_ms = self.machine.lock().now_ms;
        self.machine().is_unaware = false;

        if has_configuration {
            let deployment = only_deployment(Service {
                policy: None,
                ..Service::config_from(NAMES[FLEET].clone(), Path::new("/3"))
            });
            let group = GroupHandle(Arc::clone(&self.machine), vec![deployment.clone()]);
            let member = Member::new(Handle(Arc::clone(&self.machine), deployment.clone()), deployment.clone(), None);
            self.machine().configuration = Some(Slot { deployment, report: None, is_changed: false, inherited: None });
            self.configurer = Some(Box::pin(Sequence::new(group, vec![member], false, self.rng()).run()));
        }
        let rng = self.rng();
        if let Some(worker) = &mut self.worker {
            worker.start(rng);
        }
        self.start_sequence();
    }

    /// Continues with the deployments that have not ended, as the deployer does.
    fn start_sequence(&mut self) {
        self.set_outdated(false);
        let mut machine = self.machine.lock();
        let known: Vec<_> = machine.slots.iter().map(|slot| slot.deployment.clone()).collect();
        let all = [&known[..], &machine.ended].concat();
        let deployed: Vec<_> = all.iter().filter(|it| machine.disk.has_releases(&it.artifact.path)).cloned().collect();
        let defined = self.definition.as_ref().map_or_default(Definition::services);
        let defined = grouping::without_absent(defined, &deployed, |it| machine.disk.has_releases(&it.path));
        let mut groups = grouping::groups(&all, &defined);
        let service: Vec<_> = deployments(&groups.pop().unwrap_or_default()).collect();
        assert_eq!(groups.len(), 0);
        let group = GroupHandle(Arc::clone(&self.machine), service.clone());
        machine.ended.retain(|ended| service.iter().all(|deployment| deployment.name() != ended.name()));
        machine.trace(|| format!("runs {:?}", self.definition));
        machine.interrupted_ms = machine.now_ms;
        let former = std::mem::take(&mut machine.slots);
        let mut members = Vec::new();
        for deployment in service {
            let report = former.iter().find(|slot| slot.deployment.artifact.path == deployment.artifact.path);
            // A name is done only when its further deployment is too.
            if deployment.removal().is_none() && report.is_none_or(|slot| slot.deployment.removal().is_some()) {
                self.status.names.entry(index_of(&deployment)).and_modify(|status| status.result = None);
            }
            let inherited = report.and_then(|slot| slot.report.as_ref().and(slot.inherited.clone()));
            let is_changed =
                report.is_none_or(|it| it.is_changed || it.deployment != deployment || it.report.is_none());
            let report =
                report.and_then(|slot| slot.report.clone()).map(|it| Report { outcome: None, fit: Fit::Unknown, ..it });
            // Another definition makes another revision.
            if !known.contains(&deployment) {
                machine.rejected = [None; 4];
            }
            members.push(Member::new(
                Handle(Arc::clone(&self.machine), deployment.clone()),
                deployment.clone(),
                report.clone(),
            ));
            machine.slots.push(Slot { deployment, report, is_changed, inherited });
        }
        let is_deployed = |name| known.iter().any(|it| index_of(it) == name) || (name == CODE && self.worker.is_some());
        for name in (0..FLEET).filter(|name| !is_deployed(*name)) {
            self.status.selections += u64::from(machine.deploys(name));
            let Wanted { revision, is_stopping, .. } = machine.wanted[name];
            let Orders { hold, drain, restarts, .. } = machine.wanted[CODE].orders.clone();
            let orders = Orders { hold, drain, restarts, ..Orders::default() };
            machine.wanted[name] = Wanted { revision, orders, is_stopping, ..Wanted::default() };
        }
        machine.review_services();
        machine.order();
        drop(machine);
        self.process = Some(if members.is_empty() {
            let machine = Arc::clone(&self.machine);
            let is_over = |wanted: &Wanted| wanted.is_outdated || wanted.is_stopping;
            Box::pin(poll_fn(move |_| {
                if is_over(&machine.lock().wanted[CODE]) { Poll::Ready(Vec::new()) } else { Poll::Pending }
            }))
        } else {
            Box::pin(Sequence::new(group, members, false, self.rng()).run())
        });
    }

    /// `latest` has each name's latest version.
    pub(crate) fn step(
        &mut self,
        latest: &[Option<Arc<FileUpdate>>],
        definition: &Definition,
        published: &[Definition],
        now_ms: u64,
    ) {
        for mut machine in self.services() {
            machine.now_ms = now_ms;
            machine.steps_in_tick = 0;
            machine.events.clear();
        }
        self.redefine(definition, published);
        if !self.is_running() && now_ms >= self.restart_ms {
            self.start(definition.is_published);
        }
        if !self.is_running() {
            return;
        }

        self.receive(latest, now_ms);
        poll(&mut self.configurer);
        self.redefine(definition, published);
        if let Some(ended) = poll(&mut self.process) {
            self.machine().slots.retain(|slot| !ended.contains(&slot.deployment));
            for deployment in ended.iter().filter(|deployment| deployment.removal() == Some(Removal::Omitted)) {
                let mut machine = self.machine();
                machine.ended.retain(|other| other.name() != deployment.name());
                machine.ended.push(deployment.ended());
            }
            if self.stop_ms == u64::MAX {
                self.start_sequence();
            }
        }

        if let Some(worker) = &mut self.worker {
            worker.step(&mut self.machine.lock());
        }

        self.update_status();
        let has_ended = !self.is_running();
        if has_ended || now_ms >= self.stop_ms || self.machine().dies_in == Some(0) {
            for connection in self.connections.iter_mut().filter(|_| has_ended) {
                if let Some((ticket, _)) = connection.session.take() {
                    connection.ended = Some((ticket, Some(self.status.clone())));
                }
            }
            return self.kill();
        }
        for connection in self.connections.iter_mut().filter(|connection| connection.session.is_some()) {
            let is_news = connection.checked.replace(self.status_number) != Some(self.status_number);
            if is_news && connection.sent.as_ref() != Some(&self.status) {
                connection.sent = Some(self.status.clone());
                let delay_ms = self.machine.lock().timing.delay_ms(connection.lag_ms);
                connection.reports.push_back((now_ms + delay_ms, self.status.clone()));
            }
        }
    }

    fn update_status(&mut self) {
        let mut machine = self.machine.lock();
        if !std::mem::take(&mut machine.has_changed) {
            return;
        }
        self.status_number += 1;

        let worker = self.worker.as_ref().map(|it| it.machine.lock());
        let services =
            [&machine.slots[..], machine.configuration.as_slice(), worker.as_ref().map_or(&[], |it| &it.slots)];
        let mut names: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for slots in services {
            let group = slots.iter().map(|slot| KEYS[index_of(&slot.deployment)]).min();
            for slot in slots {
                names.entry(index_of(&slot.deployment)).or_default().push((slot, group.unwrap()));
            }
        }

        let names = names.into_iter().map(|(name, slots)| (name, self.status_of(name, &slots, &machine.wanted[name])));
        self.status = Status { names: names.collect(), slots: machine.services.combined(), ..self.status };
    }

    /// Each deployment of the name comes with the first name of its service.
    fn status_of(&self, name: usize, slots: &[(&Slot, NameKey)], wanted: &Wanted) -> NameStatus {
        let records =
            slots.iter().map(|(slot, group)| Some(slot.report.as_ref()?.record(&slot.deployment, *group, &[])));
        let records: Option<Vec<_>> = records.collect();
        let reports: Vec<_> = slots.iter().filter_map(|(slot, _)| slot.report.as_ref()).collect();

        let result = wanted.latest.as_ref().map(|latest| {
            let is_moving = slots.len() > 1 && slots.iter().any(|(slot, _)| slot.deployment.removal().is_some());
            let known =
                self.status.get(&name).and_then(|it| it.result).filter(|it| it.0 == latest.version && !is_moving);
            let known = known.and_then(|it| it.1);
            let result = |(slot, _): &(&Slot, NameKey)| {
                let outcome = slot.report.as_ref().and_then(|it| it.outcome.as_ref()).filter(|it| it.update == *latest);
                outcome.map_or(known, |it| it.result.as_ref().map(Result::is_ok))
            };
            let results: Vec<_> =
                slots.iter().filter(|(slot, _)| slot.deployment.removal().is_none()).map(result).collect();
            let has_failed = wanted.is_stalled || results.contains(&Some(false));
            (latest.version, if has_failed { Some(false) } else { results.into_iter().min().unwrap_or(known) })
        });

        NameStatus {
            trial: if records.is_some() { least_advanced(&reports) } else { None },
            record: records.and_then(|records| records.into_iter().reduce(DeploymentReport::merge)),
            live: reports.iter().filter_map(|report| report.live.clone()).collect(),
            result,
            retries: self.retries[name],
        }
    }

    fn receive(&mut self, latest: &[Option<Arc<FileUpdate>>], now_ms: u64) {
        let mut machine = self.machine.lock();
        let revisions = machine.wanted.each_ref().map(|wanted| wanted.revision);
        let of_file = |file: &FileId| NAMES.iter().position(|name| name.name.as_str() == file.as_str());
        let of_key = |key| KEYS.iter().position(|it| *it == key);
        for connection in &mut self.connections {
            let due = connection.requests.iter().take_while(|(at_ms, _)| *at_ms <= now_ms).take(self.batch).count();
            for (_, request) in connection.requests.drain(..due) {
                machine.trace(|| format!("receives {request:?}"));
                if let ToMachine::Hold(mark) = request {
                    machine.marks.entry(mark).or_insert(now_ms);
                }
                let named = match &request {
                    ToMachine::Offer(offer) | ToMachine::Admission(offer) | ToMachine::SetOffer { offer, .. } => {
                        of_file(&offer.candidate.update.file)
                    }
                    ToMachine::End(RolloutEnd { file, .. }) | ToMachine::Retry { file, .. } => of_file(file),
                    ToMachine::Turn(TurnOrder { name, .. })
                    | ToMachine::Unsettled(name, _)
                    | ToMachine::Ties(name, ..)
                    | ToMachine::Settled(name, _) => of_key(*name),
                    _ => None,
                };
                for (name, wanted) in
                    machine.wanted.iter_mut().enumerate().filter(|(name, _)| named.is_none_or(|it| it == *name))
                {
                    self.retries[name] += u64::from(matches!(request, ToMachine::Retry { .. }));
                    obey(wanted, request.clone(), now_ms);
                    wanted.revision += 1;
                }
            }
        }
        for (wanted, latest) in machine.wanted.iter_mut().zip(latest) {
            wanted.revision += u64::from(wanted.is_unpublished != latest.is_none());
            wanted.is_unpublished = latest.is_none();
        }
        let is_connected = self.connections.iter().any(|connection| connection.down_until_ms <= now_ms);
        for (name, latest) in latest.iter().enumerate().filter_map(|(name, latest)| Some((name, latest.as_ref()?))) {
            // Announcements and downloads take their own time.
            let may_fetch = is_connected && now_ms >= self.withheld_ms[name] && machine.timing.happens(true, 25);
            let wanted = &mut machine.wanted[name];
            let offered = wanted.participant.candidate().map(|candidate| Arc::new(candidate.update.clone()));
            if std::mem::replace(&mut self.offered[name], offered.clone()) != offered {
                wanted.candidate = None;
            }
            if may_fetch && fetch(wanted, latest, offered, self.is_reader || name != CODE) {
                wanted.revision += 1;
                let Wanted { latest, version, candidate, .. } = &machine.wanted[name];
                let has = (latest.as_ref().map(|it| it.version), version.is_some(), candidate.is_some());
                machine.trace(|| format!("has {name} {has:?}"));
            }
        }
        if machine.wanted.each_ref().map(|wanted| wanted.revision) != revisions {
            machine.order();
        }
    }
}

fn obey(wanted: &mut Wanted, request: ToMachine, now_ms: u64) {
    match request {
        ToMachine::Offer(offer) => wanted.participant.receive_offer(*offer, true, Vec::new(), now_ms),
        ToMachine::Admission(offer) => wanted.participant.receive_offer(*offer, false, Vec::new(), now_ms),
        ToMachine::Grant(grant) => wanted.orders.receive_grant(grant),
        ToMachine::Settled(_, change) => wanted.orders.receive_settled(change),
        ToMachine::End(end) => wanted.participant.receive_end(&end),
        ToMachine::Turn(order) => wanted.orders.receive(order, now_ms),
        ToMachine::Hold(mark) => wanted.orders.hold = wanted.orders.hold.max(mark),
        ToMachine::Unsettled(_, is_unsettled) => wanted.is_unsettled = is_unsettled,
        ToMachine::SetOffer { offer, has_slot, set } => wanted.participant.receive_offer(*offer, has_slot, set, now_ms),
        ToMachine::Ties(_, version, ties) => wanted.orders.receive_ties(version, ties),
        ToMachine::Restart(service, counter) => wanted.orders.receive_restart(service, counter),
        ToMachine::Drain(mark) => wanted.orders.drain = wanted.orders.drain.max(mark),
        ToMachine::Urgent(urgent) => wanted.orders.receive_urgent(urgent, now_ms),
        _ => wanted.pushes += 1,
    }
}

/// Takes one step towards the latest version and the candidate. Returns whether there was any.
fn fetch(wanted: &mut Wanted, latest: &FileUpdate, offered: Option<Arc<FileUpdate>>, is_reader: bool) -> bool {
    if wanted.latest.as_ref().is_none_or(|known| known.version < latest.version) {
        let content = latest.content.filter(|_| is_reader);
        wanted.latest = Some(Arc::new(FileUpdate { content, ..latest.clone() }));
        wanted.is_stalled = content.is_none_or(|content| Flaw::of(content) == Flaw::TooLarge);
        wanted.version = None;
        let goal = wanted.latest.clone().and_then(|update| download(update).ok());
        wanted.unstored = goal.map(|goal| Goal { blob_dir: None, ..goal });
    } else if wanted.version.is_none() && !wanted.is_stalled {
        wanted.version = wanted.latest.clone().and_then(|update| download(update).ok());
        wanted.unstored = None;
    } else if let Some(offered) = offered.filter(|_| wanted.candidate.is_none()) {
        wanted.candidate = Some(download(offered));
    } else {
        return false;
    }
    true
}

fn download(update: Arc<FileUpdate>) -> Result<Goal, String> {
    let content = update.content.filter(|content| Flaw::of(*content) != Flaw::TooLarge).ok_or("the disk is full")?;
    Ok(Goal { update, content, publisher: None, blob_dir: Some(Path::new("").into()), is_confidential: false })
}

/// Returns a label that every machine has but this one.
pub(crate) fn label_without(number: u8) -> String {
    format!("not{number}=1")
}

//! One entry of the roster, and its forms in the API, the event stream and the database.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use grapevine_base::clock;
use grapevine_base::name_filter::NameFilter;
use grapevine_base::names::name_key;
use grapevine_control::wire::ability::Abilities;
use grapevine_control::wire::condition_code::ConditionCode;
use grapevine_control::wire::deploy_report::{Activity, Content, DeploymentReport, Health};
use grapevine_control::wire::deploy_status::Disk;
use grapevine_control::wire::machine::{MachineOut, RunningOut};
use grapevine_control::wire::rollout::Rollout;
use grapevine_control::wire::roster::{StoredMachine, Suffix};
use grapevine_control::wire::service::Presence as Membership;
use grapevine_control::wire::slot::{Change, NameReport, ServiceReport, SlotReport};
use grapevine_control::wire::status_message::ToMachine;
use grapevine_control::wire::trial::{Order, Progress, RolloutId, progress_in};
use grapevine_control::wire::turn::{Hold, HoldMark, HoldOut, TurnOrder};
use grapevine_control::wire::urgency::Urgent;
use grapevine_control::wire::wait::Wait;
use roaring::RoaringBitmap;
use shared::format::{age, natural, printable};
use shared::ids::{FileId, PeerId, UserId, Version};
use shared::wire::condition::Condition;
use shared::wire::fleet::{MachineState, MachineView};
use shared::wire::labels::Labels;
use shared::wire::roster::MachineSource;
use shared::wire::status::{MachineInfo, NameKey, Phase};
use shared::wire::update::FileUpdate;
use shared::wire::zone::Zone;
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::file_states::FileStates;
use crate::legacy::upgrade_notice;
use crate::slot_index::SlotIndex;
use crate::standing::{Facts, Part, Presence};
use crate::versions::{VersionIndex, key_of};

/// Number of most recent timings per machine that survive a restart.
const STORED_TIMINGS: usize = 32;
/// How long after the server's start a machine may take to report again.
const RECONNECTION_TIME: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(crate) struct Machine {
    pub(crate) source: MachineSource,
    pub(crate) info: MachineInfo,
    /// The compiled `info.patterns`.
    pub(crate) filter: Option<NameFilter>,
    /// The unique display name.
    pub(crate) name: String,
    /// The suffix that it keeps until it reports another name.
    pub(crate) suffix: Suffix,
    /// The cluster member that issued the peer's certificate.
    pub(crate) member: Option<PeerId>,
    /// The labels of that member. `None` until the machine has reported.
    pub(crate) labels: Option<Labels>,
    /// Whether it was invited as ephemeral. `None` unless the CA's registry lists it.
    pub(crate) is_enrolled_ephemeral: Option<bool>,
    /// `None` until it has stated them.
    pub(crate) abilities: Option<Abilities>,
    pub(crate) state: MachineState,
    /// When the machine entered its state, or was loaded from the database.
    pub(crate) state_since: Instant,
    /// Whether the machine has been online since the server started.
    pub(crate) was_online: bool,
    pub(crate) in_census: bool,
    pub(crate) last_seen_ms: Option<u64>,
    /// When this host last knew the machine's whole state. A connection that ends early advances only `last_seen_ms`.
    pub(crate) reported_ms: Option<u64>,
    pub(crate) connection: Option<Connected>,
    pub(crate) files: FileStates,
    /// The versions of each deployed file that the machine runs.
    pub(crate) live: BTreeMap<FileId, BTreeSet<Version>>,
    pub(crate) records: BTreeMap<NameKey, DeploymentReport>,
    /// The latest report of its latest connection to this process. A peer without deployments sends none.
    pub(crate) slots: Option<Arc<SlotReport>>,
    pub(crate) slot_index: SlotIndex,
    /// Why it gets no turn for each name.
    pub(crate) waits: BTreeMap<NameKey, Arc<Wait>>,
    /// The names of the slots that it may have used since its latest report to this server.
    pub(crate) names_in_doubt: BTreeSet<NameKey>,
    /// The names that have been announced as unhealthy, and have not passed since.
    pub(crate) unhealthy: BTreeSet<NameKey>,
    /// For each name, the last version that was unhealthy here and did not recover. It stays failed after the next change.
    pub(crate) unrecovered: BTreeMap<NameKey, Version>,
    /// The files that it has stopped deploying, each with the latest version at that time.
    pub(crate) removed: BTreeMap<FileId, Version>,
    /// The stored hold. The machine may know a later one, as after a restore.
    pub(crate) hold: Hold,
    /// The stored drain, likewise.
    pub(crate) drain: Hold,
    /// The latest mark in `records`. A listing reads it for every name, so searching for it would take quadratic time.
    pub(crate) reported_hold: HoldMark,
    pub(crate) disks: Vec<Disk>,
    pub(crate) zone: Option<Zone>,
    pub(crate) standings: Standings,
    /// The entry most recently sent to the event stream.
    pub(crate) published: Option<MachineView>,
}

/// The positions of the latest versions, by the machine's standing. The roster refreshes them after a fact has changed.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Standings {
    /// Expected, but not done.
    pub(crate) unfinished: RoaringBitmap,
    pub(crate) skipped: RoaringBitmap,
    /// Includes deleted files that could not be removed from the export directory.
    pub(crate) failed: RoaringBitmap,
    /// See [`Machine::is_ahead_of`].
    pub(crate) ahead: RoaringBitmap,
}

/// The state of a machine's status connection.
#[derive(Debug)]
pub(crate) struct Connected {
    pub(crate) number: u64,
    pub(crate) incarnation: u64,
    /// During a synchronisation, the positions reported so far.
    pub(crate) syncing: Option<RoaringBitmap>,
    /// If a report was dropped because its version had no position, the index's next position at that time.
    pub(crate) dropped_at: Option<u32>,
    /// Leads to the machine.
    pub(crate) requests: Option<mpsc::Sender<ToMachine>>,
    /// Whether the machine has sent its details, before which it gets no requests.
    pub(crate) has_details: bool,
    /// The files that the machine was asked to retry, and has not reported since.
    pub(crate) retrying: BTreeSet<FileId>,
    /// `None` unless the machine takes part in staged rollouts.
    pub(crate) trials: Option<Trials>,
}

/// The state of staged rollouts on one connection.
#[derive(Debug, Default)]
pub(crate) struct Trials {
    pub(crate) canary_for: Vec<NameKey>,
    pub(crate) reports: BTreeMap<FileId, (RolloutId, Progress)>,
    /// The candidates that the machine was allowed to try, and has not reported leaving.
    pub(crate) granted: BTreeMap<NameKey, Content>,
    /// The latest order that was sent for each file, or `None` for the rollout's end.
    pub(crate) sent: BTreeMap<FileId, (RolloutId, Option<Order>)>,
    /// The latest order about each name's turns, the number of the claim at that time, and when it was sent.
    pub(crate) told: BTreeMap<NameKey, (TurnOrder, u64, Instant)>,
    /// The latest requests that were granted, and changes that were declared settled.
    pub(crate) told_grants: Vec<u64>,
    pub(crate) told_settled: Vec<(NameKey, Change)>,
    pub(crate) told_unsettled: BTreeMap<NameKey, bool>,
    pub(crate) told_hold: HoldMark,
    pub(crate) told_drain: HoldMark,
    pub(crate) told_restarts: BTreeMap<String, u64>,
    pub(crate) told_urgent: Vec<Urgent>,
    /// The version of the latest inquiry that was answered for each name.
    pub(crate) told_ties: BTreeMap<NameKey, Version>,
    /// The time of the latest policy record that was sent for each name.
    pub(crate) told_policies: BTreeMap<NameKey, u64>,
}

impl Connected {
    /// Returns `false` if the machine has yet to send its details, or its queue is full.
    pub(crate) fn request(&self, request: ToMachine) -> bool {
        self.has_details && self.requests.as_ref().is_some_and(|requests| requests.try_send(request).is_ok())
    }
}

/// A record has the oldest version of its services. If one of them cannot start, its health is that of the other's version.
fn is_partly_started(record: &DeploymentReport) -> bool {
    record.has(Membership::Incomplete) && record.has(Membership::Serving)
}

impl Machine {
    /// Creates an offline machine that is assumed to want every file.
    pub(crate) fn unreported() -> Self {
        let info = MachineInfo {
            name: String::new(),
            version: String::new(),
            addr: (Ipv4Addr::UNSPECIFIED, 0).into(),
            ephemeral: true,
            stores_content: true,
            patterns: None,
            download_limit: None,
            free_bytes: None,
            neighbours: Vec::new(),
            conditions: Vec::new(),
            rejections: None,
            deployments: Vec::new(),
        };
        Self {
            source: MachineSource::Unreported,
            info,
            filter: None,
            name: String::new(),
            suffix: Suffix::None,
            member: None,
            labels: None,
            is_enrolled_ephemeral: None,
            abilities: None,
            state: MachineState::Offline,
            state_since: Instant::now(),
            was_online: false,
            in_census: false,
            last_seen_ms: None,
            reported_ms: None,
            connection: None,
            files: FileStates::default(),
            live: BTreeMap::new(),
            records: BTreeMap::new(),
            slots: None,
            slot_index: SlotIndex::default(),
            waits: BTreeMap::new(),
            names_in_doubt: BTreeSet::new(),
            unhealthy: BTreeSet::new(),
            unrecovered: BTreeMap::new(),
            removed: BTreeMap::new(),
            hold: Hold::default(),
            drain: Hold::default(),
            reported_hold: HoldMark::default(),
            disks: Vec::new(),
            zone: None,
            standings: Standings::default(),
            published: None,
        }
    }

    pub(crate) fn restore(stored: StoredMachine, mut files: FileStates) -> Self {
        let StoredMachine { source, info, member, last_seen_ms, labels, abilities, .. } = stored;
        files.timings = stored.timings;
        files.errors = stored.errors;
        let state = if stored.stopped { MachineState::Stopped } else { MachineState::Offline };
        let mut machine = Self { source, member, labels, abilities, state, last_seen_ms, files, ..Self::unreported() };
        machine.reported_ms = stored.reported_ms.or(last_seen_ms).filter(|at_ms| *at_ms > 0);
        machine.unrecovered.extend(stored.unrecovered);
        machine.set_info(MachineInfo { neighbours: Vec::new(), conditions: Vec::new(), ..info });
        machine.restore_records(stored.deployments);
        machine.removed = stored.removed;
        machine.suffix = stored.suffix;
        machine
    }

    pub(crate) fn stored(&self) -> StoredMachine {
        let timings = self.files.timings.iter().rev().take(STORED_TIMINGS);
        StoredMachine {
            source: self.source,
            info: self.info.clone(),
            member: self.member,
            stopped: self.state == MachineState::Stopped,
            last_seen_ms: self.last_seen_ms,
            reported_ms: Some(self.reported_ms.unwrap_or(0)),
            timings: timings.map(|(position, timing)| (*position, *timing)).collect(),
            errors: self.files.errors.clone(),
            labels: self.labels.clone(),
            deployments: self.records.values().cloned().collect(),
            abilities: self.abilities,
            unrecovered: self.unrecovered.clone().into_iter().collect(),
            removed: self.removed.clone(),
            suffix: self.suffix,
        }
    }

    pub(crate) fn set_info(&mut self, info: MachineInfo) {
        // With an unreadable pattern the machine is expected to have every file, until it reports otherwise.
        self.filter = info.patterns.as_deref().and_then(NameFilter::from_report);
        self.records.retain(|name, _| info.deployments.contains(name));
        self.review_hold();
        self.unhealthy.retain(|name| info.deployments.contains(name));
        self.unrecovered.retain(|name, _| info.deployments.contains(name));
        if self.info.name != info.name {
            self.suffix = Suffix::None;
        }
        self.info = info;
    }

    /// Adopts the records that were stored, or that another host received.
    pub(crate) fn restore_records(&mut self, records: Vec<DeploymentReport>) {
        self.unhealthy = records.iter().filter(|it| it.health > Health::Unknown).map(|it| it.name).collect();
        for record in &records {
            self.note_health(record);
        }
        self.records = records.into_iter().map(|record| (record.name, record)).collect();
        self.review_hold();
    }

    /// Returns whether the record is news.
    pub(crate) fn set_record(&mut self, record: &DeploymentReport) -> bool {
        let before = self.records.insert(record.name, record.clone());
        if before.as_ref().map_or_default(|it| it.hold) != record.hold {
            self.review_hold();
        }
        before.as_ref() != Some(record)
    }

    pub(crate) fn set_slots(&mut self, report: Option<SlotReport>) {
        self.slot_index = report.as_ref().map_or_default(SlotIndex::of);
        self.slots = report.map(Arc::new);
    }

    /// Returns its report of a name in each service that has it.
    pub(crate) fn reports_on(&self, name: NameKey) -> impl Iterator<Item = (&ServiceReport, &NameReport)> {
        self.slots.iter().flat_map(move |report| self.slot_index.find(report, name))
    }

    fn review_hold(&mut self) {
        self.reported_hold = self.records.values().map(|record| record.hold).max().unwrap_or_default();
    }

    pub(crate) fn note_health(&mut self, record: &DeploymentReport) {
        let Some(runs) = record.runs.as_ref().filter(|runs| runs.rollout.is_none()) else { return };
        let live = if is_partly_started(record) { self.live.get(&runs.file).and_then(BTreeSet::last) } else { None };
        let version = live.copied().unwrap_or(runs.version);

        if record.health > Health::Unknown && !record.hold.is_held {
            self.unrecovered.insert(record.name, version);
        } else if record.health == Health::Passed && self.unrecovered.get(&record.name) == Some(&version) {
            self.unrecovered.remove(&record.name);
        }
    }

    /// The versions that are live can change while a record stays the same.
    pub(crate) fn review_health(&mut self) {
        let records: Vec<_> = self.records.values().filter(|it| is_partly_started(it)).cloned().collect();
        for record in &records {
            self.note_health(record);
        }
    }

    pub(crate) fn may_export(&self) -> bool {
        self.abilities.is_none_or(Abilities::exports)
    }

    pub(crate) fn has_condition(&self, wanted: ConditionCode) -> bool {
        self.info.conditions.iter().any(|condition| condition.name == wanted.code())
    }

    /// Returns the message of an online machine's [`Condition::SourceUnreachable`].
    pub(crate) fn unreachable_source(&self) -> Option<&str> {
        let reported = self.info.conditions.iter().find(|it| it.name == Condition::SourceUnreachable.code())?;
        self.is_online().then_some(&reported.detail)
    }

    /// Returns the facts that are the same for every file.
    pub(crate) fn facts(&self) -> Facts<'_> {
        // `peer --once` is ephemeral too, but it keeps its content, and skipping it would hide its failure.
        let is_disposable = self.is_enrolled_ephemeral.unwrap_or(self.is_ephemeral() && !self.info.stores_content);
        Facts {
            presence: self.presence(),
            has_departed: self.state == MachineState::Stopped && is_disposable,
            is_legacy: self.is_legacy(),
            ..Facts::default()
        }
    }

    /// Returns whether a server has accepted its reports, and has not refused it since.
    pub(crate) fn is_reporter(&self) -> bool {
        matches!(self.source, MachineSource::Local | MachineSource::Remote)
    }

    pub(crate) fn is_legacy(&self) -> bool {
        self.source == MachineSource::Legacy
    }

    pub(crate) fn hold_mark(&self) -> HoldMark {
        self.reported_hold.max(self.hold.mark)
    }

    pub(crate) fn is_held(&self) -> bool {
        self.hold_mark().is_held
    }

    /// Returns whether it is held, and no change that it may be finishing is worth waiting for.
    pub(crate) fn is_set_aside(&self) -> bool {
        self.is_held() && (self.knows_hold() || !self.is_online())
    }

    pub(crate) fn knows_hold(&self) -> bool {
        let mark = self.hold_mark();
        self.records.values().all(|record| record.hold == mark)
    }

    pub(crate) fn hold(&self) -> Option<HoldOut> {
        let mark = self.hold_mark();
        let Hold { user, message, .. } = Some(&self.hold).filter(|it| it.mark == mark).cloned().unwrap_or_default();
        self.is_held().then(|| HoldOut {
            since: clock::rfc3339(mark.at_ms),
            user,
            message,
            confirmed: self.knows_hold() && !self.is_legacy(),
        })
    }

    /// Says why, or since when, it has not been online.
    pub(crate) fn absence(&self) -> String {
        let age = self.last_seen_ms.map(|ms| age(clock::now_ms().saturating_sub(ms) / 1000));
        match (self.state, age) {
            _ if self.is_legacy() => upgrade_notice(&self.info.version),
            (MachineState::Stopped, Some(age)) => format!("stopped {age} ago"),
            (_, Some(age)) => format!("last seen {age} ago"),
            (_, None) if self.in_census => "joined the overlay but has never reported; see --report-to".to_owned(),
            (_, None) => "has never reported".to_owned(),
        }
    }

    /// Says why a machine that is no reporter does not report, and what to do.
    pub(crate) fn silence(&self) -> String {
        let has_started = self.is_legacy() || self.in_census;
        self.absence() + if has_started { "" } else { "; start its peer, or forget the machine" }
    }

    pub(crate) fn presence(&self) -> Presence {
        let was_reporting = self.is_reporter() && self.last_seen_ms.is_some();
        let may_reconnect = self.state == MachineState::Offline && was_reporting && !self.was_online;
        match self.state {
            MachineState::Online => Presence::Online,
            _ if may_reconnect && self.state_since.elapsed() < RECONNECTION_TIME => Presence::Reconnecting,
            _ => Presence::Offline,
        }
    }

    /// Returns whether it has yet to leave the candidate of `rollout`, or of an earlier one.
    pub(crate) fn has_candidate_of(&self, id: &PeerId, rollout: &Rollout) -> bool {
        let record = || self.records.get(&key_of(&rollout.candidate.update)?);
        self.part(id, rollout)
            .map_or_else(|| record().is_some_and(|it| it.candidate().is_some()), Part::is_on_candidate)
    }

    /// Returns whether it may have linked another release of `name` since its latest report.
    ///
    /// A machine is granted a trial, drains, and only then reports the candidate. That report can arrive after the discard,
    /// and at another server first, which then takes back the trial's slot.
    pub(crate) fn may_have_swapped(&self, name: NameKey) -> bool {
        self.names_in_doubt.contains(&name)
            || self.records.get(&name).is_some_and(|it| it.activity == Activity::Activating)
    }

    /// Returns the latest report about a rollout of the name. A pass ends with the removal of its deployment.
    pub(crate) fn trial_report(&self, name: NameKey, file: &FileId) -> Option<&(RolloutId, Progress)> {
        let runs_candidate = self.records.get(&name).is_some_and(|it| it.candidate().is_some());
        let report = self.trials()?.reports.get(file);
        report.filter(|(_, progress)| runs_candidate || !matches!(progress, Progress::Healthy { .. }))
    }

    pub(crate) fn part<'a>(&'a self, id: &PeerId, rollout: &'a Rollout) -> Option<Part<'a>> {
        let key = key_of(&rollout.candidate.update);
        let report = key.and_then(|key| self.trial_report(key, &rollout.candidate.update.file));
        let progress = report.and_then(|(known, progress)| progress_in(rollout.candidate.rollout, *known, progress));
        let record = key.and_then(|key| self.records.get(&key));
        let runs_candidate = record.and_then(DeploymentReport::candidate).is_some();
        Some(Part { rollout, trial: rollout.trials.get(id)?, progress, runs_candidate })
    }

    pub(crate) fn set_state(&mut self, state: MachineState) {
        if self.state != state {
            (self.state, self.state_since) = (state, Instant::now());
        }
        if self.is_online() {
            (self.was_online, self.last_seen_ms) = (true, Some(clock::now_ms()));
        } else {
            self.connection = None;
            self.info.neighbours.clear();
            self.info.conditions.clear();
        }
    }

    pub(crate) fn is_online(&self) -> bool {
        self.state == MachineState::Online
    }

    /// Advances `reported_ms` if the connection has carried the machine's files and live releases.
    pub(crate) fn note_report(&mut self, now_ms: u64) {
        let is_synchronised = self.connection.as_ref().is_some_and(|open| open.syncing.is_none());
        if is_synchronised && self.reports_details() {
            self.reported_ms = Some(now_ms);
        }
    }

    pub(crate) fn reports_details(&self) -> bool {
        self.connection.as_ref().is_some_and(|open| open.has_details)
    }

    pub(crate) fn trials(&self) -> Option<&Trials> {
        self.connection.as_ref()?.trials.as_ref()
    }

    pub(crate) fn is_retrying(&self, file: &FileId) -> bool {
        self.connection.as_ref().is_some_and(|open| open.retrying.contains(file))
    }

    pub(crate) fn is_ephemeral(&self) -> bool {
        self.source != MachineSource::Local && self.is_enrolled_ephemeral.unwrap_or(self.info.ephemeral)
    }

    /// Returns whether the machine's last known configuration selects a file.
    pub(crate) fn selects(&self, owner: Option<&UserId>, name: &str) -> bool {
        self.filter.as_ref().is_none_or(|filter| filter.matches(name)) || self.deploys(owner, name)
    }

    /// Explains why the machine cannot read a confidential name, if that is known.
    pub(crate) fn exclusion(&self, readers: Option<&Labels>) -> Option<String> {
        let readers = readers?;
        if self.source == MachineSource::Local {
            return Some("not a reader: a server's own peers never read confidential names".to_owned());
        }
        self.labels.as_ref()?.exclusion(readers)
    }

    pub(crate) fn deploys(&self, owner: Option<&UserId>, name: &str) -> bool {
        let deployments = &self.info.deployments;
        !deployments.is_empty() && owner.is_some_and(|owner| deployments.contains(&name_key(owner, name)))
    }

    fn addr(&self) -> Option<SocketAddr> {
        Some(self.info.addr).filter(|addr| addr.port() != 0)
    }

    fn files_failed(&self) -> u32 {
        u32::try_from(self.standings.failed.len()).unwrap_or(u32::MAX)
    }

    /// Returns whether the machine runs a healthy candidate on top of the version `latest`.
    pub(crate) fn is_ahead_of(&self, latest: &FileUpdate) -> bool {
        let record = key_of(latest).and_then(|key| self.records.get(&key)).filter(|it| it.health == Health::Passed);
        let candidate = record.and_then(DeploymentReport::candidate).filter(|_| self.is_online());
        candidate.is_some_and(|it| it.file == latest.file && it.version > latest.version)
    }

    fn files_behind(&self) -> Option<u32> {
        let Standings { unfinished, ahead, .. } = &self.standings;
        let count = u32::try_from(unfinished.difference_len(ahead)).unwrap_or(u32::MAX);
        (self.source != MachineSource::Legacy).then_some(count)
    }

    pub(crate) fn view(&self, index: &VersionIndex) -> MachineView {
        MachineView {
            name: self.name.clone(),
            state: self.state,
            addr: self.addr(),
            local: self.source == MachineSource::Local,
            legacy: self.is_legacy(),
            stores_content: self.info.stores_content,
            files: self.files.count(index.live()),
            files_behind: self.files_behind(),
            files_failed: self.files_failed(),
            neighbours: self.info.neighbours.iter().copied().collect(),
        }
    }

    pub(crate) fn out(&self, id: PeerId, last_rejection: Option<String>) -> MachineOut {
        let mut deployments: Vec<_> = self.records.values().flat_map(|record| record.definitions.clone()).collect();
        deployments.sort_by_cached_key(|definition| natural(&definition.name));
        MachineOut {
            id,
            name: self.name.clone(),
            state: self.state,
            last_seen: self.last_seen_ms.map(clock::rfc3339),
            addr: self.addr(),
            version: Some(printable(&self.info.version)).filter(|version| !version.is_empty()),
            local: self.source == MachineSource::Local,
            legacy: self.is_legacy(),
            ephemeral: self.is_ephemeral(),
            stores_content: self.info.stores_content,
            free_bytes: self.info.free_bytes,
            files_behind: self.files_behind(),
            files_failed: self.files_failed(),
            neighbours: self.info.neighbours.clone(),
            conditions: self.info.conditions.clone(),
            rejected_updates: self.info.rejections.as_ref().map_or(0, |rejections| rejections.count),
            last_rejection,
            disks: self.disks.clone(),
            labels: self.labels.clone().unwrap_or_default(),
            zone: self.zone.clone(),
            hold: self.hold(),
            drain: self.drain(),
            deployments,
            services: self.services(),
            runs: running(self.records.values()),
        }
    }

    /// Returns whether the machine has the verified content of a version in `phase`.
    pub(crate) fn holds(&self, phase: Phase) -> bool {
        self.info.stores_content && matches!(phase, Phase::Stored | Phase::Done | Phase::ExportFailed)
    }
}

pub(crate) fn running<'a>(records: impl Iterator<Item = &'a DeploymentReport>) -> Vec<RunningOut> {
    let describe = |record: &DeploymentReport| {
        let name = record.definitions.first()?.name.clone();
        let content = record.runs.as_ref()?;
        Some(RunningOut { name, version: content.version.0, candidate: content.rollout.is_some() })
    };
    let mut running: Vec<_> = records.filter_map(describe).collect();
    running.sort();
    running
}

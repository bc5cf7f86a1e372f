//! Derives a peer's status from its events. Changes are numbered, so a reader needs a cursor instead of a queue.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use grapevine_base::names::QualifiedName;
use grapevine_base::transfer_policy::Follow;
use grapevine_control::wire::ability::Abilities;
use grapevine_control::wire::condition_code::ConditionCode;
use grapevine_control::wire::deploy_status::{Disk, LiveRelease};
use grapevine_control::wire::status_message::ToServer;
use grapevine_deploy::results::{ExportResults, Requests, Subscriber, Summary};
use grapevine_net::pki::Cluster;
use parking_lot::Mutex;
use shared::format::truncated;
use shared::gossip::catalogue::Catalogue;
use shared::gossip::io::NodeEvent;
use shared::gossip::stats::Stats;
use shared::ids::{FileId, PeerId, Version};
use shared::wire::condition::Condition;
use shared::wire::event::PeerState;
use shared::wire::fleet::MachineCondition;
use shared::wire::signed::Signature;
use shared::wire::status::{
    DigestKey, Digests, FileReport, MAX_ITEMS, MAX_NAME_BYTES, MAX_TEXT_BYTES, MachineInfo, NameKey, Phase, Progress,
    Rejections, Revision, SERVER_SUFFIX,
};
use shared::wire::update::FileUpdate;
use tokio::sync::watch;

use crate::peer::conditions::{self, ConditionChange};
use crate::peer::observer::{Observer, PeerEndpoint, Restriction};
use crate::peer::status::StatusConfig;
use crate::peer::status::disks::Directories;
use crate::peer::status::file_status::{Download, FileStatus};
use crate::peer::{PeerConfig, PeerError};
use crate::transfer::events::{Cause, ContentEvent, Stalled};
use crate::transfer::zoning::Zoning;

/// Maximum number of announced servers that a peer reports to.
const MAX_SERVERS: usize = 16;
/// Maximum number of files read under the lock at once, so that the peer never waits long for it.
const READ_BATCH: usize = 1024;
/// How long a refused link to another fleet is reported. Long enough for an operator to notice it.
const OTHER_FLEET_DURATION: Duration = Duration::from_mins(10);

#[derive(Debug)]
pub(crate) struct Tracker {
    pub(super) cluster: Cluster,
    pub(super) incarnation: u64,
    pub(super) directories: Arc<Directories>,
    pub(crate) zoning: Arc<Zoning>,
    deployments: Option<ExportResults>,
    /// The part of the description that never changes.
    description: MachineInfo,
    exports: bool,
    state: Mutex<State>,
    pub(super) changed: watch::Sender<()>,
    pub(super) lifecycle: watch::Sender<Lifecycle>,
    /// The origin peers announced in the census, least recently announced first. They stay listed when their records
    /// expire, because a restarted server may not know any peer.
    pub(super) servers: watch::Sender<Vec<(PeerId, SocketAddr)>>,
    /// The servers that have accepted the peer's status on an open connection.
    pub(crate) accepted_by: Mutex<HashSet<PeerId>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Lifecycle {
    Running,
    /// Another peer has this identity and reports for it.
    Standby,
    Left,
}

#[derive(Debug, Default)]
struct State {
    /// The download filter. `None` if the peer stores no content.
    follow: Option<Follow>,
    /// Counts its changes.
    selections: u64,
    /// Its patterns and deployed names, as they are reported.
    patterns: Option<Vec<String>>,
    deployed: Vec<NameKey>,
    files: HashMap<FileId, FileStatus>,
    /// Each file under its latest change number.
    by_change: BTreeMap<u64, FileId>,
    last_change: u64,
    /// The files that are neither done nor skipped.
    unfinished: HashSet<FileId>,
    /// The versions that a readiness probe is waiting for.
    backlog: Option<HashMap<FileId, Version>>,
    /// The sender and hop count of the update that is about to be applied.
    received: Option<(PeerId, Option<u16>)>,
    neighbours: BTreeMap<PeerId, SocketAddr>,
    conditions: BTreeMap<Condition, String>,
    /// When the peer last refused another fleet, and the message about that.
    other_fleet: Option<(Instant, String)>,
    rejections: Option<Rejections>,
    deployments: Arc<Summary>,
    /// The confidential files, each with the reason if the machine may not read it.
    confidential: HashMap<FileId, Option<String>>,
}

impl Tracker {
    pub(crate) fn new(
        name: &str,
        bound: SocketAddr,
        peer: &PeerConfig,
        status: &StatusConfig,
    ) -> Result<Arc<Self>, getrandom::Error> {
        let policy = peer.transfer.as_ref().map(|transfer| &transfer.rules);
        let description = MachineInfo {
            name: truncated(name, MAX_NAME_BYTES).to_owned(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            addr: peer.advertise.unwrap_or(bound),
            // A server's local peers come and go with its configuration.
            ephemeral: status.is_ephemeral || peer.data_dir.is_none() || status.fleet.is_some(),
            stores_content: policy.is_some(),
            patterns: None,
            download_limit: policy.and_then(|policy| policy.down.limit()),
            free_bytes: None,
            neighbours: Vec::new(),
            conditions: Vec::new(),
            rejections: None,
            deployments: Vec::new(),
        };
        let mut state = State::default();
        if let Some(policy) = policy {
            state.select(policy.follow.clone());
        }
        let directories = Directories {
            data: peer.data_dir.clone(),
            export: status.exports.as_ref().and_then(|exports| exports.directories().pop()),
            deployments: status.deployments.clone(),
        };
        let tracker = Arc::new(Self {
            cluster: peer.cluster.clone(),
            incarnation: getrandom::u64()?,
            directories: Arc::new(directories),
            zoning: peer.transfer.as_ref().map_or_default(|transfer| Arc::clone(transfer.depot.zoning())),
            deployments: status.deployments.clone(),
            description,
            exports: policy.is_some() && status.exports.is_some(),
            state: Mutex::new(state),
            changed: watch::Sender::new(()),
            lifecycle: watch::Sender::new(Lifecycle::Running),
            servers: watch::Sender::default(),
            accepted_by: Mutex::default(),
        });
        // In this order, the exporter's drift condition stays set.
        for results in status.deployments.iter().chain(&status.exports) {
            results.subscribe(&tracker);
        }
        Ok(tracker)
    }

    pub(super) fn abilities(&self) -> Abilities {
        Abilities::own(self.exports)
    }

    pub(super) fn rejections(&self) -> Option<Rejections> {
        self.state.lock().rejections.clone()
    }

    /// Describes the machine. The arguments can change constantly, so senders sample them once per heartbeat.
    pub(super) fn info(&self, free_bytes: Option<u64>, rejections: Option<Rejections>) -> MachineInfo {
        let state = self.state.lock();
        let neighbours = state.neighbours.keys().take(MAX_ITEMS).copied().collect();
        let condition = |(condition, detail): (ConditionCode, &String)| MachineCondition {
            name: condition.code().to_owned(),
            detail: truncated(detail, MAX_TEXT_BYTES).to_owned(),
        };
        let conditions = state.conditions().map(condition).collect();
        let patterns = state.patterns.clone();
        let deployments = state.deployed.clone();
        MachineInfo {
            patterns,
            free_bytes,
            neighbours,
            conditions,
            rejections,
            deployments,
            ..self.description.clone()
        }
    }

    /// Counts the changes of the deployed names.
    pub(super) fn selections(&self) -> u64 {
        self.state.lock().selections
    }

    /// Returns `None` while they are unknown.
    pub(super) fn live_releases(&self) -> Option<Vec<LiveRelease>> {
        if self.deployments.is_some() { self.state.lock().deployments.live.clone() } else { Some(Vec::new()) }
    }

    pub(super) fn deployments(&self) -> Arc<Summary> {
        Arc::clone(&self.state.lock().deployments)
    }

    /// Returns the machine's part in staged rollouts, beginning with [`ToServer::Join`] if it has deployments.
    pub(super) fn trial_reports(&self) -> Vec<ToServer> {
        self.deployments.as_ref().map_or_default(ExportResults::trial_reports)
    }

    pub(super) fn deployer(&self) -> Option<Arc<dyn Requests>> {
        self.deployments.as_ref()?.deployer()
    }

    /// Retries a version, and makes sure that a report on the file follows.
    pub(super) fn retry(&self, file: &FileId, revision: Revision) {
        if !self.deployer().is_some_and(|deployer| deployer.retry(file, revision)) {
            self.state.lock().renumber(file);
            self.changed.send_replace(());
        }
    }

    /// Returns the next batch of files that changed after `cursor`, and advances it.
    pub(super) fn changes(&self, cursor: &mut u64) -> Vec<FileReport> {
        let state = self.state.lock();
        let changes = state.by_change.range(*cursor + 1..).take(READ_BATCH).inspect(|(number, _)| *cursor = **number);
        changes.filter_map(|(_, file)| Some(state.files.get(file)?.report(file))).collect()
    }

    /// Compares all files with a server's digests. Returns the buckets that differ and the files to send, and moves
    /// `cursor` past the changes that this covers.
    pub(super) fn compare(&self, theirs: &Digests, cursor: &mut u64) -> (u64, Vec<FileId>) {
        let state = self.state.lock();
        *cursor = state.last_change;
        let summary = |(file, status): (&FileId, &FileStatus)| {
            (file.clone(), status.revision, status.phase(), status.has_details())
        };
        let files: Vec<_> = state.files.iter().map(summary).collect();
        drop(state);
        let keys: Vec<_> = files.iter().map(|(file, at, phase, _)| (DigestKey::new(file, *at), *phase)).collect();
        let buckets = theirs.difference(&keys.iter().copied().collect());
        let resent =
            files.into_iter().zip(keys).filter(|((.., has_details), (key, _))| *has_details || key.is_in(buckets));
        (buckets, resent.map(|((file, ..), _)| file).collect())
    }

    pub(super) fn report(&self, file: &FileId) -> Option<FileReport> {
        Some(self.state.lock().files.get(file)?.report(file))
    }

    pub(super) fn last_change(&self) -> u64 {
        self.state.lock().last_change
    }

    /// Returns the number of files in progress, and the failed ones with their errors.
    pub(crate) fn unfinished(&self) -> (usize, Vec<(FileId, String)>) {
        let state = self.state.lock();
        state.describe(state.unfinished.iter())
    }

    /// Like [`Self::unfinished`], for the versions that were unfinished at the first call.
    pub(crate) fn backlog(&self) -> (usize, Vec<(FileId, String)>) {
        let state = &mut *self.state.lock();
        let versioned = |file: &FileId| Some((file.clone(), state.files.get(file)?.revision.version));
        state.backlog.get_or_insert_with(|| state.unfinished.iter().filter_map(versioned).collect());
        state.describe(state.backlog.iter().flat_map(HashMap::keys))
    }

    /// Removes a file from the backlog if its last step succeeded, even if a newer version has arrived meanwhile.
    pub(crate) fn finish_backlog(&self, file: &FileId, done: Version) {
        if let Some(backlog) = &mut self.state.lock().backlog
            && backlog.get(file).is_some_and(|version| *version <= done)
        {
            backlog.remove(file);
        }
    }

    pub(crate) fn conditions(&self) -> Vec<ConditionCode> {
        self.state.lock().conditions().map(|(condition, _)| condition).collect()
    }

    /// Blocking.
    pub(crate) fn deployment_disks(&self) -> Vec<Disk> {
        self.directories.deployment_disks().collect()
    }

    fn initial_status(&self, state: &State, update: &FileUpdate) -> FileStatus {
        let confidential = state.confidential.get(&update.file);
        let exclusion = confidential.and_then(Option::as_ref);
        let has_content = (update.content.is_some() || confidential.is_some()) && !update.deleted;
        let download = match &state.follow {
            Some(follow) if !follow.wants(update) => Download::Skipped,
            _ if exclusion.is_some() => Download::Skipped,
            Some(_) if has_content => Download::Queued,
            Some(_) | None => Download::Finished,
        };
        let needs_export = self.exports && (update.deleted || has_content);
        let is_deployed = state.deploys(update);
        let mut status =
            FileStatus::new(state.revision(update), download, needs_export, is_deployed && !update.deleted);
        if let Some(reason) = exclusion.filter(|_| is_deployed) {
            status.interrupted(reason, true);
        }
        status
    }

    fn applied(&self, update: &FileUpdate) {
        let mut state = self.state.lock();
        let (from, hops) = state.received.take().unzip();
        let mut status = self.initial_status(&state, update);
        // The same version can be announced again with different metadata, without a new download.
        let is_skipped = |status: &FileStatus| status.phase() == Phase::Skipped;
        let known = state.files.get(&update.file);
        if known.is_none_or(|known| known.revision != status.revision || is_skipped(known) != is_skipped(&status)) {
            status.arrived(from, hops.flatten());
            state.insert(&update.file, status);
        }
    }

    /// Modifies a file's status, unless the version has been superseded or is not wanted.
    fn modify(&self, update: &FileUpdate, change: impl FnOnce(&mut FileStatus)) {
        let mut state = self.state.lock();
        let revision = state.revision(update);
        let Some(status) = state.files.get_mut(&update.file) else { return };
        if status.revision == revision && status.phase() != Phase::Skipped {
            change(status);
            state.renumber(&update.file);
            drop(state);
            self.changed.send_replace(());
        }
    }

    /// Applies a change of condition, if any, and wakes the senders.
    fn notify(&self, condition: Option<ConditionChange>) {
        match condition {
            Some(ConditionChange::Raise(condition, detail)) => {
                drop(self.state.lock().conditions.insert(condition, detail));
            }
            Some(ConditionChange::Clear(ended)) => {
                self.state.lock().conditions.retain(|active, _| !ended.contains(active));
            }
            None => {}
        }
        self.changed.send_replace(());
    }

    fn add_server(&self, server: PeerId, announced: SocketAddr) {
        // A neighbour's address is known to work from here.
        let addr = self.state.lock().neighbours.get(&server).copied().unwrap_or(announced);
        self.servers.send_modify(|servers| {
            servers.retain(|(known, known_addr)| *known != server && *known_addr != addr);
            if servers.len() == MAX_SERVERS {
                servers.remove(0);
            }
            servers.push((server, addr));
        });
    }
}

impl State {
    fn conditions(&self) -> impl Iterator<Item = (ConditionCode, &String)> {
        let own = self.conditions.iter().map(|(condition, detail)| ((*condition).into(), detail));
        let other_fleet = self.other_fleet.iter().filter(|(at, _)| at.elapsed() < OTHER_FLEET_DURATION);
        let own = own.chain(other_fleet.map(|(_, detail)| (ConditionCode::OtherFleet, detail)));
        own.chain(self.deployments.conditions.iter().map(|(condition, detail)| (*condition, detail)))
    }

    /// Returns the former filter.
    fn select(&mut self, follow: Follow) -> Option<Follow> {
        self.patterns = follow.patterns();
        self.deployed = follow.deployed_names().iter().map(QualifiedName::key).collect();
        self.follow.replace(follow)
    }

    fn deploys(&self, update: &FileUpdate) -> bool {
        self.follow.as_ref().is_some_and(|follow| follow.deploys(update))
    }

    /// The reports about a confidential version omit its hash, which not every server and machine may see.
    fn revision(&self, update: &FileUpdate) -> Revision {
        Revision::new(update.version, update.content.filter(|_| !self.confidential.contains_key(&update.file)))
    }

    fn describe<'a>(&self, files: impl Iterator<Item = &'a FileId>) -> (usize, Vec<(FileId, String)>) {
        let (failed, in_progress): (Vec<_>, Vec<_>) = files
            .filter_map(|file| self.files.get_key_value(file))
            .partition(|(_, status)| status.phase().is_failure());
        let failed =
            failed.into_iter().map(|(file, status)| (file.clone(), status.report(file).error.unwrap_or_default()));
        (in_progress.len(), failed.collect())
    }

    fn insert(&mut self, file: &FileId, status: FileStatus) {
        if let Some(previous) = self.files.insert(file.clone(), status) {
            self.by_change.remove(&previous.changed);
        }
        self.renumber(file);
    }

    fn renumber(&mut self, file: &FileId) {
        let Some(status) = self.files.get_mut(file) else { return };
        if !matches!(status.phase(), Phase::Done | Phase::Skipped) {
            self.unfinished.insert(file.clone());
        } else if !self.unfinished.is_empty() {
            self.unfinished.remove(file);
            if let Some(backlog) = &mut self.backlog {
                backlog.remove(file);
            }
        }
        self.last_change += 1;
        self.by_change.remove(&std::mem::replace(&mut status.changed, self.last_change));
        self.by_change.insert(self.last_change, file.clone());
    }
}

impl Subscriber for Tracker {
    fn exported(&self, update: &FileUpdate, result: Result<(), &str>) {
        self.modify(update, |status| status.exported(result));
        if result.is_ok() && !self.state.lock().deploys(update) {
            self.finish_backlog(&update.file, update.version);
        }
    }

    fn deployed(&self, update: &FileUpdate, result: Result<(), &str>) {
        self.modify(update, |status| status.deployed(result));
        if result.is_ok() {
            self.finish_backlog(&update.file, update.version);
        }
    }

    fn retrying(&self, update: &FileUpdate, is_repair: bool) {
        // An intact release stays done, so that other servers and readiness probes see no change.
        let has_failed = self.state.lock().files.get(&update.file).is_some_and(FileStatus::has_failed_deployment);
        if has_failed || is_repair {
            self.modify(update, FileStatus::restart_deployment);
        }
    }

    fn trials_changed(&self) {
        self.notify(None);
    }

    fn set_summary(&self, summary: Arc<Summary>) {
        self.state.lock().deployments = summary;
        self.notify(None);
    }

    fn set_drift(&self, detail: Option<String>) {
        self.notify(Some(match detail {
            Some(detail) => ConditionChange::Raise(Condition::ExportDrift, detail),
            None => ConditionChange::Clear(&[Condition::ExportDrift]),
        }));
    }
}

impl Observer for Tracker {
    fn started(&self, _at: PeerEndpoint, catalogue: &Catalogue) {
        let mut state = self.state.lock();
        for update in catalogue.iter() {
            let status = self.initial_status(&state, update);
            state.insert(&update.file, status);
        }
    }

    fn confidential(&self, update: &Arc<FileUpdate>, restriction: Option<&Restriction>) {
        let mut state = self.state.lock();
        let Some(Restriction { exclusion, .. }) = restriction else {
            return drop(state.confidential.remove(&update.file));
        };
        let before = state.confidential.insert(update.file.clone(), exclusion.clone());
        let is_reported = state.files.get(&update.file).is_some_and(|status| status.revision.version == update.version);
        if is_reported && before.as_ref() != Some(exclusion) {
            let status = self.initial_status(&state, update);
            state.insert(&update.file, status);
            drop(state);
            self.notify(None);
        }
    }

    fn selected(&self, follow: &Follow, entries: &[(Arc<FileUpdate>, Option<Signature>)]) {
        let mut state = self.state.lock();
        let before = state.select(follow.clone()).unwrap_or_default();
        state.selections += 1;
        let is_changed =
            |it: &FileUpdate| before.wants(it) != follow.wants(it) || before.deploys(it) != follow.deploys(it);
        for (update, _) in entries.iter().filter(|(update, _)| is_changed(update)) {
            let mut status = self.initial_status(&state, update);
            let is_excluded = state.confidential.get(&update.file).is_some_and(Option::is_some);
            let is_kept = before.wants(update) && follow.wants(update) && !is_excluded;
            if is_kept && let Some(known) = state.files.get_mut(&update.file) {
                known.set_needs_deployment(follow.deploys(update) && !update.deleted);
                state.renumber(&update.file);
            } else {
                // The exporter has its own filter, which has not changed and does not select the file.
                status.exported(Ok(()));
                state.insert(&update.file, status);
            }
            // A new machine is ready only with the applications that its fleet configuration adds.
            let is_unfinished = state.unfinished.contains(&update.file);
            if let Some(backlog) = state.backlog.as_mut().filter(|backlog| is_unfinished && !backlog.is_empty()) {
                backlog.insert(update.file.clone(), update.version);
            }
        }
        drop(state);
        self.notify(None);
    }

    fn observe(&self, at: PeerEndpoint, event: &NodeEvent) {
        let condition = conditions::change(at, event);
        match event {
            NodeEvent::Received { from, hops, fresh: true, .. } => {
                return self.state.lock().received = Some((*from, *hops));
            }
            NodeEvent::Recorded { record } if record.version.ends_with(SERVER_SUFFIX) && !record.left => {
                return self.add_server(record.peer, record.addr);
            }
            NodeEvent::Unverified { sender, reason, .. } => {
                // Do not wake the senders: a flood of updates must not become a flood of reports.
                let mut state = self.state.lock();
                return state.rejections =
                    Some(Rejections::after(state.rejections.as_ref(), *sender, reason.to_string()));
            }
            NodeEvent::Applied { update, .. } => self.applied(update),
            NodeEvent::NeighbourUp { peer, addr, .. } => drop(self.state.lock().neighbours.insert(*peer, *addr)),
            NodeEvent::NeighbourDown { peer, .. } => drop(self.state.lock().neighbours.remove(peer)),
            NodeEvent::Twin { stays_out: true, .. } => drop(self.lifecycle.send_replace(Lifecycle::Standby)),
            NodeEvent::NoTwin => drop(self.lifecycle.send_replace(Lifecycle::Running)),
            _ if condition.is_none() => return,
            _ => {}
        }
        self.notify(condition);
    }

    fn refused_fleet(&self, addr: SocketAddr) {
        let detail = format!(
            "refused the peer at {addr}, which belongs to another fleet; an address has probably passed from one fleet to the \
             other"
        );
        self.state.lock().other_fleet = Some((Instant::now(), detail));
        self.notify(None);
    }

    fn stopped(&self, _at: PeerEndpoint, state: PeerState, _stats: &Stats) {
        if state == PeerState::Left {
            self.lifecycle.send_replace(Lifecycle::Left);
            self.changed.send_replace(());
        }
    }

    fn state_was_damaged(&self, quarantined: &Path, _cause: &PeerError) {
        self.state
            .lock()
            .conditions
            .insert(Condition::DamagedPeerState, conditions::damaged_state_message(quarantined));
    }

    fn stalled(&self, _at: PeerEndpoint, update: &Arc<FileUpdate>, Stalled { cause, reason }: &Stalled) {
        self.modify(update, |status| status.interrupted(reason, *cause == Cause::Disk));
    }

    fn content(&self, _at: PeerEndpoint, event: &ContentEvent) {
        match event {
            ContentEvent::Came { update, held_bytes, bytes_per_second, from } => {
                let sources = from.iter().take(MAX_ITEMS).copied().collect();
                let progress = Progress { held_bytes: *held_bytes, bytes_per_second: *bytes_per_second, sources };
                self.modify(update, |status| status.progressed(progress));
            }
            ContentEvent::Held { update, .. } => self.modify(update, |status| status.downloaded(false)),
            ContentEvent::Stored(updates, _) | ContentEvent::Kept(updates, _) => {
                for update in updates {
                    self.modify(update, |status| status.downloaded(true));
                }
            }
            ContentEvent::Unreachable(detail) => self.notify(Some(conditions::unreachable(detail.clone()))),
            ContentEvent::Failed { update, reason } => self.modify(update, |status| status.interrupted(reason, true)),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use shared::gossip::close_reason::Refusal;
    use shared::ids::Version;

    use super::*;

    #[test]
    fn rejections_are_counted_without_triggering_reports() {
        let addr = "127.0.0.1:1".parse().unwrap();
        let at = PeerEndpoint { peer: PeerId([1; 32]), addr, bound: addr };
        let tracker = Tracker::new("web", addr, &PeerConfig::default(), &StatusConfig::default()).unwrap();
        let (changed, sender) = (tracker.changed.subscribe(), Some((PeerId([2; 32]), addr)));
        for (sender, reason) in [(None, Refusal::Unsigned), (sender, Refusal::BadSignature)] {
            tracker.observe(
                at,
                &NodeEvent::Unverified { sender, file: "f".parse().unwrap(), version: Version(1), reason },
            );
        }
        assert_eq!(
            tracker.rejections(),
            Some(Rejections { count: 2, sender, reason: Refusal::BadSignature.to_string() })
        );
        assert!(!changed.has_changed().unwrap());
    }
}

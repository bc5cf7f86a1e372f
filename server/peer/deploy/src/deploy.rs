//! Deploys named files and directories atomically: unpack a release, check it, swap a symlink and reload.
//!
//! A `service` has one or more artifacts, and each of those is a `deployment` on this machine. These parts run them:
//!
//! 1. `definitions` reads the services from the local configuration and the fleet configuration. Paths, owners and commands
//!    come from nowhere else.
//! 2. `grouping` puts the services that share a turn in one group, and `lifecycle` starts a `sequence` for each group.
//! 3. The [`Deployer`] observes one peer. `candidates` selects the version that each name should have, and keeps the servers'
//!    orders.
//! 4. The `sequence` decides and takes a group's steps. Its first page lists them.
//! 5. `worker` performs them, with `releases` on the disk, `systemd` and `url_check`. `group_states` stores a group's phase.
//! 6. `status` combines the reports for the servers.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use grapevine_base::blocking::spawn_blocking;
use grapevine_base::clock;
use grapevine_base::error_chain::explain;
use grapevine_base::names::QualifiedName;
use grapevine_base::shutdown::Tasks;
use grapevine_base::transfer_policy::Follow;
use grapevine_blob::directory;
use grapevine_control::wire::condition_code::ConditionCode;
use grapevine_control::wire::deploy_report::Health;
use grapevine_control::wire::slot::ServiceReport;
use grapevine_control::wire::status_message::{ToMachine, ToServer};
use grapevine_control::wire::turn::Need;
use parking_lot::Mutex;
use shared::gossip::runtime::millis;
use shared::gossip::trust::Trust;
use shared::ids::{FileId, PeerId};
use shared::wire::deployment::DeploymentState;
use shared::wire::signed::{Signature, SignedUpdate};
use shared::wire::status::Revision;
use shared::wire::update::FileUpdate;
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;

use crate::deploy::candidates::Candidates;
use crate::deploy::definitions::{Reader, Sources};
use crate::deploy::deployment::Deployment;
use crate::deploy::destination::Destination;
use crate::deploy::error::DeployError;
use crate::deploy::group_states::GroupStates;
use crate::deploy::room::Room;
use crate::deploy::sequence::host::{Outcome, Report, RoomRequest};
use crate::deploy::service::Service;
use crate::deploy::status::{Statuses, Warning};
use crate::results::{ExportResults, Requests};

mod candidates;
pub mod conflicts;
pub mod definitions;
pub mod deployment;
pub mod destination;
mod early_copies;
pub mod effects;
mod error;
mod file_times;
pub mod group_states;
pub mod grouping;
mod incumbent;
mod known;
mod lack;
mod lifecycle;
mod occupants;
pub mod ordering;
mod prune;
pub mod record;
mod releases;
mod repair;
mod room;
mod seeds;
pub mod sequence;
pub mod service;
pub mod service_reports;
pub mod shared_paths;
mod shared_review;
mod spare;
mod status;
mod symlinks;
mod systemd;
mod unpack;
mod url_check;
mod worker;
mod written;

/// Number of deployments that may use the disk at once, each on a thread.
const MAX_DISK_THREADS: usize = 8;

/// Settings of all deployments.
#[derive(Debug, Clone, Default)]
pub struct Options {
    pub keep_free_bytes: Option<u64>,
    /// Whether the peer exits once it is up to date. It then retries a version whose reload failed in an earlier run,
    /// and takes no part in staged rollouts.
    pub is_one_run: bool,
    /// The download filter of a peer without deployments.
    pub filter: Follow,
    /// Whether that filter also applies beside deployments, because the peer has another use for files.
    pub keeps_filter: bool,
    pub reader: Option<Arc<dyn Reader>>,
}

impl Options {
    fn selection(&self, names: Arc<[QualifiedName]>) -> Follow {
        if names.is_empty() {
            return self.filter.clone();
        }
        let rest = if self.keeps_filter { self.filter.clone() } else { Follow::Nothing };
        Follow::Deploying { names, rest: Box::new(rest) }
    }
}

/// An observer that deploys one peer's files.
#[derive(Debug)]
pub struct Deployer {
    options: Options,
    /// Locked before `candidates`, and for as long as the definitions are being read.
    sources: tokio::sync::Mutex<Sources>,
    /// Locked before `statuses`.
    candidates: Mutex<Candidates>,
    statuses: Mutex<Statuses>,
    /// Whether the catalogue is complete enough to tell that a name does not exist.
    has_caught_up: AtomicBool,
    disk_threads: Semaphore,
    room: Arc<Room>,
    started: Instant,
    last_claim: AtomicU64,
    /// Announces every change of `statuses`.
    changed: watch::Sender<()>,
    /// The deployments to remember for the next run.
    known: watch::Sender<Vec<Deployment>>,
    group_states: Arc<GroupStates>,
    results: ExportResults,
    tasks: Tasks,
}

impl Deployer {
    /// Starts the deployments, which run until `tasks` is cancelled. The caller registers the result as an observer.
    pub fn spawn(local: Vec<Arc<Service>>, data_dir: &Path, options: Options, tasks: &Tasks) -> Arc<Self> {
        // Single runs on one data directory have nothing to do with each other.
        let known = if options.is_one_run { Vec::new() } else { known::load(data_dir) };
        let (sources, definitions) = Sources::read_at_start(local, options.reader.as_deref(), &known);
        let deployer = Arc::new(Self {
            room: Room::new(options.keep_free_bytes),
            options,
            sources: sources.into(),
            candidates: Mutex::default(),
            statuses: Mutex::default(),
            has_caught_up: AtomicBool::new(false),
            disk_threads: Semaphore::new(MAX_DISK_THREADS),
            started: Instant::now(),
            last_claim: AtomicU64::new(clock::now_ms()),
            changed: watch::Sender::new(()),
            known: watch::Sender::new(known.clone()),
            group_states: Arc::new(GroupStates::load(data_dir)),
            results: ExportResults::default(),
            tasks: tasks.clone(),
        });
        deployer.statuses.lock().services.overtake(clock::now_ms());
        deployer.results.set_deployer(&deployer);
        if !deployer.options.is_one_run {
            let keep = known::keep(data_dir.to_owned(), deployer.known.subscribe());
            tasks.spawn(tasks.token().clone().run_until_cancelled_owned(keep));
        }
        deployer.start_first(definitions, &known);
        tasks.spawn(tasks.token().clone().run_until_cancelled_owned(symlinks::watch(Arc::clone(&deployer))));
        deployer
    }

    /// Returns the peer's download filter, which includes the deployed names.
    pub fn selection(&self) -> Follow {
        self.options.selection(self.candidates.lock().deployed_names())
    }

    /// Returns the handle through which the peer learns whether each deployment succeeded.
    pub fn results(&self) -> ExportResults {
        self.results.clone()
    }

    /// Returns the deployed names that no file has.
    pub fn unknown_names(&self) -> Vec<QualifiedName> {
        self.candidates.lock().unknown_names().collect()
    }

    /// Returns whether `file` is not deployed because another file has its name.
    pub fn is_shadowed(&self, file: &FileId) -> bool {
        let candidates = self.candidates.lock();
        let Some(index) = candidates.deployments_of(file).next() else { return false };
        let mut losers = candidates.shadowed(index).map(|(update, _)| update).chain(candidates.rivals(index));
        losers.any(|update| update.file == *file)
    }

    /// Returns whether `file` has a deployed name, and all its deployments have a working release.
    pub fn is_serving(&self, file: &FileId) -> bool {
        let deployments: Vec<_> = self.candidates.lock().deployments_of(file).collect();
        let statuses = self.statuses.lock();
        !deployments.is_empty() && deployments.into_iter().all(|index| statuses.is_serving(index))
    }

    /// Returns the files whose latest version waits for a turn, another name or the end of a hold, while another is serving.
    pub fn deferred(&self) -> Vec<FileId> {
        let is_deferred = |it: &Report| it.hold.is_held || it.claim.need == Need::Wanted || it.awaited.is_some();
        let candidates = self.candidates.lock();
        let statuses = self.statuses.lock();
        let waiting =
            statuses.slots.iter().filter(|(_, it)| it.is_serving() && it.report.as_ref().is_some_and(is_deferred));
        waiting.filter_map(|(index, _)| Some(candidates.wanted(*index).latest?.file.clone())).collect()
    }

    /// Returns the health of each deployment that runs a release.
    pub fn health(&self) -> Vec<(QualifiedName, Health)> {
        let statuses = self.statuses.lock();
        let reports = statuses.slots.values().filter_map(|slot| Some((slot.deployment.name(), slot.report.as_ref()?)));
        reports.filter(|(_, it)| it.runs.is_some()).map(|(name, it)| (name.clone(), it.health.clone())).collect()
    }

    /// Starts to report the deployed names that no file has.
    pub fn set_caught_up(&self) {
        self.has_caught_up.store(true, Ordering::Relaxed);
        self.change(|_| true);
    }

    /// Applies a change, which returns whether it concerns a deployed name.
    fn change(&self, change: impl FnOnce(&mut Candidates) -> bool) {
        let mut candidates = self.candidates.lock();
        if !change(&mut candidates) {
            return;
        }
        self.review(&mut candidates, &mut self.statuses.lock());
    }

    /// Derives all that depends on both the catalogue and the deployments.
    fn review(&self, candidates: &mut Candidates, statuses: &mut Statuses) {
        if !self.options.is_one_run {
            self.results.set_candidates(candidates.offered());
        }
        if self.has_caught_up.load(Ordering::Relaxed) && statuses.set_unknown(candidates.missing_names().collect()) {
            self.results.set_summary(statuses.summary());
            statuses.unpublished().for_each(|index| candidates.wake(index));
        }
        self.review_dependencies(candidates, statuses);
    }

    fn publish(&self, statuses: &Statuses) {
        self.results.set_summary(statuses.summary());
        if !self.options.is_one_run {
            let join = (!statuses.slots.is_empty()).then(|| ToServer::Join { canary_for: statuses.canary_for() });
            self.results.set_trials(join.into_iter().chain(statuses.trials().map(ToServer::Trial)).collect());
        }
    }

    /// Passes on the reports of a group and of its deployments `indices`.
    ///
    /// The records come before the results, so that a server never sees a result without its record. The group's slot is among
    /// them, so a server also knows of a trial's slot before it sees the trial end.
    fn report(&self, indices: &[usize], group: Option<ServiceReport>, reports: Vec<Report>) {
        let mut candidates = self.candidates.lock();
        let mut statuses = self.statuses.lock();
        let mut has_news = group.is_some_and(|group| statuses.services.set(indices.to_vec(), group));
        if has_news {
            statuses.review_services();
        }

        let mut has_new_trial = false;
        let mut outcomes = Vec::new();
        for (&index, report) in indices.iter().zip(reports) {
            let before = statuses.get(index);
            if before == Some(&report) {
                continue;
            }
            has_news = true;
            has_new_trial |=
                before.is_none_or(|it| (&it.trial, it.is_bystander) != (&report.trial, report.is_bystander));

            // After another push, another attempt follows at once.
            let is_news = |it: &&Outcome| {
                before.and_then(|before| before.outcome.as_ref()) != Some(it)
                    && it.pushes >= candidates.wanted(index).pushes
            };
            outcomes.extend(report.outcome.as_ref().filter(is_news).map(|it| (index, it.clone())));
            statuses.set(index, report);
        }
        if !has_news {
            return;
        }

        if has_new_trial {
            self.publish(&statuses);
        } else {
            self.results.set_summary(statuses.summary());
        }
        self.review_dependencies(&candidates, &mut statuses);
        for (index, Outcome { update, result, .. }) in outcomes {
            let is_withdrawn = result.is_none();
            match candidates.finish(index, &update, result) {
                None if is_withdrawn => self.results.publish_retry(&update, true),
                combined => self.publish_result(combined),
            }
        }
    }

    fn publish_result(&self, outcome: Option<candidates::Outcome>) {
        if let Some((update, result)) = outcome {
            self.results.publish_deployment(&update, result.as_ref().map_err(String::as_str).copied());
        }
    }

    /// Notes the blobs of a deployment that have been set aside. It is not done until they are back.
    fn review_blobs(&self, index: usize) {
        // Under the lock, so that the report of the next download comes later.
        self.change(|candidates| {
            let version = candidates.wanted(index).version;
            let has_lost = candidates.review_blobs(index, |dir, content| !directory::path(dir, content).exists());
            if let Some(lost) = version
                && has_lost
                && candidates.wanted(index).version.is_none()
            {
                self.results.publish_retry(&lost.update, true);
            }
            has_lost
        });
    }

    fn report_problem(&self, index: usize, code: ConditionCode, problem: Option<String>) {
        let mut statuses = self.statuses.lock();
        if statuses.set_problem(index, code, problem) {
            self.results.set_summary(statuses.summary());
        }
    }

    fn report_warning(&self, deployment: &Deployment, subject: Warning, text: Option<String>) {
        let mut statuses = self.statuses.lock();
        if statuses.set_warning(deployment, subject, text) {
            self.results.set_summary(statuses.summary());
        }
    }

    /// A duplicate fails instead of being skipped, because the older file may be a deletion that has not arrived yet.
    fn report_duplicates(&self, index: usize, name: &QualifiedName) {
        let candidates = self.candidates.lock();
        for (update, older) in candidates.shadowed(index) {
            let reason = format!("not deployed: the older file {older} has the same name; delete one of them");
            self.results.publish_deployment(update, Err(&reason));
        }

        let mut conflict = None;
        for update in candidates.rivals(index) {
            let reason = conflict.insert(format!(
                "two servers publish {name}, and this machine stays with the one whose file it runs; give each fleet its own \
                 cluster"
            ));
            self.results.publish_deployment(update, Err(&format!("not deployed: {reason}")));
        }
        self.report_problem(index, ConditionCode::NameConflict, conflict);
    }

    /// Notes the file that a deployment runs, or is about to run as its first.
    fn note_releases(&self, index: usize, releases: &DeploymentState) {
        if let Some(release) = releases.live.as_ref().or(releases.pending.as_ref()) {
            self.change(|candidates| candidates.set_incumbent(index, &release.file));
        }
    }

    /// Returns the time on the clock of grants.
    fn now_ms(&self) -> u64 {
        millis(self.started.elapsed())
    }

    /// Records the directory that has a candidate's content, or why it cannot be downloaded.
    pub fn merge_candidate(&self, candidate: &FileUpdate, blob_dir: Result<Arc<Path>, String>) {
        self.candidates.lock().downloaded(candidate, blob_dir);
    }

    /// Deletes the spares, and makes the deployments of `update` delete their previous release if `bytes` fit only without
    /// it.
    pub fn request_room(&self, update: &FileUpdate, bytes: u64, full_device: Option<u64>) {
        self.room.request(&self.tasks);
        self.candidates
            .lock()
            .request_room(update, RoomRequest { content: update.content, bytes, full_device, at_ms: self.now_ms() });
    }

    /// Returns where `update`, which is a version or a candidate, is deployed.
    pub fn destination(&self, update: &FileUpdate) -> Option<Destination> {
        let candidates = self.candidates.lock();
        let deployments = candidates.deployments_named(update);
        let reserve_bytes = candidates.largest_bytes().max(update.size_bytes);
        let statuses = self.statuses.lock();
        let named = deployments.iter().filter_map(|index| statuses.slots.get(index)).map(|slot| &slot.deployment);
        named
            .filter(|it| it.removal().is_none())
            .min_by_key(|it| !it.artifact.has_hard_links)
            .map(|it| Destination::of(&it.artifact, reserve_bytes, Arc::clone(&self.room.early_copies)))
    }

    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, DeployError> + Send + 'static,
    ) -> Result<T, String> {
        let _permit = self.disk_threads.acquire().await;
        spawn_blocking(work).await.map_err(|error| explain(&error))?.map_err(|error| explain(&error))
    }

    /// Records a catalogue entry.
    pub fn merge(&self, update: &Arc<FileUpdate>) {
        self.change(|candidates| candidates.apply(update));
    }

    /// Records the catalogue's entries for the names that were added to the selection, each with its signature.
    pub fn merge_selected(&self, names: &[QualifiedName], entries: &[(Arc<FileUpdate>, Option<Signature>)]) {
        self.change(|candidates| candidates.list(names, entries));
    }

    /// Records that `blob_dir` has the content of `update`.
    pub fn merge_stored(&self, update: &Arc<FileUpdate>, blob_dir: &Arc<Path>) {
        self.change(|candidates| candidates.stored(update, blob_dir));
    }

    /// Records that the download of `update` has failed, or waits for disk space.
    pub fn merge_stalled(&self, update: &FileUpdate) {
        self.change(|candidates| candidates.stalled(update));
    }

    /// Records whether the machine may read a confidential file, or with `None`, that the file is not confidential.
    pub fn set_confidential(&self, file: &FileId, is_reader: Option<bool>) {
        self.change(|candidates| candidates.set_confidential(file, is_reader));
    }

    pub fn merge_signed(&self, signed: &SignedUpdate) {
        self.change(|candidates| candidates.signed(signed));
    }

    pub fn set_trust(&self, trust: Trust) {
        self.change(|candidates| candidates.set_trust(trust));
    }
}

impl Requests for Deployer {
    fn retry(&self, file: &FileId, revision: Revision) -> bool {
        let mut candidates = self.candidates.lock();
        // Under the lock, so that the result cannot come first.
        candidates.retry(file, revision).inspect(|update| self.results.publish_retry(update, false)).is_some()
    }

    fn obey(&self, server: PeerId, request: ToMachine) {
        if self.candidates.lock().is_from_rival(server, &request) {
            return;
        }

        let now_ms = self.now_ms();
        match request {
            ToMachine::Offer(offer) => {
                self.change(|candidates| candidates.receive_offer(*offer, true, Vec::new(), now_ms));
            }
            ToMachine::Admission(offer) => {
                self.change(|candidates| candidates.receive_offer(*offer, false, Vec::new(), now_ms));
            }
            ToMachine::SetOffer { offer, has_slot, set } => {
                self.change(|it| it.receive_offer(*offer, has_slot, set, now_ms));
            }
            ToMachine::Ties(name, version, ties) => {
                self.candidates.lock().tell(&[name], |it| it.receive_ties(version, ties.clone()));
            }
            ToMachine::Grant(grant) => {
                self.candidates.lock().tell(&grant.names, |orders| orders.receive_grant(grant.clone()));
                let mut statuses = self.statuses.lock();
                if statuses.services.overtake(grant.serial) {
                    self.results.set_summary(statuses.summary());
                }
            }
            ToMachine::Settled(name, change) => self.candidates.lock().tell(&[name], |it| it.receive_settled(change)),
            ToMachine::End(end) => {
                let reporter = self.statuses.lock().reporter(&end.file);
                self.change(|candidates| candidates.receive_end(&end, reporter));
            }
            ToMachine::Turn(order) => self.candidates.lock().tell(&[order.name], |it| it.receive(order, now_ms)),
            ToMachine::Hold(mark) => self.candidates.lock().tell_all(|it| it.hold = it.hold.max(mark)),
            ToMachine::Drain(mark) => self.candidates.lock().tell_all(|it| it.drain = it.drain.max(mark)),
            ToMachine::Restart(service, counter) => {
                self.candidates.lock().tell_all(|it| it.receive_restart(service, counter));
            }
            ToMachine::Urgent(urgent) => self.candidates.lock().tell_all(|it| it.receive_urgent(urgent, now_ms)),
            ToMachine::Policy(name, record) => self.candidates.lock().receive_policy(name, record),
            ToMachine::Unsettled(name, is_unsettled) => self.change(|it| it.receive_unsettled(name, is_unsettled)),
            _ => {}
        }
    }
}

//! Runs a group's sequence on this machine's disk, clock and processes.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::{FutureExt as _, TryFutureExt as _};
use grapevine_base::blocking::spawn_blocking;
use grapevine_base::error_chain::explain;
use grapevine_base::free_space::device;
use grapevine_control::wire::condition_code::ConditionCode;
use grapevine_control::wire::deploy_state::{GroupRecord, State};
use grapevine_control::wire::slot::ServiceReport;
use grapevine_tree::unpack::inventory::Drift;
use grapevine_tree::unpack::links::Sharer;
use parking_lot::Mutex;
use shared::gossip::runtime::millis;
use shared::rng::Rng;
use shared::wire::deployment::Release;
use tokio::time::{sleep, timeout};

use crate::deploy::deployment::Deployment;
use crate::deploy::error::{DeployError, command_message};
use crate::deploy::releases::{Releases, checked_path, linked_release, shared_path};
use crate::deploy::room::{Need, Room, Space};
use crate::deploy::sequence::host::{Fault, Goal, GroupHost, Host, Link, Repair, Report, RoomRequest, Task, Wanted};
use crate::deploy::sequence::{Member, Sequence};
use crate::deploy::service::{Artifact, HealthCheck, Program};
use crate::deploy::shared_paths::relocation::inherit;
use crate::deploy::status::Warning;
use crate::deploy::systemd::watch::Watch;
use crate::deploy::systemd::{self, Supervisor};
use crate::deploy::unpack::{Terms, Unpacked};
use crate::deploy::url_check::UrlCheck;
use crate::deploy::{Deployer, seeds, symlinks, url_check};
use crate::hook::{Hook, HookArgs, Step, orphan};

/// Time for a running change to finish when the peer shuts down.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(5);
/// Bounds a command whose `timeout` the supervisor enforces.
const LONGEST_STOP: Duration = Duration::from_hours(24);

#[derive(Debug)]
struct GroupWorker {
    deployer: Arc<Deployer>,
    indices: Vec<usize>,
    watch: Arc<Watch>,
}

#[derive(Debug)]
struct Worker {
    deployer: Arc<Deployer>,
    index: usize,
    deployment: Deployment,
    /// Shared by the whole group.
    watch: Arc<Watch>,
    health_check: OnceLock<Result<UrlCheck, String>>,
    ready_check: OnceLock<Result<UrlCheck, String>>,
    /// Opened on first use, and then kept for its lock.
    releases: Mutex<Option<Arc<Releases>>>,
    /// The latest warning about files that the service has written in earlier releases.
    written: Mutex<Option<String>>,
    /// The latest replaced release in which it has been seen to have written none.
    unwritten: Mutex<Option<PathBuf>>,
}

/// Runs the deployments of one group. Each has the index of its slot, and its last report in an earlier sequence.
pub(super) async fn run(deployer: Arc<Deployer>, slots: Vec<(usize, Deployment, Option<Report>)>) {
    let shutdown = deployer.tasks.token().clone();
    let indices: Vec<_> = slots.iter().map(|(index, ..)| *index).collect();
    if let Some(reason) = slots.iter().find_map(|(_, deployment, _)| deployment.service.lacks()) {
        if shutdown.run_until_cancelled(deployer.await_lack(&indices, reason)).await.is_some() {
            deployer.end(&indices, &[]);
        }
        return;
    }
    let watch = Arc::default();
    let member = |(index, deployment, former): (usize, Deployment, Option<Report>)| {
        let worker = Worker {
            deployer: Arc::clone(&deployer),
            index,
            deployment: deployment.clone(),
            watch: Arc::clone(&watch),
            health_check: OnceLock::new(),
            ready_check: OnceLock::new(),
            releases: Mutex::default(),
            written: Mutex::default(),
            unwritten: Mutex::default(),
        };
        Member::new(worker, deployment, former)
    };
    let rng = Rng::from_seed(getrandom::u64().unwrap_or_default());
    let group = GroupWorker { deployer: Arc::clone(&deployer), indices: indices.clone(), watch: Arc::clone(&watch) };
    let sequence = Sequence::new(group, slots.into_iter().map(member).collect(), deployer.options.is_one_run, rng);
    let stop = async {
        shutdown.cancelled().await;
        for index in &indices {
            deployer.candidates.lock().wake(*index);
        }
        sleep(SHUTDOWN_GRACE).await;
    };
    let ended = tokio::select! {
        ended = sequence.run() => ended,
        () = stop => return,
    };
    if !shutdown.is_cancelled() {
        deployer.end(&indices, &ended);
    }
}

impl Worker {
    fn releases(&self) -> Result<Arc<Releases>, String> {
        self.releases.lock().clone().ok_or_else(|| "the directory of releases is not open".to_owned())
    }

    async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Releases, &Artifact) -> Result<T, DeployError> + Send + 'static,
    ) -> Result<T, String> {
        let releases = self.releases()?;
        let artifact = Arc::clone(&self.deployment.artifact);
        self.deployer.blocking(move || work(&releases, &artifact)).await
    }

    /// Like [`Self::on_disk`], for work that reads blobs. One that it has set aside is no longer wanted until it is back.
    async fn on_blobs<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Releases, &Artifact, &Room) -> Result<T, DeployError> + Send + 'static,
    ) -> Result<T, String> {
        let deployer = Arc::clone(&self.deployer);
        let index = self.index;
        self.on_disk(move |releases, artifact| {
            let result = work(releases, artifact, &deployer.room);
            deployer.review_blobs(index);
            result
        })
        .await
    }

    /// Deletes the unused releases, and leaves the spare to a task of its own.
    async fn tidy(&self) -> Result<(), String> {
        let goal = self.wanted().version;
        let room = Arc::clone(&self.deployer.room);
        let Some(filling) = self.on_disk(move |releases, artifact| releases.tidy(goal, artifact, &room)).await? else {
            return Ok(());
        };
        let releases = self.releases()?;
        let artifact = Arc::clone(&self.deployment.artifact);
        let shutdown = self.deployer.tasks.token().clone();
        let fill = move || releases.fill_spare(&filling, &artifact, || shutdown.is_cancelled());
        self.deployer.tasks.spawn(spawn_blocking(fill).map(drop));
        Ok(())
    }

    /// Warns of the files that the service has left behind in earlier releases.
    async fn review_written(&self) -> Result<(), String> {
        let unwritten = self.unwritten.lock().clone();
        let describe = move |releases: &Releases, _: &Artifact| {
            let replaced = releases.load()?.releases.previous.map(|release| releases.dir(&release));
            Ok((releases.describe_written(replaced.as_deref().filter(|_| replaced != unwritten)), replaced))
        };

        let (warning, replaced) = self.on_disk(describe).await?;
        *self.unwritten.lock() = replaced.filter(|_| warning.is_none());
        if std::mem::replace(&mut *self.written.lock(), warning.clone()) != warning {
            self.deployer.report_warning(&self.deployment, Warning::Written, warning);
        }
        Ok(())
    }

    /// Performs a task that may change the conditions of the deployment.
    async fn perform_and_review(&self, task: Task<Arc<Unpacked>>) -> Result<(), String> {
        let review = move |releases: &Releases, artifact: &Artifact| {
            perform(task, releases, artifact)?;
            let shared = (!artifact.shared.is_empty()).then(|| releases.shared_problem(artifact));
            Ok((shared.flatten(), releases.link_problem(artifact)))
        };
        let (shared, linked) = self.on_disk(review).await?;
        self.deployer.report_problem(self.index, ConditionCode::SharedPath, shared);
        self.deployer.report_problem(self.index, ConditionCode::Linked, linked);
        Ok(())
    }

    /// Lets each running invocation of a unit keep the release that it has started with. If systemd fails, no record changes.
    async fn note_invocations(&self) {
        if let Ok(running) = systemd::invocations(&self.deployment.service).await {
            drop(self.on_disk(move |releases, _| releases.note_invocations(running)).await);
        }
    }

    async fn run_as_defined(
        &self,
        step: Step,
        release: &Release,
        limit: Duration,
        cancel: impl Future<Output = ()> + Send,
    ) -> Result<(), Fault> {
        let Deployment { service, artifact } = &self.deployment;
        let fault = |url_check::Failure { message, is_refused }| Fault { is_refused, ..Fault::new(step, &message) };
        let built_in = if self.deployment.service.is_configuration() {
            let content = self.releases().map_err(|message| fault(message.into()))?.content_path(release);
            Some(self.deployer.run_built_in(self.index, step, content).err_into().boxed())
        } else if let Some(HealthCheck::Url(url, options)) = service.probe(step) {
            let check = if step == Step::Ready { &self.ready_check } else { &self.health_check };
            let check = check.get_or_init(|| UrlCheck::new(url, options));
            Some(check.as_ref().map_err(|it| fault(it.clone().into()))?.run(service.timeout()).boxed())
        } else {
            None
        };
        if let Some(built_in) = built_in {
            return tokio::select! {
                biased;
                result = built_in => result.map_err(fault),
                () = cancel => Err(fault("cancelled".to_owned().into())),
            };
        }
        let Some(Program { path, args }) = self.deployment.program(step) else { return Ok(()) };
        let releases = self.releases().map_err(|message| fault(message.into()))?;
        let details = HookArgs {
            file: release.file.clone(),
            version: release.version,
            name: artifact.name.name.to_string(),
            path: releases.content_path(release),
            content: release.content,
        };
        let hook = Hook { path: path.clone(), limit };
        let dir = releases.dir(release);
        hook.run_step(step, &dir, args, &releases.command_marker(), &details, cancel).await.map_err(|failure| {
            let failure = failure.relative_to(&dir);
            Fault {
                headline: failure.headline().to_owned(),
                message: command_message(step, &failure),
                ..Fault::default()
            }
        })
    }
}

impl GroupHost for GroupWorker {
    fn next_claim(&self) -> u64 {
        // Starts at the time of day, which has advanced further than this counter by the next start.
        self.deployer.last_claim.fetch_add(1, Ordering::Relaxed) + 1
    }

    fn report(&self, group: Option<ServiceReport>, deployments: Vec<Report>) {
        if let Some(group) = &group {
            self.watch.follow(group);
        }
        self.deployer.report(&self.indices, group, deployments);
    }

    async fn load(&self, paths: &BTreeSet<PathBuf>) -> Option<Vec<GroupRecord>> {
        let states = Arc::clone(&self.deployer.group_states);
        let paths = paths.clone();
        self.deployer.blocking(move || Ok(states.find(&paths))).await.ok()?
    }

    async fn save(&self, paths: &BTreeSet<PathBuf>, record: Option<GroupRecord>) -> Result<(), String> {
        let states = Arc::clone(&self.deployer.group_states);
        let paths = paths.clone();
        self.deployer.blocking(move || states.replace(&paths, record)).await
    }
}

impl Host for Worker {
    type Group = GroupWorker;
    type Unpacked = Arc<Unpacked>;

    fn now_ms(&self) -> u64 {
        self.deployer.now_ms()
    }

    fn wanted(&self) -> Wanted {
        let candidates = self.deployer.candidates.lock();
        let statuses = self.deployer.statuses.lock();
        Wanted {
            stop_ms: millis(self.watch.stop_limit(&self.deployment.service)),
            lacks_process: self.watch.is_blind(),
            is_stopping: self.deployer.tasks.token().is_cancelled(),
            ..statuses.wanted(self.index, &candidates)
        }
    }

    async fn changed(&self, revision: u64, until_ms: u64) {
        let mut changed = self.deployer.candidates.lock().subscribe(self.index);
        let pause = Duration::from_millis(until_ms.saturating_sub(self.now_ms()));
        drop(timeout(pause, changed.wait_for(|now| *now != revision)).await);
    }

    async fn observe(&self) -> Link {
        let link = self.deployment.artifact.path.clone();
        self.deployer.blocking(move || Ok(symlinks::observe(&link))).await.unwrap_or_else(Link::Unmanaged)
    }

    async fn load(&self) -> Result<State, String> {
        let artifact = Arc::clone(&self.deployment.artifact);
        let room = Arc::clone(&self.deployer.room);
        let known = self.releases.lock().take();
        let open = move || {
            linked_release(&artifact.path)?;
            let _held = known.filter(|releases| releases.is_current());
            let releases = room.open(&artifact.path)?;
            Ok((releases.load()?, releases.link_problem(&artifact), releases))
        };
        let opened = self.deployer.blocking(open).await;
        if let Ok((state, ..)) = &opened {
            self.deployer.note_releases(self.index, &state.releases);
        }
        self.deployer.report_duplicates(self.index, self.deployment.name());

        let (state, problem, releases) = opened?;
        *self.releases.lock() = Some(releases);
        self.deployer.report_problem(self.index, ConditionCode::Linked, problem);
        Ok(state)
    }

    async fn unpack(&self, goal: &Goal, base: Option<&Release>) -> Result<(Release, Arc<Unpacked>), String> {
        let goal = goal.clone();
        let base = base.cloned();
        let reserve_bytes = self.deployer.candidates.lock().largest_bytes().max(goal.update.size_bytes);
        let latest = self.wanted().latest.and_then(|latest| latest.content);
        let is_repairable = base.as_ref().is_none_or(|base| [base.content, goal.content].map(Some).contains(&latest));
        let terms = Terms { reserve_bytes, is_repairable };
        let unpack = move |releases: &Releases, artifact: &Artifact, room: &Room| {
            // A crash may have left a partial release.
            releases.prune(None)?;
            releases.unpack(&goal, base.as_ref(), artifact, room, terms)
        };
        let unpacked = self.on_blobs(unpack).await?;
        Ok((unpacked.release.clone(), Arc::new(unpacked)))
    }

    async fn revive(&self, goal: &Goal, release: &Release) -> Option<Arc<Unpacked>> {
        let goal = goal.clone();
        let release = release.clone();
        self.on_disk(move |releases, artifact| Ok(releases.revive(&release, &goal, artifact))).await.ok()?.map(Arc::new)
    }

    async fn is_stale(&self, unpacked: &Arc<Unpacked>) -> bool {
        let unpacked = Arc::clone(unpacked);
        self.on_disk(move |releases, artifact| Ok(releases.is_stale(&unpacked, artifact))).await.unwrap_or(true)
    }

    async fn drift(&self, live: &Release, goal: Option<&Goal>) -> Result<Option<Drift>, String> {
        let live = live.clone();
        let goal = goal.cloned();
        let compare = move |releases: &Releases, artifact: &Artifact, room: &Room| match goal {
            Some(goal) => releases.drift(&live, &goal, artifact, room),
            None => Ok(releases.drift_by_metadata(&live)),
        };
        self.on_blobs(compare).await
    }

    async fn repair(&self, sharer: Sharer) -> Repair {
        let Wanted { version, candidate, .. } = self.wanted();
        let sources: Vec<_> = version.into_iter().chain(candidate.and_then(Result::ok)).collect();
        let repair = move |releases: &Releases, artifact: &Artifact, _: &Room| {
            let mut has_new_data = false;
            let result =
                releases.repair(&sources, artifact, sharer, &mut has_new_data).map_err(|error| explain(&error));
            Ok(Repair { has_new_data, result })
        };
        let failed = |message| Repair { has_new_data: false, result: Err(message) };
        let repair = self.on_blobs(repair).await.unwrap_or_else(failed);
        self.deployer.report_problem(self.index, ConditionCode::Drift, repair.result.clone().err());
        repair
    }

    async fn review_processes(&self) {
        if self.deployment.must_switch()
            && let Ok(found) = self.on_disk(|releases, _| Ok(releases.describe_old_process())).await
        {
            self.deployer.report_warning(&self.deployment, Warning::OldProcess, found);
        }
    }

    async fn check_switch(&self) -> Result<(), Fault> {
        let found = self.on_disk(|releases, _| Ok(releases.describe_old_listener())).await;
        found.ok().flatten().map_or(Ok(()), |message| Err(Fault::new(Step::Reload, &message)))
    }

    async fn perform(&self, task: Task<Arc<Unpacked>>) -> Result<(), String> {
        if matches!(task, Task::Swap(_) | Task::Prune(_)) {
            self.note_invocations().await;
        }
        if let Task::Save(state) = &task {
            self.deployer.note_releases(self.index, &state.releases);
        }

        match task {
            Task::AwaitOrphan => {
                orphan::finish(&self.releases()?.command_marker(), self.deployment.timeout(Step::Reload)).await;
            }
            // Before the swap is reported, because a server may then grant a turn to the former definitions.
            task @ Task::Swap(_) if self.deployment.service.is_configuration() => {
                self.on_disk(move |releases, artifact| perform(task, releases, artifact)).await?;
                self.deployer.apply_configuration().await?;
            }
            Task::MakeRoom(RoomRequest { content, bytes, full_device, .. }) => {
                let room = Arc::clone(&self.deployer.room);
                let make = move |releases: &Releases, _: &Artifact| {
                    let is_least = full_device.is_some() && full_device == device(releases.path());
                    let need = Need { space: Space::of_bytes(bytes), written_bytes: 0, wanted: content, is_least };
                    room.make(releases, need).map(drop)
                };
                self.on_disk(make).await?;
            }
            Task::Prune(None) => {
                self.tidy().await?;
                self.review_written().await?;
            }
            // It would cost a search for damage that no command can have done.
            Task::Expose(_) if self.deployment.artifact.check.is_none() => {}
            Task::Secure(_) | Task::Share(_) | Task::Inherit(_) if self.deployment.artifact.shared.is_empty() => {}
            task @ (Task::Secure(_) | Task::Swap(_)) => self.perform_and_review(task).await?,
            task => return self.on_disk(move |releases, artifact| perform(task, releases, artifact)).await,
        }
        Ok(())
    }

    async fn run(&self, step: Step, release: &Release, cancel: impl Future<Output = ()> + Send) -> Result<(), Fault> {
        let dir = || Ok(self.releases()?.dir(release));
        let warn = |subject, text| self.deployer.report_warning(&self.deployment, subject, text);
        let supervisor = Supervisor { deployment: &self.deployment, watch: &self.watch, warn: &warn };
        let limit = if supervisor.stops_units(step) { LONGEST_STOP } else { Duration::ZERO };
        let command = self.run_as_defined(step, release, limit + self.deployment.timeout(step), cancel);
        supervisor.surround(step, dir, command.boxed()).boxed().await
    }

    async fn await_connections(&self, hurry: impl Future<Output = ()> + Send) {
        let warn = |subject, text| self.deployer.report_warning(&self.deployment, subject, text);
        Supervisor { deployment: &self.deployment, watch: &self.watch, warn: &warn }.await_connections(hurry).await;
    }
}

fn perform(task: Task<Arc<Unpacked>>, releases: &Releases, artifact: &Artifact) -> Result<(), DeployError> {
    match task {
        Task::AwaitOrphan | Task::MakeRoom(_) => Ok(()),
        Task::Expose(release) => releases.expose(&release),
        Task::Inherit(former) => Ok(inherit(&shared_path(&former), &releases.shared_dir())?),
        Task::Delete => releases.delete_all(),
        Task::Save(state) => releases.save(&state),
        Task::Secure(release) => releases.secure(&release, artifact),
        Task::Share(release) => releases.share(&release, artifact, false),
        Task::Seal(unpacked) => {
            releases.warn_about_unshared(&unpacked.release, artifact);
            releases.share(&unpacked.release, artifact, true).and_then(|()| releases.seal(&unpacked, artifact))
        }
        Task::Unseed(release) => seeds::withdraw(&releases.dir(&release)),
        Task::KeepSeeds => releases.keep_seeds(),
        Task::Swap(Some(release)) => {
            // A full disk must not prevent a revert.
            drop(releases.expose(&release));
            let renews_times = artifact.renews_times.unwrap_or_else(|| !checked_path(&releases.dir(&release)).exists());
            if renews_times { releases.swap_with_new_times(&release) } else { releases.swap(&release) }
        }
        Task::Swap(None) => releases.unlink(),
        Task::Prune(prepared) => releases.prune(prepared.as_ref()),
    }
}

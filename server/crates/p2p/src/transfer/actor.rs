//! The transfer event loop. It passes events to [`Fetcher::handle`] and performs the resulting I/O. Disk operations are
//! in [`downloads`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use grapevine_base::error_chain::explain;
use grapevine_base::shutdown::Tasks;
use grapevine_net::pki::credentials::Credentials;
use grapevine_storage::blobs::damage::Inode;
use shared::content::fetch::Fetcher;
use shared::content::io::{Input, Output, RequestId, SourceId, State};
use shared::content::swarm::Directory;
use shared::ids::{FileId, ManifestHash, PeerId};
use shared::rng::Rng;
use shared::time::Instant;
use shared::wire::content::{ContentHello, ContentMessage, Held, Run};
use shared::wire::labels::Labels;
use shared::wire::update::FileUpdate;
use shared::wire::zone::ZoneId;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::task::coop::consume_budget;
use tokio::time::sleep_until;
use tracing::debug;

use crate::fault_injection::InjectedFaults;
use crate::transfer::access::Access;
use crate::transfer::actor::connections::is_excluded;
use crate::transfer::actor::downloads::JobResult;
use crate::transfer::actor::planning::Schedule;
use crate::transfer::actor::prefetch::Prefetches;
use crate::transfer::actor::reachability::Reachability;
use crate::transfer::announce::{self, Announcer};
use crate::transfer::blob_dir::BlobDir;
use crate::transfer::blob_refs::BlobRefs;
use crate::transfer::connecting::Context;
use crate::transfer::contacts::Contacts;
use crate::transfer::events::{Listeners, NO_SPACE, Progress, is_disk_problem};
use crate::transfer::inventory::BlobInventory;
use crate::transfer::mailbox::{Mailbox, PendingChanges};
use crate::transfer::session::{Event, Link};
use crate::transfer::space_budget::SpaceBudget;
use crate::transfer::{Follow, MAX_INBOUND_CONNECTIONS, TransferConfig, TransferPolicy, advert};

mod cache;
mod connections;
mod corruption;
mod downloads;
mod maintenance;
mod planning;
mod prefetch;
mod reachability;
mod removal;
mod reports;
mod restrictions;
mod space;

/// Capacity of the connection event queue. A full queue applies backpressure to remote peers.
const EVENT_QUEUE: usize = 1024;
/// Maximum connection events handled per loop iteration.
const MAX_BATCH_EVENTS: usize = 256;
/// Interval of periodic work such as free space checks and checkpoints.
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(1);
/// A gap this long between event loop iterations, which normally run every [`MAINTENANCE_INTERVAL`], means that the
/// process was suspended.
const SUSPEND_THRESHOLD: Duration = Duration::from_millis(1500);
/// Delay before a download is reported as stalled, to allow time for connecting.
const STALL_REPORT_DELAY: Duration = Duration::from_secs(2);

/// Owns a peer's downloads and transfer connections.
#[derive(Debug)]
pub(super) struct Actor {
    me: PeerId,
    policy: TransferPolicy,
    context: Context,
    inbox: mpsc::Receiver<Event>,
    mailbox: Arc<Mailbox>,
    listeners: Listeners,
    tasks: Tasks,
    /// Origin of the fetcher's clock. Moved forward to exclude time during which the process was suspended.
    clock_origin: tokio::time::Instant,
    /// When the loop last ran.
    ran_at: tokio::time::Instant,
    rng: Rng,
    fetcher: Fetcher,
    files: BlobRefs,
    /// The selectors of the confidential files.
    readers: BTreeMap<FileId, Labels>,
    inventory: Arc<BlobInventory>,
    contacts: Contacts,
    directory: Directory,
    /// The zone within which downloads prefer to stay.
    zone: Option<ZoneId>,
    schedule: Schedule,
    prefetches: Prefetches,
    reachability: Reachability,
    links: BTreeMap<SourceId, Link>,
    inbound_permits: Arc<Semaphore>,
    last_source: u64,
    announcer: Announcer,
    progress: Progress,
    /// Start time and reason of each stalled download. The time is cleared once the stall is reported.
    stalled: BTreeMap<ManifestHash, (Option<tokio::time::Instant>, String)>,
    /// Previous versions whose chunks each download can reuse.
    previous: BTreeMap<ManifestHash, Vec<ManifestHash>>,
    /// Pending downloads for which a peer has offered at least one chunk.
    offered: BTreeSet<ManifestHash>,
    /// Blobs that the origin peer awaits from the server's store, with the inode of any corrupt copy. At other
    /// peers, corrupt copies that could not be moved.
    missing: BTreeMap<ManifestHash, Option<Inode>>,
    /// Blobs being downloaded from shared storage or, with a time, waiting for another attempt.
    caching: BTreeMap<ManifestHash, Option<tokio::time::Instant>>,
    /// Files whose blobs were found on disk and have not been reported yet.
    already_stored: Vec<Arc<FileUpdate>>,
    /// Disk jobs running on the blocking pool.
    jobs: JoinSet<JobResult>,
    /// Results of disk jobs that ran in the event loop. They wait until the fetcher's outputs are drained.
    inline_results: Vec<JobResult>,
    /// Earliest time for the next such job.
    inline_from: tokio::time::Instant,
    /// Complete blobs waiting to be synced and renamed.
    commit_queue: Vec<ManifestHash>,
    /// Verified blobs held back because the commit queue is full.
    verified: Vec<ManifestHash>,
    is_committing: bool,
    /// Earliest time for the next manifest rebuild. `None` while one is running.
    rebuild_at: Option<tokio::time::Instant>,
    busy_blobs: BTreeSet<ManifestHash>,
    /// Retry times of downloads suspended by a disk error.
    retry_at: BTreeMap<ManifestHash, tokio::time::Instant>,
    maintenance_at: tokio::time::Instant,
    busy_at: tokio::time::Instant,
    space: SpaceBudget,
    space_checked_at: Option<tokio::time::Instant>,
    /// Position of the periodic scan over complete blobs.
    scan_cursor: ManifestHash,
    /// Position of the periodic scan over blobs that the origin peer lacks.
    missing_cursor: ManifestHash,
}

impl Actor {
    /// Creates the actor without starting it. `seed` determines all its random choices.
    pub(super) fn new(
        hello: ContentHello,
        credentials: Credentials,
        faults: InjectedFaults,
        config: TransferConfig,
        listeners: Listeners,
        seed: u64,
        tasks: Tasks,
    ) -> Self {
        let (events, inbox) = mpsc::channel(EVENT_QUEUE);
        let me = hello.peer;
        let now = tokio::time::Instant::now();
        config.depot.uplink.register(me, config.rules.follow == Follow::Origin);
        let fetcher = Fetcher::new(me, seed, Instant::START).with_rate_limit(config.rules.down.limit());
        let zone = config.depot.zoning().id();
        let fetcher = if zone.is_some() { fetcher.in_zone() } else { fetcher };
        let directory = Directory::new(me, advert::describe(&config.rules, zone, &Labels::default()));
        let inventory = Arc::new(BlobInventory::new(BlobDir::new(config.dir, config.depot)));
        let (up, down) = (Arc::clone(&config.rules.up), Arc::clone(&config.rules.down));
        let (token, known) = (tasks.token().clone(), Arc::clone(&inventory));
        let context =
            Context { hello, credentials, faults, inventory: known, access: Arc::default(), events, up, down, token };
        Self {
            me,
            policy: config.rules,
            context,
            inbox,
            mailbox: Arc::default(),
            listeners,
            tasks,
            clock_origin: now,
            ran_at: now,
            rng: Rng::from_seed(seed),
            fetcher,
            files: BlobRefs::default(),
            readers: BTreeMap::new(),
            inventory,
            contacts: Contacts::default(),
            directory,
            zone,
            schedule: Schedule::default(),
            prefetches: Prefetches::default(),
            reachability: Reachability::default(),
            links: BTreeMap::new(),
            inbound_permits: Arc::new(Semaphore::new(MAX_INBOUND_CONNECTIONS)),
            last_source: 0,
            announcer: Announcer::default(),
            progress: Progress::default(),
            stalled: BTreeMap::new(),
            previous: BTreeMap::new(),
            offered: BTreeSet::new(),
            missing: BTreeMap::new(),
            caching: BTreeMap::new(),
            already_stored: Vec::new(),
            jobs: JoinSet::new(),
            inline_results: Vec::new(),
            inline_from: now,
            commit_queue: Vec::new(),
            verified: Vec::new(),
            is_committing: false,
            rebuild_at: Some(now),
            busy_blobs: BTreeSet::new(),
            retry_at: BTreeMap::new(),
            maintenance_at: now,
            space: SpaceBudget::Unlimited,
            space_checked_at: None,
            scan_cursor: ManifestHash([0; 32]),
            missing_cursor: ManifestHash([0; 32]),
            busy_at: now,
        }
    }

    pub(super) fn mailbox(&self) -> Arc<Mailbox> {
        Arc::clone(&self.mailbox)
    }

    pub(super) fn access(&self) -> Arc<Access> {
        Arc::clone(&self.context.access)
    }

    /// Runs until the peer stops, then waits for running disk jobs.
    pub(super) async fn run(mut self, known: Vec<Arc<FileUpdate>>) {
        let token = self.tasks.token().clone();
        token.run_until_cancelled(self.work(known)).await;
        self.cancel_prefetches();
        while self.jobs.join_next().await.is_some() {}
        self.inventory.blob_dir.shared_blobs.uplink.unregister(self.me);
    }

    async fn work(&mut self, known: Vec<Arc<FileUpdate>>) {
        self.open(known).await;
        loop {
            let wake_at = self.wake_at();
            tokio::select! {
                changes = self.mailbox.next() => self.apply_changes(changes),
                Some(event) = self.inbox.recv() => self.handle_events(event),
                Some(done) = self.jobs.join_next() => {
                    // The runtime has already reported any panic.
                    if let Ok(done) = done {
                        self.on_job_done(done);
                    }
                }
                () = consume_budget(), if !self.inline_results.is_empty() => self.handle_inline_results(),
                () = sleep_until(wake_at) => self.feed(Input::Wake),
            }
            self.context.faults.thawed(&self.me).await;
            self.run_due_work();
        }
    }

    /// Handles the current results. Those that they cause wait for the next iteration, so other events are not starved.
    fn handle_inline_results(&mut self) {
        for done in std::mem::take(&mut self.inline_results) {
            self.on_job_done(done);
        }
    }

    fn wake_at(&self) -> tokio::time::Instant {
        let fetcher = self.fetcher.next_wake().map(|at| self.clock_origin + (at - Instant::START));
        let waiting =
            self.stalled.values().filter_map(|(since, _)| since.map(|since| since + STALL_REPORT_DELAY)).min();
        let dial = if self.fetcher.is_idle() {
            None
        } else {
            self.contacts.next_due(|peer| is_excluded(&self.links, &self.fetcher, peer))
        };
        let due = [fetcher, waiting, dial, self.schedule.due_at, self.announcer.next_due(), self.progress.next_due()];
        due.into_iter().flatten().chain([self.maintenance_at]).min().unwrap_or(self.maintenance_at)
    }

    /// Runs after every event: performs any dials, announcements, reports and maintenance that are due.
    fn run_due_work(&mut self) {
        let now = tokio::time::Instant::now();
        self.discount_suspension(now);
        if !self.fetcher.is_idle() {
            self.busy_at = now;
            for (peer, addr) in self.contacts.due(now, |peer| is_excluded(&self.links, &self.fetcher, peer)) {
                self.dial(peer, addr);
            }
        }
        self.yield_prefetched_space();
        self.plan_if_due(now);
        for (source, message) in self.announcer.due(now) {
            self.send(source, message);
        }
        self.report_progress(now);
        if now >= self.maintenance_at {
            self.maintenance_at = now + MAINTENANCE_INTERVAL;
            self.close_dead();
            self.check_origins(now);
            self.run_maintenance(now);
        }
    }

    /// Returns the time on the fetcher's clock.
    fn clock(&self) -> Instant {
        Instant::START + self.clock_origin.elapsed()
    }

    /// Excludes time when this process was suspended or starved of CPU, so that sources do not time out because of it.
    fn discount_suspension(&mut self, now: tokio::time::Instant) {
        let pause = now - self.ran_at;
        self.ran_at = now;
        if pause >= SUSPEND_THRESHOLD {
            self.clock_origin += pause;
        }
    }

    fn apply_changes(&mut self, changes: PendingChanges) {
        for (file, readers) in &changes.readers {
            if let Some(readers) = readers {
                self.set_readers(file, readers);
            }
        }
        for (peer, addr) in changes.neighbours {
            self.on_neighbour_changed(peer, addr);
        }
        for (peer, record) in changes.others {
            self.contacts.set_other(peer, record.map(|(addr, _)| addr));
            match record {
                Some((_, advert)) => self.directory.insert(peer, advert),
                None => self.directory.remove(peer),
            }
        }
        for (peer, addr) in changes.routes {
            self.contacts.set_route(peer, addr);
        }
        for connection in changes.connections {
            let Ok(permit) = Arc::clone(&self.inbound_permits).try_acquire_owned() else { continue };
            let serve = self.context.clone().accept(self.next_source(), connection);
            self.tasks.spawn(async move {
                serve.await;
                drop(permit);
            });
        }
        for update in changes.files.into_values() {
            self.on_file_changed(update);
        }
        // Only now, when such a file no longer refers to its confidential blob.
        for (file, _) in changes.readers.iter().filter(|(_, readers)| readers.is_none()) {
            self.readers.remove(file);
            self.restrict_blobs_of(file);
        }
        for (server, uploads) in changes.uploads {
            self.set_uploads(server, uploads);
        }
        self.report_already_stored();
        self.request_plan();
    }

    fn handle_events(&mut self, event: Event) {
        self.handle_event(event);
        for _ in 1..MAX_BATCH_EVENTS {
            let Ok(event) = self.inbox.try_recv() else { return };
            self.handle_event(event);
        }
    }

    fn handle_event(&mut self, event: Event) {
        match event {
            Event::Up { source, link } => self.on_connected(source, link),
            Event::DialFailed { peer, reason } => {
                debug!(%peer, reason, "failed to open a transfer connection");
                self.contacts.dial_failed(peer, reason, &mut self.rng);
                self.schedule.dial_failed();
                self.request_plan();
            }
            Event::Message { source, message } => self.handle_message(source, message),
            Event::Received { source, request, bytes, chunk } => {
                self.mark_alive(source, None);
                self.reachability.progressed();
                self.feed(Input::Bytes { source, request, count: bytes });
                let Some(received) = chunk else { return };
                if received.is_valid {
                    let (run, now) = (Run { first: received.number, count: 1 }, tokio::time::Instant::now());
                    // A late chunk may belong to a download that has ended.
                    if self.inventory.partial(received.manifest).is_some() {
                        self.announcer.add_chunks(received.manifest, run, now);
                    }
                    if let Some(link) = self.links.get(&source) {
                        self.progress.record(received.manifest, link.peer, received.transferred_bytes);
                    }
                } else {
                    self.send(source, ContentMessage::Damaged { manifest: received.manifest, chunk: received.number });
                }
                self.feed(Input::Chunk { source, request, chunk: received.number, is_right: received.is_valid });
            }
            Event::Arrived { blob, runs } => self.on_arrived(blob, runs),
            Event::DiskFailed { manifest, error } => self.disk_failed(manifest, &error),
            Event::Down { source, reason } => {
                if let Some(link) = self.links.remove(&source) {
                    debug!(peer = %link.peer, reason = explain(&reason), "transfer connection closed");
                    self.contacts.lost(link.peer, explain(&reason), &mut self.rng);
                    self.announcer.closed(source);
                    self.feed(Input::SourceDown { source });
                    self.request_plan();
                }
            }
        }
    }

    fn handle_message(&mut self, source: SourceId, message: ContentMessage) {
        self.mark_alive(source, Some(&message));
        match message {
            ContentMessage::Interest { manifest } => self.on_interest(source, manifest),
            ContentMessage::NoInterest { manifest } => self.announcer.unsubscribe(source, manifest),
            _ if self.is_restricted(source, &message) => {}
            ContentMessage::Have { manifest, held } => {
                if self.previous.contains_key(&manifest) && held != Held::Runs(Vec::new()) {
                    self.offered.insert(manifest);
                }
                self.feed(Input::Have { source, manifest, held });
            }
            ContentMessage::Gone { manifest } => self.feed(Input::Gone { source, manifest }),
            ContentMessage::Root { request, bytes } => {
                self.feed(Input::Root { source, request: RequestId(request), bytes: bytes.0 });
            }
            ContentMessage::Page { request, number, bytes } => {
                self.feed(Input::Page { source, request: RequestId(request), number, bytes: bytes.0 });
            }
            ContentMessage::Refused { request, why } => {
                self.feed(Input::Refused { source, request: RequestId(request), why });
            }
            ContentMessage::AlreadySent { request, chunks } => {
                self.feed(Input::AlreadySent { source, request: RequestId(request), chunks });
            }
            ContentMessage::Features { bits } => self.on_features(source, bits),
            ContentMessage::Damaged { manifest, chunk } => self.inspect_chunk(manifest, chunk),
            // The reader handles these messages itself.
            ContentMessage::Hello(_)
            | ContentMessage::Goodbye { .. }
            | ContentMessage::AskRoot { .. }
            | ContentMessage::AskPages { .. }
            | ContentMessage::AskChunks { .. }
            | ContentMessage::AskUnsent { .. }
            | ContentMessage::Compressed { .. }
            | ContentMessage::AskReceipt { .. }
            | ContentMessage::Receipt { .. }
            | ContentMessage::Cancel { .. }
            | ContentMessage::Chunks { .. }
            | ContentMessage::Leaves { .. }
            | ContentMessage::Unknown { .. } => {}
        }
    }

    fn on_interest(&mut self, source: SourceId, manifest: ManifestHash) {
        if self.links.get_mut(&source).is_some_and(|link| std::mem::take(&mut link.is_passive)) {
            self.request_plan();
        }
        self.check_cached(manifest);
        if !self.announcer.subscribe(source, manifest) {
            return self.close(source, "too many interests");
        }
        if !self.may_know(source, manifest) {
            let absent = ContentMessage::Have { manifest, held: Held::Runs(Vec::new()) };
            return self.links.get(&source).into_iter().for_each(|link| link.send(absent.clone()));
        }
        let is_complete = self.inventory.complete(manifest).is_some();
        let messages = if is_complete {
            self.announcer.unsubscribe(source, manifest);
            vec![ContentMessage::Have { manifest, held: Held::All }]
        } else {
            announce::initial_announcement(manifest, self.inventory.partial(manifest).as_deref())
        };
        for message in messages {
            self.send(source, message);
        }
        self.fill_cache(manifest);
    }

    /// Passes an input to the fetcher and executes its outputs.
    fn feed(&mut self, input: Input) {
        self.drive(|fetcher, now| fetcher.handle(now, input));
    }

    /// Calls the fetcher and executes its outputs.
    fn drive(&mut self, call: impl FnOnce(&mut Fetcher, Instant)) {
        self.discount_suspension(tokio::time::Instant::now());
        let now = self.clock();
        call(&mut self.fetcher, now);
        let mut inputs = Vec::new();
        loop {
            while let Some(output) = self.fetcher.poll_output() {
                match output {
                    // Stands in for the answer of a peer that lacks the blob.
                    Output::Interest { source, manifest } if !self.may_know(source, manifest) => {
                        inputs.push(Input::Have { source, manifest, held: Held::Runs(Vec::new()) });
                    }
                    output => self.execute(output),
                }
            }
            let Some(input) = inputs.pop() else { return };
            self.fetcher.handle(self.clock(), input);
        }
    }

    fn execute(&mut self, output: Output) {
        match output {
            Output::Interest { source, manifest } => self.send(source, ContentMessage::Interest { manifest }),
            Output::NoInterest { source, manifest } => self.send(source, ContentMessage::NoInterest { manifest }),
            Output::AskRoot { source, request, manifest } => {
                self.send(source, ContentMessage::AskRoot { request: request.0, manifest });
            }
            Output::AskPages { source, request, manifest, pages } => {
                self.send(source, ContentMessage::AskPages { request: request.0, manifest, pages });
            }
            Output::AskChunks { source, request, manifest, chunks }
            | Output::AskUnsent { source, request, manifest, chunks } => {
                if let (Some(link), Some(blob)) = (self.links.get(&source), self.inventory.partial(manifest)) {
                    link.request_chunks(request, blob, chunks, matches!(output, Output::AskUnsent { .. }));
                }
            }
            Output::Cancel { source, request } => {
                if let Some(link) = self.links.get(&source) {
                    link.cancel(request);
                }
            }
            Output::Leave { source, peer, fault } => self.drop_source(source, peer, fault),
            Output::Look { manifest } => self.prepare(manifest),
            Output::Check { manifest } => self.verify(manifest),
            Output::Seek { manifest } => self.seek(manifest),
            Output::Rest { manifest } => self.close_empty(manifest),
            Output::State { manifest, state } => self.on_state_changed(manifest, state),
            Output::Slow { source, time } => debug!(source = source.0, ?time, "a download source is slow"),
        }
    }

    fn on_state_changed(&mut self, manifest: ManifestHash, state: State) {
        let now = tokio::time::Instant::now();
        if state == State::Fetching {
            self.request_plan();
        }
        let reason = match state {
            State::Waiting | State::Checking | State::Fetching => None,
            State::NoRoom => Some(NO_SPACE.to_owned()),
            State::NoSource(lack) => Some(lack.to_string()),
            State::Done => return self.on_complete(manifest),
            State::Failed(failure) => return self.on_failed(manifest, &explain(&failure)),
        };
        match reason {
            None => drop(self.stalled.remove(&manifest)),
            Some(reason) => match self.stalled.get_mut(&manifest) {
                // Report a stall again when its cause moves to or from the disk.
                Some((since, known)) => {
                    if is_disk_problem(known) != is_disk_problem(&reason) {
                        since.get_or_insert(now);
                    }
                    *known = reason;
                }
                None => drop(self.stalled.insert(manifest, (Some(now), reason))),
            },
        }
    }
}

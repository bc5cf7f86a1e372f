//! The transfer event loop. It passes events to [`Fetcher::handle`] and performs the resulting I/O. What it knows
//! about each blob is in the [`BlobTable`], and disk operations are in [`downloads`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use grapevine_base::error_chain::explain;
use grapevine_base::shutdown::Tasks;
use grapevine_base::transfer_policy::{Follow, TransferPolicy};
use grapevine_net::pki::credentials::Credentials;
use shared::content::fetch::Fetcher;
use shared::content::io::{Input, Output, RequestId, SourceId, State};
use shared::content::swarm::Directory;
use shared::ids::{ManifestHash, PeerId};
use shared::rng::Rng;
use shared::time::Instant;
use shared::wire::content::{ContentHello, ContentMessage, Held, Run};
use shared::wire::labels::Labels;
use shared::wire::update::FileUpdate;
use shared::wire::zone::ZoneId;
use tokio::sync::mpsc;
use tokio::task::coop::consume_budget;
use tokio::time::sleep_until;
use tracing::debug;

use crate::fault_injection::InjectedFaults;
use crate::transfer::access::Access;
use crate::transfer::actor::connections::{Connections, is_excluded};
use crate::transfer::actor::downloads::Commits;
use crate::transfer::actor::jobs::Jobs;
use crate::transfer::actor::maintenance::Maintenance;
use crate::transfer::actor::placing::Copiers;
use crate::transfer::actor::planning::Schedule;
use crate::transfer::actor::prefetch::AnnouncedUploads;
use crate::transfer::actor::reachability::Reachability;
use crate::transfer::actor::space::Space;
use crate::transfer::announce::{self, Announcer};
use crate::transfer::blob_dir::BlobDir;
use crate::transfer::blob_record::{Purpose, Stall, Timer};
use crate::transfer::blob_table::BlobTable;
use crate::transfer::compression::SMALL_PATCH_DIVISOR;
use crate::transfer::connecting::Context;
use crate::transfer::contacts::Contacts;
use crate::transfer::events::{Listeners, Progress};
use crate::transfer::inventory::BlobInventory;
use crate::transfer::mailbox::{Mailbox, PendingChanges};
use crate::transfer::session::{Event, Link};
use crate::transfer::{TransferConfig, advert};

mod cache;
mod connections;
mod corruption;
mod downloads;
mod extra_connections;
mod jobs;
mod maintenance;
mod placing;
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
    blobs: BlobTable,
    inventory: Arc<BlobInventory>,
    contacts: Contacts,
    directory: Directory,
    /// The zone within which downloads prefer to stay.
    zone: Option<ZoneId>,
    schedule: Schedule,
    uploads: AnnouncedUploads,
    reachability: Reachability,
    links: BTreeMap<SourceId, Link>,
    connections: Connections,
    announcer: Announcer,
    progress: Progress,
    /// Purposes whose blobs were found on disk and have not been reported yet.
    already_stored: Vec<Purpose>,
    jobs: Jobs,
    commits: Commits,
    copiers: Copiers,
    maintenance: Maintenance,
    space: Space,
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
        let blobs = BlobTable::default();
        let access = Arc::clone(&blobs.access);
        let context = Context { hello, credentials, faults, inventory: known, access, events, up, down, token };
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
            blobs,
            jobs: Jobs::new(Arc::clone(&inventory), now),
            inventory,
            contacts: Contacts::default(),
            directory,
            zone,
            schedule: Schedule::default(),
            uploads: AnnouncedUploads::new(),
            reachability: Reachability::default(),
            links: BTreeMap::new(),
            connections: Connections::new(now),
            announcer: Announcer::default(),
            progress: Progress::default(),
            already_stored: Vec::new(),
            commits: Commits::default(),
            copiers: Copiers::default(),
            maintenance: Maintenance::new(now),
            space: Space::default(),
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
        while self.jobs.running.join_next().await.is_some() {}
        self.inventory.blob_dir.shared_blobs.uplink.unregister(self.me);
    }

    async fn work(&mut self, known: Vec<Arc<FileUpdate>>) {
        self.open(known).await;
        loop {
            let wake_at = self.wake_at();
            tokio::select! {
                changes = self.mailbox.next() => self.apply_changes(changes),
                Some(event) = self.inbox.recv() => self.handle_events(event),
                Some(done) = self.jobs.running.join_next() => {
                    // The runtime has already reported any panic.
                    if let Ok(done) = done {
                        self.on_job_done(done);
                    }
                }
                () = consume_budget(), if !self.jobs.inline_results.is_empty() => self.handle_inline_results(),
                () = sleep_until(wake_at) => self.feed(Input::Wake),
            }
            self.context.faults.thawed(&self.me).await;
            self.run_due_work();
        }
    }

    /// Handles the current results. Those that they cause wait for the next iteration, so other events are not starved.
    fn handle_inline_results(&mut self) {
        for done in std::mem::take(&mut self.jobs.inline_results) {
            self.on_job_done(done);
        }
    }

    fn wake_at(&self) -> tokio::time::Instant {
        let fetcher = self.fetcher.next_wake().map(|at| self.clock_origin + (at - Instant::START));
        let blobs = self.blobs.next_deadline();
        let dial = if self.fetcher.is_idle() {
            None
        } else {
            self.contacts.next_due(|peer| is_excluded(&self.links, &self.fetcher, peer))
        };
        let due = [fetcher, blobs, dial, self.schedule.due_at, self.announcer.next_due(), self.progress.next_due()];
        due.into_iter().flatten().fold(self.maintenance.due_at, Ord::min)
    }

    /// Runs after every event: performs any dials, announcements, reports and maintenance that are due.
    fn run_due_work(&mut self) {
        let now = tokio::time::Instant::now();
        self.discount_suspension(now);
        if !self.fetcher.is_idle() {
            self.connections.busy_at = now;
            for (peer, addr) in self.contacts.due(now, |peer| is_excluded(&self.links, &self.fetcher, peer)) {
                self.dial(peer, addr);
            }
        }
        self.commit_pending();
        self.adjust_extra_connections(now);
        self.yield_prefetched_space();
        self.follow_reservations(now);
        self.plan_if_due(now);
        for (source, message) in self.announcer.due(now) {
            self.send(source, message);
        }
        self.report_progress(now);
        while let Some((name, timer)) = self.blobs.pop_due(now) {
            match timer {
                Timer::ReportStall => self.report_stall(name),
                Timer::Retry if self.policy.follow == Follow::Origin => self.fill_cache(name),
                Timer::Retry => self.restart_download(name),
            }
        }
        if now >= self.maintenance.due_at {
            self.maintenance.due_at = now + MAINTENANCE_INTERVAL;
            self.close_dead();
            self.check_reachability(now);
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
        if let Some(follow) = changes.follow {
            self.policy.follow = follow;
        }
        for (file, readers) in &changes.readers {
            if let Some(readers) = readers {
                self.blobs.restrict(file, readers);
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
            let Ok(permit) = Arc::clone(&self.connections.inbound_permits).try_acquire_owned() else { continue };
            let serve = self.context.clone().accept(self.next_source(), connection);
            self.tasks.spawn(async move {
                serve.await;
                drop(permit);
            });
        }
        for update in changes.files.into_values() {
            self.on_purpose_changed(Purpose::Version(update));
        }
        // After the versions, so that a promoted version takes its candidate's blob over.
        if let Some(candidates) = changes.candidates {
            self.set_candidates(candidates);
        }
        // Only now, when such a file no longer refers to its confidential blob.
        for (file, _) in changes.readers.iter().filter(|(_, readers)| readers.is_none()) {
            self.blobs.unrestrict(file);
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
                    self.reachability.received_valid_chunk();
                    let (run, now) = (Run { first: received.number, count: 1 }, tokio::time::Instant::now());
                    // A late chunk may belong to a download that has ended.
                    if let Some(blob) = self.inventory.partial(received.manifest) {
                        let small_bytes = blob.manifest.len_bytes(received.number) / SMALL_PATCH_DIVISOR;
                        self.fetcher.set_patching(source, received.transferred_bytes <= small_bytes);
                        self.announcer.add_chunks(received.manifest, run, now);
                    }
                    self.place_after(received.manifest, received.number);
                    self.checkpoint_after(received.manifest, received.number);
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
                    if self.fetcher.active().any(|name| self.fetcher.is_offered_by(source, name)) {
                        self.record_fault(link.peer, &explain(&reason));
                    }
                    if link.is_main_to(link.peer) {
                        self.contacts.lost(link.peer, explain(&reason), &mut self.rng);
                    }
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
                if held != Held::Runs(Vec::new()) && self.blobs.activity(manifest).previous.is_some() {
                    self.blobs.update(manifest, |activity| activity.is_offered = true);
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
        let stall = match state {
            State::Waiting | State::Checking | State::Fetching => None,
            State::NoRoom => Some(Stall::NoSpace),
            State::NoSource(reason) => Some(Stall::NoSource(reason)),
            State::Done => return self.on_complete(manifest),
            State::Failed(failure) => return self.on_failed(manifest, &explain(&failure)),
        };
        self.blobs.update(manifest, |activity| activity.set_stall(stall, now));
    }
}

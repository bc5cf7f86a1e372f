//! The transfer event loop. It passes events to [`Fetcher::handle`] and performs the resulting I/O. Disk operations are
//! in [`contents`].

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use shared::content::fetch::Fetcher;
use shared::content::io::{Fault, Input, Output, RequestId, SourceId, State};
use shared::ids::{ManifestHash, PeerId};
use shared::rng::Rng;
use shared::time::Instant;
use shared::wire::content::{ContentHello, ContentMessage, Held, Run};
use shared::wire::update::FileUpdate;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::sleep_until;
use tracing::debug;

use crate::broker::explain;
use crate::cluster::credentials::Credentials;
use crate::contents::fault::Inode;
use crate::fault_injection::Faults;
use crate::shutdown::Tasks;
use crate::transfer::actor::contents::Done;
use crate::transfer::connecting::{Contacts, Context};
use crate::transfer::files::Files;
use crate::transfer::holdings::Holdings;
use crate::transfer::mailbox::{Mailbox, News};
use crate::transfer::news::{ContentEvent, Progress, Reporter};
use crate::transfer::shelf::Shelf;
use crate::transfer::talk::{Event, Link};
use crate::transfer::telling::{self, Telling};
use crate::transfer::{MOST_GUESTS, Rules, TransferConfig};

mod contents;
mod removal;
mod reports;
mod upkeep;

/// Capacity of the connection event queue. A full queue applies backpressure to remote peers.
const EVENT_QUEUE: usize = 1024;
/// Maximum connection events handled per loop iteration.
const TURN_EVENTS: usize = 256;
/// Interval of periodic work such as free space checks and checkpoints.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// The loop runs at least every [`LOOK_EVERY`], so a gap this long means that the process was suspended.
const PAUSE: Duration = Duration::from_millis(1500);
/// Idle time after which unused outgoing connections are closed.
const IDLE: Duration = Duration::from_mins(1);
/// Delay before a download is reported as stalled, to allow time for connecting.
const WAITS_AFTER: Duration = Duration::from_secs(2);

/// Owns a peer's downloads and transfer connections.
#[derive(Debug)]
pub(super) struct Actor {
    me: PeerId,
    rules: Rules,
    context: Context,
    inbox: mpsc::Receiver<Event>,
    mailbox: Arc<Mailbox>,
    reporter: Reporter,
    tasks: Tasks,
    /// Origin of the fetcher's clock. Moved forward to exclude time during which the process was suspended.
    began: tokio::time::Instant,
    /// When the loop last ran.
    ran_at: tokio::time::Instant,
    rng: Rng,
    fetcher: Fetcher,
    files: Files,
    holdings: Arc<Holdings>,
    contacts: Contacts,
    links: BTreeMap<SourceId, Link>,
    guests: Arc<Semaphore>,
    last_source: u64,
    telling: Telling,
    progress: Progress,
    /// Start time and reason of each stalled download. The time is cleared once the stall is reported.
    waiting: BTreeMap<ManifestHash, (Option<tokio::time::Instant>, String)>,
    /// Previous versions whose chunks each download can reuse.
    former: BTreeMap<ManifestHash, Vec<ManifestHash>>,
    /// Pending downloads for which a peer has offered at least one chunk.
    offered: BTreeSet<ManifestHash>,
    /// Origin blobs that the store has yet to provide, with the inode of any corrupt copy.
    lacking: BTreeMap<ManifestHash, Option<Inode>>,
    /// Files whose blobs were found on disk and have not been reported yet.
    kept: Vec<Arc<FileUpdate>>,
    /// Disk jobs running on the blocking pool.
    jobs: JoinSet<Done>,
    /// Complete blobs waiting to be synced and renamed.
    to_keep: Vec<ManifestHash>,
    /// Verified blobs held back because the commit queue is full.
    right: Vec<ManifestHash>,
    is_keeping: bool,
    /// Earliest time for the next manifest rebuild. `None` while one is running.
    cut_at: Option<tokio::time::Instant>,
    noting: BTreeSet<ManifestHash>,
    /// Retry times of downloads suspended by a disk error.
    again: BTreeMap<ManifestHash, tokio::time::Instant>,
    look_at: tokio::time::Instant,
    busy_at: tokio::time::Instant,
    /// When free space was last checked.
    room_at: Option<tokio::time::Instant>,
    /// Position of the periodic scan over complete blobs.
    looked_for: ManifestHash,
    /// Position of the periodic scan over missing origin blobs.
    lacked: ManifestHash,
}

impl Actor {
    /// Creates the actor without starting it. `seed` determines all its random choices.
    pub(super) fn new(
        hello: ContentHello,
        credentials: Credentials,
        faults: Faults,
        config: TransferConfig,
        reporter: Reporter,
        seed: u64,
        tasks: Tasks,
    ) -> Self {
        let (events, inbox) = mpsc::channel(EVENT_QUEUE);
        let (me, now) = (hello.peer, tokio::time::Instant::now());
        let holdings = Arc::new(Holdings::new(Shelf::new(config.dir, config.depot)));
        let (up, down) = (Arc::clone(&config.rules.up), Arc::clone(&config.rules.down));
        let (token, known) = (tasks.token().clone(), Arc::clone(&holdings));
        let context = Context { hello, credentials, faults, holdings: known, events, up, down, token };
        Self {
            me,
            rules: config.rules,
            context,
            inbox,
            mailbox: Arc::default(),
            reporter,
            tasks,
            began: now,
            ran_at: now,
            rng: Rng::from_seed(seed),
            fetcher: Fetcher::new(me, seed, Instant::START),
            files: Files::default(),
            holdings,
            contacts: Contacts::default(),
            links: BTreeMap::new(),
            guests: Arc::new(Semaphore::new(MOST_GUESTS)),
            last_source: 0,
            telling: Telling::default(),
            progress: Progress::default(),
            waiting: BTreeMap::new(),
            former: BTreeMap::new(),
            offered: BTreeSet::new(),
            lacking: BTreeMap::new(),
            kept: Vec::new(),
            jobs: JoinSet::new(),
            to_keep: Vec::new(),
            right: Vec::new(),
            is_keeping: false,
            cut_at: Some(now),
            noting: BTreeSet::new(),
            again: BTreeMap::new(),
            look_at: now,
            room_at: None,
            looked_for: ManifestHash([0; 32]),
            lacked: ManifestHash([0; 32]),
            busy_at: now,
        }
    }

    pub(super) fn mailbox(&self) -> Arc<Mailbox> {
        Arc::clone(&self.mailbox)
    }

    /// Runs until the peer stops, then waits for running disk jobs.
    pub(super) async fn run(mut self, known: Vec<Arc<FileUpdate>>) {
        let token = self.tasks.token().clone();
        token.run_until_cancelled(self.work(known)).await;
        while self.jobs.join_next().await.is_some() {}
    }

    async fn work(&mut self, known: Vec<Arc<FileUpdate>>) {
        self.open(known).await;
        loop {
            let wake_at = self.wake_at();
            tokio::select! {
                news = self.mailbox.next() => self.take_news(news),
                Some(event) = self.inbox.recv() => self.take_turn(event),
                Some(done) = self.jobs.join_next() => {
                    // The runtime has already reported any panic.
                    if let Ok(done) = done {
                        self.done(done);
                    }
                }
                () = sleep_until(wake_at) => self.feed(Input::Wake),
            }
            self.context.faults.thawed(&self.me).await;
            self.see_to_the_rest();
        }
    }

    fn wake_at(&self) -> tokio::time::Instant {
        let fetcher = self.fetcher.next_wake().map(|at| self.began + (at - Instant::START));
        let waiting = self.waiting.values().filter_map(|(since, _)| since.map(|since| since + WAITS_AFTER)).min();
        let dial = if self.fetcher.is_idle() {
            None
        } else {
            self.contacts.next_due(|peer| is_out(&self.links, &self.fetcher, peer))
        };
        let due = [fetcher, waiting, dial, self.telling.next_due(), self.progress.next_due()];
        due.into_iter().flatten().chain([self.look_at]).min().unwrap_or(self.look_at)
    }

    /// Runs after every event: performs any dials, announcements, reports and maintenance that are due.
    fn see_to_the_rest(&mut self) {
        let now = tokio::time::Instant::now();
        self.excuse_pause(now);
        if !self.fetcher.is_idle() {
            self.busy_at = now;
            for (peer, addr) in self.contacts.due(now, |peer| is_out(&self.links, &self.fetcher, peer)) {
                self.dial(peer, addr);
            }
        }
        for (source, message) in self.telling.due(now) {
            self.say(source, message);
        }
        self.report_progress(now);
        if now >= self.look_at {
            self.look_at = now + LOOK_EVERY;
            self.look_around(now);
        }
    }

    /// Excludes time when this process was suspended or starved of CPU, so that sources do not time out because of it.
    fn excuse_pause(&mut self, now: tokio::time::Instant) {
        let pause = now - self.ran_at;
        self.ran_at = now;
        if pause >= PAUSE {
            self.began += pause;
        }
    }

    fn take_news(&mut self, news: News) {
        for (peer, addr) in news.neighbours {
            self.contacts.neighbour(peer, addr);
        }
        for (peer, addr) in news.others {
            self.contacts.other(peer, addr);
        }
        for connection in news.connections {
            let Ok(place) = Arc::clone(&self.guests).try_acquire_owned() else { continue };
            let serve = self.context.clone().accept(self.next_source(), connection);
            self.tasks.spawn(async move {
                serve.await;
                drop(place);
            });
        }
        for update in news.files.into_values() {
            self.changed(update);
        }
        self.report_kept();
    }

    fn next_source(&mut self) -> SourceId {
        self.last_source += 1;
        SourceId(self.last_source)
    }

    fn dial(&mut self, peer: PeerId, addr: std::net::SocketAddr) {
        let source = self.next_source();
        debug!(%peer, %addr, "opening a transfer connection");
        self.tasks.spawn(self.context.clone().dial(source, peer, addr));
    }

    fn say(&self, source: SourceId, message: ContentMessage) {
        if let Some(link) = self.links.get(&source) {
            link.say(message);
        }
    }

    /// Registers a connection. Of two connections to one peer, both sides keep the one dialled by the smaller ID. If
    /// the same peer dialled both, it has lost the older one, so the newer wins.
    fn linked(&mut self, source: SourceId, link: Link) {
        let peer = link.peer;
        debug!(%peer, "transfer connection opened");
        if link.dialled.is_some() {
            self.contacts.dialled(peer, true, &mut self.rng);
        }
        let dialler = |link: &Link| if link.dialled.is_some() { self.me } else { link.peer };
        let other = self.links.iter().find(|(_, other)| other.peer == peer);
        if let Some((other, is_better)) = other.map(|(other, old)| (*other, dialler(&link) <= dialler(old))) {
            if !is_better {
                return link.part("duplicate connection");
            }
            self.close(other, "duplicate connection");
        }
        self.links.insert(source, link);
        self.feed(Input::SourceUp { source, peer });
    }

    fn close(&mut self, source: SourceId, reason: &str) {
        if let Some(link) = self.links.remove(&source) {
            link.part(reason);
            self.telling.closed(source);
            self.feed(Input::SourceDown { source });
        }
    }

    /// Closes outgoing connections that neither side is using.
    fn close_idle(&mut self, now: tokio::time::Instant) {
        if now < self.busy_at + IDLE {
            return;
        }
        let idle =
            self.links.iter().filter(|(source, link)| link.dialled.is_some() && !self.telling.is_interested(**source));
        for source in idle.map(|(source, _)| *source).collect::<Vec<_>>() {
            self.close(source, "no downloads pending");
        }
    }

    fn take_turn(&mut self, event: Event) {
        self.on(event);
        for _ in 1..TURN_EVENTS {
            let Ok(event) = self.inbox.try_recv() else { return };
            self.on(event);
        }
    }

    fn on(&mut self, event: Event) {
        match event {
            Event::Up { source, link } => self.linked(source, link),
            Event::Unreached { peer, reason } => {
                debug!(%peer, reason, "failed to open a transfer connection");
                self.contacts.dialled(peer, false, &mut self.rng);
            }
            Event::Said { source, message } => self.said(source, message),
            Event::Came { source, request, bytes, chunk } => {
                self.feed(Input::Bytes { source, request, count: bytes });
                let Some(came) = chunk else { return };
                if came.is_right {
                    let (run, now) = (Run { first: came.number, count: 1 }, tokio::time::Instant::now());
                    // A late chunk may belong to a download that has ended.
                    if self.holdings.coming(came.manifest).is_some() {
                        self.telling.came(came.manifest, run, now);
                    }
                    if let Some(link) = self.links.get(&source) {
                        self.progress.came(came.manifest, link.peer, came.moved_bytes);
                    }
                } else {
                    self.say(source, ContentMessage::Damaged { manifest: came.manifest, chunk: came.number });
                }
                self.feed(Input::Chunk { source, request, chunk: came.number, is_right: came.is_right });
            }
            Event::DiskFailed { manifest, error } => self.disk_failed(manifest, &error),
            Event::Down { source, reason } => {
                if let Some(link) = self.links.remove(&source) {
                    debug!(peer = %link.peer, reason = explain(&reason), "transfer connection closed");
                    self.contacts.dialled(link.peer, false, &mut self.rng);
                    self.telling.closed(source);
                    self.feed(Input::SourceDown { source });
                }
            }
        }
    }

    fn said(&mut self, source: SourceId, message: ContentMessage) {
        match message {
            ContentMessage::Interest { manifest } => {
                if !self.telling.interest(source, manifest) {
                    return self.close(source, "too many interests");
                }
                let is_whole = self.holdings.whole(manifest).is_some();
                let said = if is_whole {
                    self.telling.no_interest(source, manifest);
                    vec![ContentMessage::Have { manifest, held: Held::All }]
                } else {
                    telling::all_of(manifest, self.holdings.coming(manifest).as_deref())
                };
                for message in said {
                    self.say(source, message);
                }
            }
            ContentMessage::NoInterest { manifest } => self.telling.no_interest(source, manifest),
            ContentMessage::Have { manifest, held } => {
                if self.former.contains_key(&manifest) && held != Held::Runs(Vec::new()) {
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
            ContentMessage::Damaged { manifest, chunk } => self.look_at_damage(manifest, chunk),
            // The reader handles these messages itself.
            ContentMessage::Hello(_)
            | ContentMessage::Goodbye { .. }
            | ContentMessage::AskRoot { .. }
            | ContentMessage::AskPages { .. }
            | ContentMessage::AskChunks { .. }
            | ContentMessage::AskReceipt { .. }
            | ContentMessage::Receipt { .. }
            | ContentMessage::Cancel { .. }
            | ContentMessage::Chunks { .. }
            | ContentMessage::Leaves { .. }
            | ContentMessage::Unknown { .. } => {}
        }
    }

    /// Passes an input to the fetcher and executes its outputs, feeding back any inputs they produce.
    fn feed(&mut self, input: Input) {
        self.excuse_pause(tokio::time::Instant::now());
        let mut inputs = VecDeque::from([input]);
        while let Some(input) = inputs.pop_front() {
            self.fetcher.handle(Instant::START + self.began.elapsed(), input);
            while let Some(output) = self.fetcher.poll_output() {
                inputs.extend(self.carry_out(output));
            }
        }
    }

    fn carry_out(&mut self, output: Output) -> Option<Input> {
        match output {
            Output::Interest { source, manifest } => self.say(source, ContentMessage::Interest { manifest }),
            Output::NoInterest { source, manifest } => self.say(source, ContentMessage::NoInterest { manifest }),
            Output::AskRoot { source, request, manifest } => {
                self.say(source, ContentMessage::AskRoot { request: request.0, manifest });
            }
            Output::AskPages { source, request, manifest, pages } => {
                self.say(source, ContentMessage::AskPages { request: request.0, manifest, pages });
            }
            Output::AskChunks { source, request, manifest, chunks } => {
                if let (Some(link), Some(holding)) = (self.links.get(&source), self.holdings.coming(manifest)) {
                    link.ask(request, holding, chunks);
                }
            }
            Output::Cancel { source, request } => {
                if let Some(link) = self.links.get(&source) {
                    link.cancel(request);
                }
            }
            Output::Leave { source, peer, fault } => self.leave(source, peer, fault),
            Output::Look { manifest } => self.look(manifest),
            Output::Check { manifest } => self.check(manifest),
            Output::Seek { manifest } => self.seek(manifest),
            Output::Rest { manifest } => self.close_empty(manifest),
            Output::State { manifest, state } => self.stands(manifest, state),
            Output::Slow { source, time } => debug!(source = source.0, ?time, "a download source is slow"),
        }
        None
    }

    /// Disconnects a source that the fetcher has dropped.
    fn leave(&mut self, source: SourceId, peer: PeerId, fault: Fault) {
        self.contacts.dialled(peer, false, &mut self.rng);
        if let Some(link) = self.links.remove(&source) {
            link.part(&fault.to_string());
        }
        self.telling.closed(source);
        self.report(ContentEvent::Left { peer, fault });
    }

    /// Dials the origin and other peers when no connected peer has a blob. Does nothing while neighbours are being
    /// dialled.
    fn seek(&mut self, manifest: ManifestHash) {
        let Some(origin) = self.files.with(manifest).next().map(|update| update.origin) else { return };
        if self.contacts.is_dialling_neighbours() {
            return;
        }
        let is_out = |peer| is_out(&self.links, &self.fetcher, peer);
        let found = self.contacts.seek(origin, is_out, &mut self.rng);
        for (peer, addr) in found {
            self.dial(peer, addr);
        }
    }

    fn stands(&mut self, manifest: ManifestHash, state: State) {
        let now = tokio::time::Instant::now();
        let reason = match state {
            State::Waiting | State::Checking | State::Fetching => None,
            State::NoRoom => Some("not enough disk space or quota".to_owned()),
            State::NoSource(lack) => Some(lack.to_string()),
            State::Done => return self.is_whole(manifest),
            State::Failed(failure) => return self.failed(manifest, &explain(&failure)),
        };
        match reason {
            None => drop(self.waiting.remove(&manifest)),
            Some(reason) => match self.waiting.get_mut(&manifest) {
                Some((_, known)) => *known = reason,
                None => drop(self.waiting.insert(manifest, (Some(now), reason))),
            },
        }
    }
}

/// Whether a peer should not be dialled, because it is already connected or the fetcher avoids it.
fn is_out(links: &BTreeMap<SourceId, Link>, fetcher: &Fetcher, peer: PeerId) -> bool {
    links.values().any(|link| link.peer == peer) || fetcher.avoids(peer)
}

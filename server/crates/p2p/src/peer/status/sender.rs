//! Sends a peer's status to one server: first the difference from the server's state, then changes and heartbeats.

use std::future::pending;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use grapevine_fleet::Fleet;
use grapevine_fleet::link::{Link, LinkError};
use grapevine_fleet::session::Session;
use grapevine_net::connection::HELLO_TIMEOUT;
use grapevine_net::dial::wildcard_to_loopback;
use grapevine_net::pki::credentials::Credentials;
use shared::rng::Rng;
use shared::wire::status::{Digests, HEARTBEAT, Hello, MachineInfo, OFFLINE_AFTER, Report, ServerMessage, pages};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::fault_injection::InjectedFaults;
use crate::peer::status::tracker::{Lifecycle, Tracker};

/// Pause after each batch of changes. The first change after an idle period is sent immediately.
const BATCH_PAUSE: Duration = Duration::from_millis(10);
const HEARTBEAT_JITTER: Duration = Duration::from_millis(300);
/// Free disk space is reported again once it has changed by one part in this many.
const FREE_SPACE_PRECISION: u64 = 100;
/// Time to wait for the file system, so that a hung disk does not stop heartbeats.
const DISK_TIMEOUT: Duration = Duration::from_millis(200);

#[derive(Debug, Clone)]
pub(super) struct Sender {
    pub(super) tracker: Arc<Tracker>,
    pub(super) credentials: Credentials,
    pub(super) faults: InjectedFaults,
}

/// The connection to a server.
enum Channel {
    Remote(Link),
    /// The server in this process, and its pending request to synchronise.
    Local(Session, Option<Digests>),
}

impl Channel {
    async fn send(&mut self, mut report: Report) -> Result<(), LinkError> {
        match self {
            Self::Remote(link) => link.send(&report).await,
            Self::Local(session, request) => {
                if let Report::Info(info) = &mut report {
                    info.addr = wildcard_to_loopback(info.addr);
                }
                let digests = session.report(report).map_err(|refusal| LinkError::Refused(refusal.to_string()))?;
                *request = digests.or(request.take());
                Ok(())
            }
        }
    }

    /// Waits for the server's next request to synchronise. Cancel safe.
    async fn sync_request(&mut self) -> Result<Digests, LinkError> {
        match self {
            Self::Remote(link) => match link.receive().await? {
                ServerMessage::Sync(digests) => Ok(digests),
                ServerMessage::Refused { reason } => Err(LinkError::Refused(reason)),
                ServerMessage::Welcome { .. } => Err(LinkError::NotAServer),
            },
            Self::Local(_, request) => match request.take() {
                Some(digests) => Ok(digests),
                None => pending().await,
            },
        }
    }
}

impl Sender {
    /// Joins the roster of this process immediately, and returns a future that reports to it until the peer leaves.
    pub(super) fn report_locally(mut self, fleet: Fleet) -> impl Future<Output = ()> {
        let connect = move |sender: &Self| {
            let mut hello = sender.hello(None);
            hello.info.addr = wildcard_to_loopback(hello.info.addr);
            Session::local(&fleet, hello).ok()
        };
        let mut connection = connect(&self);
        async move {
            while let Some((session, digests)) = connection {
                // After an error, as after standby or an injected pause, the peer reconnects.
                drop(Box::pin(self.stream(Channel::Local(session, None), digests, None)).await);
                connection = if self.wait_until_running().await { connect(&self) } else { None };
            }
        }
    }

    /// Reports to a remote server until the connection fails or the peer stops running.
    pub(super) async fn report_remotely(
        &mut self,
        mut link: Link,
        on_accepted: impl FnOnce(),
    ) -> Result<(), LinkError> {
        let hello = self.hello(FreeSpace::new(&self.tracker).measure().await);
        let info = hello.info.clone();
        link.send(&Report::Hello(hello)).await?;
        let mut channel = Channel::Remote(link);
        let digests = timeout(HELLO_TIMEOUT, channel.sync_request()).await.map_err(std::io::Error::from)??;
        on_accepted();
        self.stream(channel, digests, Some(info)).await
    }

    /// Waits while the peer is on standby or paused by an injected fault. Returns `false` once it has left.
    pub(super) async fn wait_until_running(&mut self) -> bool {
        self.faults.thawed(&self.credentials.peer()).await;
        let mut lifecycle = self.tracker.lifecycle.subscribe();
        lifecycle.wait_for(|now| *now != Lifecycle::Standby).await.is_ok_and(|now| *now == Lifecycle::Running)
    }

    fn hello(&self, free_bytes: Option<u64>) -> Hello {
        let (cluster, incarnation) = (self.tracker.cluster.name().clone(), self.tracker.incarnation);
        let info = self.tracker.info(free_bytes, self.tracker.rejections());
        Hello { cluster, peer: self.credentials.peer(), incarnation, info }
    }

    async fn stream(
        &mut self,
        mut channel: Channel,
        digests: Digests,
        mut sent_info: Option<MachineInfo>,
    ) -> Result<(), LinkError> {
        let mut changed = self.tracker.changed.subscribe();
        let mut cursor = self.synchronise(&mut channel, &digests).await?;
        let mut free_space = FreeSpace::new(&self.tracker);
        let (mut free_bytes, mut rejections) = (free_space.measure().await, self.tracker.rejections());
        let (mut rng, mut heartbeat_at) = (Rng::from_seed(self.tracker.incarnation), Instant::now());
        // A peer paused by an injected fault goes offline like a suspended process.
        while timeout(OFFLINE_AFTER, self.faults.thawed(&self.credentials.peer())).await.is_ok() {
            changed.mark_unchanged();
            let lifecycle = *self.tracker.lifecycle.borrow();
            self.send_changes(&mut channel, &mut cursor).await?;
            match lifecycle {
                Lifecycle::Running => {}
                Lifecycle::Standby => break,
                Lifecycle::Left => return channel.send(Report::Goodbye).await,
            }
            if heartbeat_at <= Instant::now() {
                channel.send(Report::Heartbeat).await?;
                let jitter = rng.duration(Duration::ZERO, 2 * HEARTBEAT_JITTER);
                heartbeat_at = Instant::now() + HEARTBEAT.saturating_sub(HEARTBEAT_JITTER) + jitter;
                (free_bytes, rejections) = (free_space.measure().await, self.tracker.rejections());
            }
            let info = self.tracker.info(free_bytes, rejections.clone());
            if sent_info.as_ref() != Some(&info) {
                channel.send(Report::Info(sent_info.insert(info).clone())).await?;
            }
            if matches!(channel, Channel::Remote(_)) {
                sleep(BATCH_PAUSE).await;
            }
            tokio::select! {
                digests = channel.sync_request() => cursor = self.synchronise(&mut channel, &digests?).await?,
                _ = changed.changed() => {}
                () = sleep_until(heartbeat_at) => {}
            }
        }
        Ok(())
    }

    /// Sends the files that differ from the server's `digests`. Returns the cursor for later changes.
    async fn synchronise(&self, channel: &mut Channel, digests: &Digests) -> Result<u64, LinkError> {
        let mut cursor = 0;
        let (buckets, files) = self.tracker.compare(digests, &mut cursor);
        for page in pages(files.into_iter().filter_map(|file| self.tracker.report(&file))) {
            channel.send(page).await?;
            tokio::task::yield_now().await;
        }
        channel.send(Report::Synced { buckets }).await?;
        Ok(cursor)
    }

    async fn send_changes(&self, channel: &mut Channel, cursor: &mut u64) -> Result<(), LinkError> {
        let last = self.tracker.last_change();
        while *cursor < last {
            for page in pages(self.tracker.changes(cursor)) {
                channel.send(page).await?;
            }
        }
        Ok(())
    }
}

/// Measures the free space of the data directory, with at most one system call in flight.
struct FreeSpace {
    dir: Option<PathBuf>,
    in_flight: Option<tokio::task::JoinHandle<Option<u64>>>,
    bytes: Option<u64>,
}

impl FreeSpace {
    fn new(tracker: &Tracker) -> Self {
        Self { dir: tracker.data_dir.clone(), in_flight: None, bytes: None }
    }

    /// Returns the previous value if the disk is slow or the change is insignificant.
    async fn measure(&mut self) -> Option<u64> {
        let dir = self.dir.clone()?;
        let stat = move || rustix::fs::statvfs(dir).ok().map(|disk| disk.f_bavail.saturating_mul(disk.f_frsize));
        if let Ok(measured) = timeout(DISK_TIMEOUT, self.in_flight.get_or_insert_with(|| spawn_blocking(stat))).await {
            self.in_flight = None;
            let measured = measured.ok().flatten();
            if self.bytes.zip(measured).is_none_or(|(old, new)| old.abs_diff(new) > old / FREE_SPACE_PRECISION) {
                self.bytes = measured;
            }
        }
        self.bytes
    }
}

//! Sends a peer's status to one server: first the difference from the server's state, then changes and heartbeats.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use grapevine_control::wire::deploy_status::Details;
use grapevine_control::wire::slot::SlotReport;
use grapevine_control::wire::status_message::{ToMachine, ToServer};
use grapevine_deploy::results::Summary;
use grapevine_net::connection::HELLO_TIMEOUT;
use grapevine_net::dial::wildcard_to_loopback;
use grapevine_net::pki::credentials::Credentials;
use grapevine_net::status_link::{Link, LinkError};
use shared::ids::PeerId;
use shared::rng::Rng;
use shared::wire::status::{Digests, HEARTBEAT, Hello, MachineInfo, OFFLINE_AFTER, paginate};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::fault_injection::InjectedFaults;
use crate::host::{HostRoster, LocalConnection, LocalSession};
use crate::peer::downloads::{Downloads, ServerSource};
use crate::peer::status::disks::DiskMonitor;
use crate::peer::status::tracker::{Lifecycle, Tracker};

/// Pause after each batch of changes. The first change after an idle period is sent immediately.
const BATCH_PAUSE: Duration = Duration::from_millis(10);
/// Batches that need no pause after a quiet time. A small deployment takes no more.
const BURST_BATCHES: u32 = 6;
const HEARTBEAT_JITTER: Duration = Duration::from_millis(300);

#[derive(Debug, Clone)]
pub(super) struct Sender {
    pub(super) tracker: Arc<Tracker>,
    pub(super) credentials: Credentials,
    pub(super) faults: InjectedFaults,
    pub(super) downloads: Option<Downloads>,
}

/// The connection to a server.
struct Channel {
    server: PeerId,
    route: Route,
    sent: Sent,
}

enum Route {
    Remote(Box<Link>, Option<ServerSource>),
    /// The server in this process, its pending request to synchronise, and its other requests.
    Local(Box<dyn LocalSession>, Option<Digests>, mpsc::Receiver<ToMachine>),
}

/// The machine as a server knows it.
#[derive(Default)]
struct Sent {
    /// The value of [`Tracker::selections`] that the server has the names of.
    selections: u64,
    info: Option<MachineInfo>,
    summary: Arc<Summary>,
    trials: Vec<ToServer>,
}

impl Channel {
    async fn send(&mut self, mut report: ToServer) -> Result<(), LinkError> {
        match &mut self.route {
            Route::Remote(link, _) => link.send(&report).await,
            Route::Local(session, request, _) => {
                if let ToServer::Info(info) = &mut report {
                    info.addr = wildcard_to_loopback(info.addr);
                }
                let digests = session.report(report)?;
                *request = digests.or(request.take());
                Ok(())
            }
        }
    }

    /// Sends the machine's description if it has changed.
    async fn send_info(&mut self, info: MachineInfo) -> Result<(), LinkError> {
        if self.sent.info.as_ref() == Some(&info) {
            return Ok(());
        }
        self.sent.info = Some(info.clone());
        self.send(ToServer::Info(info)).await
    }

    /// Sends the names and records that have changed. Call it after reading a result and before sending that, so that the server
    /// never combines a result with an older record.
    async fn send_records(&mut self, tracker: &Tracker) -> Result<(), LinkError> {
        let selections = tracker.selections();
        if selections != self.sent.selections {
            let info = tracker.info(self.sent.info.as_ref().and_then(|info| info.free_bytes), tracker.rejections());
            self.send(ToServer::Info(info.clone())).await?;
            // The server has ignored the reports about names that it did not know.
            self.sent = Sent { selections, info: Some(info), ..Sent::default() };
        }
        let now = tracker.deployments();
        let known = std::mem::replace(&mut self.sent.summary, Arc::clone(&now));
        if Arc::ptr_eq(&now, &known) {
            return Ok(());
        }
        let has_new_slots = now.slots.serial != known.slots.serial;
        let known: BTreeMap<_, _> = known.records.iter().map(|record| (record.name, record)).collect();
        for record in now.records.iter().filter(|it| known.get(&it.name) != Some(it)) {
            self.send(ToServer::Deployment(record.clone())).await?;
        }
        if has_new_slots {
            self.send(ToServer::Slots(SlotReport::clone(&now.slots))).await?;
        }
        Ok(())
    }

    /// Sends those of `reports` that are new.
    async fn send_trials(&mut self, reports: Vec<ToServer>) -> Result<(), LinkError> {
        let known = std::mem::take(&mut self.sent.trials);
        for report in reports.iter().filter(|report| !known.contains(report)) {
            self.send(report.clone()).await?;
        }
        self.sent.trials = reports;
        Ok(())
    }

    /// Cancel safe.
    async fn receive(&mut self) -> Result<ToMachine, LinkError> {
        match &mut self.route {
            Route::Remote(link, _) => link.receive().await,
            Route::Local(_, digests, requests) => match digests.take() {
                Some(digests) => Ok(ToMachine::Sync(digests)),
                None => requests.recv().await.ok_or(LinkError::Closed),
            },
        }
    }

    /// Waits for the server's next request to synchronise, and passes other requests to `tracker`. Cancel safe.
    async fn sync_request(&mut self, tracker: &Tracker) -> Result<Digests, LinkError> {
        loop {
            match self.receive().await? {
                ToMachine::Sync(digests) => break Ok(digests),
                ToMachine::Refused { reason } => break Err(LinkError::Refused(reason)),
                ToMachine::Welcome { .. } => break Err(LinkError::NotAServer),
                ToMachine::Retry { file, revision } => tracker.retry(&file, revision),
                request @ (ToMachine::Offer(_)
                | ToMachine::Admission(_)
                | ToMachine::SetOffer { .. }
                | ToMachine::Ties(..)
                | ToMachine::Restart(..)
                | ToMachine::Drain(_)
                | ToMachine::Urgent(_)
                | ToMachine::Grant(_)
                | ToMachine::Settled(..)
                | ToMachine::End(_)
                | ToMachine::Turn(_)
                | ToMachine::Hold(_)
                | ToMachine::Policy(..)
                | ToMachine::Unsettled(..)) => {
                    tracker.deployer().inspect(|deployer| deployer.obey(self.server, request));
                }
                ToMachine::Uploads(uploads) => {
                    if let Route::Remote(_, Some(source)) = &mut self.route {
                        source.prefetch(uploads);
                    }
                }
            }
        }
    }
}

impl Sender {
    /// Joins the roster of this process immediately, and returns a future that reports to it until the peer leaves.
    pub(super) fn report_locally(mut self, fleet: Arc<dyn HostRoster>) -> impl Future<Output = ()> {
        let server = fleet.server();
        let connect = move |sender: &Self| {
            let mut hello = sender.hello(None);
            hello.info.addr = wildcard_to_loopback(hello.info.addr);
            fleet.connect(hello)
        };
        let mut connection = connect(&self);
        async move {
            while let Some(LocalConnection { session, digests, requests }) = connection {
                let channel = Channel { server, route: Route::Local(session, None, requests), sent: Sent::default() };
                // After an error, as after standby or an injected pause, the peer reconnects.
                drop(Box::pin(self.stream(channel, digests)).await);
                connection = if self.wait_until_running().await { connect(&self) } else { None };
            }
        }
    }

    /// Reports to a remote server until the connection fails or the peer stops running.
    pub(super) async fn report_remotely(
        &mut self,
        (mut link, server): (Link, PeerId),
        on_accepted: impl FnOnce(),
    ) -> Result<(), LinkError> {
        let free_bytes = self.measure_disks().await.least_free_bytes();
        let selections = self.tracker.selections();
        let hello = self.hello(free_bytes);
        let sent = Sent { selections, info: Some(hello.info.clone()), ..Sent::default() };
        link.send(&ToServer::Hello(hello)).await?;
        let connected =
            |downloads: Downloads| downloads.connected(server, link.peer().unwrap_or(server), link.remote());
        let source = self.downloads.clone().map(connected);
        let mut channel = Channel { server, route: Route::Remote(Box::new(link), source), sent };
        let digests =
            timeout(HELLO_TIMEOUT, channel.sync_request(&self.tracker)).await.map_err(std::io::Error::from)??;
        on_accepted();
        self.stream(channel, digests).await
    }

    /// Waits while the peer is on standby or paused by an injected fault. Returns `false` once it has left.
    pub(super) async fn wait_until_running(&mut self) -> bool {
        self.faults.thawed(&self.credentials.peer()).await;
        let mut lifecycle = self.tracker.lifecycle.subscribe();
        lifecycle.wait_for(|now| *now != Lifecycle::Standby).await.is_ok_and(|now| *now == Lifecycle::Running)
    }

    async fn measure_disks(&self) -> DiskMonitor {
        let mut monitor = DiskMonitor::new(Arc::clone(&self.tracker.directories));
        monitor.measure().await;
        monitor
    }

    fn hello(&self, free_bytes: Option<u64>) -> Hello {
        let cluster = self.tracker.cluster.name().clone();
        let info = self.tracker.info(free_bytes, self.tracker.rejections());
        Hello { cluster, peer: self.credentials.peer(), incarnation: self.tracker.incarnation, info }
    }

    async fn stream(&mut self, mut channel: Channel, digests: Digests) -> Result<(), LinkError> {
        let mut changed = self.tracker.changed.subscribe();
        channel.send(ToServer::Abilities(self.tracker.abilities())).await?;
        let mut cursor = self.synchronise(&mut channel, &digests).await?;
        let mut monitor = self.measure_disks().await;
        let mut rejections = self.tracker.rejections();
        let mut sent_details = None;
        let mut rng = Rng::from_seed(self.tracker.incarnation);
        let mut heartbeat_at = Instant::now();
        let mut next_batch_at = Instant::now();
        // A peer paused by an injected fault goes offline like a suspended process.
        while timeout(OFFLINE_AFTER, self.faults.thawed(&self.credentials.peer())).await.is_ok() {
            changed.mark_unchanged();
            let lifecycle = *self.tracker.lifecycle.borrow();
            self.send_changes(&mut channel, &mut cursor).await?;
            channel.send_records(&self.tracker).await?;
            match lifecycle {
                Lifecycle::Running => {}
                Lifecycle::Standby => break,
                Lifecycle::Left => return channel.send(ToServer::Goodbye).await,
            }
            if heartbeat_at <= Instant::now() {
                channel.send(ToServer::Heartbeat).await?;
                let jitter = rng.duration(Duration::ZERO, 2 * HEARTBEAT_JITTER);
                heartbeat_at = Instant::now() + HEARTBEAT.saturating_sub(HEARTBEAT_JITTER) + jitter;
                monitor.measure().await;
                rejections = self.tracker.rejections();
            }
            // Read after the changes, so that the live releases are never older than a result that was sent.
            let details = self.tracker.live_releases().map(|live| Details {
                live,
                disks: monitor.disks.clone(),
                zone: self.tracker.zoning.zone().cloned(),
            });
            if let Some(details) = details.filter(|details| sent_details.as_ref() != Some(details)) {
                channel.send(ToServer::Details(sent_details.insert(details).clone())).await?;
            }
            let trials = self.tracker.trial_reports();
            channel.send_records(&self.tracker).await?;
            // A server sends requests only to a machine whose details it has.
            if sent_details.is_some() {
                channel.send_trials(trials).await?;
            }
            channel.send_info(self.tracker.info(monitor.least_free_bytes(), rejections.clone())).await?;
            if matches!(channel.route, Route::Remote(..)) {
                next_batch_at = next_batch_at.max(Instant::now()) + BATCH_PAUSE;
                if next_batch_at > Instant::now() + BURST_BATCHES * BATCH_PAUSE {
                    sleep(BATCH_PAUSE).await;
                }
            }
            tokio::select! {
                digests = channel.sync_request(&self.tracker) => cursor = self.synchronise(&mut channel, &digests?).await?,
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
        for page in paginate(files.into_iter().filter_map(|file| self.tracker.report(&file))) {
            channel.send_records(&self.tracker).await?;
            channel.send(ToServer::Files(page)).await?;
            tokio::task::yield_now().await;
        }
        channel.send(ToServer::Synced { buckets }).await?;
        Ok(cursor)
    }

    async fn send_changes(&self, channel: &mut Channel, cursor: &mut u64) -> Result<(), LinkError> {
        let last = self.tracker.last_change();
        while *cursor < last {
            for page in paginate(self.tracker.changes(cursor)) {
                channel.send_records(&self.tracker).await?;
                channel.send(ToServer::Files(page)).await?;
            }
        }
        Ok(())
    }
}

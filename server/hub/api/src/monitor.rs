//! Determines the readiness, conditions and metrics of a server, peer or bridge process.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, OnceLock};

use grapevine_base::blocking::spawn_blocking;
use grapevine_base::clock;
use grapevine_base::events::Hub;
use grapevine_base::transfer_policy::TransferPolicy;
use grapevine_control::wire::condition_code::ConditionCode;
use grapevine_control::wire::readiness::ReadyOut;
use grapevine_p2p::peer::settling::PeerStatus;
use grapevine_p2p::peer::totals::PeerTotals;
use parking_lot::Mutex;
use shared::wire::condition::ActiveCondition;
use shared::wire::event::PartState;
use tracing::warn;

use crate::AppState;
pub use crate::metrics::host::Host;
use crate::metrics::requests::RequestMetrics;
use crate::metrics::verdicts::{Tally, TallyCache};
use crate::metrics::{self, Snapshot, families};
use crate::monitor::refusals::Refusals;

mod refusals;

/// The monitoring state of a process. It exists from startup, before the components do. Clones share state.
#[derive(Debug, Clone)]
pub struct Monitor(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    command: &'static str,
    started_ms: u64,
    host: Host,
    requests: Arc<RequestMetrics>,
    verdicts: TallyCache,
    components: OnceLock<Components>,
    /// Why the process is not ready, regardless of its components.
    waiting: Mutex<Option<&'static str>>,
    /// The receivers of notifications whose latest request failed, by number.
    failing_receivers: Mutex<BTreeMap<usize, ActiveCondition>>,
    refusals: Refusals,
}

/// The running components of a process.
#[derive(Debug)]
pub enum Components {
    Server(Box<AppState>),
    Peer { hub: Hub, status: PeerStatus, totals: Arc<PeerTotals>, policy: TransferPolicy },
    Bridge(Hub),
}

/// The result of one readiness check.
#[derive(Debug, Default)]
pub(crate) struct Health {
    /// Why the process is not ready. Never contains names or addresses.
    pub(crate) reason: Option<&'static str>,
    pub(crate) conditions: BTreeSet<ConditionCode>,
    server: Option<ReadyOut>,
}

impl Monitor {
    pub fn new(command: &'static str, host: Host) -> Self {
        Self(Arc::new(Inner {
            command,
            started_ms: clock::now_ms(),
            host,
            requests: Arc::default(),
            verdicts: TallyCache::default(),
            components: OnceLock::new(),
            waiting: Mutex::new(Some("starting")),
            failing_receivers: Mutex::default(),
            refusals: Refusals::default(),
        }))
    }

    /// Starts reporting on `components`. Later calls have no effect.
    pub fn attach(&self, components: Components) {
        self.0.components.get_or_init(|| components);
    }

    /// Reports the process as not ready for `reason`. With `None`, its components decide.
    pub fn set_waiting(&self, reason: Option<&'static str>) {
        *self.0.waiting.lock() = reason;
    }

    pub(crate) fn set_receiver_failure(&self, number: usize, reason: Option<String>) {
        let mut failing = self.0.failing_receivers.lock();
        let earlier = failing.remove(&number);
        let Some(detail) = reason else { return };
        if earlier.as_ref().is_none_or(|earlier| earlier.detail != detail) {
            warn!("[Notify] {detail}");
        }
        failing
            .insert(number, ActiveCondition { since_ms: earlier.map_or_else(clock::now_ms, |it| it.since_ms), detail });
    }

    /// Raises `condition` until an hour has passed without another refusal.
    pub fn note_refusal(&self, condition: ConditionCode, detail: String) {
        self.0.refusals.note(condition, detail);
    }

    pub fn clear_refusal(&self, condition: ConditionCode) {
        self.0.refusals.clear(condition);
    }

    /// Returns a server's active conditions that the event stream does not carry.
    pub(crate) fn unstreamed(&self) -> Vec<(ConditionCode, ActiveCondition)> {
        let receivers = self.receiver_failures().map(|active| (ConditionCode::NotificationsFailing, active));
        receivers.into_iter().chain(self.0.refusals.active()).collect()
    }

    fn receiver_failures(&self) -> Option<ActiveCondition> {
        self.0.failing_receivers.lock().values().cloned().reduce(|all, next| ActiveCondition {
            since_ms: all.since_ms.min(next.since_ms),
            detail: format!("{}; {}", all.detail, next.detail),
        })
    }

    pub(crate) fn requests(&self) -> Arc<RequestMetrics> {
        Arc::clone(&self.0.requests)
    }

    pub(crate) async fn health(&self) -> Health {
        let active = |hub: &Hub| {
            hub.read(|overview| overview.conditions.keys().copied().map(ConditionCode::from).collect::<BTreeSet<_>>())
        };
        let health = match self.0.components.get() {
            None => Health::default(),
            Some(Components::Server(state)) => {
                let report = state.readiness().await;
                let unstreamed = self.unstreamed().into_iter().map(|(condition, _)| condition);
                let conditions: BTreeSet<_> =
                    report.conditions.iter().map(|it| it.name.into()).chain(unstreamed).collect();
                let is_ready = report.ready && !conditions.contains(&ConditionCode::AccountsMissing);
                Health { reason: (!is_ready).then_some("uploads are refused"), conditions, server: Some(report) }
            }
            Some(Components::Peer { hub, status, .. }) => Health {
                conditions: active(hub).into_iter().chain(status.active_conditions()).collect(),
                ..Health::default()
            },
            Some(Components::Bridge(hub)) => {
                let is_up = hub.read(|overview| overview.bridge == Some(PartState::Up));
                let reason = (!is_up).then_some("not connected to both the broker and an entry peer");
                Health { reason, conditions: active(hub), server: None }
            }
        };
        let waiting = *self.0.waiting.lock();
        Health { reason: waiting.or(health.reason), ..health }
    }

    /// Returns all metrics in the Prometheus text format.
    pub(crate) async fn scrape(&self) -> io::Result<String> {
        let (health, verdicts) = tokio::join!(self.health(), self.verdicts());
        let mut out = Snapshot::default();
        out.add(&families::BUILD_INFO, &[env!("CARGO_PKG_VERSION"), self.0.command], 1_u32);
        out.add(&families::START_TIME, &[], self.0.started_ms / 1000);
        out.add(&families::READY, &[], health.reason.is_none());
        if self.0.components.get().is_some() {
            for condition in ConditionCode::all() {
                let labels = [condition.code(), condition.severity().code()];
                out.add(&families::CONDITION_ACTIVE, &labels, health.conditions.contains(&condition));
            }
        }
        if let (Some(Components::Server(state)), Some(report)) = (self.0.components.get(), &health.server) {
            metrics::server::collect_pipeline(report, &state.store, &mut out).await;
        }
        if let Some(verdicts) = verdicts {
            verdicts.collect(&mut out);
        }
        // A slow disk or a large catalogue must not delay a peer's event loop.
        let monitor = self.clone();
        spawn_blocking(move || monitor.collect_blocking(out).into_text().map_err(io::Error::other)).await?
    }

    async fn verdicts(&self) -> Option<Tally> {
        let Components::Server(state) = self.0.components.get()? else { return None };
        self.0.verdicts.get(Box::pin(Tally::count(state))).await
    }

    fn collect_blocking(&self, mut out: Snapshot) -> Snapshot {
        self.0.host.collect(&mut out);
        match self.0.components.get() {
            None => {}
            Some(Components::Server(state)) => {
                let (totals, policy) = state.swarm.totals();
                self.0.requests.collect(&mut out);
                metrics::server::collect_bridge(&state.hub, &mut out);
                metrics::server::collect_fleet(state.swarm.fleet(), &mut out);
                metrics::peers::collect(totals, policy, state.swarm.shared_blobs().zoning(), &mut out);
            }
            Some(Components::Peer { status, totals, policy, .. }) => {
                let files = status.unfinished();
                out.add(&families::PEER_FILES, &["in_progress"], files.in_progress as u64);
                out.add(&families::PEER_FILES, &["failed"], files.failed.len() as u64);
                out.add(&families::PEER_SERVERS, &[], status.servers() as u64);
                for disk in status.deployment_disks() {
                    out.add(&families::DISK_FREE, &[&disk.directory], disk.free_bytes);
                    out.add(&families::DISK_SIZE, &[&disk.directory], disk.size_bytes);
                }
                metrics::peers::collect(totals, policy, &status.zoning(), &mut out);
            }
            Some(Components::Bridge(hub)) => metrics::server::collect_bridge(hub, &mut out),
        }
        out
    }
}

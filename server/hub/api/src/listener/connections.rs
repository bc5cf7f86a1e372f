//! Counts client connections, in total and per address, and evicts the longest-idle one at capacity.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use grapevine_net::dial::network;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::limits::Limits;

/// Extra connections reserved for health checks. Assumed to exceed the number of health checkers.
const HEALTH_RESERVE: usize = 16;
/// Accepting pauses while more than this many evicted connections are still open. Not tuned.
const MAX_PENDING_EVICTIONS: usize = 16;

/// Tracks all client connections. Clones share state.
#[derive(Debug, Clone)]
pub(super) struct ConnectionTracker {
    limits: Limits,
    table: Arc<Mutex<Table>>,
    /// Notified when an evicted connection closes.
    closed: Arc<Notify>,
}

#[derive(Debug, Default)]
struct Table {
    next: u64,
    entries: HashMap<u64, Entry>,
    addresses: HashMap<IpAddr, usize>,
    regular: Pool,
    reserve: Pool,
    /// Number of evicted connections that are still open.
    evicted: usize,
}

#[derive(Debug)]
struct Entry {
    address: IpAddr,
    health_only: bool,
    /// Whether the connection was evicted and no longer counts towards the limits.
    is_evicted: bool,
    cancel: CancellationToken,
}

#[derive(Debug, Default)]
struct Pool {
    count: usize,
    /// Connections waiting for a request, oldest first.
    waiting: BTreeMap<(Instant, u64), IpAddr>,
}

/// A connection's position in the request cycle.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// Waiting for the first byte of the next request.
    Idle(Instant),
    /// Reading request headers, timed from their first byte or from the accept.
    Head(Instant),
    Serving,
    /// The rest of the response is being flushed.
    Flushing,
}

/// A tracked connection, which counts towards the limits until dropped.
#[derive(Debug)]
pub(super) struct ConnectionSlot {
    id: u64,
    health_only: bool,
    /// Cancelled on eviction or server shutdown.
    pub(super) cancel: CancellationToken,
    state: Mutex<State>,
    tracker: ConnectionTracker,
}

#[derive(Debug, Clone, Copy)]
struct State {
    phase: Phase,
    /// The timestamp of this connection's key in the `waiting` map.
    waiting_since: Instant,
}

impl ConnectionTracker {
    pub(super) fn new(limits: Limits) -> Self {
        Self { limits, table: Arc::default(), closed: Arc::default() }
    }

    /// Registers a connection from `address`. Returns `None` if even the health check reserve is full.
    pub(super) fn admit(&self, address: IpAddr, cancel: CancellationToken) -> Option<Arc<ConnectionSlot>> {
        let (address, now) = (network(address), Instant::now());
        let mut table = self.table.lock();
        let health_only = !table.ensure_capacity(address, &self.limits);
        if health_only && table.reserve.count >= HEALTH_RESERVE && !table.close_longest_waiting(true, |_address| true) {
            return None;
        }
        let id = table.next;
        table.next += 1;
        table.increment(address, health_only);
        table.pool(health_only).waiting.insert((now, id), address);
        table.entries.insert(id, Entry { address, health_only, is_evicted: false, cancel: cancel.clone() });
        let state = Mutex::new(State { phase: Phase::Head(now), waiting_since: now });
        Some(Arc::new(ConnectionSlot { id, health_only, cancel, state, tracker: self.clone() }))
    }

    /// Evicts the longest-idle connection from any address.
    pub(super) fn evict_idle(&self) {
        self.table.lock().close_longest_waiting(false, |_address| true);
    }

    /// Waits until at most [`MAX_PENDING_EVICTIONS`] evicted connections are still open.
    pub(super) async fn wait_for_evictions(&self) {
        while self.table.lock().evicted > MAX_PENDING_EVICTIONS {
            self.closed.notified().await;
        }
    }
}

impl Table {
    /// Returns whether another connection from `address` fits, evicting an idle one if necessary.
    fn ensure_capacity(&mut self, address: IpAddr, limits: &Limits) -> bool {
        if self.addresses.get(&address).is_some_and(|count| *count >= limits.connections_per_address) {
            self.close_longest_waiting(false, |other| other == address)
        } else if self.regular.count >= limits.connections {
            self.close_longest_waiting(false, |_address| true)
        } else {
            true
        }
    }

    /// Evicts the longest-idle connection whose address matches the predicate. Returns whether there was one.
    fn close_longest_waiting(&mut self, health_only: bool, counts: impl Fn(IpAddr) -> bool) -> bool {
        let pool = self.pool(health_only);
        let Some(&(since, id)) = pool.waiting.iter().find(|(_, address)| counts(**address)).map(|(key, _)| key) else {
            return false;
        };
        pool.waiting.remove(&(since, id));
        self.evict(id);
        true
    }

    fn evict(&mut self, id: u64) {
        let Some(entry) = self.entries.get_mut(&id) else { return };
        entry.is_evicted = true;
        entry.cancel.cancel();
        let (address, health_only) = (entry.address, entry.health_only);
        self.decrement(address, health_only);
        self.evicted += 1;
    }

    /// Counts an evicted connection again because a request arrived before it closed.
    fn reinstate(&mut self, id: u64) {
        let Some(entry) = self.entries.get_mut(&id).filter(|entry| entry.is_evicted) else { return };
        entry.is_evicted = false;
        let (address, health_only) = (entry.address, entry.health_only);
        self.evicted -= 1;
        self.increment(address, health_only);
    }

    /// Removes a closed connection and returns whether it had been evicted.
    fn remove(&mut self, id: u64) -> bool {
        let Some(Entry { address, health_only, is_evicted, .. }) = self.entries.remove(&id) else { return false };
        if is_evicted {
            self.evicted -= 1;
        } else {
            self.decrement(address, health_only);
        }
        is_evicted
    }

    fn increment(&mut self, address: IpAddr, health_only: bool) {
        self.pool(health_only).count += 1;
        if !health_only {
            *self.addresses.entry(address).or_default() += 1;
        }
    }

    fn decrement(&mut self, address: IpAddr, health_only: bool) {
        let pool = self.pool(health_only);
        pool.count = pool.count.saturating_sub(1);
        if !health_only && let Some(count) = self.addresses.get_mut(&address) {
            *count = count.saturating_sub(1);
            if *count == 0 {
                self.addresses.remove(&address);
            }
        }
    }

    fn pool(&mut self, health_only: bool) -> &mut Pool {
        if health_only { &mut self.reserve } else { &mut self.regular }
    }
}

impl ConnectionSlot {
    pub(super) fn is_health_only(&self) -> bool {
        self.health_only
    }

    /// Returns whether the connection is waiting for a request.
    pub(super) fn is_waiting(&self) -> bool {
        matches!(self.state.lock().phase, Phase::Idle(_) | Phase::Head(_))
    }

    /// Returns when the connection times out, or `None` during a request.
    pub(super) fn deadline(&self, limits: &Limits) -> Option<Instant> {
        match self.state.lock().phase {
            Phase::Idle(since) => Some(since + limits.idle_time),
            Phase::Head(since) => Some(since + limits.head_time),
            Phase::Serving | Phase::Flushing => None,
        }
    }

    /// Starts the header timeout when data arrives on an idle connection.
    pub(super) fn on_bytes(&self) {
        let mut state = self.state.lock();
        if let Phase::Idle(_) = state.phase {
            state.phase = Phase::Head(Instant::now());
        }
    }

    /// Marks the connection as busy once the request headers are complete.
    pub(super) fn on_request(&self) {
        let previous = std::mem::replace(&mut self.state.lock().phase, Phase::Serving);
        if let Phase::Idle(_) | Phase::Head(_) = previous {
            let key = (self.state.lock().waiting_since, self.id);
            let mut table = self.tracker.table.lock();
            table.pool(self.health_only).waiting.remove(&key);
            table.reinstate(self.id);
        }
    }

    /// Records that hyper has the whole response, although it may not be flushed yet.
    pub(super) fn on_response(&self) {
        self.state.lock().phase = Phase::Flushing;
    }

    /// Marks the connection as idle once the response is flushed.
    pub(super) fn on_written(&self) {
        let now = Instant::now();
        let mut state = self.state.lock();
        if state.phase != Phase::Flushing {
            return;
        }
        *state = State { phase: Phase::Idle(now), waiting_since: now };
        drop(state);
        let mut table = self.tracker.table.lock();
        if let Some(Entry { address, .. }) = table.entries.get(&self.id) {
            let address = *address;
            table.pool(self.health_only).waiting.insert((now, self.id), address);
        }
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let key = (self.state.lock().waiting_since, self.id);
        let mut table = self.tracker.table.lock();
        table.pool(self.health_only).waiting.remove(&key);
        if table.remove(self.id) {
            self.tracker.closed.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tracker(connections: usize, connections_per_address: usize) -> ConnectionTracker {
        ConnectionTracker::new(Limits { connections, connections_per_address, ..Limits::default() })
    }

    fn admit(tracker: &ConnectionTracker, address: &str) -> Arc<ConnectionSlot> {
        tracker.admit(address.parse().unwrap(), CancellationToken::new()).unwrap()
    }

    #[tokio::test]
    async fn longest_idle_connection_is_evicted() {
        let visitors = tracker(3, 3);
        let (served, first, second) =
            (admit(&visitors, "10.0.0.1"), admit(&visitors, "10.0.0.2"), admit(&visitors, "10.0.0.3"));
        served.on_request();
        let third = admit(&visitors, "10.0.0.4");
        assert!(first.cancel.is_cancelled() && !served.cancel.is_cancelled() && !second.cancel.is_cancelled());
        // After its response, this connection is the most recently idle.
        served.on_response();
        served.on_written();
        let _fourth = admit(&visitors, "10.0.0.5");
        assert!(second.cancel.is_cancelled() && !served.cancel.is_cancelled() && !third.cancel.is_cancelled());
    }

    #[tokio::test]
    async fn per_address_limit_evicts_from_the_same_address() {
        let visitors = tracker(10, 2);
        let other = admit(&visitors, "10.0.0.1");
        let (first, second) = (admit(&visitors, "10.0.0.2"), admit(&visitors, "::ffff:10.0.0.2"));
        let _third = admit(&visitors, "10.0.0.2");
        assert!(first.cancel.is_cancelled() && !second.cancel.is_cancelled() && !other.cancel.is_cancelled());
        let (first, second) = (admit(&visitors, "fd00::1"), admit(&visitors, "fd00::2"));
        let _third = admit(&visitors, "fd00::3");
        assert!(first.cancel.is_cancelled() && !second.cancel.is_cancelled(), "an IPv6 /64 counts as one address");
        assert!(!admit(&visitors, "fd00:0:0:1::1").health_only);
        assert!(!second.cancel.is_cancelled());
    }

    #[tokio::test]
    async fn busy_server_admits_limited_health_connections() {
        let visitors = tracker(2, 2);
        let busy = [admit(&visitors, "10.0.0.1"), admit(&visitors, "10.0.0.2")];
        for slot in &busy {
            slot.on_request();
        }
        let reserve: Vec<_> = (0..HEALTH_RESERVE).map(|_| admit(&visitors, "10.0.0.3")).collect();
        assert!(reserve.iter().all(|slot| slot.is_health_only()));
        let newest = admit(&visitors, "10.0.0.3");
        assert!(
            reserve[0].cancel.is_cancelled() && !reserve[1].cancel.is_cancelled(),
            "the reserve also evicts the oldest"
        );
        for slot in &reserve {
            slot.on_request();
        }
        newest.on_request();
        assert!(visitors.admit("10.0.0.4".parse().unwrap(), CancellationToken::new()).is_none());
        drop(busy);
        assert!(!admit(&visitors, "10.0.0.4").is_health_only(), "closed connections must free capacity");
    }

    #[tokio::test]
    async fn counts_stay_consistent_when_eviction_races_a_request() {
        let visitors = tracker(2, 2);
        let evicted = admit(&visitors, "10.0.0.1");
        let others = [admit(&visitors, "10.0.0.1"), admit(&visitors, "10.0.0.1")];
        assert!(evicted.cancel.is_cancelled());
        // A request arrives just after the eviction.
        evicted.on_request();
        evicted.on_response();
        evicted.on_written();
        let counts = || {
            let table = visitors.table.lock();
            (table.regular.count, table.evicted)
        };
        assert_eq!(counts(), (3, 0), "the evicted connection must be counted again");
        let other = admit(&visitors, "10.0.0.1");
        assert_eq!(counts(), (3, 1), "one evicted connection is still open");
        drop(evicted);
        drop(others);
        drop(other);
        let table = visitors.table.lock();
        assert_eq!(
            (table.regular.count, table.reserve.count, table.entries.len(), table.addresses.len()),
            (0, 0, 0, 0)
        );
        assert_eq!(table.evicted, 0);
        assert!(table.regular.waiting.is_empty() && table.reserve.waiting.is_empty());
    }
}

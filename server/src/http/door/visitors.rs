//! Counts client connections, in total and per address, and evicts the longest-idle one at capacity.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::dial::network;
use crate::http::limits::Limits;

/// Extra connections reserved for health checks. Assumed to exceed the number of health checkers.
const LOBBY: usize = 16;
/// Accepting pauses while more than this many evicted connections are still open. Not tuned.
const LEAVING: usize = 16;

/// Tracks all client connections. Clones share state.
#[derive(Debug, Clone)]
pub(super) struct Visitors {
    limits: Limits,
    book: Arc<Mutex<Book>>,
    /// Notified when an evicted connection closes.
    gone: Arc<Notify>,
}

#[derive(Debug, Default)]
struct Book {
    next: u64,
    entries: HashMap<u64, Entry>,
    addresses: HashMap<IpAddr, usize>,
    inside: Room,
    lobby: Room,
    /// Number of evicted connections that are still open.
    leaving: usize,
}

#[derive(Debug)]
struct Entry {
    address: IpAddr,
    in_the_lobby: bool,
    /// Whether the connection was evicted and no longer counts towards the limits.
    is_leaving: bool,
    leave: CancellationToken,
}

#[derive(Debug, Default)]
struct Room {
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
    /// A request is being served.
    Served,
    /// The rest of the response is being flushed.
    Leftover,
}

/// A tracked connection, which counts towards the limits until dropped.
#[derive(Debug)]
pub(super) struct Visitor {
    id: u64,
    in_the_lobby: bool,
    /// Cancelled on eviction or server shutdown.
    pub(super) leave: CancellationToken,
    state: Mutex<State>,
    visitors: Visitors,
}

#[derive(Debug, Clone, Copy)]
struct State {
    phase: Phase,
    /// The timestamp of this connection's key in the `waiting` map.
    waits_since: Instant,
}

impl Visitors {
    pub(super) fn new(limits: Limits) -> Self {
        Self { limits, book: Arc::default(), gone: Arc::default() }
    }

    /// Registers a connection from `address`. Returns `None` if even the health check reserve is full.
    pub(super) fn admit(&self, address: IpAddr, leave: CancellationToken) -> Option<Arc<Visitor>> {
        let (address, now) = (network(address), Instant::now());
        let mut book = self.lock();
        let in_the_lobby = !book.make_room_inside(address, &self.limits);
        if in_the_lobby && book.lobby.count >= LOBBY && !book.close_longest_waiting(true, |_address| true) {
            return None;
        }
        let id = book.next;
        book.next += 1;
        book.count_in(address, in_the_lobby);
        book.room(in_the_lobby).waiting.insert((now, id), address);
        book.entries.insert(id, Entry { address, in_the_lobby, is_leaving: false, leave: leave.clone() });
        let state = Mutex::new(State { phase: Phase::Head(now), waits_since: now });
        Some(Arc::new(Visitor { id, in_the_lobby, leave, state, visitors: self.clone() }))
    }

    /// Evicts the longest-idle connection from any address.
    pub(super) fn make_room(&self) {
        self.lock().close_longest_waiting(false, |_address| true);
    }

    /// Waits until at most [`LEAVING`] evicted connections are still open.
    pub(super) async fn settled(&self) {
        while self.lock().leaving > LEAVING {
            self.gone.notified().await;
        }
    }

    fn lock(&self) -> MutexGuard<'_, Book> {
        self.book.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Book {
    /// Returns whether another connection from `address` fits, evicting an idle one if necessary.
    fn make_room_inside(&mut self, address: IpAddr, limits: &Limits) -> bool {
        if self.addresses.get(&address).is_some_and(|count| *count >= limits.connections_per_address) {
            self.close_longest_waiting(false, |other| other == address)
        } else if self.inside.count >= limits.connections {
            self.close_longest_waiting(false, |_address| true)
        } else {
            true
        }
    }

    /// Evicts the longest-idle connection whose address matches the predicate. Returns whether there was one.
    fn close_longest_waiting(&mut self, in_the_lobby: bool, counts: impl Fn(IpAddr) -> bool) -> bool {
        let room = self.room(in_the_lobby);
        let Some(&(since, id)) = room.waiting.iter().find(|(_, address)| counts(**address)).map(|(key, _)| key) else {
            return false;
        };
        room.waiting.remove(&(since, id));
        self.send_away(id);
        true
    }

    fn send_away(&mut self, id: u64) {
        let Some(entry) = self.entries.get_mut(&id) else { return };
        entry.is_leaving = true;
        entry.leave.cancel();
        let (address, in_the_lobby) = (entry.address, entry.in_the_lobby);
        self.count_out(address, in_the_lobby);
        self.leaving += 1;
    }

    /// Counts an evicted connection again because a request arrived before it closed.
    fn keep(&mut self, id: u64) {
        let Some(entry) = self.entries.get_mut(&id).filter(|entry| entry.is_leaving) else { return };
        entry.is_leaving = false;
        let (address, in_the_lobby) = (entry.address, entry.in_the_lobby);
        self.leaving -= 1;
        self.count_in(address, in_the_lobby);
    }

    /// Removes a closed connection and returns whether it had been evicted.
    fn forget(&mut self, id: u64) -> bool {
        let Some(Entry { address, in_the_lobby, is_leaving, .. }) = self.entries.remove(&id) else { return false };
        if is_leaving {
            self.leaving -= 1;
        } else {
            self.count_out(address, in_the_lobby);
        }
        is_leaving
    }

    fn count_in(&mut self, address: IpAddr, in_the_lobby: bool) {
        self.room(in_the_lobby).count += 1;
        if !in_the_lobby {
            *self.addresses.entry(address).or_default() += 1;
        }
    }

    fn count_out(&mut self, address: IpAddr, in_the_lobby: bool) {
        let room = self.room(in_the_lobby);
        room.count = room.count.saturating_sub(1);
        if !in_the_lobby && let Some(count) = self.addresses.get_mut(&address) {
            *count = count.saturating_sub(1);
            if *count == 0 {
                self.addresses.remove(&address);
            }
        }
    }

    fn room(&mut self, in_the_lobby: bool) -> &mut Room {
        if in_the_lobby { &mut self.lobby } else { &mut self.inside }
    }
}

impl Visitor {
    /// Returns whether the connection is restricted to health checks.
    pub(super) fn is_in_the_lobby(&self) -> bool {
        self.in_the_lobby
    }

    /// Returns whether the connection is waiting for a request.
    pub(super) fn waits(&self) -> bool {
        matches!(self.lock().phase, Phase::Idle(_) | Phase::Head(_))
    }

    /// Returns when the connection times out, or `None` during a request.
    pub(super) fn deadline(&self, limits: &Limits) -> Option<Instant> {
        match self.lock().phase {
            Phase::Idle(since) => Some(since + limits.idle_time),
            Phase::Head(since) => Some(since + limits.head_time),
            Phase::Served | Phase::Leftover => None,
        }
    }

    /// Starts the header timeout when data arrives on an idle connection.
    pub(super) fn on_bytes(&self) {
        let mut state = self.lock();
        if let Phase::Idle(_) = state.phase {
            state.phase = Phase::Head(Instant::now());
        }
    }

    /// Marks the connection as busy once the request headers are complete.
    pub(super) fn on_request(&self) {
        let former = std::mem::replace(&mut self.lock().phase, Phase::Served);
        if let Phase::Idle(_) | Phase::Head(_) = former {
            let key = (self.lock().waits_since, self.id);
            let mut book = self.visitors.lock();
            book.room(self.in_the_lobby).waiting.remove(&key);
            book.keep(self.id);
        }
    }

    /// Records that hyper has the whole response, although it may not be flushed yet.
    pub(super) fn on_answered(&self) {
        self.lock().phase = Phase::Leftover;
    }

    /// Marks the connection as idle once the response is flushed.
    pub(super) fn on_written(&self) {
        let now = Instant::now();
        let mut state = self.lock();
        if state.phase != Phase::Leftover {
            return;
        }
        *state = State { phase: Phase::Idle(now), waits_since: now };
        drop(state);
        let mut book = self.visitors.lock();
        if let Some(Entry { address, .. }) = book.entries.get(&self.id) {
            let address = *address;
            book.room(self.in_the_lobby).waiting.insert((now, self.id), address);
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Visitor {
    fn drop(&mut self) {
        let key = (self.lock().waits_since, self.id);
        let mut book = self.visitors.lock();
        book.room(self.in_the_lobby).waiting.remove(&key);
        if book.forget(self.id) {
            self.visitors.gone.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn visitors(connections: usize, connections_per_address: usize) -> Visitors {
        Visitors::new(Limits { connections, connections_per_address, ..Limits::default() })
    }

    fn admit(visitors: &Visitors, address: &str) -> Arc<Visitor> {
        visitors.admit(address.parse().unwrap(), CancellationToken::new()).unwrap()
    }

    #[tokio::test]
    async fn longest_idle_connection_is_evicted() {
        let visitors = visitors(3, 3);
        let (served, first, second) =
            (admit(&visitors, "10.0.0.1"), admit(&visitors, "10.0.0.2"), admit(&visitors, "10.0.0.3"));
        served.on_request();
        let third = admit(&visitors, "10.0.0.4");
        assert!(first.leave.is_cancelled() && !served.leave.is_cancelled() && !second.leave.is_cancelled());
        // After its response, this connection is the most recently idle.
        served.on_answered();
        served.on_written();
        let _fourth = admit(&visitors, "10.0.0.5");
        assert!(second.leave.is_cancelled() && !served.leave.is_cancelled() && !third.leave.is_cancelled());
    }

    #[tokio::test]
    async fn per_address_limit_evicts_from_the_same_address() {
        let visitors = visitors(10, 2);
        let other = admit(&visitors, "10.0.0.1");
        let (first, second) = (admit(&visitors, "10.0.0.2"), admit(&visitors, "::ffff:10.0.0.2"));
        let _third = admit(&visitors, "10.0.0.2");
        assert!(first.leave.is_cancelled() && !second.leave.is_cancelled() && !other.leave.is_cancelled());
        let (first, second) = (admit(&visitors, "fd00::1"), admit(&visitors, "fd00::2"));
        let _third = admit(&visitors, "fd00::3");
        assert!(first.leave.is_cancelled() && !second.leave.is_cancelled(), "an IPv6 /64 counts as one address");
        assert!(!admit(&visitors, "fd00:0:0:1::1").in_the_lobby);
        assert!(!second.leave.is_cancelled());
    }

    #[tokio::test]
    async fn busy_server_admits_limited_health_connections() {
        let visitors = visitors(2, 2);
        let inside = [admit(&visitors, "10.0.0.1"), admit(&visitors, "10.0.0.2")];
        for visitor in &inside {
            visitor.on_request();
        }
        let lobby: Vec<_> = (0..LOBBY).map(|_| admit(&visitors, "10.0.0.3")).collect();
        assert!(lobby.iter().all(|visitor| visitor.is_in_the_lobby()));
        let newest = admit(&visitors, "10.0.0.3");
        assert!(lobby[0].leave.is_cancelled() && !lobby[1].leave.is_cancelled(), "the reserve also evicts the oldest");
        for visitor in &lobby {
            visitor.on_request();
        }
        newest.on_request();
        assert!(visitors.admit("10.0.0.4".parse().unwrap(), CancellationToken::new()).is_none());
        drop(inside);
        assert!(!admit(&visitors, "10.0.0.4").is_in_the_lobby(), "closed connections must free capacity");
    }

    #[tokio::test]
    async fn counts_stay_consistent_when_eviction_races_a_request() {
        let visitors = visitors(2, 2);
        let evicted = admit(&visitors, "10.0.0.1");
        let others = [admit(&visitors, "10.0.0.1"), admit(&visitors, "10.0.0.1")];
        assert!(evicted.leave.is_cancelled());
        // A request arrives just after the eviction.
        evicted.on_request();
        evicted.on_answered();
        evicted.on_written();
        let counts = || {
            let book = visitors.lock();
            (book.inside.count, book.leaving)
        };
        assert_eq!(counts(), (3, 0), "the evicted connection must be counted again");
        let other = admit(&visitors, "10.0.0.1");
        assert_eq!(counts(), (3, 1), "one evicted connection is still open");
        drop(evicted);
        drop(others);
        drop(other);
        let book = visitors.lock();
        assert_eq!((book.inside.count, book.lobby.count, book.entries.len(), book.addresses.len()), (0, 0, 0, 0));
        assert_eq!(book.leaving, 0);
        assert!(book.inside.waiting.is_empty() && book.lobby.waiting.is_empty());
    }
}

//! The bridge's connections to entry peers: a primary link, plus a second while the primary is slow. Peers are dialled
//! in turn, and a stalled dial does not block the next.

use std::future::{Future, pending};
use std::pin::Pin;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use grapevine_base::deadline::at;
use grapevine_net::dial::HostPort;
use grapevine_net::peer_client::{Link, LinkError};
use grapevine_net::pki::credentials::Credentials;
use shared::rng::Rng;
use shared::wire::peer::PeerMessage;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::bridge::subscription::BACKOFF;

/// Maximum number of open links, and of concurrent dials.
const MAX_LINKS: usize = 2;
/// Delay before dialling another entry peer in parallel. Also caps the delay before hedging a submission.
pub(super) const HEDGE_DELAY: Duration = Duration::from_secs(1);

/// Identifies a link. Never reused while the bridge runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LinkId(pub(super) u64);

pub(super) enum LinkEvent {
    Opened(LinkId),
    Received(LinkId, PeerMessage),
    /// An open link failed.
    Lost(LinkId, HostPort, LinkError),
    DialFailed(HostPort, LinkError),
    /// The list of entry peers is empty.
    NoEntries,
}

type Dialled = (HostPort, Result<Link, LinkError>);

/// Connections to entry peers. The first in `open` is the primary.
pub(super) struct Links {
    credentials: Credentials,
    cluster: String,
    entries: watch::Receiver<Vec<HostPort>>,
    /// Round-robin index into `entries`, taken modulo its length.
    next_entry: usize,
    open: Vec<(LinkId, Link)>,
    last_link: u64,
    dialling: Vec<HostPort>,
    dials: FuturesUnordered<Pin<Box<dyn Future<Output = Dialled> + Send>>>,
    /// Target number of links.
    wanted: usize,
    /// Dial and link failures since a change was last accepted.
    failures: usize,
    dial_at: Instant,
    dialled_at: Instant,
    reported_empty: bool,
    rng: Rng,
}

impl Links {
    pub(super) fn new(
        credentials: Credentials,
        cluster: String,
        entries: watch::Receiver<Vec<HostPort>>,
        rng: Rng,
    ) -> Self {
        let now = Instant::now();
        Self {
            credentials,
            cluster,
            entries,
            next_entry: 0,
            open: Vec::new(),
            last_link: 0,
            dialling: Vec::new(),
            dials: FuturesUnordered::new(),
            wanted: 1,
            failures: 0,
            dial_at: now,
            dialled_at: now,
            reported_empty: false,
            rng,
        }
    }

    pub(super) fn is_open(&self) -> bool {
        !self.open.is_empty()
    }

    /// Returns the open links, primary first.
    pub(super) fn all(&self) -> Vec<LinkId> {
        self.open.iter().map(|(id, _)| *id).collect()
    }

    pub(super) fn get(&mut self, id: LinkId) -> Option<&mut Link> {
        self.open.iter_mut().find(|(other, _)| *other == id).map(|(_, link)| link)
    }

    /// Requests a link to a second entry peer, so that slow changes can be submitted to both.
    pub(super) fn want_second(&mut self) {
        self.wanted = MAX_LINKS;
    }

    /// Makes `id` the primary link.
    pub(super) fn prefer(&mut self, id: LinkId) {
        self.open.sort_by_key(|(other, _)| *other != id);
    }

    /// Closes all links except the primary and returns their IDs.
    #[must_use]
    pub(super) fn close_secondary(&mut self) -> Vec<LinkId> {
        self.wanted = 1;
        let others = self.open.split_off(self.open.len().min(1));
        others.into_iter().map(|(id, _closed)| id).collect()
    }

    pub(super) fn reset_backoff(&mut self) {
        self.failures = 0;
    }

    /// Closes a failed link and returns its peer's address.
    pub(super) fn lose(&mut self, id: LinkId) -> Option<HostPort> {
        let index = self.open.iter().position(|(other, _)| *other == id)?;
        let (_, link) = self.open.remove(index);
        self.failed();
        Some(link.entry)
    }

    /// Waits for the next event, dialling as needed. Cancel safe.
    pub(super) async fn next(&mut self) -> LinkEvent {
        loop {
            if self.entries.borrow().is_empty() && self.open.is_empty() && !self.reported_empty {
                self.reported_empty = true;
                return LinkEvent::NoEntries;
            }
            self.start_due_dials();
            let wake_at = self.wake_at();
            tokio::select! {
                (id, received) = receive_any(&mut self.open) => match received {
                    Ok(message) => return LinkEvent::Received(id, message),
                    Err(error) => if let Some(entry) = self.lose(id) {
                        return LinkEvent::Lost(id, entry, error);
                    },
                },
                Some((entry, dialled)) = self.dials.next() => if let Some(event) = self.dialled(entry, dialled) {
                    return event;
                },
                () = changed(&mut self.entries) => {
                    self.reported_empty = false;
                    self.dial_at = Instant::now();
                }
                () = at(wake_at) => {}
            }
        }
    }

    fn dialled(&mut self, entry: HostPort, dialled: Result<Link, LinkError>) -> Option<LinkEvent> {
        self.dialling.retain(|other| *other != entry);
        match dialled {
            Ok(link) if self.open.len() < self.wanted => {
                self.last_link += 1;
                let id = LinkId(self.last_link);
                self.open.push((id, link));
                Some(LinkEvent::Opened(id))
            }
            // Another dial completed first.
            Ok(_not_wanted) => None,
            Err(error) => {
                self.failed();
                Some(LinkEvent::DialFailed(entry, error))
            }
        }
    }

    /// Records a failure. Backs off only after every entry peer has been tried.
    fn failed(&mut self) {
        self.failures += 1;
        let entries = self.entries.borrow().len().max(1);
        if self.failures.is_multiple_of(entries) {
            let round = u32::try_from(self.failures / entries - 1).unwrap_or(u32::MAX);
            self.dial_at = Instant::now() + BACKOFF.delay(round, &mut self.rng);
        }
    }

    fn start_due_dials(&mut self) {
        while self.dial_is_due_at().is_some_and(|due| due <= Instant::now()) {
            let Some(entry) = self.candidate() else { return };
            self.next_entry = self.next_entry.wrapping_add(1);
            self.dialling.push(entry.clone());
            self.dialled_at = Instant::now();
            let (credentials, cluster) = (self.credentials.clone(), self.cluster.clone());
            self.dials.push(Box::pin(async move { (entry.clone(), Link::open(entry, &credentials, &cluster).await) }));
        }
    }

    /// Returns when the next dial is due, if there is a peer to dial.
    fn wake_at(&self) -> Option<Instant> {
        self.dial_is_due_at().filter(|_| self.candidate().is_some())
    }

    fn dial_is_due_at(&self) -> Option<Instant> {
        let (open, dialling) = (self.open.len(), self.dialling.len());
        if open >= self.wanted || dialling >= MAX_LINKS {
            return None;
        }
        // Exceed the target only when a dial has stalled.
        let hedge_at = (open + dialling >= self.wanted).then_some(self.dialled_at + HEDGE_DELAY);
        Some(hedge_at.unwrap_or(self.dial_at).max(self.dial_at))
    }

    /// Returns the next entry peer that is neither connected nor being dialled.
    fn candidate(&self) -> Option<HostPort> {
        let entries = self.entries.borrow();
        let busy =
            |entry: &HostPort| self.dialling.contains(entry) || self.open.iter().any(|(_, link)| link.entry == *entry);
        let first = self.next_entry.checked_rem(entries.len())?;
        let (before, after) = entries.split_at_checked(first)?;
        after.iter().chain(before).find(|entry| !busy(entry)).cloned()
    }
}

/// Receives a message from any link. Never completes if none is open.
async fn receive_any(open: &mut [(LinkId, Link)]) -> (LinkId, Result<PeerMessage, LinkError>) {
    match open {
        [] => pending().await,
        [(id, link)] => (*id, link.receive().await),
        [(first, one), (second, other), ..] => tokio::select! {
            heard = one.receive() => (*first, heard),
            heard = other.receive() => (*second, heard),
        },
    }
}

/// Waits for the entry peer list to change. Never completes once the sender is dropped.
async fn changed(entries: &mut watch::Receiver<Vec<HostPort>>) {
    if entries.changed().await.is_err() {
        pending::<()>().await;
    }
}

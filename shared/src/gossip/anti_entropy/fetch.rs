//! Fetches the entries that reconciliation found missing, from one neighbour at a time to avoid duplicate downloads.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use crate::gossip::io::LinkId;
use crate::time::Instant;
use crate::wire::peer::{Key, MAX_WANTED, Prefix, Set, Wanted};

/// Maximum requests in flight: enough to keep a 100 ms link busy with pages of 256 entries.
const WINDOW: usize = MAX_WANTED;
/// Maximum queued requests. Any excess is dropped and found again by repeating the reconciliation.
const MAX_REQUESTS: usize = 4096;
/// A fetch that receives nothing for this long is abandoned. Equal to the handshake timeout.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum duration of a fetch while other neighbours are waiting. A heuristic: about 300,000 files on a 100 ms link.
const TIME_SLICE: Duration = Duration::from_secs(30);

/// Fetches missing catalogue or census entries from one neighbour at a time, and queues the rest.
#[derive(Debug, Default)]
pub(crate) struct Fetch {
    current: Option<ActiveFetch>,
    /// Links to neighbours that also have entries this node lacks. They are reconciled after the current fetch.
    waiting: BTreeSet<(LinkId, Set)>,
}

#[derive(Debug)]
struct ActiveFetch {
    link: LinkId,
    requests: VecDeque<(Set, Wanted)>,
    in_flight: usize,
    started: Instant,
    /// When the neighbour last sent a page of the requested entries.
    last_progress: Instant,
    /// Whether this fetch has added catalogue updates too old to reach this node's other neighbours by broadcast.
    news: bool,
}

/// Summary of one batch of catalogue or census entries that a neighbour sent during anti-entropy.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Page {
    pub set: Set,
    /// The key range and start key to request next, if the neighbour has more entries to send.
    pub rest: Option<(Prefix, Key)>,
    /// Whether this batch added catalogue updates too old to reach this node's other neighbours by broadcast.
    pub news: bool,
}

/// The outcome of fetching missing entries from one neighbour, whether completed or abandoned.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct FetchOutcome {
    pub link: LinkId,
    /// Whether the fetch added catalogue updates too old to reach this node's other neighbours by broadcast.
    pub news: bool,
    /// Links to neighbours that offered entries this node lacks while it was busy fetching from `link`.
    pub waiting: BTreeSet<(LinkId, Set)>,
}

impl Fetch {
    /// Queues requests for `link`. If a fetch from another neighbour is in progress, only marks `link` as waiting.
    pub(crate) fn request(&mut self, link: LinkId, set: Set, wanted: Vec<Wanted>, now: Instant) {
        if wanted.is_empty() {
            return;
        }
        let current = self.current.get_or_insert_with(|| ActiveFetch::new(link, now));
        if current.link != link {
            self.waiting.insert((link, set));
            return;
        }
        for wanted in wanted {
            if current.requests.len() >= MAX_REQUESTS {
                self.waiting.insert((link, set));
                return;
            }
            current.requests.push_back((set, wanted));
        }
    }

    /// Returns the next request to send, unless the in-flight window is full.
    pub(crate) fn poll_request(&mut self) -> Option<(LinkId, Set, Wanted)> {
        let current = self.current.as_mut().filter(|current| current.in_flight < WINDOW)?;
        let (set, wanted) = current.requests.pop_front()?;
        current.in_flight += 1;
        Some((current.link, set, wanted))
    }

    /// Records that a page of requested entries arrived on `link`. Returns the outcome if the fetch is complete.
    pub(crate) fn came(&mut self, link: LinkId, page: Page, now: Instant) -> Option<FetchOutcome> {
        let current = self.current.as_mut().filter(|current| current.link == link)?;
        current.in_flight = current.in_flight.saturating_sub(1);
        current.last_progress = now;
        current.news |= page.news;
        if let Some((range, from)) = page.rest {
            current.requests.push_front((page.set, Wanted::Range(range, from)));
        }
        let is_over = current.in_flight == 0 && current.requests.is_empty();
        if is_over { self.end() } else { None }
    }

    /// Removes a closed or timed-out link. Returns the outcome if this ends the current fetch.
    pub(crate) fn gone(&mut self, link: LinkId) -> Option<FetchOutcome> {
        self.waiting.retain(|(waiting, _)| *waiting != link);
        self.current.as_ref().filter(|current| current.link == link)?;
        self.end()
    }

    /// Returns the link of the current fetch and its deadline: the stall timeout or, if earlier and other neighbours
    /// are waiting, the end of its time slice.
    pub(crate) fn until(&self) -> Option<(LinkId, Instant)> {
        let current = self.current.as_ref()?;
        let stalled = current.last_progress + STALL_TIMEOUT;
        let until = if self.waiting.is_empty() { stalled } else { stalled.min(current.started + TIME_SLICE) };
        Some((current.link, until))
    }

    fn end(&mut self) -> Option<FetchOutcome> {
        let ActiveFetch { link, news, .. } = self.current.take()?;
        Some(FetchOutcome { link, news, waiting: std::mem::take(&mut self.waiting) })
    }
}

impl ActiveFetch {
    fn new(link: LinkId, now: Instant) -> Self {
        Self { link, requests: VecDeque::new(), in_flight: 0, started: now, last_progress: now, news: false }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gossip::fingerprint_tree::FULL_RANGE;

    const ONE: LinkId = LinkId(1);
    const OTHER: LinkId = LinkId(2);
    const LAST: Page = Page { set: Set::Catalogue, rest: None, news: true };

    fn at(seconds: u64) -> Instant {
        Instant::START + Duration::from_secs(seconds)
    }

    fn all() -> Vec<Wanted> {
        vec![Wanted::Range(FULL_RANGE, Key(0))]
    }

    #[test]
    fn second_neighbour_waits_for_current_fetch() {
        let mut fetch = Fetch::default();
        fetch.request(ONE, Set::Catalogue, all(), at(0));
        fetch.request(OTHER, Set::Census, all(), at(0));
        assert_eq!(fetch.poll_request().unwrap().0, ONE);
        assert_eq!(fetch.poll_request(), None);
        assert_eq!(fetch.came(OTHER, LAST, at(1)), None, "no request was sent on this link");
        let waiting = [(OTHER, Set::Census)].into();
        assert_eq!(fetch.came(ONE, LAST, at(1)), Some(FetchOutcome { link: ONE, news: true, waiting }));
        assert_eq!(fetch.until(), None);
    }

    #[test]
    fn next_page_is_requested() {
        let mut fetch = Fetch::default();
        fetch.request(ONE, Set::Catalogue, all(), at(0));
        fetch.poll_request();
        let page = Page { rest: Some((FULL_RANGE, Key(9))), ..LAST };
        assert_eq!(fetch.came(ONE, page, at(1)), None);
        assert_eq!(fetch.poll_request(), Some((ONE, Set::Catalogue, Wanted::Range(FULL_RANGE, Key(9)))));
    }

    #[test]
    fn fetch_times_out_earlier_when_others_wait() {
        let mut fetch = Fetch::default();
        fetch.request(ONE, Set::Catalogue, [all(), all()].concat(), at(0));
        fetch.poll_request();
        assert_eq!(fetch.until(), Some((ONE, at(5))));
        fetch.came(ONE, LAST, at(28));
        assert_eq!(fetch.until(), Some((ONE, at(33))));
        fetch.request(OTHER, Set::Catalogue, all(), at(28));
        assert_eq!(fetch.until(), Some((ONE, at(30))));
        assert!(fetch.gone(ONE).is_some_and(|outcome| outcome.waiting.len() == 1));
    }
}

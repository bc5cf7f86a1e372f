//! Anti-entropy: schedules set reconciliation ([`super::reconcile`]) with neighbours, fetches missing entries and
//! propagates them to the other neighbours.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::gossip::anti_entropy::fetch::{Fetch, FetchOutcome, Page};
use crate::gossip::catalogue::Catalogue;
use crate::gossip::census::Census;
use crate::gossip::deadlines::Deadline;
use crate::gossip::io::LinkId;
use crate::gossip::links::Role;
use crate::gossip::reconcile;
use crate::gossip::runtime::Runtime;
use crate::time::Instant;
use crate::wire::peer::{Claim, Fingerprint, PeerMessage, Set, Wanted};

pub(crate) mod fetch;

/// Maximum restarts of census reconciliation per link. Expired records can leave a permanent difference, over which two
/// links could otherwise keep queueing behind each other.
const MAX_CENSUS_RETRIES: u8 = 32;

#[derive(Debug)]
pub(crate) struct AntiEntropy {
    /// How long a fingerprint mismatch must stay unchanged before it triggers reconciliation.
    grace_period: Duration,
    /// Minimum interval between reconciliations on one link.
    min_interval: Duration,
    fetch: Fetch,
    census_retries: BTreeMap<LinkId, u8>,
    /// Earliest and latest pending deadlines for reconciling with all neighbours, set when this node fetches recent
    /// updates that they may lack.
    reconcile_all_at: Option<(Instant, Instant)>,
}

/// The two replicated sets that neighbours reconcile.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Sets<'a> {
    pub catalogue: &'a Catalogue,
    pub census: &'a Census,
}

impl AntiEntropy {
    /// Creates the anti-entropy state. A fingerprint mismatch must last for `grace_period` to trigger reconciliation,
    /// which runs at most once per `min_interval` on each link.
    pub(crate) fn new(grace_period: Duration, min_interval: Duration) -> Self {
        Self {
            grace_period,
            min_interval,
            fetch: Fetch::default(),
            census_retries: BTreeMap::new(),
            reconcile_all_at: None,
        }
    }

    /// Starts catalogue reconciliation on `link`, or schedules it if the previous one was too recent.
    pub(crate) fn compare_with(&self, link: LinkId, catalogue: &Catalogue, rt: &mut Runtime) {
        let Some(schedule) = rt.links.get_mut(link).map(|link| &mut link.comparison) else { return };
        if let Some(later) = schedule.begin(rt.now, self.min_interval) {
            return rt.deadlines.hasten(Deadline::Links, later);
        }
        let opening = reconcile::initial_claim(catalogue);
        rt.send(vec![link], PeerMessage::Reconcile(Set::Catalogue, vec![opening]));
    }

    /// Handles a recent update that was fetched by reconciliation instead of arriving by broadcast.
    ///
    /// If `link` is new too, the tree may have had no path to this part of the overlay when the update was published.
    /// In that case, reconciles with all neighbours once the broadcast is overdue.
    pub(crate) fn young_news_came(&mut self, link: LinkId, rt: &mut Runtime) {
        // Doubled because the tree takes a while to start using a new link.
        if rt.links.get(link).is_some_and(|link| rt.now - link.opened < 2 * self.grace_period) {
            let last = rt.now + self.grace_period + self.min_interval;
            let (first, _) =
                *self.reconcile_all_at.insert((self.reconcile_all_at.map_or(last, |(first, _)| first), last));
            rt.deadlines.hasten(Deadline::Links, first);
        }
    }

    /// Starts due reconciliations and abandons the current fetch if it has timed out.
    pub(crate) fn tick(&mut self, sets: Sets<'_>, rt: &mut Runtime) {
        if let Some((first, last)) = self.reconcile_all_at.filter(|(first, _)| *first <= rt.now) {
            self.reconcile_all_at = (first < last).then_some((last, last));
            for link in rt.links.neighbour_links() {
                self.compare_with(link, sets.catalogue, rt);
            }
        }
        if let Some((first, _)) = self.reconcile_all_at {
            rt.deadlines.hasten(Deadline::Links, first);
        }
        let planned: Vec<LinkId> =
            rt.links.iter().filter(|(_, link)| link.comparison.is_planned()).map(|(id, _)| id).collect();
        for link in planned {
            self.compare_with(link, sets.catalogue, rt);
        }
        match self.fetch.until() {
            Some((link, until)) if rt.now >= until => self.gone(link, sets, rt),
            Some((_, until)) => rt.deadlines.hasten(Deadline::Links, until),
            None => {}
        }
    }

    /// Checks a neighbour's catalogue fingerprint and reconciles if a mismatch persists. Brief mismatches are expected
    /// while broadcasts are in flight.
    pub(crate) fn compare_sums(&self, id: LinkId, theirs: Fingerprint, catalogue: &Catalogue, rt: &mut Runtime) {
        let Some(link) = rt.links.get_mut(id) else { return };
        if !matches!(link.role, Role::Neighbour { .. }) {
            return link.comparison.is_settled();
        }
        if link.comparison.differs(catalogue.total(), theirs, rt.now, self.grace_period) {
            self.compare_with(id, catalogue, rt);
        }
    }

    /// Handles `Reconcile`: responds for the ranges that differ and requests the entries this node lacks.
    pub(crate) fn claimed(&mut self, link: LinkId, set: Set, claims: &[Claim], sets: Sets<'_>, rt: &mut Runtime) {
        let answer = match set {
            Set::Catalogue => reconcile::answer(sets.catalogue, claims),
            Set::Census if sets.census.is_on() => reconcile::answer(sets.census.records(), claims),
            Set::Census => return,
        };
        for message in reconcile::messages(set, answer.claims) {
            rt.send(vec![link], message);
        }
        // Only neighbours serve requests.
        if rt.links.get(link).is_some_and(|link| matches!(link.role, Role::Neighbour { .. })) {
            self.fetch.request(link, set, answer.wanted, rt.now);
            self.send_requests(rt);
        }
    }

    /// Continues fetching missing entries from a neighbour after one page of them has been merged.
    pub(crate) fn came(&mut self, link: LinkId, page: Page, sets: Sets<'_>, rt: &mut Runtime) {
        if let Some(fetched) = self.fetch.came(link, page, rt.now) {
            self.after_fetch(&fetched, sets, rt);
        }
        self.send_requests(rt);
    }

    /// Stops fetching from a link that has closed or timed out.
    pub(crate) fn gone(&mut self, link: LinkId, sets: Sets<'_>, rt: &mut Runtime) {
        if let Some(fetched) = self.fetch.gone(link) {
            self.after_fetch(&fetched, sets, rt);
        }
    }

    fn send_requests(&mut self, rt: &mut Runtime) {
        while let Some((link, set, wanted)) = self.fetch.poll_request() {
            rt.send(vec![link], PeerMessage::Request(set, vec![wanted]));
        }
    }

    /// Reconciles with the neighbours that were queued during a fetch and, if the fetch brought new entries, with all
    /// others. Missing entries thus spread in rounds, each costing only as much as the remaining difference.
    fn after_fetch(&mut self, fetched: &FetchOutcome, sets: Sets<'_>, rt: &mut Runtime) {
        let FetchOutcome { link, news, waiting } = fetched;
        self.census_retries.retain(|link, _| rt.links.get(*link).is_some());
        for (waiting, set) in waiting {
            match set {
                Set::Catalogue => self.compare_with(*waiting, sets.catalogue, rt),
                Set::Census => {
                    let retries = self.census_retries.entry(*waiting).or_default();
                    if *retries < MAX_CENSUS_RETRIES {
                        *retries += 1;
                        reconcile_census(*waiting, sets.census, rt);
                    }
                }
            }
        }
        if *news {
            for other in rt.links.neighbours_but(*link) {
                if !waiting.contains(&(other, Set::Catalogue)) {
                    self.compare_with(other, sets.catalogue, rt);
                }
            }
        }
    }
}

/// Starts census reconciliation on `link`, if the census is enabled.
pub(crate) fn reconcile_census(link: LinkId, census: &Census, rt: &mut Runtime) {
    if census.is_on() {
        let opening = reconcile::initial_claim(census.records());
        rt.send(vec![link], PeerMessage::Reconcile(Set::Census, vec![opening]));
    }
}

/// Handles `Request` by sending one page of entries per requested range or key list.
pub(crate) fn on_request(link: LinkId, set: Set, wanted: &[Wanted], sets: Sets<'_>, rt: &mut Runtime) {
    for wanted in wanted {
        let message = match set {
            Set::Catalogue => {
                let (entries, rest) = reconcile::page(sets.catalogue, wanted);
                PeerMessage::State { entries, rest }
            }
            Set::Census => {
                let (entries, rest) = reconcile::page(sets.census.records(), wanted);
                let present = entries.into_iter().filter(|entry| !sets.census.is_missing(entry.record.peer));
                PeerMessage::Records { entries: present.map(|entry| entry.record).collect(), rest }
            }
        };
        rt.send(vec![link], message);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::gossip::config::CensusRate;
    use crate::hybrid_clock::Stamp;
    use crate::ids::{PeerId, Version};
    use crate::wire::update::FileUpdate;

    const GRACE_PERIOD: Duration = Duration::from_secs(2);
    const MIN_INTERVAL: Duration = Duration::from_millis(250);

    fn catalogue(files: &[&str]) -> Catalogue {
        let file = |file: &&str| FileUpdate::injected(file.parse().unwrap(), Version(1), Stamp(1), PeerId([7; 32]));
        files.iter().map(|name| Arc::new(file(name))).collect()
    }

    fn reconciled_links(rt: &mut Runtime) -> Vec<u64> {
        let is_opening = |message: &PeerMessage| matches!(message, PeerMessage::Reconcile(Set::Catalogue, _));
        rt.sent().into_iter().filter(|(_, message)| is_opening(message)).map(|(to, _)| to.0).collect()
    }

    #[test]
    fn reconciliation_is_rate_limited_per_link() {
        let (mut rt, census) = (Runtime::with_neighbours(1), Census::new(CensusRate::default()));
        let (mut anti_entropy, catalogue) = (AntiEntropy::new(GRACE_PERIOD, MIN_INTERVAL), catalogue(&["a"]));
        for _ in 0..3 {
            anti_entropy.compare_with(LinkId(1), &catalogue, &mut rt);
        }
        assert_eq!(reconciled_links(&mut rt), [1]);
        rt.pass(MIN_INTERVAL);
        assert!(rt.deadlines.is_due(Deadline::Links, rt.now));
        for _ in 0..3 {
            anti_entropy.tick(Sets { catalogue: &catalogue, census: &census }, &mut rt);
        }
        assert_eq!(reconciled_links(&mut rt), [1]);
    }

    #[test]
    fn fetch_triggers_reconciliation_with_other_neighbours() {
        let (mut rt, census) = (Runtime::with_neighbours(3), Census::new(CensusRate::default()));
        let (mut anti_entropy, mine, theirs) =
            (AntiEntropy::new(GRACE_PERIOD, MIN_INTERVAL), catalogue(&[]), catalogue(&["a"]));
        let sets = Sets { catalogue: &mine, census: &census };
        let claims = [reconcile::initial_claim(&theirs)];
        anti_entropy.claimed(LinkId(2), Set::Catalogue, &claims, sets, &mut rt);
        assert!(matches!(rt.sent().as_slice(), [(LinkId(2), PeerMessage::Request(Set::Catalogue, _))]));
        let sets = Sets { catalogue: &theirs, census: &census };
        anti_entropy.came(LinkId(2), Page { set: Set::Catalogue, rest: None, news: true }, sets, &mut rt);
        assert_eq!(reconciled_links(&mut rt), [1, 3]);
    }

    #[test]
    fn further_updates_do_not_postpone_scheduled_reconciliation() {
        let (mut rt, census) = (Runtime::with_neighbours(2), Census::new(CensusRate::default()));
        let (mut anti_entropy, catalogue) = (AntiEntropy::new(GRACE_PERIOD, MIN_INTERVAL), catalogue(&["a"]));
        let sets = Sets { catalogue: &catalogue, census: &census };
        anti_entropy.young_news_came(LinkId(1), &mut rt);
        rt.pass(GRACE_PERIOD);
        anti_entropy.young_news_came(LinkId(2), &mut rt);
        anti_entropy.tick(sets, &mut rt);
        assert!(reconciled_links(&mut rt).is_empty(), "the broadcast may still arrive");
        for wait in [MIN_INTERVAL, GRACE_PERIOD] {
            rt.pass(wait);
            anti_entropy.tick(sets, &mut rt);
            assert_eq!(reconciled_links(&mut rt), [1, 2]);
        }
        anti_entropy.young_news_came(LinkId(1), &mut rt);
        rt.pass(GRACE_PERIOD + MIN_INTERVAL);
        anti_entropy.tick(sets, &mut rt);
        assert!(reconciled_links(&mut rt).is_empty(), "the link is older than the update");
    }

    #[test]
    fn nothing_is_fetched_from_a_client() {
        let (mut rt, census) = (Runtime::with_neighbours(1), Census::new(CensusRate::default()));
        rt.links.identify(LinkId(1), Role::Client);
        let (mut anti_entropy, mine) = (AntiEntropy::new(GRACE_PERIOD, MIN_INTERVAL), catalogue(&[]));
        let claims = [reconcile::initial_claim(&catalogue(&["a"]))];
        let sets = Sets { catalogue: &mine, census: &census };
        anti_entropy.claimed(LinkId(1), Set::Catalogue, &claims, sets, &mut rt);
        assert_eq!(rt.sent(), []);
    }

    #[test]
    fn stable_mismatch_triggers_reconciliation() {
        let (mut rt, catalogue) = (Runtime::with_neighbours(1), catalogue(&["a"]));
        let anti_entropy = AntiEntropy::new(GRACE_PERIOD, MIN_INTERVAL);
        let theirs = Fingerprint::default();
        anti_entropy.compare_sums(LinkId(1), theirs, &catalogue, &mut rt);
        assert_eq!(reconciled_links(&mut rt).len(), 0);
        rt.pass(GRACE_PERIOD);
        anti_entropy.compare_sums(LinkId(1), theirs, &catalogue, &mut rt);
        assert_eq!(reconciled_links(&mut rt), [1]);
    }

    #[test]
    fn requests_are_answered_with_pages() {
        let (mut rt, census, catalogue) =
            (Runtime::with_neighbours(1), Census::new(CensusRate::default()), catalogue(&["a", "b"]));
        let all = [Wanted::Range(crate::gossip::fingerprint_tree::FULL_RANGE, crate::wire::peer::Key(0))];
        on_request(LinkId(1), Set::Catalogue, &all, Sets { catalogue: &catalogue, census: &census }, &mut rt);
        let sent = rt.sent();
        let [(LinkId(1), PeerMessage::State { entries, rest: None })] = sent.as_slice() else { panic!("{sent:?}") };
        assert_eq!(entries.len(), 2);
    }
}

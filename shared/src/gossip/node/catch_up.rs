//! Determines whether a node has received everything that its neighbours had when it joined.

use crate::gossip::io::LinkId;
use crate::gossip::liveness;
use crate::gossip::node::Node;

impl Node {
    /// Returns whether the node has neighbours, and its catalogue has matched that of each one at least once.
    pub fn has_caught_up(&self) -> bool {
        let sources = self.rt.links.neighbour_links();
        !sources.is_empty() && sources.into_iter().all(|link| self.has_matched(link))
    }

    pub(super) fn compare_catalogues(&mut self) {
        for link in self.rt.links.neighbour_links() {
            if !self.has_matched(link) {
                liveness::probe(link, &mut self.rt);
            }
        }
    }

    fn has_matched(&self, link: LinkId) -> bool {
        self.rt.links.get(link).is_some_and(|link| link.comparison.has_matched())
    }
}

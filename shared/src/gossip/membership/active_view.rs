//! Admission and eviction policy of the active view.

use crate::gossip::config::Views;
use crate::gossip::io::LinkId;
use crate::gossip::links::Links;
use crate::rng::Rng;
use crate::wire::peer::Purpose;

/// Whether the census places a candidate neighbour in this node's overlay.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reachability {
    /// The candidate is reachable through existing links.
    Mine,
    /// The candidate is not reachable through existing links.
    Another,
    /// The census is disabled.
    Unknown,
}

/// Whether to admit a peer that dialled with `purpose` to an active view of size `active`. `reachability` is evaluated only
/// for probes.
pub fn admits(purpose: Purpose, active: usize, config: &Views, reachability: impl Fn() -> Reachability) -> bool {
    let has_capacity = active < config.active_max;
    match purpose {
        Purpose::Join => true,
        Purpose::Probe if active < config.active => true,
        Purpose::Probe => match reachability() {
            Reachability::Unknown => has_capacity,
            Reachability::Another => true,
            Reachability::Mine => false,
        },
        Purpose::Neighbour | Purpose::Answer | Purpose::Submit => has_capacity,
    }
}

/// Returns the neighbour to evict if the active view is over capacity.
///
/// Prefers lazy links to keep the broadcast tree intact, whereas `HyParView` (section 4.2) chooses at random. A probe
/// never displaces a tree link.
///
/// A join evicts the newest neighbour, whose random walks have already started. Otherwise a contact node with many
/// joins would have only recent joiners as neighbours, their walks would end among themselves, and the overlay's
/// diameter would grow linearly.
pub(crate) fn select_eviction(
    (newcomer, purpose): (LinkId, Purpose),
    links: &Links,
    config: &Views,
    is_in_tree: impl Fn(LinkId) -> bool,
    rng: &mut Rng,
) -> Option<LinkId> {
    if links.active() <= config.active_max {
        return None;
    }
    let others = links.neighbours_but(newcomer);
    let lazy: Vec<LinkId> = others.iter().copied().filter(|id| !is_in_tree(*id)).collect();
    match purpose {
        Purpose::Probe if lazy.is_empty() => Some(newcomer),
        Purpose::Join => newest(if lazy.is_empty() { others } else { lazy }, links),
        Purpose::Probe | Purpose::Neighbour | Purpose::Answer | Purpose::Submit => {
            rng.pick(if lazy.is_empty() { others } else { lazy })
        }
    }
}

fn newest(candidates: Vec<LinkId>, links: &Links) -> Option<LinkId> {
    candidates.into_iter().max_by_key(|id| links.get(*id).map(|link| link.opened))
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use super::*;
    use crate::gossip::config::Limits;
    use crate::gossip::links::Role;
    use crate::ids::PeerId;
    use crate::time::Instant;

    fn config() -> Views {
        Views { active: 2, active_max: 3, ..Views::default() }
    }

    /// Creates `count` neighbours on links 0, 1, 2, ..., opened one second apart.
    fn links(count: u8) -> Links {
        let mut links = Links::new(Limits::default());
        for number in 0..count {
            let (id, addr) = (LinkId(number.into()), SocketAddr::from(([10, 0, 0, number], 1)));
            links.open(id, addr, None, Instant::from_micros(u64::from(number) * 1_000_000));
            links.identify(id, Role::Neighbour { peer: PeerId([number; 32]), addr });
        }
        links
    }

    fn evicted(purpose: Purpose, count: u8, tree: &[u64]) -> Option<u64> {
        let newcomer = LinkId(u64::from(count) - 1);
        let is_in_tree = |id: LinkId| tree.contains(&id.0);
        let mut rng = Rng::from_seed(1);
        select_eviction((newcomer, purpose), &links(count), &config(), is_in_tree, &mut rng).map(|id| id.0)
    }

    #[test]
    fn no_eviction_within_capacity() {
        assert_eq!(evicted(Purpose::Join, 3, &[]), None);
    }

    #[test]
    fn join_evicts_newest_lazy_link() {
        assert_eq!(evicted(Purpose::Join, 4, &[2]), Some(1));
        assert_eq!(evicted(Purpose::Join, 4, &[0, 1, 2]), Some(2));
    }

    #[test]
    fn tree_link_is_evicted_last() {
        assert_eq!(evicted(Purpose::Neighbour, 4, &[0, 2]), Some(1));
        assert!(evicted(Purpose::Neighbour, 4, &[0, 1, 2]).is_some_and(|link| link < 3));
    }

    #[test]
    fn probe_never_evicts_tree_link() {
        assert_eq!(evicted(Purpose::Probe, 4, &[0, 1, 2]), Some(3));
        assert_eq!(evicted(Purpose::Probe, 4, &[0, 1]), Some(2));
    }

    #[test]
    fn admission_depends_on_purpose_and_reachability() {
        let admitted = |purpose, active, reachability| admits(purpose, active, &config(), || reachability);
        assert!(admitted(Purpose::Join, 3, Reachability::Mine));
        assert!(
            admitted(Purpose::Neighbour, 2, Reachability::Mine)
                && !admitted(Purpose::Neighbour, 3, Reachability::Another)
        );
        assert!(admitted(Purpose::Probe, 3, Reachability::Another));
        assert!(admitted(Purpose::Probe, 1, Reachability::Mine) && !admitted(Purpose::Probe, 2, Reachability::Mine));
        assert!(
            admitted(Purpose::Probe, 2, Reachability::Unknown) && !admitted(Purpose::Probe, 3, Reachability::Unknown)
        );
    }
}

//! Maps peer events to health conditions, so that the log and the dashboard use the same messages.

use std::collections::BTreeMap;
use std::path::Path;

use shared::gossip::io::NodeEvent;
use shared::ids::PeerId;
use shared::wire::condition::Condition;

use crate::peer::observer::PeerEndpoint;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum ConditionChange {
    Raise(Condition, String),
    Clear(&'static [Condition]),
}

pub(super) fn change(at: PeerEndpoint, event: &NodeEvent) -> Option<ConditionChange> {
    // These occur for every update, so they skip the formatting below.
    if matches!(event, NodeEvent::Applied { .. } | NodeEvent::Received { .. }) {
        return None;
    }
    let (who, me) = (at.peer.short(), at.addr);
    Some(match event {
        NodeEvent::Alone { time } => ConditionChange::Raise(
            Condition::PeerAlone,
            format!("peer {who} at {me} has found no neighbour for {} s", time.as_secs()),
        ),
        NodeEvent::Twin { addr, stays_out: true } => ConditionChange::Raise(
            Condition::SameIdentity,
            format!(
                "peer {who} at {me} will not join because the peer at {addr} has the same identity: was its \
                 data directory copied? Stop one of them. To get a new identity, start once with \
                 --new-identity or, in a cluster, run `grapevine cluster leave` and join with a new \
                 invitation"
            ),
        ),
        NodeEvent::Twin { addr, stays_out: false } => ConditionChange::Raise(
            Condition::SameIdentity,
            format!(
                "peer {who} at {me} keeps running, but the peer at {addr} has the same identity and will not \
                 join: was a data directory copied? Stop one of them. To give the other peer a new identity, \
                 start it once with --new-identity or, in a cluster, run `grapevine cluster leave` there and \
                 join with a new invitation"
            ),
        ),
        NodeEvent::ClockWrong { file, origin, ahead } => ConditionChange::Raise(
            Condition::ClockWrong,
            format!(
                "an update to {file} from peer {} reached peer {who} at {me} with a timestamp {} s ahead of \
                 this machine's clock: one of the two clocks is wrong",
                origin.short(),
                ahead.as_secs()
            ),
        ),
        NodeEvent::NeighbourUp { .. } => ConditionChange::Clear(&[Condition::PeerAlone]),
        NodeEvent::NoTwin => ConditionChange::Clear(&[Condition::SameIdentity]),
        NodeEvent::ClocksAgree => ConditionChange::Clear(&[Condition::ClockWrong]),
        _ => return None,
    })
}

pub(super) fn unreachable(detail: Option<String>) -> ConditionChange {
    match detail {
        Some(detail) => ConditionChange::Raise(Condition::SourceUnreachable, detail),
        None => ConditionChange::Clear(&[Condition::SourceUnreachable]),
    }
}

pub(super) const CLEAR_ON_STOP: ConditionChange =
    ConditionChange::Clear(&[Condition::PeerAlone, Condition::SameIdentity, Condition::ClockWrong]);

/// Returns the message of the `DamagedPeerState` condition, which is never cleared.
pub(super) fn damaged_state_message(quarantined: &Path) -> String {
    format!(
        "corrupt peer state was moved to {}; the peer will resynchronise from its neighbours",
        quarantined.display()
    )
}

/// The active health conditions of each peer, with their messages.
#[derive(Debug, Default)]
pub(super) struct PeerConditions(BTreeMap<(Condition, PeerId), String>);

impl PeerConditions {
    /// Applies a change for one peer. Returns each affected condition with the combined message of all peers, or `None`
    /// if no peer has it any more. Raising an active condition keeps its first message.
    pub(super) fn apply(&mut self, peer: PeerId, change: ConditionChange) -> Vec<(Condition, Option<String>)> {
        match change {
            ConditionChange::Raise(condition, message) => {
                if self.0.contains_key(&(condition, peer)) {
                    return Vec::new();
                }
                self.0.insert((condition, peer), message);
                vec![(condition, self.combined_message(condition))]
            }
            ConditionChange::Clear(conditions) => {
                let ended = conditions.iter().filter(|condition| self.0.remove(&(**condition, peer)).is_some());
                let ended: Vec<Condition> = ended.copied().collect();
                ended.into_iter().map(|condition| (condition, self.combined_message(condition))).collect()
            }
        }
    }

    fn combined_message(&self, condition: Condition) -> Option<String> {
        let all: Vec<&str> = self.0.iter().filter(|((of, _), _)| *of == condition).map(|(_, text)| &**text).collect();
        (!all.is_empty()).then(|| all.join("; "))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn at(n: u8) -> PeerEndpoint {
        let addr = ([127, 0, 0, 1], u16::from(n)).into();
        PeerEndpoint { peer: PeerId([n; 32]), addr, bound: addr }
    }

    fn apply_event(active: &mut PeerConditions, at: PeerEndpoint, event: &NodeEvent) -> Vec<(Condition, bool)> {
        let changes = change(at, event).map_or_default(|change| active.apply(at.peer, change));
        changes.into_iter().map(|(condition, message)| (condition, message.is_some())).collect()
    }

    #[test]
    fn events_raise_and_clear_conditions() {
        let (here, mut active) = (at(1), PeerConditions::default());
        let (peer, addr, file) = (here.peer, here.addr, "f".parse().unwrap());
        let ahead = Duration::from_hours(24);
        for (begins, ends, condition) in [
            (NodeEvent::ClockWrong { file, origin: peer, ahead }, NodeEvent::ClocksAgree, Condition::ClockWrong),
            (NodeEvent::Twin { addr, stays_out: true }, NodeEvent::NoTwin, Condition::SameIdentity),
            (NodeEvent::Twin { addr, stays_out: false }, NodeEvent::NoTwin, Condition::SameIdentity),
            (
                NodeEvent::Alone { time: ahead },
                NodeEvent::NeighbourUp { peer, addr, content: false },
                Condition::PeerAlone,
            ),
        ] {
            assert_eq!(apply_event(&mut active, here, &begins), [(condition, true)]);
            assert_eq!(apply_event(&mut active, here, &begins), [], "already raised");
            assert_eq!(apply_event(&mut active, here, &ends), [(condition, false)]);
            assert_eq!(apply_event(&mut active, here, &ends), []);
        }
    }

    #[test]
    fn condition_lasts_until_cleared_at_every_peer() {
        let (mut active, alone) = (PeerConditions::default(), NodeEvent::Alone { time: Duration::from_secs(30) });
        apply_event(&mut active, at(1), &alone);
        assert_eq!(apply_event(&mut active, at(2), &alone), [(Condition::PeerAlone, true)]);
        let over = active.apply(at(1).peer, CLEAR_ON_STOP);
        assert!(matches!(&over[..], [(Condition::PeerAlone, Some(left))] if !left.contains(';')), "{over:?}");
        assert_eq!(active.apply(at(2).peer, CLEAR_ON_STOP), [(Condition::PeerAlone, None)]);
    }
}

//! Injected faults (partitions, slow links and pauses) for testing how peers recover.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::ids::PeerId;
use crate::rng::Rng;

/// Maximum injected latency per message. High enough to trigger failure detection on any link.
pub const MAX_LATENCY_MS: u32 = 10_000;
/// Maximum injected packet loss. Above this, almost nothing is delivered.
pub const MAX_LOST_PERCENT: u32 = 90;
/// Initial retransmission timeout, doubled on each retry (RFC 6298, section 5, with Linux's minimum).
const RETRANSMIT_TIMEOUT: Duration = Duration::from_millis(200);
/// Maximum consecutive losses of one packet. By then the link has timed out.
const MAX_RETRANSMITS: u32 = 6;

/// The type of an injected fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum FaultKind {
    /// Partition the network: the affected links deliver nothing.
    Cut,
    /// Add latency or packet loss to the affected links.
    Slow,
    /// Pause the peers, like a stopped process. Data already in flight is still delivered.
    Freeze,
}

/// An injected fault that affects a set of peers or their links to other peers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(from = "StrictFault")]
pub struct Fault {
    /// The type of fault.
    pub kind: FaultKind,
    /// IDs of the affected peers.
    #[schema(value_type = Vec<String>)]
    pub peers: BTreeSet<PeerId>,
    /// IDs of the peers at the other end of the affected links. Defaults to all peers not in `peers`.
    #[schema(value_type = Option<Vec<String>>)]
    pub others: Option<BTreeSet<PeerId>>,
    /// Latency that a `slow` fault adds, in milliseconds.
    #[schema(required = false)]
    pub latency_ms: u32,
    /// Packet loss of a `slow` fault, in percent. As in TCP, lost packets are retransmitted and delay later ones.
    #[schema(required = false)]
    pub lost_percent: u32,
}

/// Deserializes a [`Fault`], rejecting unknown fields. On `Fault` itself, `deny_unknown_fields` would also close its
/// schema, which `FaultOut` extends with a `number` field.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a fault object")]
struct StrictFault {
    kind: FaultKind,
    peers: BTreeSet<PeerId>,
    others: Option<BTreeSet<PeerId>>,
    #[serde(default)]
    latency_ms: u32,
    #[serde(default)]
    lost_percent: u32,
}

impl From<StrictFault> for Fault {
    fn from(StrictFault { kind, peers, others, latency_ms, lost_percent }: StrictFault) -> Self {
        Self { kind, peers, others, latency_ms, lost_percent }
    }
}

/// The combined effect of all injected faults on one link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LinkImpairment {
    /// Whether the link is completely blocked.
    pub is_cut: bool,
    latency_ms: u32,
    lost_percent: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum FaultError {
    #[error("peers, others: must list at least one peer")]
    Nobody,
    #[error("latency_ms, lost_percent: a slow fault requires at least one of them; other kinds accept neither")]
    Pace,
    #[error("latency_ms: must be at most {MAX_LATENCY_MS}")]
    Latency,
    #[error("lost_percent: must be at most {MAX_LOST_PERCENT}")]
    Lost,
    #[error("others: not allowed for a freeze fault, which affects all of a peer's links")]
    Others,
}

impl Fault {
    /// Validates the fault.
    ///
    /// # Errors
    /// Fails if a peer list is empty, a value is out of range or a field does not apply to the fault's kind.
    pub fn check(&self) -> Result<(), FaultError> {
        let is_slow = self.latency_ms > 0 || self.lost_percent > 0;
        match self.kind {
            _ if self.peers.is_empty() || self.others.as_ref().is_some_and(BTreeSet::is_empty) => {
                Err(FaultError::Nobody)
            }
            _ if is_slow != (self.kind == FaultKind::Slow) => Err(FaultError::Pace),
            _ if self.latency_ms > MAX_LATENCY_MS => Err(FaultError::Latency),
            _ if self.lost_percent > MAX_LOST_PERCENT => Err(FaultError::Lost),
            FaultKind::Freeze if self.others.is_some() => Err(FaultError::Others),
            FaultKind::Cut | FaultKind::Slow | FaultKind::Freeze => Ok(()),
        }
    }

    /// Describes the fault in a short phrase, using `peer_name` to label peers.
    pub fn words(&self, peer_name: &dyn Fn(&PeerId) -> String) -> String {
        let names = |peers: &BTreeSet<PeerId>| peers.iter().map(peer_name).collect::<Vec<_>>().join(", ");
        let peers = names(&self.peers);
        let others = match &self.others {
            None => "all others".to_owned(),
            Some(others) if *others == self.peers => "each other".to_owned(),
            Some(others) => names(others),
        };
        match self.kind {
            FaultKind::Freeze => format!("{peers} paused"),
            FaultKind::Cut => format!("{peers} partitioned from {others}"),
            FaultKind::Slow => {
                let effects = [(self.latency_ms, " ms latency"), (self.lost_percent, "% loss")];
                let effects =
                    effects.iter().filter(|(amount, _)| *amount > 0).map(|(amount, unit)| format!("{amount}{unit}"));
                format!("{} between {peers} and {others}", effects.collect::<Vec<_>>().join(", "))
            }
        }
    }

    pub fn freezes(&self, peer: &PeerId) -> bool {
        self.kind == FaultKind::Freeze && self.peers.contains(peer)
    }

    /// Returns whether this fault affects the link between `a` and `b`.
    fn is_between(&self, a: &PeerId, b: &PeerId) -> bool {
        let is_other = |peer| self.others.as_ref().map_or(!self.peers.contains(peer), |others| others.contains(peer));
        let leads = |from, to| self.peers.contains(from) && is_other(to);
        self.freezes(a) || self.freezes(b) || leads(a, b) || leads(b, a)
    }
}

impl LinkImpairment {
    /// Combines the faults that affect the link between `a` and `b`.
    pub fn between<'a>(faults: impl IntoIterator<Item = &'a Fault>, a: &PeerId, b: &PeerId) -> Self {
        faults.into_iter().filter(|fault| fault.is_between(a, b)).fold(Self::default(), |total, fault| Self {
            is_cut: total.is_cut || fault.kind != FaultKind::Slow,
            latency_ms: total.latency_ms.saturating_add(fault.latency_ms),
            lost_percent: total.lost_percent.max(fault.lost_percent),
        })
    }

    /// Samples the extra delay of one packet, including retransmissions but not head-of-line blocking.
    pub fn delay(&self, rng: &mut Rng) -> Duration {
        let lost = (0..MAX_RETRANSMITS).take_while(|_| rng.chance(self.lost_percent.into(), 100)).count();
        let retransmit_delay = (0..lost).fold(Duration::ZERO, |sum, _| 2 * sum + RETRANSMIT_TIMEOUT);
        Duration::from_millis(self.latency_ms.into()) + retransmit_delay
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Fault, String> {
        let fault: Fault = serde_json::from_str(text).map_err(|error| error.to_string())?;
        fault.check().map_err(|error| error.to_string())?;
        Ok(fault)
    }

    fn ids(names: &[u8]) -> String {
        serde_json::to_string(&names.iter().map(|n| PeerId([*n; 32])).collect::<Vec<_>>()).unwrap()
    }

    fn affects(fault: &Fault, a: u8, b: u8) -> bool {
        LinkImpairment::between([fault], &PeerId([a; 32]), &PeerId([b; 32])) != LinkImpairment::default()
    }

    #[test]
    fn partition_affects_only_crossing_links() {
        let part = read(&format!(r#"{{"kind":"cut","peers":{}}}"#, ids(&[1, 2]))).unwrap();
        assert!(affects(&part, 1, 3) && affects(&part, 3, 2) && !affects(&part, 1, 2) && !affects(&part, 3, 4));
        let link = read(&format!(r#"{{"kind":"cut","peers":{},"others":{}}}"#, ids(&[1]), ids(&[3]))).unwrap();
        assert!(affects(&link, 1, 3) && affects(&link, 3, 1) && !affects(&link, 1, 2));
    }

    #[test]
    fn freeze_affects_all_links_of_a_peer() {
        let fault = read(&format!(r#"{{"kind":"freeze","peers":{}}}"#, ids(&[1, 2]))).unwrap();
        assert!(affects(&fault, 1, 2) && affects(&fault, 3, 1) && !affects(&fault, 3, 4));
    }

    #[test]
    fn faults_are_described() {
        let describe = |rest: &str| {
            let fault = read(&format!(r#"{{{rest},"peers":{}}}"#, ids(&[1, 2]))).unwrap();
            fault.words(&|peer| format!(":900{}", peer.0[0]))
        };
        assert_eq!(describe(r#""kind":"freeze""#), ":9001, :9002 paused");
        assert_eq!(describe(r#""kind":"cut""#), ":9001, :9002 partitioned from all others");
        let slow = format!(r#""kind":"slow","latency_ms":50,"lost_percent":5,"others":{}"#, ids(&[3]));
        let apart = format!(r#""kind":"cut","others":{}"#, ids(&[1, 2]));
        assert_eq!(describe(&apart), ":9001, :9002 partitioned from each other");
        assert_eq!(describe(&slow), "50 ms latency, 5% loss between :9001, :9002 and :9003");
    }

    #[test]
    fn retransmission_delay_doubles() {
        let slow = |lost_percent| LinkImpairment { is_cut: false, latency_ms: 50, lost_percent };
        let mut rng = Rng::from_seed(1);
        assert_eq!(slow(0).delay(&mut rng), Duration::from_millis(50));
        let delays: BTreeSet<_> = (0..1000).map(|_| slow(50).delay(&mut rng).as_millis()).collect();
        assert_eq!(delays.into_iter().collect::<Vec<_>>(), [50, 250, 650, 1450, 3050, 6250, 12_650]);
    }

    #[test]
    fn invalid_faults_are_rejected() {
        let peer = ids(&[1]);
        for (rest, expected) in [
            (r#""kind":"cut","peers":[]"#.to_owned(), "at least one"),
            (format!(r#""kind":"slow","peers":{peer}"#), "at least one of them"),
            (format!(r#""kind":"cut","peers":{peer},"latency_ms":1"#), "accept neither"),
            (format!(r#""kind":"slow","peers":{peer},"latency_ms":10001"#), "at most 10000"),
            (format!(r#""kind":"slow","peers":{peer},"lost_percent":91"#), "at most 90"),
            (format!(r#""kind":"cut","peers":{peer},"others":[]"#), "at least one"),
            (format!(r#""kind":"freeze","peers":{peer},"others":{peer}"#), "not allowed"),
            (format!(r#""kind":"flood","peers":{peer}"#), "flood"),
            (format!(r#""kind":"cut","peers":{peer},"until":3"#), "until"),
        ] {
            let refused = read(&format!("{{{rest}}}")).unwrap_err();
            assert!(refused.contains(expected), "{rest}: {refused}");
        }
    }
}

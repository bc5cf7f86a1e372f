//! Injects faults into the peers of this process: slow links, partitions and frozen peers.
//!
//! A slow link delays messages, a partition holds them until it is healed, and a frozen peer handles no events. Faults
//! apply on receipt, so they affect both directions only if both peers are local.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Arc;

use grapevine_base::events::Hub;
use shared::ids::PeerId;
use shared::rng::Rng;
use shared::wire::event::Event;
use shared::wire::fault::{Fault, FaultError, FaultKind, LinkImpairment};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

/// Maximum number of active faults. Every message is checked against all of them.
const MAX_FAULTS: usize = 100;

#[derive(Debug, thiserror::Error)]
pub enum InjectionError {
    #[error(transparent)]
    Invalid(#[from] FaultError),
    #[error("peers: {0} is not a running peer of this server")]
    NotOurs(PeerId),
    #[error("peers: cannot freeze {0} because it is the origin peer or a standby peer")]
    Steady(PeerId),
    #[error("the limit of {MAX_FAULTS} injected faults has been reached; heal some with DELETE /faults")]
    TooMany,
}

/// Active faults by number. Numbers are never reused.
#[derive(Debug, Default)]
struct Table {
    faults: BTreeMap<u32, Fault>,
    last: u32,
}

impl Table {
    fn freezes(&self, peer: &PeerId) -> bool {
        self.faults.values().any(|fault| fault.freezes(peer))
    }
}

/// Injects and heals faults. Clones share state.
#[derive(Debug, Clone)]
pub struct FaultInjection {
    table: Arc<watch::Sender<Table>>,
    hub: Hub,
}

impl FaultInjection {
    /// Creates an injector with no faults that reports changes to `hub`.
    pub fn new(hub: Hub) -> Self {
        Self { table: Arc::new(watch::Sender::default()), hub }
    }

    /// Injects a fault and returns its number.
    ///
    /// # Errors
    /// Fails if the fault is invalid, targets an ineligible peer or exceeds the fault limit.
    pub fn make(&self, fault: Fault) -> Result<u32, InjectionError> {
        fault.check()?;
        let state = |peer: &PeerId| self.hub.read(|known| known.peers.get(peer).map(|view| view.state));
        for peer in &fault.peers {
            match state(peer) {
                Some(state) if state.takes_part() => {}
                Some(state) if state.runs() && fault.kind != FaultKind::Freeze => {}
                Some(state) if state.runs() => return Err(InjectionError::Steady(*peer)),
                Some(_) | None => return Err(InjectionError::NotOurs(*peer)),
            }
        }
        let mut result = Err(InjectionError::TooMany);
        // Emit under the lock, so that events have the same order as the changes.
        self.table.send_if_modified(|table| {
            if table.faults.len() < MAX_FAULTS {
                table.last = table.last.wrapping_add(1);
                let number = table.last;
                table.faults.insert(number, fault.clone());
                self.hub.emit(Event::FaultMade { number, fault });
                result = Ok(number);
            }
            result.is_ok()
        });
        result
    }

    /// Removes a fault. Returns whether it existed.
    pub fn heal(&self, number: u32) -> bool {
        self.table.send_if_modified(|table| {
            let existed = table.faults.remove(&number).is_some();
            if existed {
                self.hub.emit(Event::FaultHealed { number });
            }
            existed
        })
    }

    pub fn heal_all(&self) {
        for number in self.list().into_keys() {
            self.heal(number);
        }
    }

    pub fn list(&self) -> BTreeMap<u32, Fault> {
        self.table.borrow().faults.clone()
    }

    /// Returns a read-only view of the faults for peers to apply.
    pub fn faults(&self) -> InjectedFaults {
        InjectedFaults(Some(self.table.subscribe()))
    }
}

/// A peer's read-only view of the injected faults. The default value never has any.
#[derive(Debug, Clone, Default)]
pub struct InjectedFaults(Option<watch::Receiver<Table>>);

impl InjectedFaults {
    pub fn is_frozen(&self, peer: &PeerId) -> bool {
        self.0.as_ref().is_some_and(|table| table.borrow().freezes(peer))
    }

    /// Waits until `peer` is no longer frozen.
    pub(crate) async fn thawed(&mut self, peer: &PeerId) {
        if let Some(table) = &mut self.0 {
            let is_thawed = table.wait_for(|table| !table.freezes(peer)).await.is_ok();
            // The injector was dropped, so the server is shutting down.
            if !is_thawed {
                pending::<()>().await;
            }
        }
    }

    /// Returns the faults on the link between two peers, or `None` if fault injection is disabled.
    pub(crate) fn way(&self, ends: [PeerId; 2]) -> Option<LinkFaults> {
        let table = self.0.clone()?;
        // Simulated loss does not need an unpredictable seed.
        let seed = ends.iter().flat_map(|peer| peer.0).fold(0, |seed: u64, byte| seed.rotate_left(5) ^ u64::from(byte));
        Some(LinkFaults { table, ends, rng: Rng::from_seed(seed) })
    }
}

/// Applies injected faults to one direction of a link.
#[derive(Debug)]
pub struct LinkFaults {
    table: watch::Receiver<Table>,
    ends: [PeerId; 2],
    rng: Rng,
}

impl LinkFaults {
    fn impairment(faults: &BTreeMap<u32, Fault>, [a, b]: &[PeerId; 2]) -> LinkImpairment {
        LinkImpairment::between(faults.values(), a, b)
    }

    /// Whether any fault affects this link.
    pub(crate) fn is_harmed(&self) -> bool {
        let faults = &self.table.borrow().faults;
        !faults.is_empty() && Self::impairment(faults, &self.ends) != LinkImpairment::default()
    }

    /// Waits until any partition is healed and the injected latency has passed since `received_at`. Cancel safe.
    pub(crate) async fn pass(&mut self, received_at: Instant) {
        let delay = Self::impairment(&self.table.borrow().faults, &self.ends).delay(&mut self.rng);
        self.open().await;
        sleep_until(received_at + delay).await;
    }

    /// Waits until the link is not partitioned. Cancel safe.
    pub(crate) async fn open(&mut self) {
        let ends = self.ends;
        let is_open = self.table.wait_for(|table| !Self::impairment(&table.faults, &ends).is_cut).await.is_ok();
        // The injector was dropped, so the server is shutting down.
        if !is_open {
            pending::<()>().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::timeout;

    use super::*;

    fn peer(n: u8) -> PeerId {
        PeerId([n; 32])
    }

    /// Creates an injector with two running peers.
    fn injection() -> FaultInjection {
        let hub = Hub::new(10, false);
        for n in [1, 2] {
            let addr = ([127, 0, 0, 1], 9000 + u16::from(n)).into();
            hub.emit(Event::PeerStarted { peer: peer(n), addr, files: 0 });
        }
        FaultInjection::new(hub)
    }

    fn fault(kind: FaultKind, latency_ms: u32) -> Fault {
        Fault { kind, peers: [peer(1)].into(), others: None, latency_ms, lost_percent: 0 }
    }

    #[tokio::test(start_paused = true)]
    async fn messages_wait_for_latency_and_partitions() {
        let injection = injection();
        let mut link = injection.faults().way([peer(2), peer(1)]).unwrap();
        let begun = Instant::now();
        link.pass(begun).await;
        assert!(!link.is_harmed() && begun.elapsed().is_zero());
        let slow = injection.make(fault(FaultKind::Slow, 70)).unwrap();
        link.pass(begun).await;
        assert!(link.is_harmed() && begun.elapsed() == Duration::from_millis(70));
        assert!(injection.heal(slow) && !injection.heal(slow));
        let cut = injection.make(fault(FaultKind::Cut, 0)).unwrap();
        assert!(timeout(Duration::from_hours(1), link.pass(begun)).await.is_err());
        injection.heal(cut);
        link.pass(begun).await;
    }

    #[tokio::test(start_paused = true)]
    async fn frozen_peer_resumes_when_healed() {
        let injection = injection();
        let mut faults = injection.faults();
        let number = injection.make(fault(FaultKind::Freeze, 0)).unwrap();
        assert!(faults.is_frozen(&peer(1)) && !faults.is_frozen(&peer(2)));
        assert!(timeout(Duration::from_hours(1), faults.thawed(&peer(1))).await.is_err());
        injection.heal(number);
        faults.thawed(&peer(1)).await;
    }

    #[test]
    fn faults_are_validated_and_limited() {
        let injection = injection();
        let strange = Fault { peers: [peer(9)].into(), ..fault(FaultKind::Cut, 0) };
        assert!(matches!(injection.make(strange), Err(InjectionError::NotOurs(stranger)) if stranger == peer(9)));
        assert!(matches!(injection.make(fault(FaultKind::Cut, 7)), Err(InjectionError::Invalid(_))));
        injection.hub.emit(Event::OriginStarted { peer: peer(3), addr: ([127, 0, 0, 1], 9003).into() });
        let server = Fault { peers: [peer(3)].into(), ..fault(FaultKind::Freeze, 0) };
        assert!(matches!(injection.make(server.clone()), Err(InjectionError::Steady(_))));
        let first = injection.make(Fault { kind: FaultKind::Cut, ..server }).unwrap();
        injection.heal_all();
        assert_ne!(injection.make(fault(FaultKind::Cut, 0)).unwrap(), first, "fault numbers must not be reused");
        injection.heal_all();
        for _ in 0..MAX_FAULTS {
            injection.make(fault(FaultKind::Cut, 0)).unwrap();
        }
        assert!(matches!(injection.make(fault(FaultKind::Cut, 0)), Err(InjectionError::TooMany)));
        assert_eq!(injection.list().len(), MAX_FAULTS);
    }
}

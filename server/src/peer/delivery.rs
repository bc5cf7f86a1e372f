//! Delivers messages from a link's reader to the peer actor, applying injected delays and partitions.

use shared::ids::PeerId;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::fault_injection::{Faults, Way};
use crate::shutdown::Tasks;

/// Maximum delayed messages. When the queue is full, reading stops and the sender sees backpressure.
const ON_THE_WAY: usize = 1024;

/// Forwards the messages of one link to the peer actor, in order.
#[derive(Debug)]
pub(super) struct Delivery<T> {
    to: mpsc::Sender<T>,
    me: PeerId,
    faults: Faults,
    way: Option<Way>,
    detour: Option<Detour<T>>,
    tasks: Tasks,
}

/// Queue for delayed messages. Once it exists, all messages pass through it to preserve their order.
#[derive(Debug)]
struct Detour<T> {
    /// Messages with their arrival times. `None` marks the end of the link.
    queue: mpsc::Sender<(Instant, Option<T>)>,
    empty: JoinHandle<()>,
    /// Discards delayed messages when the link is dropped.
    _end: DropGuard,
}

impl<T: Send + 'static> Delivery<T> {
    pub(super) fn new(to: mpsc::Sender<T>, me: PeerId, faults: Faults, tasks: Tasks) -> Self {
        Self { to, me, faults, way: None, detour: None, tasks }
    }

    /// Sets the remote peer. Only links between peers are subject to injected faults.
    pub(super) fn comes_from(&mut self, neighbour: PeerId) {
        self.way = self.faults.way([neighbour, self.me]);
    }

    /// Delivers or queues a message. Returns `false` if the receiver has stopped.
    pub(super) async fn send(&mut self, came: T) -> bool {
        if self.detour.is_none() && self.way.as_ref().is_some_and(Way::is_harmed) {
            self.detour = self.way.take().map(|way| self.detour(way));
        }
        match &self.detour {
            None => self.to.send(came).await.is_ok(),
            Some(detour) => detour.queue.send((Instant::now(), Some(came))).await.is_ok(),
        }
    }

    fn detour(&self, mut way: Way) -> Detour<T> {
        let (queue, mut on_the_way) = mpsc::channel::<(Instant, Option<T>)>(ON_THE_WAY);
        let (to, over) = (self.to.clone(), CancellationToken::new());
        let end = over.clone().drop_guard();
        let empty = self.tasks.spawn(async move {
            let deliver = async {
                while let Some((came_at, came)) = on_the_way.recv().await {
                    way.pass(came_at).await;
                    if let Some(came) = came {
                        // The peer may have stopped.
                        drop(to.send(came).await);
                    }
                }
            };
            over.run_until_cancelled(deliver).await;
        });
        Detour { queue, empty, _end: end }
    }

    /// Waits until all messages are delivered and injected faults allow the close to be reported.
    pub(super) async fn finish(&mut self) {
        if let Some(way) = &mut self.way {
            way.pass(Instant::now()).await;
        }
        if let Some(Detour { queue, empty, _end }) = self.detour.take() {
            // The task drains the queue before exiting. The runtime has already reported any panic.
            drop(queue.send((Instant::now(), None)).await);
            drop(queue);
            drop(empty.await);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use shared::wire::event::Event;
    use shared::wire::fault::{Fault, FaultKind};
    use tokio::time::timeout;

    use super::*;
    use crate::fault_injection::FaultInjection;
    use crate::hub::Hub;

    #[tokio::test(start_paused = true)]
    async fn delayed_messages_and_close_stay_in_order() {
        let (hub, [near, far]) = (Hub::new(10, false), [1, 2].map(|n| PeerId([n; 32])));
        hub.emit(Event::PeerStarted { peer: near, addr: ([127, 0, 0, 1], 9001).into(), files: 0 });
        let (injection, (to, mut heard)) = (FaultInjection::new(hub), mpsc::channel(10));
        let mut delivery = Delivery::new(to, near, injection.faults(), Tasks::default());
        delivery.comes_from(far);
        assert!(delivery.send(1).await);
        assert_eq!(heard.recv().await, Some(1));
        let fault = |kind, latency_ms| Fault { kind, peers: [near].into(), others: None, latency_ms, lost_percent: 0 };
        let slow = injection.make(fault(FaultKind::Slow, 70)).unwrap();
        let begun = Instant::now();
        assert!(delivery.send(2).await);
        assert_eq!((heard.recv().await, begun.elapsed()), (Some(2), Duration::from_millis(70)));
        let cut = injection.make(fault(FaultKind::Cut, 0)).unwrap();
        injection.heal(slow);
        assert!(delivery.send(3).await);
        assert!(timeout(Duration::from_hours(1), delivery.finish()).await.is_err());
        assert!(heard.try_recv().is_err());
        injection.heal(cut);
        delivery.finish().await;
    }
}

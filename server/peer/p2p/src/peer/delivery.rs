//! Delivers messages from a link's reader to the peer actor, applying injected delays and partitions.

use grapevine_base::shutdown::Tasks;
use shared::ids::PeerId;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::fault_injection::{InjectedFaults, LinkFaults};

/// Maximum delayed messages. When the queue is full, reading stops and the sender sees backpressure.
const MAX_DELAYED: usize = 1024;

/// Forwards the messages of one link to the peer actor, in order.
#[derive(Debug)]
pub(super) struct Delivery<T> {
    to: mpsc::Sender<T>,
    me: PeerId,
    faults: InjectedFaults,
    link_faults: Option<LinkFaults>,
    delay_queue: Option<DelayQueue<T>>,
    tasks: Tasks,
}

/// Queue for delayed messages. Once it exists, all messages pass through it to preserve their order.
#[derive(Debug)]
struct DelayQueue<T> {
    /// Messages with their arrival times. `None` marks the end of the link.
    queue: mpsc::Sender<(Instant, Option<T>)>,
    task: JoinHandle<()>,
    /// Discards delayed messages when the link is dropped.
    _end: DropGuard,
}

impl<T: Send + 'static> Delivery<T> {
    pub(super) fn new(to: mpsc::Sender<T>, me: PeerId, faults: InjectedFaults, tasks: Tasks) -> Self {
        Self { to, me, faults, link_faults: None, delay_queue: None, tasks }
    }

    /// Sets the remote peer. Only links between peers are subject to injected faults.
    pub(super) fn set_remote(&mut self, neighbour: PeerId) {
        self.link_faults = self.faults.way([neighbour, self.me]);
    }

    /// Delivers or queues a message. Returns `false` if the receiver has stopped.
    pub(super) async fn send(&mut self, message: T) -> bool {
        if self.delay_queue.is_none() && self.link_faults.as_ref().is_some_and(LinkFaults::is_harmed) {
            self.delay_queue = self.link_faults.take().map(|link_faults| self.delay_queue(link_faults));
        }
        match &self.delay_queue {
            None => self.to.send(message).await.is_ok(),
            Some(delay_queue) => delay_queue.queue.send((Instant::now(), Some(message))).await.is_ok(),
        }
    }

    fn delay_queue(&self, mut link_faults: LinkFaults) -> DelayQueue<T> {
        let (queue, mut delayed) = mpsc::channel::<(Instant, Option<T>)>(MAX_DELAYED);
        let (to, cancel) = (self.to.clone(), CancellationToken::new());
        let end = cancel.clone().drop_guard();
        let task = self.tasks.spawn(async move {
            let deliver = async {
                while let Some((received_at, message)) = delayed.recv().await {
                    link_faults.pass(received_at).await;
                    if let Some(message) = message {
                        // The peer may have stopped.
                        drop(to.send(message).await);
                    }
                }
            };
            cancel.run_until_cancelled(deliver).await;
        });
        DelayQueue { queue, task, _end: end }
    }

    /// Waits until all messages are delivered and injected faults allow the close to be reported.
    pub(super) async fn finish(&mut self) {
        if let Some(link_faults) = &mut self.link_faults {
            link_faults.pass(Instant::now()).await;
        }
        if let Some(DelayQueue { queue, task, _end }) = self.delay_queue.take() {
            // The task drains the queue before exiting. The runtime has already reported any panic.
            drop(queue.send((Instant::now(), None)).await);
            drop(queue);
            drop(task.await);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use grapevine_base::events::Hub;
    use shared::wire::event::Event;
    use shared::wire::fault::{Fault, FaultKind};
    use tokio::time::timeout;

    use super::*;
    use crate::fault_injection::FaultInjection;

    #[tokio::test(start_paused = true)]
    async fn delayed_messages_and_close_stay_in_order() {
        let (hub, [near, far]) = (Hub::new(10, false), [1, 2].map(|n| PeerId([n; 32])));
        hub.emit(Event::PeerStarted { peer: near, addr: ([127, 0, 0, 1], 9001).into(), files: 0 });
        let (injection, (to, mut received)) = (FaultInjection::new(hub), mpsc::channel(10));
        let mut delivery = Delivery::new(to, near, injection.faults(), Tasks::default());
        delivery.set_remote(far);
        assert!(delivery.send(1).await);
        assert_eq!(received.recv().await, Some(1));
        let fault = |kind, latency_ms| Fault { kind, peers: [near].into(), others: None, latency_ms, lost_percent: 0 };
        let slow = injection.make(fault(FaultKind::Slow, 70)).unwrap();
        let begun = Instant::now();
        assert!(delivery.send(2).await);
        assert_eq!((received.recv().await, begun.elapsed()), (Some(2), Duration::from_millis(70)));
        let cut = injection.make(fault(FaultKind::Cut, 0)).unwrap();
        injection.heal(slow);
        assert!(delivery.send(3).await);
        assert!(timeout(Duration::from_hours(1), delivery.finish()).await.is_err());
        assert!(received.try_recv().is_err());
        injection.heal(cut);
        delivery.finish().await;
    }
}

//! The bridge's broker subscription, which reconnects automatically and yields a single stream of events.

use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

use shared::backoff::Backoff;
use shared::rng::Rng;
use tokio::time::sleep;

use crate::broker::{Broker, BrokerError, Deliveries, Delivery, RECONNECT_BACKOFF};

/// Backoff for redialling entry peers and resubmitting deferred changes.
pub(super) const BACKOFF: Backoff = Backoff { first: Duration::from_millis(100), longest: Duration::from_secs(2) };

pub(super) enum SubscriptionEvent {
    Opened,
    Delivery(Delivery),
    /// The subscription ended, invalidating its delivery tags. It reopens after a backoff.
    Lost(BrokerError),
}

type Opening<B> = Pin<Box<dyn Future<Output = Result<<B as Broker>::Deliveries, BrokerError>> + Send>>;

enum State<B: Broker> {
    Closed,
    Opening(Opening<B>),
    Open(B::Deliveries),
}

/// A broker subscription that connects when polled.
pub(super) struct Subscription<B: Broker> {
    broker: B,
    state: State<B>,
    failures: u32,
    rng: Rng,
}

impl<B: Broker> Subscription<B> {
    pub(super) fn new(broker: B, rng: Rng) -> Self {
        Self { broker, state: State::Closed, failures: 0, rng }
    }

    /// Closes the subscription, which requeues unacknowledged messages.
    pub(super) fn close(&mut self) {
        self.state = State::Closed;
    }

    pub(super) fn is_open(&self) -> bool {
        matches!(self.state, State::Open(_))
    }

    /// Waits for the next event, connecting if needed. Cancel safe.
    pub(super) async fn next(&mut self) -> SubscriptionEvent {
        loop {
            match &mut self.state {
                State::Closed => self.state = State::Opening(self.open()),
                State::Opening(opening) => match opening.await {
                    Ok(deliveries) => {
                        self.failures = 0;
                        self.state = State::Open(deliveries);
                        return SubscriptionEvent::Opened;
                    }
                    Err(error) => return self.lost(error),
                },
                State::Open(deliveries) => match deliveries.next().await {
                    Ok(delivery) => return SubscriptionEvent::Delivery(delivery),
                    Err(error) => return self.lost(error),
                },
            }
        }
    }

    /// Acknowledges a delivery. Does nothing if the subscription is closed.
    pub(super) async fn ack(&mut self, tag: u64) -> Result<(), BrokerError> {
        match &mut self.state {
            State::Open(deliveries) => deliveries.ack(tag).await,
            State::Closed | State::Opening(_) => Ok(()),
        }
    }

    /// Returns a delivery to the queue. Does nothing if the subscription is closed.
    pub(super) async fn requeue(&mut self, tag: u64) -> Result<(), BrokerError> {
        match &mut self.state {
            State::Open(deliveries) => deliveries.requeue(tag).await,
            State::Closed | State::Opening(_) => Ok(()),
        }
    }

    /// Dead-letters a delivery. Does nothing if the subscription is closed.
    pub(super) async fn reject(&mut self, tag: u64, reason: &str) -> Result<(), BrokerError> {
        match &mut self.state {
            State::Open(deliveries) => deliveries.reject(tag, reason).await,
            State::Closed | State::Opening(_) => Ok(()),
        }
    }

    /// Closes the subscription after an error. The next poll reconnects after a backoff.
    pub(super) fn lost(&mut self, error: BrokerError) -> SubscriptionEvent {
        self.failures = self.failures.saturating_add(1);
        self.state = State::Closed;
        SubscriptionEvent::Lost(error)
    }

    fn open(&mut self) -> Opening<B> {
        let broker = self.broker.clone();
        let pause = match self.failures.checked_sub(1) {
            Some(earlier) => RECONNECT_BACKOFF.delay(earlier, &mut self.rng),
            None => Duration::ZERO,
        };
        Box::pin(async move {
            sleep(pause).await;
            broker.subscribe().await
        })
    }
}

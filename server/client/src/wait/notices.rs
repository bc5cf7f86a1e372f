//! The warnings during a wait: the machines that are absent, and what holds an update up in the server.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use grapevine_base::hint::Hint;
use grapevine_control::wire::delivery::DeliveryOut;
use grapevine_control::wire::readiness::ReadyOut;
use shared::format::{counted, printable};
use shared::ids::PeerId;
use shared::wire::condition::Condition;
use shared::wire::event::PartState;
use shared::wire::fleet::RolloutState;
use shared::wire::rest::ConditionOut;
use tokio::time::Instant;
use tracing::warn;

use crate::client::Client;

const STOPPAGE_INTERVAL: Duration = Duration::from_secs(2);
/// Number of absent machines that get a line each.
const MAX_NAMED: usize = 3;

/// Warns once about each fault that keeps updates from leaving the server.
#[derive(Debug)]
pub(super) struct Stoppages {
    due: Instant,
    reported: BTreeSet<String>,
}

impl Stoppages {
    pub(super) fn new() -> Self {
        Self { due: Instant::now() + STOPPAGE_INTERVAL, reported: BTreeSet::new() }
    }

    /// Asks the server now and then, while an online machine lacks the announcement. Returns the new warnings.
    pub(super) async fn look(&mut self, client: &Client, delivery: &DeliveryOut) -> Vec<String> {
        if delivery.counts.pending == 0 || Instant::now() < self.due {
            return Vec::new();
        }

        self.due = Instant::now() + STOPPAGE_INTERVAL;
        // The wait itself deals with an unavailable server.
        let Ok(ReadyOut { broker, bridge, conditions, .. }) = client.readiness().await else { return Vec::new() };
        let outages =
            [("broker", Some(broker)), ("bridge", bridge)].into_iter().filter_map(|(part, state)| match state? {
                PartState::Down { reason } => Some((part.to_owned(), format!("the {part} is down: {reason}"))),
                _ => None,
            });
        let stops_updates = |it: &ConditionOut| {
            matches!(it.name, Condition::BrokerAlarm | Condition::QueueUnread | Condition::ChangesDeferred)
        };
        let conditions = conditions.into_iter().filter(stops_updates).map(|it| (it.name.code().to_owned(), it.detail));

        let new = outages.chain(conditions).filter(|(kind, _)| self.reported.insert(kind.clone()));
        new.map(|(_, text)| printable(&text)).collect()
    }
}

/// The absent machines that a wait has reported.
#[derive(Debug, Default)]
pub(super) struct Absentees(Mutex<BTreeSet<PeerId>>);

impl Absentees {
    /// Names each offline or legacy machine once, with the remedy.
    pub(super) fn report(&self, delivery: &DeliveryOut) {
        let mut reported = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let absent =
            delivery.machines.iter().filter(|it| matches!(it.state, RolloutState::Offline | RolloutState::Legacy));
        let new: Vec<_> = absent.filter(|machine| reported.insert(machine.id)).collect();

        let (named, others) = new.split_at(new.len().min(MAX_NAMED));
        for machine in named {
            if machine.state == RolloutState::Legacy {
                warn!("waiting for {}, which {}", printable(&machine.name), printable(&machine.detail));
                continue;
            }
            let remedy = if machine.drained {
                format!("start it, and run {}", Hint::client("machines undrain").operand(&machine.name))
            } else {
                format!(
                    "start it or, if it is gone for good, run {}",
                    Hint::client("machines forget").operand(&machine.name)
                )
            };
            warn!("waiting for {}, which is {}; {remedy} as an admin", printable(&machine.name), machine.word());
        }
        if !others.is_empty() {
            let others = counted(others.len() as u64, "more absent machine");
            warn!("waiting for {others}; see {}", Hint::client("machines"));
        }
    }
}

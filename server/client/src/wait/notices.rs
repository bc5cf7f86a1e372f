//! The warnings during a wait: the machines that are absent, and what holds an update up in the server.

use std::collections::BTreeSet;
use std::time::Duration;

use grapevine_base::hint::Hint;
use grapevine_control::wire::delivery::{DeliveryMachine, DeliveryOut};
use grapevine_control::wire::facts::HealthState;
use grapevine_control::wire::readiness::ReadyOut;
use grapevine_control::wire::wait::{Wait, Waiter};
use shared::format::{counted, printable};
use shared::ids::PeerId;
use shared::wire::condition::Condition;
use shared::wire::event::PartState;
use shared::wire::fleet::{RolloutCounts, RolloutState};
use shared::wire::rest::ConditionOut;
use tokio::time::Instant;
use tracing::warn;

use crate::client::Client;
use crate::client::routes::RolloutQuery;
use crate::progress;
use crate::report::describe_wait;
use crate::wait::Wait as Waiting;

const STOPPAGE_INTERVAL: Duration = Duration::from_secs(2);
/// Number of absent machines that get a line each.
const MAX_NAMED: usize = 3;

/// Warns once about each absent machine, each obstacle, and each fault that keeps updates from the machines.
#[derive(Debug, Clone)]
pub(crate) struct Notices {
    /// When to ask the server about its faults.
    due: Instant,
    stoppages: BTreeSet<String>,
    absentees: BTreeSet<PeerId>,
    /// Number of the absent machines when they were last looked up.
    absent: Option<u32>,
    obstacles: BTreeSet<Wait>,
}

impl Default for Notices {
    fn default() -> Self {
        let due = Instant::now() + STOPPAGE_INTERVAL;
        Self { due, stoppages: BTreeSet::new(), absentees: BTreeSet::new(), absent: None, obstacles: BTreeSet::new() }
    }
}

impl Notices {
    pub(super) fn report_obstacle(&mut self, wait: &Wait) {
        if self.obstacles.insert(wait.clone()) {
            progress::suspend(|| warn!("{}", describe_wait(wait, Waiter::Release)));
        }
    }

    /// Asks the server now and then, while an online machine lacks the announcement or the content.
    pub(super) async fn report_stoppages(&mut self, client: &Client, counts: &RolloutCounts) {
        if counts.pending + counts.fetching == 0 || Instant::now() < self.due {
            return;
        }
        self.due = Instant::now() + STOPPAGE_INTERVAL;

        // The wait itself deals with an unavailable server.
        let Ok(ReadyOut { broker, bridge, conditions, .. }) = client.once().readiness().await else { return };
        let is_unannounced = counts.pending > 0;
        let outages =
            [("broker", Some(broker)), ("bridge", bridge)].into_iter().filter_map(|(part, state)| match state? {
                PartState::Down { reason } if is_unannounced => {
                    Some((part.to_owned(), format!("the {part} is down: {reason}")))
                }
                _ => None,
            });
        let stops_updates = |it: &ConditionOut| match it.name {
            Condition::BrokerAlarm | Condition::QueueUnread | Condition::ChangesDeferred => is_unannounced,
            Condition::SourceUnreachable => counts.fetching > 0,
            _ => false,
        };
        let conditions = conditions.into_iter().filter(stops_updates).map(|it| (it.name.code().to_owned(), it.detail));

        for (_, text) in outages.chain(conditions).filter(|(kind, _)| self.stoppages.insert(kind.clone())) {
            progress::suspend(|| warn!("{}", printable(&text)));
        }
    }

    /// Looks up the machines of a version at first, and whenever `counts` has more absent ones.
    pub(crate) async fn report_absentees_of(
        &mut self,
        Waiting { client, terms }: &Waiting,
        file: &str,
        version: u64,
        counts: &RolloutCounts,
    ) {
        let absent = counts.offline + counts.legacy;
        if self.absent.replace(absent).is_some_and(|before| before >= absent) {
            return;
        }

        // The wait itself deals with an unavailable server.
        let query = RolloutQuery { version: Some(version), wait: None, accept_legacy: terms.accept_legacy };
        let Ok(delivery) = client.once().delivery(file, query).await else { return };
        if terms.quorum().needs_offline(&delivery.counts) {
            self.report_absentees(&delivery);
        }
        if delivery.machines.iter().any(is_reconnecting) {
            self.absent = None;
        } else if let Some(shortfall) = terms.shortfall(&delivery.counts) {
            warn!("{shortfall}; waiting for more to join");
        }
    }

    /// Names each offline or legacy machine with the remedy.
    pub(super) fn report_absentees(&mut self, delivery: &DeliveryOut) {
        progress::suspend(|| self.name_absentees(delivery));
    }

    fn name_absentees(&mut self, delivery: &DeliveryOut) {
        let absent =
            delivery.machines.iter().filter(|it| matches!(it.state, RolloutState::Offline | RolloutState::Legacy));
        let new: Vec<_> = absent
            .filter(|machine| !is_reconnecting(machine))
            .filter(|machine| self.absentees.insert(machine.id))
            .collect();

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

/// A server that has just started knows nothing yet about its machines, so it is too early to advise forgetting one.
fn is_reconnecting(machine: &DeliveryMachine) -> bool {
    machine.state == RolloutState::Offline && machine.facts.as_ref().is_some_and(|it| it.health == HealthState::Unknown)
}

//! The operators' orders that outlast any rollout: restarts, drains and the ties between versions.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use shared::ids::PeerId;
use shared::wire::status::NameKey;
use utoipa::ToSchema;

use crate::wire::set::Tie;
use crate::wire::turn::Hold;
use crate::wire::urgency::Urgent;
use crate::wire::wait::Wait;

/// One order as it is stored. It replaces the previous one about the same service, machine or name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StandingOrder {
    /// A service's restart counter: the time of its latest restart in Unix milliseconds, and greater than before.
    Restart(String, u64),
    /// The beginning or the end of a drain, which has the form of a hold.
    Drain(PeerId, Hold),
    /// The versions of other names that a name's latest version needs.
    Ties(NameKey, Vec<Tie>),
    /// The value of a service's restart counter that `--now` covers, and until when, in Unix milliseconds.
    UrgentRestart(String, u64, u64),
}

#[derive(Debug, Clone, Default)]
pub struct StandingOrders {
    pub restarts: BTreeMap<String, u64>,
    pub drains: BTreeMap<PeerId, Hold>,
    pub ties: BTreeMap<NameKey, Vec<Tie>>,
    pub urgent_restarts: BTreeMap<String, (u64, u64)>,
}

impl StandingOrders {
    /// Returns the restarts that `--now` still covers.
    pub fn urgent(&self, now_ms: u64) -> Vec<Urgent> {
        let current = self.urgent_restarts.iter().filter(|(_, (_, until_ms))| now_ms < *until_ms);
        current.map(|(service, (counter, _))| Urgent::Restart(service.clone(), *counter)).collect()
    }
}

/// A drain that an operator has ordered, until the machine is back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DrainOut {
    pub state: DrainState,
    /// When the drain, or its end, was ordered (RFC 3339).
    pub since: String,
    pub user: Option<String>,
    /// Why the machine gets no turn to drain.
    pub wait: Option<Wait>,
    /// Why `drain` fails, or why a service does not come back. The machine keeps trying.
    pub error: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum DrainState {
    /// A service may still have users.
    Draining,
    Drained,
    /// The drain has ended, and a service is not back yet.
    Undraining,
}

impl DrainState {
    pub fn word(self) -> &'static str {
        match self {
            Self::Draining => "draining",
            Self::Drained => "drained",
            Self::Undraining => "undraining",
        }
    }
}

impl FromIterator<StandingOrder> for StandingOrders {
    fn from_iter<I: IntoIterator<Item = StandingOrder>>(orders: I) -> Self {
        let mut all = Self::default();
        for order in orders {
            match order {
                StandingOrder::Restart(service, counter) => all.restarts.extend([(service, counter)]),
                StandingOrder::Drain(machine, drain) => all.drains.extend([(machine, drain)]),
                StandingOrder::Ties(name, ties) => all.ties.extend([(name, ties)]),
                StandingOrder::UrgentRestart(service, counter, until_ms) => {
                    all.urgent_restarts.insert(service, (counter, until_ms));
                }
            }
        }
        all
    }
}

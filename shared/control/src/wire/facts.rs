//! The three facts about a service or an artifact: its health, what it runs, and its activity. Names and errors come from
//! machines, and are untrusted.

#[cfg(test)]
mod tests;
mod text;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use shared::format::natural;
use shared::ids::PeerId;
use utoipa::ToSchema;

pub use self::text::with_message;
use crate::wire::lock::Lock;
use crate::wire::machine::RunningOut;
use crate::wire::operation::Operation;
use crate::wire::verdict::VerdictLevel;
use crate::wire::vitals::Step;
use crate::wire::wait::Wait;

/// Number of machines that a summary names for each kind of health.
const MAX_EXCEPTIONS: usize = 5;

/// A service on one machine. For an artifact in several services, the worst of them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MachineFacts {
    pub health: HealthState,
    /// One line that explains `health`.
    pub reason: Option<String>,
    /// The linked release of each name that the caller may see.
    #[schema(inline)]
    pub runs: Vec<RunningOut>,
    pub activity: ActivityOut,
    pub held: bool,
    /// Whether files of a live release have been modified.
    pub drifted: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum HealthState {
    /// A check or the reload fails.
    Unhealthy,
    /// A check is overdue, or has run into its timeout.
    NotResponding,
    Offline,
    /// The peer has shut down cleanly. The service may still run.
    Stopped,
    /// An operator has drained the machine. It may be offline too.
    Drained,
    /// The service lacks a release for its first start.
    NotStarted,
    /// A change has taken it out of use, or it has just booted.
    Starting,
    /// It has no `health`, `ready` or `unit`.
    NoCheck,
    Healthy,
    /// The machine has yet to report a result. States that a later server adds are read as this one.
    #[default]
    #[serde(other)]
    Unknown,
}

/// A machine's progress in an update, a restart or a drain.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ActivityOut {
    pub state: ActivityState,
    pub purpose: Purpose,
    /// While it updates or reverts.
    pub step: Option<Step>,
    /// Why it has failed, or why the latest check of a starting service has. The first line is the headline.
    pub error: Option<String>,
    /// How much of its `timeout` a starting service has left, once a check has failed or is overdue.
    pub seconds_left: Option<u64>,
    /// The machines for which it waits.
    pub wait: Option<Wait>,
    /// The names for which it waits.
    pub awaited: Option<String>,
}

/// Where several apply, the first counts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ActivityState {
    Reverting,
    Updating,
    Soaking,
    /// The latest version, the candidate or a restart has failed here.
    Failed,
    Waiting,
    Downloading,
    /// It has passed its soak on the candidate.
    Passed,
    /// States that a later server adds are read as this one.
    #[default]
    #[serde(other)]
    None,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[schema(as = ActivityPurpose)]
pub enum Purpose {
    Restart,
    Drain,
    /// Purposes that a later server adds are read as this one.
    #[default]
    #[serde(other)]
    Release,
}

/// A machine in the middle of a change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Changing {
    pub name: String,
    pub activity: ActivityOut,
}

/// A service or an artifact on all its machines, including the held ones.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FleetFacts {
    /// Numbers of machines. Each machine counts once.
    pub health: BTreeMap<HealthState, u32>,
    /// The first five machines of each `health` other than `healthy` and `no_check`.
    pub exceptions: Vec<Exception>,
    /// The names that the service lacks on some machine, each as `OWNER/NAME`.
    pub missing: BTreeSet<String>,
    /// Sorted by name, and then from the newest release to the oldest.
    pub runs: Vec<RunCount>,
    pub held: u32,
    pub drifted: u32,
    /// Number of machines on which the latest version has failed outside `operation`, for example after they joined.
    #[serde(default)]
    pub failed: u32,
    /// The current operation, or else the latest one.
    pub operation: Option<Operation>,
    /// Whether a machine has something to reload, and a restart can go in turns.
    pub restartable: bool,
    /// The locks on those of its artifacts that the caller may see. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub locks: Vec<Lock>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Exception {
    /// Peer ID, as 64 hexadecimal digits.
    #[schema(value_type = String)]
    pub id: PeerId,
    pub name: String,
    pub health: HealthState,
    pub reason: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RunCount {
    #[schema(inline)]
    pub release: RunningOut,
    pub machines: u32,
    /// How many of those are offline or stopped.
    #[serde(default)]
    pub absent: u32,
    /// The message with which its content was published.
    #[serde(default)]
    pub message: Option<String>,
}

impl HealthState {
    pub fn level(self) -> VerdictLevel {
        match self {
            Self::Unhealthy | Self::NotResponding => VerdictLevel::Error,
            Self::Offline | Self::Stopped | Self::Drained | Self::NotStarted => VerdictLevel::Warning,
            Self::Starting | Self::Unknown => VerdictLevel::Progress,
            Self::Healthy => VerdictLevel::Good,
            Self::NoCheck => VerdictLevel::Idle,
        }
    }

    pub fn is_exception(self) -> bool {
        !matches!(self, Self::Healthy | Self::NoCheck)
    }

    /// Returns a key that sorts the worst first.
    pub fn rank(self) -> (bool, Self) {
        (!self.is_exception(), self)
    }
}

impl ActivityOut {
    pub fn of(state: ActivityState) -> Self {
        Self { state, ..Self::default() }
    }

    pub fn is_changing(&self) -> bool {
        self.state <= ActivityState::Soaking
    }
}

impl MachineFacts {
    /// Returns a key that sorts the exceptions first.
    pub fn rank(&self) -> impl Ord + use<> {
        let has_failed = self.activity.state == ActivityState::Failed;
        (!has_failed, self.health.rank(), !self.activity.is_changing(), !(self.held || self.drifted))
    }
}

impl FleetFacts {
    /// Sums up the machines, each with its ID and name.
    pub fn of<'a>(machines: impl Iterator<Item = (PeerId, &'a str, &'a MachineFacts)>) -> Self {
        let mut sum = Self::default();
        let mut runs: BTreeMap<_, (u32, u32)> = BTreeMap::new();
        let mut exceptions = Vec::new();
        for machine @ (.., facts) in machines {
            *sum.health.entry(facts.health).or_default() += 1;
            sum.held += u32::from(facts.held);
            sum.drifted += u32::from(facts.drifted);
            for release in &facts.runs {
                let (machines, absent) = runs.entry(release).or_default();
                *machines += 1;
                *absent += u32::from(matches!(facts.health, HealthState::Offline | HealthState::Stopped));
            }
            exceptions.extend(facts.health.is_exception().then_some(machine));
        }

        exceptions.sort_by_cached_key(|(_, name, facts)| (facts.health, natural(name)));
        let kinds = exceptions.chunk_by(|one, other| one.2.health == other.2.health);
        for &(id, name, facts) in kinds.flat_map(|kind| kind.iter().take(MAX_EXCEPTIONS)) {
            sum.exceptions.push(Exception {
                id,
                name: name.to_owned(),
                health: facts.health,
                reason: facts.reason.clone(),
            });
        }

        sum.runs = runs
            .into_iter()
            .map(|(release, (machines, absent))| RunCount { release: release.clone(), machines, absent, message: None })
            .collect();
        sum.runs.sort_by_cached_key(|RunCount { release, .. }| {
            (natural(&release.name), Reverse((release.version, release.candidate)))
        });
        sum
    }

    pub fn total(&self) -> u32 {
        self.health.values().sum()
    }

    pub fn count(&self, health: HealthState) -> u32 {
        self.health.get(&health).copied().unwrap_or(0)
    }

    /// Returns whether the health of a machine needs an operator.
    pub fn has_trouble(&self) -> bool {
        self.health_level() <= VerdictLevel::Warning
    }

    /// Returns whether the service works on some machine, and fails its checks on none.
    pub fn is_serving(&self) -> bool {
        self.health_level() != VerdictLevel::Error && self.health.keys().any(|health| !health.is_exception())
    }

    /// It is good only if every machine is healthy.
    pub fn health_level(&self) -> VerdictLevel {
        self.health.keys().min_by_key(|health| health.rank()).map_or(VerdictLevel::Idle, |worst| worst.level())
    }

    pub fn runs_level(&self) -> VerdictLevel {
        let is_frozen = self.held > 0 && self.held == self.total();
        if self.failed > 0 {
            VerdictLevel::Error
        } else if self.drifted > 0 || is_frozen {
            VerdictLevel::Warning
        } else {
            VerdictLevel::Idle
        }
    }

    /// Returns the worst of the three levels.
    pub fn level(&self) -> VerdictLevel {
        let operation = self.operation.as_ref().map_or(VerdictLevel::Idle, Operation::level);
        self.health_level().min(self.runs_level()).min(operation)
    }

    pub fn needs_attention(&self) -> bool {
        self.level() <= VerdictLevel::Warning
    }
}

//! Configuration, thread events and results of the concurrency lab.

use std::fmt;
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Parameters of a concurrency lab run. Omitted fields use their defaults.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct LabConfig {
    /// Producer threads, 1 to 8.
    pub producers: u32,
    /// Consumer threads, 1 to 8.
    pub consumers: u32,
    /// Packets per producer, 1 to 100.
    pub packets: u32,
    /// Maximum number of producers active at once, 1 to 8.
    pub permits: u32,
    /// Queue capacity in packets, 1 to 100.
    pub queue_capacity: u32,
    /// Maximum time to produce or consume one packet, in milliseconds, 0 to 1,000.
    pub work_ms: u32,
    /// Threads in the race condition experiment, 1 to 8.
    pub race_threads: u32,
    /// Duration of each variant of the race condition experiment, in milliseconds, 1 to 2,000.
    pub race_ms: u32,
    /// Seed for the random work times. If omitted, the server picks one and reports it with the run.
    pub seed: Option<u32>,
}

impl LabConfig {
    /// Allowed range for thread and permit counts.
    pub const THREADS: RangeInclusive<u32> = 1..=8;
    /// Allowed range for `packets` and `queue_capacity`.
    pub const PACKETS: RangeInclusive<u32> = 1..=100;
    pub const WORK_MS: RangeInclusive<u32> = 0..=1_000;
    pub const RACE_MS: RangeInclusive<u32> = 1..=2_000;
}

impl Default for LabConfig {
    fn default() -> Self {
        Self {
            producers: 3,
            consumers: 2,
            packets: 5,
            permits: 2,
            queue_capacity: 4,
            work_ms: 200,
            race_threads: 4,
            race_ms: 250,
            seed: None,
        }
    }
}

/// The status of a lab run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum LabState {
    /// The run is in progress.
    Running,
    /// The run has finished.
    Finished,
}

/// The result of one variant of the race condition experiment, in which threads increment a shared counter.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RaceOut {
    /// The increment method: `load+store`, `mutex`, `fetch_add`, `compare_exchange` or `channel`.
    pub method: String,
    /// Number of threads.
    pub threads: u32,
    /// Total number of increments performed.
    pub expected: u64,
    /// Final value of the counter.
    pub actual: u64,
    /// Increments lost to races: `expected - actual`.
    pub lost: u64,
    /// Run time in microseconds.
    pub elapsed_us: u64,
    /// Successful increments per second. All variants run for the same duration.
    pub per_second: u64,
    /// Average parallelism: the threads' total CPU time as a percentage of `elapsed_us`.
    pub at_once_percent: u64,
}

impl RaceOut {
    /// Formats the average parallelism with one decimal place, such as `1.9`.
    pub fn at_once(&self) -> String {
        format!("{}.{}", self.at_once_percent / 100, self.at_once_percent % 100 / 10)
    }
}

/// The result of the fairness experiment, in which threads contend for a single permit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TurnsOut {
    /// The scheduling policy: `whoever is there` (barging) or `who asked first` (FIFO).
    pub served: String,
    /// Number of times each thread acquired the permit.
    pub turns: Vec<u64>,
    /// Longest wait for the permit, in microseconds.
    pub longest_wait_us: u64,
}

/// The result of the deadlock experiment, in which two threads acquire the same two locks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DeadlockOut {
    /// The lock acquisition order: `opposite orders` or `the same order`.
    pub order: String,
    /// The threads' actions, in chronological order.
    pub steps: Vec<String>,
    /// The wait-for cycle, if the threads deadlocked.
    pub cycle: Option<String>,
}

/// Response to `POST /lab/runs` and `GET /lab/runs/{id}`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LabRunOut {
    /// Run ID.
    pub id: String,
    /// The run's status.
    pub state: LabState,
    /// Whether a request or an error has ended the run early. Its log says which.
    #[serde(default)]
    pub stopped: bool,
    /// The run's parameters.
    pub config: LabConfig,
    /// The threads' output, in chronological order.
    pub log: Vec<String>,
    /// The shared log that the consumers wrote under the lock.
    pub shared_log: Vec<String>,
    /// Peak number of producers holding a permit at once.
    pub max_active_producers: u32,
    /// Results of the race condition variants completed so far.
    pub race: Vec<RaceOut>,
    /// Fairness results, one per scheduling policy.
    pub turns: Vec<TurnsOut>,
    /// Deadlock results, one per lock order.
    pub deadlocks: Vec<DeadlockOut>,
}

/// Identifies a thread in the producer-consumer experiment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(tag = "role", content = "number", rename_all = "snake_case")]
pub enum LabThread {
    /// Generates packets while holding a semaphore permit.
    Producer(u32),
    /// Dequeues packets and appends them to the shared log under a lock.
    Consumer(u32),
}

/// The current activity of a producer or consumer thread.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "step", rename_all = "snake_case")]
pub enum LabStep {
    /// A producer is waiting for a semaphore permit.
    WaitsForPermit,
    /// A producer holds a permit and is generating a packet.
    Works,
    /// A producer generated a packet.
    Generated {
        packet: u32,
    },
    /// A producer enqueued its packet, possibly after blocking on a full queue.
    Queued {
        /// Queue length after the packet was added.
        depth: u32,
    },
    ReleasedPermit,
    WaitsForPacket,
    /// A consumer took a packet from the queue.
    Took {
        /// Queue length after the packet was removed.
        depth: u32,
    },
    /// A consumer is waiting to lock the shared log.
    WaitsForLock,
    /// A consumer holds the lock and is writing to the shared log.
    Writes,
    /// A consumer appended a line to the shared log and is releasing the lock.
    Logged {
        entry: String,
    },
    Finished,
}

impl fmt::Display for LabThread {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Producer(number) => write!(f, "[Producer {number}]"),
            Self::Consumer(number) => write!(f, "[Consumer {number}]"),
        }
    }
}

impl fmt::Display for LabStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::WaitsForPermit => f.write_str("is waiting for a permit"),
            Self::Works => f.write_str("acquired a permit"),
            Self::Generated { packet } => write!(f, "generated data packet {packet}"),
            Self::Queued { depth } => write!(f, "queued its packet; {depth} in the queue"),
            Self::ReleasedPermit => f.write_str("released its permit"),
            Self::WaitsForPacket => f.write_str("is waiting for a packet"),
            Self::Took { depth } => write!(f, "took a packet; {depth} in the queue"),
            Self::WaitsForLock => f.write_str("is waiting for the lock"),
            Self::Writes => f.write_str("acquired the lock"),
            Self::Logged { entry } => write!(f, "logged message → {entry}"),
            Self::Finished => f.write_str("finished"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a sample of the next step kind, or `None` after the last. The exhaustive match ensures that new kinds
    /// are covered.
    fn after(step: &LabStep) -> Option<LabStep> {
        Some(match step {
            LabStep::WaitsForPermit => LabStep::Works,
            LabStep::Works => LabStep::Generated { packet: 1 },
            LabStep::Generated { .. } => LabStep::Queued { depth: 2 },
            LabStep::Queued { .. } => LabStep::ReleasedPermit,
            LabStep::ReleasedPermit => LabStep::WaitsForPacket,
            LabStep::WaitsForPacket => LabStep::Took { depth: 3 },
            LabStep::Took { .. } => LabStep::WaitsForLock,
            LabStep::WaitsForLock => LabStep::Writes,
            LabStep::Writes => LabStep::Logged { entry: "a line".to_owned() },
            LabStep::Logged { .. } => LabStep::Finished,
            LabStep::Finished => return None,
        })
    }

    #[test]
    fn steps_and_threads_round_trip() {
        for step in std::iter::successors(Some(LabStep::WaitsForPermit), after) {
            let text = serde_json::to_string(&step).unwrap();
            assert_eq!(serde_json::from_str::<LabStep>(&text).unwrap(), step, "{text}");
        }
        for thread in [LabThread::Producer(1), LabThread::Consumer(2)] {
            let text = serde_json::to_string(&thread).unwrap();
            assert_eq!(serde_json::from_str::<LabThread>(&text).unwrap(), thread, "{text}");
        }
    }

    #[test]
    fn config_defaults_missing_fields_and_rejects_unknown_ones() {
        let parse = serde_json::from_str::<LabConfig>;
        assert_eq!(parse(r#"{"packets":9}"#).unwrap(), LabConfig { packets: 9, ..LabConfig::default() });
        assert!(parse(r#"{"packet":9}"#).is_err());
        assert!(parse(r#"{"packets":null}"#).is_err());
    }
}

//! How the lab's numbers are read, and its threads and their steps: by what `role` and `step` say.

use serde::{Deserialize, Deserializer};
use serde_json::Error;

use crate::wire::lab::{LabConfig, LabStep, LabThread};
use crate::wire::members::{Members, unknown};

impl<'de> Deserialize<'de> for LabConfig {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Members::read(deserializer, config)
    }
}

fn config(members: &mut Members) -> Result<LabConfig, Error> {
    members.only(&[
        "producers",
        "consumers",
        "packets",
        "permits",
        "queue_capacity",
        "work_ms",
        "race_threads",
        "race_ms",
        "seed",
    ])?;
    let usual = LabConfig::default();
    Ok(LabConfig {
        producers: members.take_or("producers", usual.producers)?,
        consumers: members.take_or("consumers", usual.consumers)?,
        packets: members.take_or("packets", usual.packets)?,
        permits: members.take_or("permits", usual.permits)?,
        queue_capacity: members.take_or("queue_capacity", usual.queue_capacity)?,
        work_ms: members.take_or("work_ms", usual.work_ms)?,
        race_threads: members.take_or("race_threads", usual.race_threads)?,
        race_ms: members.take_or("race_ms", usual.race_ms)?,
        seed: members.take_or("seed", usual.seed)?,
    })
}

impl<'de> Deserialize<'de> for LabThread {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Members::read(deserializer, thread)
    }
}

fn thread(members: &mut Members) -> Result<LabThread, Error> {
    Ok(match members.tag("role")?.as_str() {
        "producer" => LabThread::Producer(members.take("number")?),
        "consumer" => LabThread::Consumer(members.take("number")?),
        other => return unknown(other),
    })
}

impl<'de> Deserialize<'de> for LabStep {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Members::read(deserializer, step)
    }
}

/// Returns the step among `members`, which may be those of an event.
///
/// # Errors
/// When there is none.
pub(in crate::wire) fn step(members: &mut Members) -> Result<LabStep, Error> {
    Ok(match members.tag("step")?.as_str() {
        "waits_for_permit" => LabStep::WaitsForPermit,
        "works" => LabStep::Works,
        "generated" => LabStep::Generated { packet: members.take("packet")? },
        "queued" => LabStep::Queued { depth: members.take("depth")? },
        "released_permit" => LabStep::ReleasedPermit,
        "waits_for_packet" => LabStep::WaitsForPacket,
        "took" => LabStep::Took { depth: members.take("depth")? },
        "waits_for_lock" => LabStep::WaitsForLock,
        "writes" => LabStep::Writes,
        "logged" => LabStep::Logged { entry: members.take("entry")? },
        "finished" => LabStep::Finished,
        other => return unknown(other),
    })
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
}

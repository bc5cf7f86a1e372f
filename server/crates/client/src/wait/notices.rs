//! The messages printed during a wait: a rollout's progress, and the machines that are absent.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use grapevine_base::hint::Hint;
use grapevine_control::wire::delivery::DeliveryOut;
use grapevine_control::wire::rollout::{StagesOut, StagesState};
use shared::format::{counted, printable};
use shared::ids::PeerId;
use shared::wire::fleet::RolloutState;
use tokio::time::Instant;
use tracing::warn;

/// How long a rollout must run without a trial before that is shown. It does so briefly before every stage.
const LULL: Duration = Duration::from_secs(2);
/// Number of absent machines that get a line each.
const MAX_NAMED: usize = 3;

/// Selects the lines of a rollout's progress that are news.
#[derive(Debug, Default)]
pub(super) struct StageLines {
    shown: String,
    due: Option<Instant>,
}

impl StageLines {
    /// Shows `line`, which describes `stages`, or returns the time after which to offer it again.
    pub(super) fn offer(&mut self, line: String, stages: &StagesOut, show: impl Fn(&str)) -> Option<Duration> {
        let due = self.due.take();
        if line == self.shown {
            return None;
        }

        let now = Instant::now();
        let due = due.unwrap_or(now + LULL);
        if stages.state == StagesState::Running && stages.trying.is_empty() && now < due {
            self.due = Some(due);
            return Some(due - now);
        }

        show(&line);
        self.shown = line;
        None
    }
}

/// The absent machines that a wait has reported.
#[derive(Debug, Default)]
pub(super) struct Absentees(Mutex<BTreeSet<PeerId>>);

impl Absentees {
    /// Names each offline machine once, with the remedy.
    pub(super) fn report(&self, delivery: &DeliveryOut) {
        let mut reported = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let offline = delivery.machines.iter().filter(|machine| machine.state == RolloutState::Offline);
        let new: Vec<_> = offline.filter(|machine| reported.insert(machine.id)).collect();

        let (named, others) = new.split_at(new.len().min(MAX_NAMED));
        for machine in named {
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

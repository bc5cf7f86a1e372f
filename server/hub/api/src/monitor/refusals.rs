//! The conditions that a server raises when it refuses what would be unsafe.

use std::collections::BTreeMap;
use std::time::Duration;

use grapevine_base::clock;
use grapevine_control::wire::condition_code::ConditionCode;
use parking_lot::Mutex;
use shared::wire::condition::ActiveCondition;
use tokio::time::Instant;
use tracing::warn;

/// How long a condition outlasts the latest refusal.
const ACTIVE_FOR: Duration = Duration::from_hours(1);

#[derive(Debug, Default)]
pub(super) struct Refusals(Mutex<BTreeMap<ConditionCode, (ActiveCondition, Instant)>>);

impl Refusals {
    /// Logs only the refusal that raises the condition.
    pub(super) fn note(&self, condition: ConditionCode, detail: String) {
        let mut refusals = self.0.lock();
        match refusals.get_mut(&condition) {
            Some((_, latest)) if latest.elapsed() < ACTIVE_FOR => *latest = Instant::now(),
            _ => {
                warn!("[Access] {detail}");
                refusals.insert(condition, (ActiveCondition { since_ms: clock::now_ms(), detail }, Instant::now()));
            }
        }
    }

    pub(super) fn clear(&self, condition: ConditionCode) {
        self.0.lock().remove(&condition);
    }

    pub(super) fn active(&self) -> Vec<(ConditionCode, ActiveCondition)> {
        let mut refusals = self.0.lock();
        refusals.retain(|_, (_, latest)| latest.elapsed() < ACTIVE_FOR);
        refusals.iter().map(|(condition, (active, _))| (*condition, active.clone())).collect()
    }
}

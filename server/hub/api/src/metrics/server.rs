//! Metrics of a server's pipeline and fleet.

use std::time::Duration;

use grapevine_base::clock;
use grapevine_base::events::Hub;
use grapevine_control::wire::readiness::ReadyOut;
use grapevine_fleet::{Fleet, FleetSummary};
use grapevine_storage::store::Store;
use grapevine_storage::store::rollouts::RolloutSummary;
use shared::wire::event::PartState;

use crate::metrics::{Snapshot, Value, families};

pub(crate) async fn collect_pipeline(report: &ReadyOut, store: &Store, out: &mut Snapshot) {
    out.add(&families::COMPONENT_UP, &["store"], report.store == PartState::Up);
    out.add(&families::COMPONENT_UP, &["broker"], report.broker == PartState::Up);
    out.add_known(&families::OUTBOX, &[], report.outbox);
    out.add_known(&families::OUTBOX_AGE, &[], store.oldest_pending_ms().await.ok().map(age));
    out.add_known(&families::QUEUE, &[], report.queue);
    out.add_known(&families::DEAD_LETTERS, &[], report.dead_letters);
    if let Ok(RolloutSummary { running, paused, aborted, stalled_ms }) = store.rollout_summary().await {
        for (state, count) in [("running", running), ("paused", paused), ("aborted", aborted)] {
            out.add(&families::STAGED_ROLLOUTS, &[state], count);
        }
        out.add(&families::STAGED_STALL, &[], Value::Seconds(Duration::from_millis(stalled_ms).as_secs_f64()));
    }
}

/// Adds nothing unless a bridge runs in this process.
pub(crate) fn collect_bridge(hub: &Hub, out: &mut Snapshot) {
    if let Some(is_up) = hub.read(|overview| overview.bridge.as_ref().map(|state| *state == PartState::Up)) {
        out.add(&families::COMPONENT_UP, &["bridge"], is_up);
        out.add(&families::BRIDGE_FORWARDED, &[], hub.forwarded());
    }
}

pub(crate) fn collect_fleet(fleet: &Fleet, out: &mut Snapshot) {
    let FleetSummary { machines, files, incomplete, failed, oldest_incomplete_ms, done_seconds } = fleet.summary();
    for (state, count) in [("online", machines.online), ("offline", machines.offline), ("stopped", machines.stopped)] {
        out.add(&families::MACHINES, &[state], count);
    }
    out.add(&families::FILES, &[], files);
    out.add(&families::ROLLOUTS_INCOMPLETE, &[], incomplete);
    out.add(&families::ROLLOUTS_FAILED, &[], failed);
    out.add(&families::ROLLOUT_AGE, &[], age(oldest_incomplete_ms));
    out.add(&families::ROLLOUT_DONE, &[], Value::Histogram(done_seconds));
    out.add(&families::REPORTS_REFUSED, &[], fleet.refused_reports());
}

fn age(since_ms: Option<u64>) -> Value {
    let ms = since_ms.map_or(0, |since_ms| clock::now_ms().saturating_sub(since_ms));
    Value::Seconds(Duration::from_millis(ms).as_secs_f64())
}

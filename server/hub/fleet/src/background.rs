//! The roster's background tasks: publishing, expiry, following the member registry, and saving.

use std::io;
use std::time::{Duration, SystemTime};

use grapevine_base::blocking::spawn_blocking;
use grapevine_base::error_chain::explain;
use shared::ids::PeerId;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tracing::{info, warn};

use crate::Fleet;

/// Minimum pause between publications, which batches the reports of many machines. The last report of a delivery ends it.
const PUBLISH_PAUSE: Duration = Duration::from_millis(20);
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum pause between database writes.
const SAVE_PAUSE: Duration = Duration::from_millis(500);
/// A task pauses for at least this multiple of the time it worked, which bounds its load in a large fleet.
const IDLE_FACTOR: u32 = 4;

pub(crate) async fn publish(fleet: Fleet) {
    loop {
        let started = Instant::now();
        fleet.0.roster.lock().publish();
        fleet.0.changes.send_replace(());
        let due = Instant::now() + PUBLISH_PAUSE.max(started.elapsed() * IDLE_FACTOR);
        let mut check_at = Instant::now() + started.elapsed() * IDLE_FACTOR;
        fleet.0.changed.notified().await;
        while Instant::now() < due {
            sleep_until(check_at.min(due)).await;
            let checked = Instant::now();
            if fleet.0.roster.lock().has_completed_delivery() {
                break;
            }
            check_at = Instant::now() + checked.elapsed() * IDLE_FACTOR;
            drop(timeout_at(due, fleet.0.changed.notified()).await);
        }
    }
}

pub(crate) async fn maintain(fleet: Fleet) {
    let (config, mut registry_read, mut pause) = (&fleet.0.config, None, MAINTENANCE_INTERVAL);
    let is_revoked = |machine: &PeerId| config.cluster.is_revoked(machine);
    loop {
        sleep(pause).await;
        read_registry(&fleet, &mut registry_read).await;
        let mut roster = fleet.0.roster.lock();
        let started = Instant::now();
        roster.refresh_links();
        if roster.expire(config.expiry, is_revoked) {
            fleet.0.changed.notify_one();
        }
        roster.publish_file_counts();
        roster.publish_conditions();
        roster.publish_origin_rejections(started);
        pause = MAINTENANCE_INTERVAL.max(started.elapsed() * IDLE_FACTOR);
    }
}

/// Adds the CA's members to the roster if the registry's modification time differs from `last_read`.
pub(crate) async fn read_registry(fleet: &Fleet, last_read: &mut Option<SystemTime>) {
    let cluster = fleet.0.config.cluster.clone();
    let modified = cluster.registry_modified();
    if modified == *last_read {
        return;
    }
    // Timestamps are coarse, so a registry that has just changed is read once more.
    *last_read = modified.filter(|at| !at.elapsed().is_ok_and(|age| age < MAINTENANCE_INTERVAL));
    match spawn_blocking(move || cluster.enrolled_peers()).await.map_err(io::Error::other).flatten() {
        Ok(members) => fleet.update(|roster| roster.set_enrolled(members.unwrap_or_default())),
        Err(error) => warn!("[Fleet] failed to read the member registry: {error}"),
    }
}

/// Saves changes periodically, and once more at shutdown.
pub(crate) async fn save(fleet: Fleet) {
    let (token, mut pause, mut is_failing) = (fleet.0.tasks.token(), SAVE_PAUSE, false);
    loop {
        let is_last = token.run_until_cancelled(sleep(pause)).await.is_none();
        if is_last {
            fleet.0.roster.lock().mark_online_unsaved();
        }
        let started = Instant::now();
        let saved = fleet.save().await;
        match &saved {
            Err(error) if !is_failing => warn!("[Fleet] failed to save the roster; retrying: {}", explain(error)),
            Ok(()) if is_failing => info!("[Fleet] saved the roster"),
            Ok(()) | Err(_) => {}
        }
        if is_last {
            return;
        }
        (pause, is_failing) = (SAVE_PAUSE.max(started.elapsed() * IDLE_FACTOR), saved.is_err());
    }
}

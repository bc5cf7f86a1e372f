//! Fetches what the event stream leaves out: file names and failed rollouts.

use dashboard::route;
use gloo_timers::future::TimeoutFuture;
use leptos::prelude::*;
use shared::ids::FileId;
use shared::wire::fleet::RolloutOut;

use crate::components::reactive::effect;
use crate::refetch::refetch_on_fleet_change;
use crate::rest;
use crate::session::Session;

/// Number of pages of 500 files, newest first, in which names are looked for.
const MAX_NAME_PAGES: usize = 4;
/// Pause after a lookup, so that a burst of uploads causes few requests.
const NAME_PAUSE_MS: u32 = 1000;
/// Number of failed rollouts that the header names. The Machines view lists all.
const MAX_ALARMS: usize = 3;

/// Looks up the names that [`Session::called`] lacks. Admins and viewers get those of every owner.
pub(crate) fn track_names(session: Session) {
    refetch_on_fleet_change(
        session,
        move || session.unnamed.with_value(|files| !files.is_empty()).then_some(()),
        move |()| async move {
            let mut wanted = session.unnamed.get_value();
            let mut found = Vec::new();
            let mut query = "limit=500".to_owned();
            for _ in 0..MAX_NAME_PAGES {
                let Ok(page) = rest::fleet::rollouts(&query).await else { return };
                for RolloutOut { id, filename, .. } in page.items {
                    let file = id.parse::<FileId>().ok().filter(|file| wanted.remove(file));
                    found.extend(file.map(|file| (file, Some(filename))));
                }
                let Some(next) = page.next.filter(|_| !wanted.is_empty()) else { break };
                query = next;
            }
            found.extend(wanted.into_iter().map(|file| (file, None)));
            session.learn_looked_up(found);
            TimeoutFuture::new(NAME_PAUSE_MS).await;
        },
    );
}

/// Returns the newest failed rollouts, each with the address of its page. Reactive.
pub(crate) fn track_failed_rollouts(session: Session) -> impl Fn() -> Vec<(RolloutOut, String)> + Copy + Send {
    let failed = RwSignal::new(Vec::new());
    let has_failures = move || {
        session.model.with(|model| {
            model.overview().is_some_and(|overview| overview.machines().any(|(_, machine)| machine.files_failed > 0))
        })
    };
    refetch_on_fleet_change(
        session,
        move || has_failures().then_some(()),
        move |()| async move {
            let Ok(page) = rest::fleet::rollouts("limit=100&complete=false").await else { return };
            let mut linked = Vec::new();
            for rollout in page.items.into_iter().filter(|rollout| rollout.counts.failed > 0).take(MAX_ALARMS) {
                let Ok(file) = rollout.id.parse::<FileId>() else { continue };
                let is_deployed = rest::releases::get(&rollout.id).await.is_ok_and(|release| release.is_deployed());
                let href = if is_deployed { route::release(&file) } else { route::rollout(&file) };
                linked.push((rollout, href));
            }
            failed.set(linked);
        },
    );
    effect(move || {
        if !has_failures() && failed.with_untracked(|failed| !failed.is_empty()) {
            failed.set(Vec::new());
        }
    });
    move || if has_failures() { failed.get() } else { Vec::new() }
}

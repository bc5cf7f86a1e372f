//! Fetches the file names that the event stream leaves out.

use gloo_timers::future::TimeoutFuture;
use grapevine_control::wire::delivery::DeliveryOut;
use leptos::prelude::*;
use shared::ids::FileId;

use crate::refetch::refetch_on_fleet_change;
use crate::rest;
use crate::session::Session;

/// Number of pages of 500 files, newest first, in which names are looked for.
const MAX_NAME_PAGES: usize = 4;
/// Pause after a lookup, so that a burst of uploads causes few requests.
const NAME_PAUSE_MS: u32 = 1000;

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
                let Ok(page) = rest::fleet::deliveries(&query).await else { return };
                for DeliveryOut { id, filename, .. } in page.items {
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

//! The live rollout table of a file.

use dashboard::fleet::matching_delivery_rows;
use dashboard::views;
use grapevine_control::wire::delivery::DeliveryOut;
use leptos::prelude::*;
use shared::ids::FileId;

use crate::components::list_controls::{PAGE_ROWS, search_field, show_more};
use crate::components::reactive::{keyed, memo, part};
use crate::components::shell_commands::curl_for;
use crate::refetch::{Fetched, refetch_on_fleet_change};
use crate::rest;
use crate::session::Session;

/// Shows each machine's progress with the latest version of `file`, failures first. Sends requests while mounted.
#[component]
pub fn RolloutTable(
    session: Session,
    file: FileId,
    /// Whether to show the file's name, version and owner.
    #[prop(optional)]
    has_heading: bool,
) -> impl IntoView {
    let curl = curl_for("Show the delivery", rest::fleet::rollout_path(&file));
    let rollout = Fetched::<DeliveryOut>::new();
    let release = RwSignal::new(None);
    refetch_on_fleet_change(
        session,
        move || Some(file.clone()),
        move |file| async move {
            rollout.set(rest::fleet::delivery(&file).await);
            release.set(rest::releases::get(file.as_str()).await.ok());
        },
    );
    let (search, limit) = (RwSignal::new(String::new()), RwSignal::new(PAGE_ROWS));
    let total = memo(move || rollout.map(|rollout| matching_delivery_rows(rollout, &search.get()).len()).unwrap_or(0));
    let has_machines = memo(move || rollout.map(|rollout| !rollout.machines.is_empty()));
    let has_rows = memo(move || total.get() > 0);
    let entries = move |rollout: &DeliveryOut| {
        let rows = matching_delivery_rows(rollout, &search.get()).into_iter().take(limit.get());
        rows.map(|machine| (machine.id.to_string(), (machine.clone(), rollout.size_bytes))).collect()
    };
    let rows =
        move || keyed(move || rollout.map(entries).unwrap_or_default(), |(it, size)| views::delivery::row(it, *size));
    view! {
        <div class="rollout-panel" data-testid="rollout">
            {part(move || rollout.map(views::delivery::heading).filter(|_| has_heading))}
            <div class="title">
                {part(move || rollout.map(|rollout| views::delivery::summary(&rollout.counts)))}
                {search_field("Filter by name or state", search)}
                {curl}
            </div>
            {part(move || release.with(|release| views::releases::remark(release.as_ref()?)))}
            {part(move || rollout.status("the delivery"))}
            {part(move || Some(views::delivery::table(has_rows.get().then(rows), has_machines.get()?)))}
            {show_more(limit, total)}
        </div>
    }
    .into_any()
}

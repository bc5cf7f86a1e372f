//! The list of deliveries. For admins and viewers it covers every owner's files.

use dashboard::views;
use grapevine_control::wire::delivery::DeliveryOut;
use leptos::prelude::*;
use shared::wire::overview::Overview;

use crate::components::reactive::{click, flag, keyed, memo, part, text};
use crate::components::shell_commands::{Command, Curl};
use crate::refetch::{Fetched, refetch_on_fleet_change};
use crate::rest;
use crate::rest::fleet::Page;
use crate::session::Session;

const INCOMPLETE: &str = "limit=20&complete=false&expected=true";
const ALL: &str = "limit=20";

pub(super) fn panel(session: Session, is_shown: Memo<bool>) -> AnyView {
    // `later_pages` has the query of each page visited after the first.
    let (filter, later_pages) = (RwSignal::new(INCOMPLETE), RwSignal::new(Vec::<String>::new()));
    let query = memo(move || later_pages.get().pop().unwrap_or_else(|| filter.get().to_owned()));
    let page = Fetched::<Page<DeliveryOut>>::new();
    refetch_on_fleet_change(
        session,
        move || is_shown.get().then(|| query.get()),
        move |query| async move { page.set(rest::fleet::deliveries(&query).await) },
    );
    let choice = move |label: &'static str, wanted: &'static str| {
        let choose = click(move |_| {
            filter.set(wanted);
            later_pages.set(Vec::new());
        });
        let pressed = text(move || (filter.get() == wanted).to_string());
        view! { <button type="button" aria-pressed=pressed on:click=choose>{label}</button> }
    };
    let next = memo(move || page.map(|page| page.next.clone()).flatten());
    let newer = click(move |_| later_pages.update(|pages| drop(pages.pop())));
    let older = click(move |_| {
        let next = next.get_untracked().filter(|next| *next != query.get_untracked());
        later_pages.update(|pages| pages.extend(next));
    });
    let empty = move || match query.get_untracked().as_str() {
        INCOMPLETE => "No incomplete deliveries among the files you can see.",
        ALL => "No files yet.",
        _ => "No older deliveries.",
    };
    let entries = |page: &Page<DeliveryOut>| page.items.iter().map(|it| (it.id.clone(), it.clone())).collect();
    let roster = memo(move || session.model.with(|model| model.overview().map(Overview::machine_counts)));
    let item = move |delivery: &DeliveryOut| views::delivery::item(delivery, &roster.get().unwrap_or_default());
    let command =
        Signal::derive(move || vec![Command::curl("List the deliveries", "", &format!("/rollouts?{}", query.get()))]);
    view! {
        <section aria-labelledby="rollouts-title" data-testid="rollouts">
            <div class="title"><h2 id="rollouts-title">"Deliveries"</h2><Curl commands=command /></div>
            <div class="deeds">
                <div class="segments">{choice("Incomplete", INCOMPLETE)}{choice("All files", ALL)}</div>
            </div>
            {part(move || page.status("the deliveries"))}
            {part(move || page.map(|page| page.items.is_empty())?.then(|| view! { <p class="muted">{empty()}</p> }))}
            <ul class="rollouts">{keyed(move || page.map(entries).unwrap_or_default(), item)}</ul>
            <div class="deeds">
                <button type="button" hidden=flag(move || later_pages.with(Vec::is_empty)) on:click=newer>"Newer"</button>
                <button type="button" hidden=flag(move || next.with(Option::is_none)) on:click=older>"Older"</button>
            </div>
        </section>
    }
    .into_any()
}

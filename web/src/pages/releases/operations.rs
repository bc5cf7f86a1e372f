//! The newest operations on an artifact or a service, each with its user and outcome.

use dashboard::views;
use grapevine_control::wire::operation::Operation;
use leptos::prelude::*;

use crate::components::reactive::{flag, keyed, part};
use crate::recent_frames::age_s;
use crate::refetch::{Fetched, refetch_on_events};
use crate::rest;
use crate::rest::fleet::Page;
use crate::rest::releases::Topic;
use crate::session::Session;

const MAX_ROWS: usize = 20;

/// The section is hidden while `topic` is `None`.
pub(super) fn section(session: Session, topic: Memo<Option<Topic>>) -> AnyView {
    let fetched = Fetched::<Page<Operation>>::new();
    let input = move || topic.get().filter(|_| !document().hidden());
    refetch_on_events(session, input, fetched, move |topic| async move {
        fetched.set(rest::releases::operations(&topic, MAX_ROWS).await);
    });

    let entries = move |page: &Page<Operation>| page.items.iter().map(|it| (key(it), it.clone())).collect();
    let row = move |operation: &Operation| {
        // Heartbeats keep the age current.
        session.model.track();
        match topic.get() {
            Some(Topic::Artifact { id, .. }) => views::operations::row(&operation.clone().about(&id), false, age_s),
            Some(Topic::Service(_)) | None => views::operations::row(operation, true, age_s),
        }
    };
    let remark = move |page: &Page<Operation>| match (page.items.is_empty(), &page.next) {
        (true, _) => Some(view! { <p class="muted">"None yet"</p> }.into_any()),
        (false, Some(_)) => {
            let (Topic::Artifact { name, .. } | Topic::Service(name)) = topic.get()?;
            Some(views::releases::older_hint(&name, "operations"))
        }
        (false, None) => None,
    };

    view! {
        <section aria-labelledby="operations-title" hidden=flag(move || topic.read().is_none())>
            <h3 id="operations-title">"Operations"</h3>
            {part(move || fetched.status("the operations"))}
            <table class="stacked operations" data-testid="operations">
                <thead><tr>{views::table::headers(&views::operations::COLUMNS)}</tr></thead>
                <tbody>{keyed(move || fetched.map(entries).unwrap_or_default(), row)}</tbody>
            </table>
            {part(move || fetched.map(remark)?)}
        </section>
    }
    .into_any()
}

fn key(operation: &Operation) -> String {
    operation.id.map(String::from).unwrap_or_default()
}

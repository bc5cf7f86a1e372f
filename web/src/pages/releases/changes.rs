//! The differences between two versions of a name, and the confirmation of a rollback.

use dashboard::api::RestError;
use dashboard::views;
use grapevine_control::wire::releases::DiffOut;
use leptos::prelude::*;

use super::state::{Comparison, NamePage};
use crate::components::focus;
use crate::components::reactive::{dynamic, effect, memo, rows, text};
use crate::pages::requests::RequestScope;
use crate::pages::rollback;
use crate::rest;

const TITLE_ID: &str = "changes-title";
const NOT_FOUND: u16 = 404;

pub(super) fn show(page: NamePage, comparison: Comparison) {
    page.comparison.set(comparison);
    focus::by_id(TITLE_ID).iter().for_each(focus::focus);
}

pub(super) fn ask_rollback(page: NamePage, to: u64) {
    if let Some(from) = untrack(|| page.release.map(|release| release.version)) {
        show(page, Comparison::Rollback { from, to });
    }
}

pub(super) fn section(page: NamePage) -> AnyView {
    // The query, and for the newest change its time, so that a new one is fetched.
    let wanted = memo(move || {
        let changed_at = page.release.map(|release| release.changed_at.clone())?;
        let is_open = page.release.map(|release| release.open_stages().is_some())?;
        Some(match page.comparison.get() {
            Comparison::Newest => (String::new(), Some((changed_at, is_open))),
            Comparison::Version(to) => (format!("?to={to}"), None),
            Comparison::Rollback { from, to } => (format!("?from={from}&to={to}"), None),
        })
    });
    let diff = RwSignal::new(None::<Result<DiffOut, RestError>>);
    let requests = RequestScope::new();
    effect(move || {
        diff.set(None);
        let Some(input) = wanted.get() else { return };
        requests.run(async move {
            let result = rest::releases::diff(&page.acting_user(), &page.id.get_value(), &input.0).await;
            if wanted.get_untracked() == Some(input) {
                diff.set(Some(result));
            }
        });
    });
    let title = move || match &*diff.read() {
        Some(Ok(DiffOut { from: Some(from), to: Some(to), .. })) => format!("Changes from v{from} to v{to}"),
        Some(Ok(DiffOut { to: Some(to), .. })) => format!("Content of v{to}"),
        _ => "Changes".to_owned(),
    };
    let body = move || {
        let message = match &*diff.read() {
            Some(Ok(diff)) => return views::diff::changes(diff),
            Some(Err(RestError::Refused { status: NOT_FOUND, .. })) => {
                "You cannot read this name's content.".to_owned()
            }
            Some(Err(error)) => format!("Cannot show the changes: {error}"),
            None => "Loading…".to_owned(),
        };
        view! { <p class="muted" role="status">{message}</p> }.into_any()
    };
    let pending = move || match page.comparison.get() {
        Comparison::Rollback { from, to } => vec![(from, to)],
        Comparison::Newest | Comparison::Version(_) => Vec::new(),
    };
    let confirmation = move |(_, to)| {
        let close = move |_| show(page, Comparison::Newest);
        rollback::confirmation(page.session, (page.acting_user(), page.id.get_value()), Some(to), close)
    };
    view! {
        <section class="release-changes" aria-labelledby=TITLE_ID>
            <h3 id=TITLE_ID tabindex="-1">{text(title)}</h3>
            {rows(pending, |versions| format!("{versions:?}"), confirmation)}
            {dynamic(body)}
        </section>
    }
    .into_any()
}

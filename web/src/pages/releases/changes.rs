//! The differences between two versions of a name, and the confirmation of a rollback.

use dashboard::api::RestError;
use dashboard::format::counted;
use dashboard::releases::history::warning;
use dashboard::releases::{named, qualified};
use dashboard::views;
use grapevine_control::wire::releases::DiffOut;
use leptos::prelude::*;
use shared::wire::rest::FileOut;

use super::state::{Comparison, NamePage};
use crate::components::confirm::on_escape;
use crate::components::focus;
use crate::components::reactive::{click, dynamic, effect, memo, part, text};
use crate::pages::file::versions::roll_back;
use crate::pages::requests::RequestScope;
use crate::rest;

const TITLE_ID: &str = "changes-title";
const NOT_FOUND: u16 = 404;

pub(super) fn show(page: NamePage, comparison: Comparison) {
    page.comparison.set(comparison);
    focus::by_id(TITLE_ID).iter().for_each(focus::focus);
}

pub(super) fn ask_rollback(page: NamePage, to: u64) {
    if let Some(latest) = untrack(|| page.history.map(|history| history.items.first().cloned())).flatten() {
        show(page, Comparison::Rollback { to, latest: Box::new(latest.file) });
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
            Comparison::Rollback { to, latest } => (format!("?from={}&to={to}", latest.version), None),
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
        Comparison::Rollback { to, latest } => Some(confirmation(page, to, *latest)),
        Comparison::Newest | Comparison::Version(_) => None,
    };
    view! {
        <section class="release-changes" aria-labelledby=TITLE_ID>
            <h3 id=TITLE_ID tabindex="-1">{text(title)}</h3>
            {part(pending)}
            {dynamic(body)}
        </section>
    }
    .into_any()
}

fn confirmation(page: NamePage, to: u64, latest: FileOut) -> AnyView {
    let from = latest.version;
    on_escape(move || show(page, Comparison::Newest));
    let question = move || {
        let machines = counted(page.release.map(|release| release.total().into()).unwrap_or(0), "machine");
        let is_open = page.release.map(|release| release.open_stages().is_some()) == Some(true);
        let rollout = if is_open { " This ends the open rollout." } else { "" };
        let limit =
            page.release.map(|it| it.policy.as_ref().map(|policy| policy.parallel(it.total() as usize))).flatten();
        let speed = limit.map_or_else(|| "all at once".to_owned(), |limit| format!("{limit} at a time"));
        let old = page.release.map(|release| named(&release.unpaced)).filter(|names| !names.is_empty());
        let old = old.map(|names| format!(" Too old to take turns: {names}.")).unwrap_or_default();
        let name = page.release.map(qualified).unwrap_or_default();
        format!("Replace {name} v{from} with the content of v{to} on {machines}, {speed}?{rollout}{old}")
    };
    let warning = move || page.history.map(|history| warning(&history.items, to)).flatten().unwrap_or_default();
    let confirm = move |_| {
        roll_back(page.session, page.acting_user(), latest.clone(), to);
        show(page, Comparison::Newest);
    };
    view! {
        <div class="inline" role="group" aria-label="Confirm" data-testid="rollback">
            <p><strong data-tone="bad" role="alert">{text(warning)}</strong>" "{text(question)}</p>
            <button type="button" class="danger" data-testid="release-roll-back" on:click=click(confirm)>"Roll back"</button>
            <button type="button" class="quiet" on:click=click(move |_| show(page, Comparison::Newest))>"Cancel"</button>
        </div>
    }
    .into_any()
}

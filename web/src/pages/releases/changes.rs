//! The differences between two versions of a name, and the confirmation of a rollback.

use std::collections::BTreeSet;

use dashboard::api::RestError;
use dashboard::releases::comparison::{self, Comparison};
use dashboard::releases::rights::Control;
use dashboard::views;
use grapevine_control::wire::release_status::ReleaseOut;
use grapevine_control::wire::releases::DiffOut;
use leptos::ev::Event;
use leptos::prelude::*;

use super::state::{NamePage, Question};
use crate::components::focus;
use crate::components::reactive::{dynamic, effect, flag, memo, rows, text};
use crate::pages::requests::RequestScope;
use crate::pages::rollback;
use crate::rest;

const TITLE_ID: &str = "changes-title";

pub(super) fn show(page: NamePage, comparison: Comparison) {
    if let Some(Question::RollbackTo(_)) = page.question.get_untracked() {
        page.question.set(None);
    }
    page.comparison.set(comparison);
    focus::by_id(TITLE_ID).iter().for_each(focus::focus);
}

pub(super) fn ask_rollback(page: NamePage, to: u64) {
    page.question.set(Some(Question::RollbackTo(to)));
    focus::by_id(TITLE_ID).iter().for_each(focus::focus);
}

pub(super) fn section(page: NamePage) -> AnyView {
    let pending = memo(move || match page.question.get()? {
        Question::RollbackTo(to) if page.offers(Control::RollBack) => Some(to),
        _ => None,
    });
    let comparison = memo(move || match pending.get().zip(page.release.map(|release| release.version)) {
        Some((to, from)) => Comparison::Between { from, to },
        None => page.comparison.get(),
    });
    // The query and, if the next change can alter the result, what identifies the present one.
    let wanted = memo(move || {
        let comparison = comparison.get();
        let request = |release: &ReleaseOut| {
            let change = (release.changed_at.clone(), release.open_stages().is_some());
            release.may_download.then(|| (comparison.query(), comparison.can_change(release.version).then_some(change)))
        };
        page.release.map(request)?
    });
    let diff = RwSignal::new(None::<Result<DiffOut, RestError>>);
    let requests = RequestScope::new();
    effect(move || {
        diff.set(None);
        let Some(input) = wanted.get() else { return };
        requests.run(async move {
            let result = rest::releases::diff(&page.owner(), &page.id.get_value(), &input.0).await;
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
            Some(Err(error)) => format!("Cannot show the changes: {error}"),
            None if !page.may_download() => "You cannot read this artifact's content.".to_owned(),
            None => "Loading…".to_owned(),
        };
        view! { <p class="muted" role="status">{message}</p> }.into_any()
    };
    let confirmation = move |to| {
        let close = move |_| show(page, Comparison::Newest);
        rollback::confirmation(page.session, (page.owner(), page.id.get_value()), Some(to), close)
    };
    let shown = memo(move || match &*diff.read() {
        Some(Ok(diff)) => (diff.from, diff.to),
        Some(Err(_)) | None => comparison.get().versions(),
    });
    view! {
        <section class="release-changes" aria-labelledby=TITLE_ID>
            <h3 id=TITLE_ID tabindex="-1">{text(title)}</h3>
            <div hidden=flag(move || !page.may_download() || pending.get().is_some())>{pickers(page, shown)}</div>
            {rows(move || Vec::from_iter(pending.get()), u64::to_string, confirmation)}
            {dynamic(body)}
        </section>
    }
    .into_any()
}

/// Renders the menus of the old and the new version. `shown` lacks a version until the server has chosen it.
fn pickers(page: NamePage, shown: Memo<(Option<u64>, Option<u64>)>) -> AnyView {
    let latest = memo(move || page.release.map(|release| release.version).unwrap_or_default());
    let choices = memo(move || {
        let of =
            |release: &ReleaseOut| page.history.map(|it| comparison::choices(release, &it.items, it.next.is_some()));
        let (from, to) = shown.get();
        let all: BTreeSet<_> = page.release.map(of).flatten().into_iter().flatten().chain(from).chain(to).collect();
        all.into_iter().rev().collect::<Vec<_>>()
    });

    let picker = move |label: &'static str, id: &'static str, is_old: bool| {
        let chosen = move || if is_old { shown.get().0 } else { shown.get().1 };
        let choose = move |event: Event| {
            let Ok(version) = event_target_value(&event).parse() else { return };
            page.comparison.set(match shown.get_untracked() {
                (_, to) if is_old => Comparison::Between { from: version, to: to.unwrap_or(latest.get_untracked()) },
                (Some(from), _) => Comparison::Between { from, to: version },
                (None, _) => Comparison::Version(version),
            });
        };
        let option = move |version: u64| {
            let name = move || format!("v{version}{}", if version > latest.get() { " candidate" } else { "" });
            view! { <option value=version.to_string() prop:selected=move || chosen() == Some(version)>{text(name)}</option> }
        };
        view! {
            <label>
                {label}
                <select id=id on:change=choose>
                    <option value="" hidden prop:selected=move || chosen().is_none()>"–"</option>
                    {rows(move || choices.get(), u64::to_string, option)}
                </select>
            </label>
        }
    };
    view! {
        <div class="deeds versions-to-compare" role="group" aria-label="Versions to compare" hidden=flag(move || choices.read().len() == 1)>
            {picker("From ", "compare-from", true)}
            {picker("to ", "compare-to", false)}
        </div>
    }
    .into_any()
}

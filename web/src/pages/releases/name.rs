//! The page of one deployed name: its rollout and its controls, above the history, changes and machines.

use std::time::Duration;

use dashboard::releases::history::last_good;
use dashboard::releases::{describe_policy, qualified};
use dashboard::{format, route, views};
use grapevine_control::wire::release_status::{ReleaseOut, ReleaseState};
use grapevine_control::wire::rollout::StagesState;
use grapevine_control::wire::verdict::{VerdictLevel, VerdictState};
use leptos::prelude::*;
use shared::format::printable;
use shared::ids::FileId;

use super::actions::{Action, confirmation};
use super::state::NamePage;
use super::{changes, history, policy};
use crate::components::focus;
use crate::components::list_controls::{PAGE_ROWS, search_field, show_more};
use crate::components::reactive::{Flag, click, flag, keyed, memo, part, rows, text};
use crate::components::row_order::RowOrder;
use crate::components::shell_commands::Curl;
use crate::pages::remedies;
use crate::pages::uploads::{Draft, Source, Uploads};
use crate::recent_frames::{age_s, remaining_s};
use crate::session::Session;
use crate::{rest, server_url, user};

const TITLE_ID: &str = "release-title";
const COUNTDOWN_STEP: Duration = Duration::from_secs(1);

pub(super) fn page(session: Session, uploads: Uploads, file: &FileId) -> AnyView {
    let page = NamePage::new(session, file);
    request_animation_frame(|| focus::by_id(TITLE_ID).iter().for_each(focus::focus_without_scroll));
    let is_loaded = memo(move || page.release.map(|_| ()).is_some());
    let is_editing = RwSignal::new(false);
    let pending = RwSignal::new(None);
    let title = |release: &ReleaseOut| {
        view! { <span class="name">{qualified(release)}</span>" "<span class="muted">{views::releases::versions(release)}</span>{views::releases::kind(release)} }
    };
    let clock = Trigger::new();
    if let Ok(timer) = set_interval_with_handle(move || clock.notify(), COUNTDOWN_STEP) {
        on_cleanup(move || timer.clear());
    }
    let stages = move |release: &ReleaseOut| {
        if release.count(ReleaseState::Trying) > 0 {
            clock.track();
        }
        let is_paused = release.stages.as_ref().is_some_and(|stages| stages.state == StagesState::Paused);
        let resume = (is_paused && page.may_change())
            .then(|| pace_button(page, "Resume", "stages/resume", "Resumed the rollout."));
        views::releases::stages(release, remaining_s, resume)
    };
    let url = format!("{}{}", server_url::api(), rest::file_path(file.as_str()));
    view! {
        <article class="release" aria-labelledby=TITLE_ID>
            <section>
                <a class="muted" href=route::RELEASES>"← Releases"</a>
                <div class="title">
                    <h2 id=TITLE_ID tabindex="-1"><span class="hidden">"Release "</span>{part(move || page.release.map(title))}</h2>
                    <Curl lines=Signal::stored(vec![format!("curl {}", format::quoted(&format!("{url}/release")))]) />
                </div>
                {part(move || page.release.status("this name"))}
                <div class="release-status" data-testid="release-status">{part(move || page.release.map(|it| views::releases::status(it, true)))}</div>
                {remedies::of_verdict(session, memo(move || page.release.map(|it| it.verdict.clone())))}
                {part(move || page.release.map(stages))}
                {part(move || page.release.map(|release| views::releases::errors(&release.machines)))}
                <div class="deeds" hidden=flag(move || !page.may_change())>{controls(page, uploads, is_editing, pending)}</div>
                {rows(move || Vec::from_iter(pending.get()), |action| format!("{action:?}"), move |action| confirmation(page, action, pending, TITLE_ID))}
                {part(move || is_editing.get().then(|| policy::form(page, is_editing)))}
                {part(move || page.release.map(|release| facts(session, release)))}
            </section>
            <div class="release-panels" hidden=flag(move || !is_loaded.get())>
                {history::section(page)}
                {changes::section(page)}
                {machines(page)}
            </div>
        </article>
    }
    .into_any()
}

fn facts(session: Session, release: &ReleaseOut) -> AnyView {
    // Heartbeats keep the age current.
    session.model.track();
    let subject = release.stages.as_ref().map(|stages| match stages.state {
        StagesState::Aborted => "Aborted candidate: ",
        _ => "Candidate: ",
    });
    let next = release.stored_policy.as_ref().or(release.service_policy.as_ref());
    let warning = next.and_then(|policy| policy.warning(release.total() as usize));
    let policy = release.open_stages().map(|stages| &stages.policy).or(next);
    let policy = policy.map_or_else(|| "none; all machines at once".to_owned(), describe_policy);
    let service = |name: &String| {
        view! { <p class="muted">"Service: "<a href=route::service(name)>{printable(name)}</a></p> }.into_any()
    };
    view! {
        <p data-testid="release-change">{subject}{views::releases::change(&release.note, &release.changed_at, age_s)}</p>
        {release.services.iter().map(service).collect::<Vec<_>>()}
        <p class="muted" data-testid="release-policy">"Policy: "{policy}</p>
        {warning.map(|warning| view! { <p class="warning" role="alert" data-testid="policy-warning">"Warning: "{warning}"."</p> })}
        {release.readers.as_ref().map(|readers| view! { <p class="muted">"Readers: "{readers.to_string()}</p> })}
    }
    .into_any()
}

/// Renders the button that pauses or resumes the rollout, which is the primary action while that is open.
fn pace_button(page: NamePage, label: &'static str, action: &'static str, done: &'static str) -> AnyView {
    let send = move |_| {
        let changed_at = untrack(|| page.release.map(|release| release.changed_at.clone())).unwrap_or_default();
        page.send(done, async move |user, id| rest::releases::control(&user, &id, action, &changed_at, false).await);
        focus::by_id(TITLE_ID).iter().for_each(focus::focus_without_scroll);
    };
    view! { <button type="button" class="primary needs-unscoped" on:click=click(send)>{label}</button> }.into_any()
}

fn controls(
    page: NamePage,
    uploads: Uploads,
    is_editing: RwSignal<bool>,
    pending: RwSignal<Option<Action>>,
) -> AnyView {
    let state = memo(move || page.release.map(|it| it.stages.as_ref().map(|stages| stages.state)).flatten());
    let is_open = move || matches!(state.get(), Some(StagesState::Running | StagesState::Paused));
    let is_aborted = move || state.get() == Some(StagesState::Aborted);
    let ask = move |action: Action, label: &'static str, is_offered: Flag| {
        let is_hidden = flag(move || !is_offered() || (action.needs_unscoped_token() && user::is_scoped()));
        view! { <button type="button" hidden=is_hidden on:click=click(move |_| pending.set(Some(action)))>{label}</button> }
    };
    // After an abort, the machines are already back on the latest version.
    let remedy = memo(move || {
        let has_failed =
            page.release.map(|release| release.stages.is_none() && release.verdict.state == VerdictState::Failed)?;
        if has_failed { page.history.map(|history| last_good(&history.items))? } else { None }
    });
    let is_in_turns =
        memo(move || page.release.map(|it| it.open_stages().is_none() && it.count(ReleaseState::Ready) > 0));
    view! {
        {part(move || (state.get() == Some(StagesState::Running)).then(|| pace_button(page, "Pause", "stages/pause", "Paused the rollout.")))}
        {ask(Action::Abort, "Abort…", flag(is_open))}
        {ask(Action::Retry, "Retry…", flag(is_aborted))}
        {ask(Action::Dismiss, "Discard…", flag(is_aborted))}
        <button
            type="button"
            class="primary"
            hidden=flag(move || remedy.get().is_none())
            on:click=click(move |_| remedy.get().into_iter().for_each(|version| changes::ask_rollback(page, version)))
        >
            {text(move || format!("Roll back to v{}…", remedy.get().unwrap_or(0)))}
        </button>
        {ask(Action::Hurry, "Change all machines now…", flag(move || is_in_turns.get() == Some(true)))}
        <button
            type="button"
            id=policy::BUTTON_ID
            class="needs-unscoped"
            aria-expanded=text(move || is_editing.get().to_string())
            on:click=click(move |_| is_editing.update(|is_editing| *is_editing = !*is_editing))
        >
            "Policy"
        </button>
        {publishing(page, uploads, flag(move || !is_open() && remedy.get().is_none()))}
    }
    .into_any()
}

fn publishing(page: NamePage, uploads: Uploads, is_primary: Flag) -> AnyView {
    let publish = move |_| {
        let name = untrack(|| page.release.map(ReleaseOut::name));
        uploads.add_draft(Draft { name: name.unwrap_or_default(), ..Draft::default() });
    };
    // During a rollout or after a failure, the latest version is probably not the content that the user means.
    let promotable = move || {
        let is_settled = page.release.map(|it| it.stages.is_none() && it.verdict.level != VerdictLevel::Error)?;
        let latest = page.history.map(|history| history.items.first().map(|latest| latest.file.clone()))?;
        if is_settled { latest } else { None }
    };
    let promote = move |_| {
        if let Some(file) = untrack(promotable) {
            let name = format!("{}/", file.owner_id);
            uploads.add_draft(Draft { name, source: Some(Source::Version(Box::new(file))), ..Draft::default() });
        }
    };
    view! {
        <button type="button" hidden=flag(move || promotable().is_none()) on:click=click(promote)>"Promote…"</button>
        <button type="button" class:primary=is_primary on:click=click(publish)>"Publish…"</button>
    }
    .into_any()
}

fn machines(page: NamePage) -> AnyView {
    let search = RwSignal::new(String::new());
    let limit = RwSignal::new(PAGE_ROWS);
    let total = memo(move || {
        page.release.map(|it| dashboard::releases::matching_machines(it, &search.get()).len()).unwrap_or(0)
    });
    let order = RowOrder::of("[data-testid='release-machines']");
    let entries = move |release: &ReleaseOut| {
        let mut rows = dashboard::releases::matching_machines(release, &search.get());
        order.apply(&mut rows, |machine| machine.id.to_string());
        rows.into_iter().take(limit.get()).map(|machine| (machine.id.to_string(), machine.clone())).collect()
    };
    view! {
        <section aria-labelledby="release-machines-title">
            <div class="title"><h3 id="release-machines-title">"Machines"</h3>{search_field("Search machines", search)}</div>
            <table data-testid="release-machines">
                <thead><tr>{views::table::headers(&["Machine", "State", "Runs"])}</tr></thead>
                <tbody>{keyed(move || page.release.map(entries).unwrap_or_default(), views::releases::machine_row)}</tbody>
            </table>
            {show_more(limit, total)}
        </section>
    }
    .into_any()
}

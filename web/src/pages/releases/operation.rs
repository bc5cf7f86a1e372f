//! The panel of the current operation: its state, its controls, its stages and its errors.

use std::time::Duration;

use dashboard::releases::rights::Control;
use dashboard::releases::{self, Line};
use dashboard::views;
use grapevine_control::wire::operation::OperationState;
use grapevine_control::wire::release_status::{ReleaseOut, ReleaseState};
use grapevine_control::wire::rollout::StagesState;
use leptos::prelude::*;

use super::actions::confirmation;
use super::overview::Facts;
use super::state::{Action, NamePage, Question};
use crate::components::action::{ActionButton, request};
use crate::components::focus;
use crate::components::reactive::{Flag, click, flag, memo, part, rows, text};
use crate::pages::{remedies, rollback};
use crate::recent_frames::remaining_s;
use crate::rest;
use crate::session::Session;

const COUNTDOWN_STEP: Duration = Duration::from_secs(1);

/// `page` is the name that the controls act on, if any is published. `home` is the ID of the element that gets the focus back.
pub(super) fn panel(session: Session, facts: Facts, page: Option<NamePage>, home: &'static str) -> AnyView {
    let release = move |read: fn(&ReleaseOut) -> bool| page.and_then(|page| page.release.map(read)) == Some(true);
    let lead = move || {
        let shows_errors = release(|it| it.machines.iter().any(|machine| machine.error.is_some()));
        let line = Line::operation_above_details(facts.read().as_ref()?, shows_errors);
        Some(line.as_ref().map_or_else(|| view! { <p class="lead">"None yet"</p> }.into_any(), views::facts::lead))
    };

    let wait = memo(move || facts.read().as_ref()?.operation.as_ref()?.wait.clone());
    view! {
        <div class="title">
            <div><h3>"Operation"</h3>{part(lead)}</div>
            {page.map(|page| controls(page, facts, home))}
        </div>
        {page.map(|page| question(page, home))}
        {remedies::of_wait(session, wait)}
        {page.map(details)}
    }
    .into_any()
}

fn details(page: NamePage) -> AnyView {
    let clock = Trigger::new();
    if let Ok(timer) = set_interval_with_handle(move || clock.notify(), COUNTDOWN_STEP) {
        on_cleanup(move || timer.clear());
    }
    let stages = move |release: &ReleaseOut| {
        if release.count(ReleaseState::Trying) > 0 {
            clock.track();
        }
        views::releases::stages(release, remaining_s)
    };

    view! {
        {part(move || page.release.map(releases::extent_of_abort)?.map(|extent| view! { <p>{extent}</p> }))}
        {part(move || page.release.map(|release| views::releases::errors(&release.machines)))}
        {part(move || page.release.map(stages)?)}
    }
    .into_any()
}

fn controls(page: NamePage, facts: Facts, home: &'static str) -> AnyView {
    let state = memo(move || page.release.map(|it| it.stages.as_ref().map(|stages| stages.state)).flatten());
    let is_open = move || matches!(state.get(), Some(StagesState::Running | StagesState::Paused));
    let is_aborted = move || state.get() == Some(StagesState::Aborted);
    let is_in_turns = move || {
        let is_release = facts.read().iter().flat_map(|it| &it.operation).any(|it| it.subject.is_some());
        is_release && !is_open() && page.release.map(|it| it.count(ReleaseState::Ready) > 0) == Some(true)
    };
    let ask = move |action: Action, label: &'static str, is_offered: Flag| {
        let is_hidden = flag(move || !is_offered() || !page.offers(action.control()));
        view! { <button type="button" hidden=is_hidden on:click=click(move |_| page.question.set(Some(Question::Action(action))))>{label}</button> }
    };

    // A candidate is not rolled back, but aborted or discarded.
    let has_past = move || state.get().is_none() && page.release.map(|release| release.version > 1) == Some(true);
    let has_failed =
        move || facts.read().iter().flat_map(|it| &it.operation).any(|it| it.state == OperationState::Failed);
    let undo = move |_| {
        page.question.set(Some(Question::Rollback));
        focus::soon(rollback::CANCEL_ID);
    };
    let may_steer = memo(move || page.offers(Control::Steer));
    let is_busy = RwSignal::new(false);
    let toggle = move || match state.get().filter(|_| may_steer.get())? {
        StagesState::Running => Some(pace_button(page, is_busy, "Pause", "stages/pause", "Paused the rollout.", home)),
        StagesState::Paused => {
            Some(pace_button(page, is_busy, "Resume", "stages/resume", "Resumed the rollout.", home))
        }
        StagesState::Promoted | StagesState::Aborted | StagesState::Superseded => None,
    };
    view! {
        <div class="deeds" hidden=flag(move || !page.offers(Control::RollBack))>
            {part(toggle)}
            {ask(Action::Abort, "Abort…", flag(is_open))}
            {ask(Action::Retry, "Retry…", flag(is_aborted))}
            {ask(Action::Dismiss, "Discard…", flag(is_aborted))}
            {ask(Action::Hurry, "Change all machines now…", flag(is_in_turns))}
            <button type="button" class:primary=flag(has_failed) hidden=flag(move || !has_past()) on:click=click(undo)>"Roll back…"</button>
        </div>
    }
    .into_any()
}

/// Renders the button that pauses or resumes the rollout, which is the primary action while that is open.
fn pace_button(
    page: NamePage,
    is_busy: RwSignal<bool>,
    label: &'static str,
    action: &'static str,
    done: &'static str,
    home: &'static str,
) -> AnyView {
    let send = request(move |_| {
        let changed_at = page.release.map(|release| release.changed_at.clone()).unwrap_or_default();
        let (owner, id) = (page.owner(), page.id.get_value());
        focus::by_id(home).iter().for_each(focus::focus_without_scroll);
        async move {
            let result = rest::releases::control(&owner, &id, action, &changed_at, false).await;
            page.refresh();
            result.map(|()| done.to_owned())
        }
    });
    view! { <ActionButton session=page.session label=text(move || label) request=send class="primary" is_busy=is_busy /> }
        .into_any()
}

fn question(page: NamePage, home: &'static str) -> AnyView {
    let close = move |_| {
        page.question.set(None);
        focus::soon(home);
    };
    let ask = move |question| match question {
        Question::Action(action) => confirmation(page, action, home),
        Question::Rollback => rollback::confirmation(page.session, (page.owner(), page.id.get_value()), None, close),
        Question::RollbackTo(_) => ().into_any(),
    };
    let open = move || page.question.get().filter(|it| *it != Question::Rollback || page.offers(Control::RollBack));
    rows(move || Vec::from_iter(open()), |question| format!("{question:?}"), ask)
}

//! The lessons panel, which guides the user through the other views and detects completed steps.

use std::cmp::Ordering;

use dashboard::format;
use dashboard::lessons::{LESSONS, Lesson, LessonContext, Progress, Step, missing_peers, restart_hint};
use leptos::prelude::*;

use crate::components::action::{ActionButton, request};
use crate::components::focus;
use crate::components::reactive::{click, effect, flag, memo, part, text};
use crate::session::{LESSON_KEY, Session};
use crate::{rest, tab_storage, user};

const TITLE_ID: &str = "lessons";

#[component]
pub fn Lessons(session: Session) -> impl IntoView {
    let (selected, progress) = remembered(session);
    let lesson = move || LESSONS.get(selected.get());
    let obstacle = memo(move || obstacle(lesson()?));
    effect(move || {
        let before = progress.get_untracked();
        let now = lesson().map(|lesson| with_context(session, |context| before.go_on(lesson, context)));
        if let Some(now) = now.filter(|now| *now != before) {
            progress.set(now);
        }
    });

    let begin = move |number: usize| {
        progress.set(Progress::default());
        selected.set(number);
        // An earlier selection must not carry over into the new lesson.
        session.point_at_nothing();
    };
    let option = |(number, lesson): (usize, &Lesson)| {
        view! { <option value=number.to_string() selected=number == selected.get_untracked()>{lesson.name}</option> }
    };

    let steps = part(move || {
        if let Some(obstacle) = obstacle.get() {
            return Some(view! { <p class="steps">{obstacle}</p> }.into_any());
        }
        let (lesson, done) = (lesson()?, progress.get().done);
        let end = (done == lesson.steps.len()).then(|| {
            let again = click(move |_| begin(selected.get_untracked()));
            view! { <p data-testid="lesson-done">"Lesson complete. "<button type="button" on:click=again>"Start again"</button></p> }
        });
        let steps =
            lesson.steps.iter().enumerate().map(|(number, step)| item(session, step, number, done)).collect_view();
        Some(view! { {end}<ol class="steps" data-testid="lesson" data-done=done.to_string()>{steps}</ol> }.into_any())
    });
    let hint = text(move || {
        let hint = lesson().and_then(|lesson| session.model.with(|model| restart_hint(progress.get(), lesson, model)));
        hint.unwrap_or_default()
    });

    // Move focus here, since the button that opened the panel is far away in the tab order.
    focus::soon(TITLE_ID);
    view! {
        <div class="title">
            <h2 id=TITLE_ID tabindex="-1">"Lessons"</h2>
            <select aria-label="Lesson" on:change=move |event| begin(event_target_value(&event).parse().unwrap_or_default())>
                {LESSONS.iter().enumerate().map(option).collect_view()}
            </select>
            <button type="button" class="quiet" on:click=click(move |_| session.learns.set(false))>"Close"</button>
        </div>
        <div hidden=flag(move || obstacle.get().is_some())>{peer_offer(session, selected, progress)}</div>
        {steps}
        <p data-tone="wait">{hint}</p>
    }
}

/// Returns the selected lesson and its progress, which the browser tab keeps while the panel is open.
fn remembered(session: Session) -> (RwSignal<usize>, RwSignal<Progress>) {
    let saved = tab_storage::get(LESSON_KEY).and_then(|saved| serde_json::from_str(&saved).ok());
    let (selected, done, since_ms) = saved.unwrap_or_default();
    let selected = RwSignal::new(selected);
    let progress = RwSignal::new(Progress { done, since_ms });

    effect(move || {
        let Progress { done, since_ms } = progress.get();
        let saved = serde_json::to_string(&(selected.get(), done, since_ms)).ok().filter(|_| session.learns.get());
        tab_storage::set(LESSON_KEY, &saved.unwrap_or_default());
    });
    (selected, progress)
}

/// Reactive.
fn with_context<T>(session: Session, read: impl FnOnce(&LessonContext<'_>) -> T) -> T {
    let has_rings = session.view().has_rings;
    session.model.with(|model| read(&LessonContext { model, has_rings, may_experiment: user::may_experiment() }))
}

/// Says why the user cannot take `lesson`. Reactive.
fn obstacle(lesson: &Lesson) -> Option<&'static str> {
    if lesson.needs_admin && !user::may_experiment() {
        Some("This lesson needs the role admin, and a token without limits.")
    } else if user::permissions().write_files {
        None
    } else {
        Some("This lesson uploads files, which your role or token does not allow.")
    }
}

/// Offers to start the local peers that the selected lesson lacks.
fn peer_offer(session: Session, selected: RwSignal<usize>, progress: RwSignal<Progress>) -> impl IntoView {
    let missing =
        memo(move || session.model.with(|model| missing_peers(progress.get(), LESSONS.get(selected.get())?, model)));
    // The button is rendered anew for each peer that starts.
    let is_busy = RwSignal::new(false);
    part(move || {
        let (count, reason) = missing.get()?;
        let start = request(move |user| async move {
            // The button is about to disappear.
            focus::by_id(TITLE_ID).as_ref().map(focus::focus);
            for _ in 0..count {
                rest::start_peer(&user).await?;
            }
            Ok(format!("Started {}.", format::counted(count.into(), "temporary peer")))
        });
        let label = text(move || format!("Start {}", format::counted(count.into(), "local peer")));
        Some(view! {
            <p class="lesson-offer">
                {reason}
                <ActionButton session=session label=label request=start class="experiment" is_busy=is_busy />
            </p>
        })
    })
}

fn item(session: Session, step: &'static Step, number: usize, done: usize) -> impl IntoView {
    let state = match number.cmp(&done) {
        Ordering::Less => "done",
        Ordering::Equal => "now",
        Ordering::Greater => "later",
    };
    let instruction = text(move || with_context(session, |context| step.words(context)));
    // The panel is visible in every view, so each step links to the view it needs.
    let link = view! { <a href=step.place.address() hidden=flag(move || session.tab() == step.place)>"Open "{step.place.name()}</a> };
    view! { <li data-state=state value=(number + 1).to_string()>{instruction}" "{link}</li> }
}

//! The lessons panel, which guides the user through the other views and detects completed steps.

use std::cmp::Ordering;

use dashboard::format;
use dashboard::lessons::{LESSONS, Lesson, LessonContext, Progress, Step, missing_peers, restart_hint};
use leptos::prelude::*;

use crate::components::focus;
use crate::components::reactive::{click, effect, flag, memo, part, text};
use crate::pages::requests::RequestScope;
use crate::rest;
use crate::session::Session;

#[component]
pub fn Lessons(session: Session) -> impl IntoView {
    let (selected, progress) = (RwSignal::new(0_usize), RwSignal::new(Progress::default()));
    effect(move || {
        let lesson = LESSONS.get(selected.get());
        let has_rings = session.view().has_rings;
        let advance = |lesson| {
            session.model.with(|model| progress.get_untracked().go_on(lesson, &LessonContext { model, has_rings }))
        };
        let now = lesson.map(advance);
        if let Some(now) = now.filter(|now| *now != progress.get_untracked()) {
            progress.set(now);
        }
    });
    let choice = |(number, lesson): (usize, &Lesson)| {
        let begin = move |_| {
            progress.set(Progress::default());
            selected.set(number);
            // An earlier selection must not carry over into the new lesson.
            session.point_at_nothing();
        };
        let pressed = text(move || (selected.get() == number).to_string());
        view! { <li><button type="button" class="quiet" aria-pressed=pressed on:click=click(begin)>{lesson.name}</button></li> }
    };
    let steps = part(move || {
        let (lesson, done) = (LESSONS.get(selected.get())?, progress.get().done);
        let end = (done == lesson.steps.len())
            .then(|| view! { <p data-testid="lesson-done">"Lesson complete. Choose another."</p> });
        let steps = lesson.steps.iter().enumerate().map(|(number, step)| item(step, number, done)).collect_view();
        Some(view! { <ol class="steps" data-testid="lesson" data-done=done.to_string()>{steps}</ol>{end} })
    });
    let hint = text(move || {
        let lesson = LESSONS.get(selected.get());
        lesson
            .and_then(|lesson| session.model.with(|model| restart_hint(progress.get(), lesson, model)))
            .unwrap_or_default()
    });
    // Move focus here, since the button that opened the panel is far away in the tab order.
    effect(|| {
        focus::by_id("lessons").as_ref().map(focus::focus);
    });
    view! {
        <div class="title">
            <h2 id="lessons" tabindex="-1">"Lessons"</h2>
            <button type="button" class="quiet" on:click=click(move |_| session.learns.set(false))>"Close"</button>
        </div>
        <ul class="choices">{LESSONS.iter().enumerate().map(choice).collect_view()}</ul>
        {peer_offer(session, selected, progress)}
        {steps}
        <p data-tone="wait">{hint}</p>
    }
}

/// Offers to start the local peers that the selected lesson lacks.
fn peer_offer(session: Session, selected: RwSignal<usize>, progress: RwSignal<Progress>) -> impl IntoView {
    let (requests, is_starting) = (RequestScope::new(), RwSignal::new(false));
    let missing =
        memo(move || session.model.with(|model| missing_peers(progress.get(), LESSONS.get(selected.get())?, model)));
    let start = move |count: u32| {
        if !session.may_act() {
            return;
        }
        is_starting.set(true);
        // The button is about to disappear.
        focus::by_id("lessons").as_ref().map(focus::focus);
        requests.run(async move {
            for started in 1..=count {
                let done = format!("Started {}.", format::counted(started.into(), "temporary peer"));
                if session.report(rest::start_peer(&session.user.get_untracked()).await, done).is_none() {
                    break;
                }
            }
            is_starting.set(false);
        });
    };
    part(move || {
        let (count, reason) = missing.get()?;
        Some(view! {
            <p class="lesson-offer">
                {reason}
                <button type="button" class="experiment" disabled=flag(move || is_starting.get()) on:click=click(move |_| start(count))>
                    {format!("Start {}", format::counted(count.into(), "local peer"))}
                </button>
            </p>
        })
    })
}

fn item(step: &Step, number: usize, done: usize) -> impl IntoView {
    let state = match number.cmp(&done) {
        Ordering::Less => "done",
        Ordering::Equal => "now",
        Ordering::Greater => "later",
    };
    let (instruction, tab) = (step.words, step.place);
    // The panel is visible in every view, so each step links to the view it needs.
    view! { <li data-state=state>{instruction}" "<a href=tab.address()>{tab.name()}</a></li> }
}

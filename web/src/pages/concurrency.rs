//! The concurrency lab: starts a run on the server and shows what its threads do.

mod form;

use dashboard::interleavings::has_step_left;
use dashboard::model::lab::LabView;
use dashboard::views;
use leptos::prelude::*;
use shared::wire::lab::LabRunOut;

use self::form::Form;
use crate::components::action::{ActionButton, request};
use crate::components::lab_lanes::{LabLanes, LabLog, RaceTable};
use crate::components::reactive::{click, dynamic, effect, flag, memo, part, text};
use crate::components::shell_commands::{Command, Curl};
use crate::pages::requests::RequestScope;
use crate::session::Session;
use crate::{rest, user};

#[component]
pub fn Concurrency(session: Session) -> impl IntoView {
    let lab = memo(move || session.model.with(|model| model.lab().clone()));
    let form = Form::new();
    let is_running = memo(move || lab.with(|lab| lab.run.is_some() && !lab.finished));
    let result = track_run(session, lab, &form);

    let run = request(move |user| {
        let config = form.config();
        async move { rest::start_lab(&user, &config?).await.map(|_| "Lab run started.".to_owned()) }
    });
    let stop = request(move |user| {
        let run = lab.with(|lab| lab.run.clone()).unwrap_or_default();
        async move { rest::cancel_lab(&user, &run).await.map(|()| "Stopping the lab run.".to_owned()) }
    });
    let commands = Signal::derive(move || {
        let start = form.config().ok().map(|config| Command::post("Start a run", "", &config, "/lab/runs"));
        let run = lab.with(|lab| lab.run.clone()).filter(|_| is_running.get());
        let stop = run.map(|run| Command::curl("Stop this run", "-X DELETE", &format!("/lab/runs/{run}")));
        start.into_iter().chain(stop).collect()
    });
    view! {
        <section class="card lab-section" aria-labelledby="lab-title" data-testid="lab-section">
            <div class="title">
                <h2 id="lab-title">"Concurrency lab"</h2>
                // Stop comes first, so that Run does not move into its place when a run ends.
                <ActionButton session=session label=text(|| "Stop") request=stop class="experiment" is_hidden=flag(move || !is_running.get()) />
                <ActionButton session=session label=text(|| "Run") request=run class="primary experiment" testid="lab-run" is_off=is_running.into() />
                {part(move || user::may_experiment().then(|| view! { <Curl commands=commands /> }))}
            </div>
            {form.view()}
            <p class="muted">{text(move || summary(&lab.read(), result.read().as_ref()))}</p>
            <LabLanes lab=lab.into() />
            <RaceTable lab=lab.into() />
            <LabLog lab=lab.into() />
            {part(move || result.get().map(|run| view! { <Report run=run /> }))}
            <Interleavings />
        </section>
    }
}

/// The fairness and deadlock results of a finished run.
#[component]
fn Report(run: LabRunOut) -> impl IntoView {
    view! {
        <p class="muted">{outcome(&run)}</p>
        <div class="scroll" role="region" aria-label="Turns" tabindex="0">
            <table class="figures" data-testid="lab-turns">
                <caption>"Fairness: all threads compete for one permit"</caption>
                <thead>
                    <tr>{views::table::headers(&["Policy", "Turns per thread", "Longest wait"])}</tr>
                </thead>
                <tbody>{views::lab::turns(&run.turns)}</tbody>
            </table>
        </div>
        <section aria-labelledby="deadlock-title">
            <h2 id="deadlock-title">"Deadlock: two threads take two locks"</h2>
            <div class="deadlocks" data-testid="lab-deadlocks">{views::lab::deadlocks(&run.deadlocks)}</div>
        </section>
    }
}

/// Lets the user step two threads through every interleaving of an increment.
#[component]
fn Interleavings() -> impl IntoView {
    let taken = RwSignal::new(Vec::<usize>::new());
    let thread = move |name: &'static str, thread: usize| {
        let step = move |_| {
            if has_step_left(&taken.get_untracked(), thread) {
                taken.update(|taken| taken.push(thread));
            }
        };
        let is_done = text(move || (!has_step_left(&taken.get(), thread)).to_string());
        view! { <button type="button" data-repeats aria-disabled=is_done on:click=click(step)>{name}</button> }
    };
    view! {
        <section aria-labelledby="interleavings-title">
            <h2 id="interleavings-title">"Why updates get lost"</h2>
            <p class="muted">
                "Two threads each load a counter that starts at 0, add one and store the result. The table \
                 lists every interleaving."
            </p>
            <div class="deeds">
                {thread("Step thread 1", 0)}
                {thread("Step thread 2", 1)}
                <button type="button" class="quiet" on:click=click(move |_| taken.set(Vec::new()))>"Reset"</button>
            </div>
            <div class="scroll" role="region" aria-label="Interleavings" tabindex="0">
                <table class="interleavings" data-testid="interleavings">
                    <tbody>{dynamic(move || taken.with(|taken| views::lab::interleavings(taken)))}</tbody>
                </table>
            </div>
        </section>
    }
}

/// Shows the parameters of each run in `form`, whoever has started it. Returns a signal that has the report once it has ended.
fn track_run(session: Session, lab: Memo<LabView>, form: &Form) -> RwSignal<Option<LabRunOut>> {
    let form = *form;
    let result = RwSignal::new(None);
    let requests = RequestScope::new();
    let latest = memo(move || lab.with(|lab| Some((lab.run.clone()?, lab.finished))));
    let in_form = StoredValue::new(String::new());

    effect(move || {
        result.set(None);
        let Some((id, has_ended)) = latest.get() else { return };
        requests.run(async move {
            // The server may have discarded the run.
            let Ok(run) = rest::lab_run(&session.user.get_untracked(), &id).await else { return };
            if latest.get_untracked() != Some((id.clone(), has_ended)) {
                return;
            }
            // The user may prepare the next run while this one ends.
            if in_form.get_value() != id {
                in_form.set_value(id);
                form.show(run.config.clone());
            }
            result.set(has_ended.then_some(run));
        });
    });
    result
}

fn summary(lab: &LabView, report: Option<&LabRunOut>) -> String {
    match (&lab.run, lab.finished) {
        (None, _) => "Real threads: producers share permits and a bounded queue, consumers share a log under a lock, \
                      and a race shows how updates get lost."
            .to_owned(),
        (Some(_), false) => {
            let permits: Vec<String> = lab.with_permit().iter().map(|thread| format!("● {thread}")).collect();
            let packets = "▮".repeat(usize::try_from(lab.depth).unwrap_or(0));
            let lock = lab.with_lock().map_or_else(|| "free".to_owned(), |thread| thread.to_string());
            format!("Permits: {}. Queue: {packets} {}. Lock: {lock}", permits.join(" "), lab.depth)
        }
        (Some(_), true) => match report {
            Some(LabRunOut { stopped: true, .. }) => "The run was stopped, so its results are incomplete.".to_owned(),
            Some(_) => "Run finished.".to_owned(),
            None => "The run has ended.".to_owned(),
        },
    }
}

fn outcome(run: &LabRunOut) -> String {
    format!(
        "{} lines in the shared log. Semaphore of {}: at most {} of {} producers were active at once.",
        run.shared_log.len(),
        run.config.permits,
        run.max_active_producers,
        run.config.producers
    )
}

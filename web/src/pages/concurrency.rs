//! The concurrency lab: starts a run on the server and shows what its threads do.

use std::ops::RangeInclusive;

use dashboard::interleavings::has_step_left;
use dashboard::model::lab::LabView;
use dashboard::views;
use leptos::prelude::*;
use shared::wire::lab::{LabConfig, LabRunOut};

use crate::components::lab_lanes::{LabLanes, LabLog, RaceTable};
use crate::components::reactive::{click, dynamic, effect, flag, memo, part, text};
use crate::components::shell_commands::Curl;
use crate::pages::requests::RequestScope;
use crate::session::Session;
use crate::{rest, server_url, user};

#[component]
pub fn Concurrency(session: Session) -> impl IntoView {
    let lab = memo(move || session.model.with(|model| model.lab().clone()));
    let (requests, config) = (RequestScope::new(), RwSignal::new(LabConfig::default()));
    let running = memo(move || lab.with(|lab| lab.run.is_some() && !lab.finished));
    let off = memo(move || running.get() || session.stale.get());
    let run = move |_| {
        if running.get_untracked() || !session.may_act() {
            return;
        }
        requests.run(async move {
            let result = rest::start_lab(&session.user.get_untracked(), &config.get_untracked()).await;
            session.report(result, "Lab run started.".to_owned());
        });
    };
    let cancel = move |_| {
        if let Some(run) = lab.with_untracked(|lab| lab.run.clone()) {
            let done = "Stopping the lab run.".to_owned();
            requests.act(session, done, async move |user| rest::cancel_lab(&user, &run).await);
        }
    };
    let result = fetch_report(session, lab, requests);
    let label = text(move || if running.get() { "Running…" } else { "Run" });
    let command = Signal::derive(move || {
        let (api, config) = (server_url::api(), serde_json::to_string(&config.get()).unwrap_or_default());
        let run = lab.with(|lab| lab.run.clone()).filter(|_| running.get());
        let start = format!("curl -H 'Content-Type: application/json' -d '{config}' {api}/lab/runs");
        let stop = run.map(|run| format!("curl -X DELETE {api}/lab/runs/{run}"));
        [start, "grapevine concurrency".to_owned()].into_iter().chain(stop).collect()
    });
    view! {
        <section class="card lab-section" aria-labelledby="lab-title" data-testid="lab-section">
            <div class="title">
                <h2 id="lab-title">"Concurrency lab"</h2>
                <button
                    type="button"
                    class="primary experiment"
                    data-testid="lab-run"
                    aria-disabled=text(move || off.get().to_string())
                    on:click=click(run)
                >
                    {label}
                </button>
                <button
                    type="button"
                    class="experiment"
                    data-testid="lab-stop"
                    hidden=flag(move || !running.get())
                    on:click=click(cancel)
                >
                    "Stop"
                </button>
                {part(move || user::may_experiment().then(|| view! { <Curl lines=command /> }))}
            </div>
            <Parameters config=config />
            <p class="muted">{text(move || lab.with(summary))}</p>
            <LabLanes lab=lab.into() />
            <RaceTable lab=lab.into() />
            <LabLog lab=lab.into() />
            {part(move || result.get().map(|run| view! { <Report run=run /> }))}
            <Interleavings />
        </section>
    }
}

#[component]
fn Parameters(config: RwSignal<LabConfig>) -> impl IntoView {
    type Number = fn(&mut LabConfig) -> &mut u32;
    let numbers: [(&str, RangeInclusive<u32>, Number); 8] = [
        ("Producers", LabConfig::THREADS, |config| &mut config.producers),
        ("Permits", LabConfig::THREADS, |config| &mut config.permits),
        ("Consumers", LabConfig::THREADS, |config| &mut config.consumers),
        ("Items per producer", LabConfig::PACKETS, |config| &mut config.packets),
        ("Queue capacity", LabConfig::PACKETS, |config| &mut config.queue_capacity),
        ("Work (ms)", LabConfig::WORK_MS, |config| &mut config.work_ms),
        ("Race threads", LabConfig::THREADS, |config| &mut config.race_threads),
        ("Race (ms)", LabConfig::RACE_MS, |config| &mut config.race_ms),
    ];
    let field = |(name, range, number): (&'static str, RangeInclusive<u32>, Number)| {
        let (min, max) = (*range.start(), *range.end());
        let change = move |event| {
            if let Ok(wanted) = event_target_value(&event).parse::<u32>() {
                config.update(|config| *number(config) = wanted.clamp(min, max));
            }
        };
        view! {
            <label>
                {name}
                <input
                    type="number"
                    min=min.to_string()
                    max=max.to_string()
                    prop:value=move || number(&mut config.get()).to_string()
                    on:change=change
                />
            </label>
        }
    };
    view! { <div class="fields experiment">{numbers.map(field).into_iter().collect_view()}</div> }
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
        view! { <button type="button" aria-disabled=is_done on:click=click(step)>{name}</button> }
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

/// Returns a signal that receives the run's report when the run finishes.
fn fetch_report(session: Session, lab: Memo<LabView>, requests: RequestScope) -> RwSignal<Option<LabRunOut>> {
    let result = RwSignal::new(None);
    let finished = memo(move || lab.with(|lab| lab.run.clone().filter(|_| lab.finished)));
    effect(move || {
        result.set(None);
        let Some(id) = finished.get() else { return };
        requests.run(async move {
            let found = rest::lab_run(&session.user.get_untracked(), &id).await;
            if finished.get_untracked().as_ref() == Some(&id) {
                result.set(found.ok()); // the server may have discarded the run
            }
        });
    });
    result
}

fn summary(lab: &LabView) -> String {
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
        (Some(_), true) => "Run finished.".to_owned(),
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

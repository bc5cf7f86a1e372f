//! Concurrency lab components: thread lanes, log and race results.

use dashboard::model::lab::LabView;
use dashboard::views;
use leptos::prelude::*;

use crate::components::reactive::{dynamic, flag};

/// Shows one lane per thread, with its current and past activity.
#[component]
pub fn LabLanes(lab: Signal<LabView>) -> impl IntoView {
    view! {
        <ul class="lanes" aria-label="Threads">{dynamic(move || lab.with(views::lab::lanes))}</ul>
        <p class="key" hidden=flag(move || lab.with(|lab| lab.run.is_none()))>
            <i data-mood="work"></i>"working "
            <i data-mood="lock"></i>"holding the lock "
            <i data-mood="wait"></i>"waiting "
            <i></i>"permit released or ended"
        </p>
    }
}

#[component]
pub fn LabLog(lab: Signal<LabView>) -> impl IntoView {
    view! {
        <div class="lab-log" data-testid="lab-log" role="log" aria-live="off" aria-label="Run log" tabindex="0">
            <ol>{dynamic(move || lab.with(views::lab::log))}</ol>
        </div>
    }
}

/// Shows the updates lost by each variant of the race condition experiment. Hidden until the first variant finishes.
#[component]
pub fn RaceTable(lab: Signal<LabView>) -> impl IntoView {
    let rows = move || lab.with(|lab| views::lab::race(&lab.race));
    let columns = ["Method", "Threads", "Expected", "Actual", "Lost", "Increments/s", "Loss rate"];
    view! {
        <div class="scroll" role="region" aria-label="Race" tabindex="0" hidden=flag(move || lab.with(|lab| lab.race.is_empty()))>
            <table class="figures" data-testid="lab-race">
                <caption>"Race: threads increment a shared counter"</caption>
                <thead>
                    <tr>
                        {views::table::headers(&columns)}
                        <th scope="col" title="Average number of threads running at once">"Parallelism"</th>
                    </tr>
                </thead>
                <tbody>{dynamic(rows)}</tbody>
            </table>
        </div>
    }
}

//! Concurrency lab components: thread lanes, log and race results.

use dashboard::html::lab as html;
use dashboard::model::lab::LabView;
use leptos::prelude::{
    AriaAttributes, ClassAttribute, CustomAttribute, ElementChild, GlobalAttributes, InnerHtmlAttribute, IntoView,
    Signal, With, component, view,
};

use crate::components::changing::{flag, text};

/// Shows one lane per thread, with its current and past activity.
#[component]
pub fn LabLanes(lab: Signal<LabView>) -> impl IntoView {
    view! {
        <ul class="lanes" aria-label="Threads" inner_html=text(move || lab.with(html::lanes))></ul>
        <p class="key" hidden=flag(move || lab.with(|lab| lab.run.is_none())) inner_html=KEY></p>
    }
}

const KEY: &str = "<i data-mood=work></i>working <i data-mood=lock></i>holding the lock <i data-mood=wait></i>waiting <i></i>permit released or finished";

/// Shows the threads' log messages.
#[component]
pub fn LabLog(lab: Signal<LabView>) -> impl IntoView {
    view! {
        <div class="lab-log" data-testid="lab-log" role="log" aria-live="off" aria-label="Run log" tabindex="0">
            <ol inner_html=text(move || lab.with(html::log))></ol>
        </div>
    }
}

/// Shows the updates lost by each variant of the race. Hidden until the first variant finishes.
#[component]
pub fn RaceTable(lab: Signal<LabView>) -> impl IntoView {
    let rows = move || lab.with(|lab| html::race(&lab.race));
    view! {
        <div class="scroll" role="region" aria-label="Race" tabindex="0" hidden=flag(move || lab.with(|lab| lab.race.is_empty()))>
            <table class="figures" data-testid="lab-race">
                <caption>"Race: threads increment a shared counter"</caption>
                <thead>
                    <tr inner_html=HEADS></tr>
                </thead>
                <tbody inner_html=text(rows)></tbody>
            </table>
        </div>
    }
}

const HEADS: &str = "<th scope=col>Method<th scope=col>Threads<th scope=col>Expected<th scope=col>Actual<th scope=col>Lost\
                     <th scope=col>Increments/s<th scope=col>Loss rate<th scope=col title='Average number of threads running at once'>Parallelism";

//! Thread activity and results of the concurrency lab.

use leptos::prelude::*;
use shared::wire::lab::{DeadlockOut, LabThread, RaceOut, TurnsOut};

use super::{list, table};
use crate::format;
use crate::interleavings::{ORDERS, run};
use crate::model::lab::{LabView, Lane, step_category, step_label};

/// Renders a list item per thread, with its current step and a strip of its past activity.
pub fn lanes(lab: &LabView) -> AnyView {
    let length_ms = lab.now_ms.saturating_sub(lab.began_ms).max(1);
    let x = |at_ms: u64| at_ms.saturating_sub(lab.began_ms) * 1000 / length_ms;
    let rect = |(&(from_ms, category), to_ms): (&(u64, &'static str), u64)| {
        view! { <rect x=x(from_ms) width=x(to_ms).saturating_sub(x(from_ms)) height="1" data-mood=category /> }
            .into_any()
    };
    let item = |(thread, lane): &(LabThread, Lane)| {
        let ends = lane.past.iter().skip(1).map(|(at_ms, _)| *at_ms).chain([lab.now_ms]);
        let strip = list(lane.past.iter().zip(ends).map(rect));
        let (category, label) = (step_category(&lane.step), step_label(&lane.step));
        view! {
            <li data-mood=category>
                <strong>{thread.to_string()}</strong>
                <span>{label}</span>
                <svg viewBox="0 0 1000 1" preserveAspectRatio="none" aria-hidden="true">{strip}</svg>
            </li>
        }
        .into_any()
    };
    list(lab.lanes.entries().iter().map(item))
}

/// Renders the threads' log as list items, newest first.
pub fn log(lab: &LabView) -> AnyView {
    list(lab.lines.iter().rev().cloned().map(text_item))
}

fn text_item(text: String) -> AnyView {
    view! { <li>{text}</li> }.into_any()
}

/// Renders a table row for each variant of the race condition experiment.
pub fn race(results: &[RaceOut]) -> AnyView {
    list(results.iter().map(|result| {
        let RaceOut { threads, expected, actual, lost, per_second, .. } = *result;
        let counts = [threads.into(), expected, actual, lost, per_second].map(format::grouped);
        let ratios = [format!("{} %", format::percent(lost, expected)), result.at_once()];
        view! {
            <tr data-lost=(lost > 0).to_string()>
                <th scope="row"><code>{result.method.clone()}</code></th>
                {table::cells(counts.into_iter().chain(ratios))}
            </tr>
        }
        .into_any()
    }))
}

/// Renders a table row for each semaphore policy, with the turns per thread and the longest wait.
pub fn turns(results: &[TurnsOut]) -> AnyView {
    list(results.iter().map(|result| {
        let turns: Vec<String> = result.turns.iter().copied().map(format::grouped).collect();
        let policy = match result.served.as_str() {
            "whoever is there" => "barging",
            "who asked first" => "FIFO",
            other => other,
        };
        table::row(policy.to_owned(), [turns.join(" · "), format::millis(result.longest_wait_us / 1000)])
    }))
}

/// Renders the steps and outcome of each lock order in the deadlock demonstration.
pub fn deadlocks(results: &[DeadlockOut]) -> AnyView {
    list(results.iter().map(|result| {
        let steps = list(result.steps.iter().cloned().map(text_item));
        let outcome = match &result.cycle {
            Some(cycle) => view! { <p class="error">{format!("Deadlock: {cycle}")}</p> }.into_any(),
            None => view! { <p>"No deadlock"</p> }.into_any(),
        };
        view! { <div><h3>{format!("In {}", result.order)}</h3><ol>{steps}</ol>{outcome}</div> }.into_any()
    }))
}

/// Renders every interleaving as a table row, marking those still possible after the steps `taken`.
pub fn interleavings(taken: &[usize]) -> AnyView {
    list(ORDERS.map(|order| {
        let (steps, total) = run(order);
        let (is_possible, is_lost) = (order.starts_with(taken), total < 2);
        let cell = |(index, step): (usize, String)| {
            let is_done = is_possible && index < taken.len();
            view! { <td data-done=is_done.to_string()>{step}</td> }.into_any()
        };
        view! {
            <tr data-possible=is_possible.to_string() data-lost=is_lost.to_string()>
                {list(steps.into_iter().enumerate().map(cell))}
                <td>{if is_lost { "1 (lost update)" } else { "2" }}</td>
            </tr>
        }
        .into_any()
    }))
}

#[cfg(test)]
mod tests {
    use shared::wire::event::{Entry, Event};
    use shared::wire::lab::LabStep;

    use super::*;
    use crate::views::render;

    mod slow {
        use super::*;

        #[test]
        fn lane_shows_thread_activity_over_time() {
            let mut lab = LabView::default();
            let steps =
                [(100, LabStep::WaitsForPermit), (150, LabStep::Works), (180, LabStep::Generated { packet: 0 })];
            let steps = steps.into_iter().chain([(300, LabStep::ReleasedPermit)]);
            for (seq, (at_ms, step)) in (1..).zip(steps) {
                let event = Event::Lab { run: "a".to_owned(), thread: LabThread::Producer(0), step };
                lab.apply(&Entry { seq, at_ms, event });
            }
            let html = render(lanes(&lab));
            let rects = [
                "x=\"0\" width=\"250\" height=\"1\" data-mood=\"wait\"",
                "x=\"250\" width=\"750\" height=\"1\" data-mood=\"work\"",
            ];
            assert!(rects.iter().all(|rect| html.contains(rect)), "{html}");
            assert!(html.contains(&step_label(&LabStep::ReleasedPermit)), "{html}");
        }

        #[test]
        fn steps_narrow_the_possible_interleavings() {
            let possible = |taken: &[usize]| render(interleavings(taken)).matches("data-possible=\"true\"").count();
            assert_eq!([possible(&[]), possible(&[0]), possible(&[0, 1]), possible(&[0, 1, 1])], [6, 3, 2, 1]);
        }
    }
}

//! What the concurrency lab shows, as HTML.

use std::fmt::Write;

use shared::wire::lab::{DeadlockOut, LabThread, RaceOut, TurnsOut};

use crate::format;
use crate::html::escaped;
use crate::interleavings::{ORDERS, run};
use crate::model::lab::{LabView, Lane, mood, words};

/// Returns a list item for each thread: what it does now, and a strip of what it did when.
pub fn lanes(lab: &LabView) -> String {
    let length_ms = lab.now_ms.saturating_sub(lab.began_ms).max(1);
    let place = |at_ms: u64| at_ms.saturating_sub(lab.began_ms) * 1000 / length_ms;
    let item = |(thread, lane): &(LabThread, Lane)| {
        let ends = lane.past.iter().skip(1).map(|(at_ms, _)| *at_ms).chain([lab.now_ms]);
        let rect = |((from_ms, mood), to_ms): (&(u64, &str), u64)| {
            let (from, to) = (place(*from_ms), place(to_ms));
            format!("<rect x=\"{from}\" width=\"{}\" height=\"1\" data-mood=\"{mood}\"/>", to.saturating_sub(from))
        };
        let strip: String = lane.past.iter().zip(ends).map(rect).collect();
        format!(
            "<li data-mood=\"{}\"><strong>{thread}</strong><span>{}</span>\
             <svg viewBox=\"0 0 1000 1\" preserveAspectRatio=\"none\" aria-hidden=\"true\">{strip}</svg></li>",
            mood(&lane.step),
            escaped(&words(&lane.step))
        )
    };
    lab.lanes.entries().iter().map(item).collect()
}

/// Returns what the threads said as items of a list, the newest first.
pub fn log(lab: &LabView) -> String {
    let item = |line: &String| format!("<li>{}</li>", escaped(line));
    lab.lines.iter().rev().map(item).collect()
}

/// Returns the variants of the race as rows of a table.
pub fn race(results: &[RaceOut]) -> String {
    let mut html = String::new();
    for result in results {
        let RaceOut { threads, expected, actual, lost, per_second, .. } = result;
        let cells = [(*threads).into(), *expected, *actual, *lost, *per_second];
        let cells: String = cells.map(|number: u64| format!("<td>{}</td>", format::grouped(number))).concat();
        let (share, at_once) = (format::percent(*lost, *expected), result.at_once());
        let (has_lost, method) = (*lost > 0, escaped(&result.method));
        // Writing to a text doesn't fail.
        write!(
            html,
            "<tr data-lost=\"{has_lost}\"><th scope=\"row\"><code>{method}</code></th>{cells}<td>{share} %</td><td>{at_once}</td></tr>"
        )
        .unwrap_or_default();
    }
    html
}

/// Returns who had how many turns as rows of a table.
pub fn turns(results: &[TurnsOut]) -> String {
    let row = |result: &TurnsOut| {
        let turns: Vec<String> = result.turns.iter().map(|turns| format::grouped(*turns)).collect();
        let wait = format::millis(result.longest_wait_us / 1000);
        let served = escaped(&result.served);
        format!("<tr><th scope=\"row\">{served}</th><td>{}</td><td>{wait}</td></tr>", turns.join(" · "))
    };
    results.iter().map(row).collect()
}

/// Returns what two threads with two locks did, as a list for each order of taking them.
pub fn deadlocks(results: &[DeadlockOut]) -> String {
    let block = |result: &DeadlockOut| {
        let step = |step: &String| format!("<li>{}</li>", escaped(step));
        let steps = result.steps.iter().map(step).collect::<Vec<_>>().concat();
        let end = match &result.cycle {
            Some(cycle) => format!("<p class=\"error\">Deadlock: {}</p>", escaped(cycle)),
            None => "<p>No deadlock</p>".to_owned(),
        };
        format!("<div><h3>In {}</h3><ol>{steps}</ol>{end}</div>", escaped(&result.order))
    };
    results.iter().map(block).collect()
}

/// Returns all interleavings as rows of a table; those that can't be any more after the steps that were taken are past.
pub fn interleavings(taken: &[usize]) -> String {
    let row = |order| {
        let (steps, number) = run(order);
        let may_be = order.starts_with(taken);
        let cell = |(place, step): (usize, &String)| {
            let is_done = may_be && place < taken.len();
            format!("<td data-done=\"{is_done}\">{step}</td>")
        };
        let cells: String = steps.iter().enumerate().map(cell).collect();
        let end = if number == 2 { "2" } else { "1 (lost update)" };
        format!("<tr data-possible=\"{may_be}\" data-lost=\"{}\">{cells}<td>{end}</td></tr>", number < 2)
    };
    ORDERS.into_iter().map(row).collect()
}

#[cfg(test)]
mod tests {
    use shared::wire::event::{Entry, Event};
    use shared::wire::lab::LabStep;

    use super::*;

    #[test]
    fn a_lane_shows_what_its_thread_did_when() {
        let mut lab = LabView::default();
        let steps = [(100, LabStep::WaitsForPermit), (150, LabStep::Works), (180, LabStep::Generated { packet: 0 })];
        let steps = steps.into_iter().chain([(300, LabStep::ReleasedPermit)]);
        for (seq, (at_ms, step)) in (1..).zip(steps) {
            let event = Event::Lab { run: "a".to_owned(), thread: LabThread::Producer(0), step };
            lab.apply(&Entry { seq, at_ms, event });
        }
        let html = lanes(&lab);
        let rects = [
            "x=\"0\" width=\"250\" height=\"1\" data-mood=\"wait\"",
            "x=\"250\" width=\"750\" height=\"1\" data-mood=\"work\"",
        ];
        assert!(rects.iter().all(|rect| html.contains(rect)), "{html}");
        assert!(html.contains("gave its permit back"), "{html}");
    }

    #[test]
    fn taken_steps_leave_only_the_interleavings_that_begin_with_them() {
        let possible = |taken: &[usize]| interleavings(taken).matches("data-possible=\"true\"").count();
        assert_eq!([possible(&[]), possible(&[0]), possible(&[0, 1]), possible(&[0, 1, 1])], [6, 3, 2, 1]);
    }
}

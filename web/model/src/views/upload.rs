//! The propagation steps of a stored upload.

use leptos::prelude::*;
use shared::wire::fleet::RolloutCounts;

use super::list;
use super::replication::verdict;
use crate::model::trace::{Step, Trace};
use crate::{format, model};

/// A step's `data-step` value, icon and screen reader label.
#[derive(Clone, Copy)]
struct Mark {
    state: &'static str,
    glyph: &'static str,
    label: &'static str,
}

/// Renders an upload's progress across the fleet. `counts` is `None` if the status is unknown.
pub fn rollout(trace: &Trace, counts: Option<RolloutCounts>) -> AnyView {
    let counts = counts.filter(|_| trace.successor.is_none());
    let (status, glyph) = verdict(&counts.unwrap_or_default());
    let summary = match (counts, trace.successor) {
        (Some(counts), _) => model::rollout::summary(&counts),
        (None, Some(_)) if trace.is_deleted => "since deleted".to_owned(),
        (None, Some(version)) => format!("superseded by v{version}"),
        (None, None) => "delivery status unknown".to_owned(),
    };
    let details = match counts.filter(RolloutCounts::is_complete) {
        // The trace has timings only if the event stream followed this rollout.
        Some(counts) => list((trace.counts() == Some(counts)).then(|| view! { <li>{trace.bytes()}</li> }.into_any())),
        // A tick is reserved for a complete rollout.
        None => list(server_stages(trace, "●")),
    };
    view! {
        <ul class="way" aria-label="Delivery status">
            <li class="result" data-status=status><span class="glyph" aria-hidden="true">{glyph}</span>{summary}</li>
            {details}
        </ul>
    }
    .into_any()
}

/// Renders an upload's progress without a roster. The server's stages are omitted once every peer has the content.
pub fn steps(trace: &Trace) -> AnyView {
    let is_everywhere = trace.held.is_some() && trace.is_whole();
    let mut items = if is_everywhere { Vec::new() } else { server_stages(trace, "✓").into() };
    let reached = match trace.spread() {
        Step::Done { .. } if !trace.is_whole() => Mark { state: "part", glyph: "◐", label: "partial" },
        step => mark(step),
    };
    items.push(item(reached, trace.result(), "result"));
    items.push(item(mark(trace.bytes_step()), trace.bytes(), "bytes"));
    items.extend(trace.since().map(|text| view! { <li>{text}</li> }.into_any()));
    view! { <ul class="way" aria-label="Propagation steps, timed from when the upload was stored">{list(items)}</ul> }
        .into_any()
}

fn server_stages(trace: &Trace, done_glyph: &'static str) -> [AnyView; 3] {
    [("Stored", trace.stored), ("Broker", trace.published), ("Entry peer", trace.entered)].map(|(name, step)| {
        let Step::Done { after_ms } = step else { return item(mark(step), name.to_owned(), "") };
        let time = after_ms.map(|ms| format!(" +{}", format::millis(ms))).unwrap_or_default();
        item(Mark { glyph: done_glyph, ..mark(step) }, format!("{name}{time}"), "")
    })
}

fn item(Mark { state, glyph, label }: Mark, text: String, class: &'static str) -> AnyView {
    view! {
        <li data-step=state class=class>
            <span class="glyph" aria-hidden="true">{glyph}</span>
            {text}
            <span class="hidden">{format!(" ({label})")}</span>
        </li>
    }
    .into_any()
}

fn mark(step: Step) -> Mark {
    match step {
        Step::Done { .. } => Mark { state: "done", glyph: "✓", label: "done" },
        Step::NotYet => Mark { state: "open", glyph: "○", label: "pending" },
        Step::Unknown => Mark { state: "unknown", glyph: "?", label: "unknown" },
    }
}

#[cfg(test)]
mod tests {
    use shared::ids::Version;

    use super::*;
    use crate::model::trace::Arrival;
    use crate::views::render;

    mod slow {
        use super::*;

        #[test]
        fn local_success_is_not_a_complete_rollout() {
            let held = Some(Arrival { peers: 1, members: 1, after_ms: Some(7) });
            let trace = Trace { stored: Step::Done { after_ms: None }, arrival: held, held, ..Trace::default() };
            let complete = RolloutCounts { expected: 9, done: 9, ..RolloutCounts::default() };
            for (trace, counts, expected) in [
                (trace, Some(RolloutCounts { done: 1, offline: 8, ..complete }), "1 of 9 machines done, 8 offline"),
                (trace, None, "delivery status unknown"),
                (Trace { successor: Some(Version(2)), ..trace }, Some(complete), "superseded by v2"),
            ] {
                let html = render(rollout(&trace, counts));
                assert!(html.contains(expected) && !html.contains('✓'), "{html}");
            }
            let html = render(rollout(&trace, Some(complete)));
            assert!(html.contains('✓') && !html.contains("7 ms"), "{html}");
        }

        #[test]
        fn steps_show_their_state() {
            let published = Step::Done { after_ms: Some(2) };
            let arrival = Some(Arrival { peers: 3, members: 4, after_ms: Some(7) });
            let trace = Trace { stored: Step::Done { after_ms: None }, published, arrival, ..Trace::default() };
            let html = render(steps(&trace));
            for expected in [
                "</span>Stored<span class=\"hidden\"> (done)",
                "</span>Broker +2 ms<",
                "?</span>Entry peer<span class=\"hidden\"> (unknown)",
                "\"part\" class=\"result\"",
                "3 of 4 peers, 7 ms after",
            ] {
                assert!(html.contains(expected), "{expected}: {html}");
            }
            let arrival = Some(Arrival { peers: 4, members: 4, after_ms: Some(7) });
            let html = render(steps(&Trace { arrival, held: arrival, ..trace }));
            assert!(html.contains("4 of 4 peers, 7 ms after") && !html.contains("Broker"), "{html}");
        }
    }
}

//! The propagation steps of a stored upload.

use leptos::prelude::*;

use super::list;
use crate::format;
use crate::model::trace::{Step, Trace};

/// A step's `data-step` value, icon and screen reader label.
#[derive(Clone, Copy)]
struct Mark {
    state: &'static str,
    glyph: &'static str,
    label: &'static str,
}

/// Renders an upload's progress as a list. The server's stages are omitted once every peer has the content.
pub fn steps(trace: &Trace) -> AnyView {
    let mut items = Vec::new();
    let is_everywhere = trace.held.is_some() && trace.is_whole();
    let steps = [("Stored", trace.stored), ("Broker", trace.published), ("Entry peer", trace.entered)];
    for (name, step) in steps.into_iter().filter(|_| !is_everywhere) {
        let time = match step {
            Step::Done { after_ms: Some(ms) } => format!(" +{}", format::millis(ms)),
            Step::Done { after_ms: None } | Step::NotYet | Step::Unknown => String::new(),
        };
        items.push(item(mark(step), format!("{name}{time}"), ""));
    }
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
    use super::*;
    use crate::model::trace::Arrival;
    use crate::views::render;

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

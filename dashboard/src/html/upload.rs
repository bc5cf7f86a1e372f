//! How far an upload has come, as HTML.

use std::fmt::Write as _;

use crate::format;
use crate::model::way::{Step, Way};

/// How a step looks, and what is read out.
#[derive(Clone, Copy)]
struct Mark {
    state: &'static str,
    glyph: &'static str,
    said: &'static str,
}

/// Returns what follows from storing it, side by side, for none of these waits for another, as long as it isn't everywhere; below, where
/// it is, and `lane`, the same over time.
pub fn steps(way: &Way, lane: &str) -> String {
    let mut html = String::new();
    let mut item = |mark: Mark, words: String, class: &str| {
        let Mark { state, glyph, said } = mark;
        // Writing to a text doesn't fail.
        write!(
            html,
            "<li data-step=\"{state}\" class=\"{class}\"><span class=\"glyph\" aria-hidden=\"true\">{glyph}</span>{words}\
             <span class=\"hidden\"> ({said})</span></li>"
        )
        .unwrap_or_default();
    };
    let is_everywhere = way.held.is_some() && way.is_whole();
    let steps = [("Stored", way.stored), ("Broker", way.published), ("Entry peer", way.entered)];
    for (name, step) in steps.into_iter().filter(|_| !is_everywhere) {
        let time = match step {
            Step::Done { after_ms: Some(ms) } => format!(" +{}", format::millis(ms)),
            Step::Done { after_ms: None } | Step::NotYet | Step::Unknown => String::new(),
        };
        item(mark(step), format!("{name}{time}"), "");
    }
    let reached = match way.spread() {
        Step::Done { .. } if !way.is_whole() => Mark { state: "part", glyph: "◐", said: "partial" },
        step => mark(step),
    };
    item(reached, way.result(), "result");
    item(mark(way.bytes_step()), way.bytes(), "bytes");
    let since = way.since().map(|words| format!("<li>{words}</li>")).unwrap_or_default();
    format!(
        "<ul class=\"way\" aria-label=\"Propagation steps, timed from when the upload was stored\">{html}{since}</ul>\
         <div class=\"lane low\" aria-hidden=\"true\">{lane}</div>"
    )
}

fn mark(step: Step) -> Mark {
    match step {
        Step::Done { .. } => Mark { state: "done", glyph: "✓", said: "done" },
        Step::NotYet => Mark { state: "open", glyph: "○", said: "pending" },
        Step::Unknown => Mark { state: "unknown", glyph: "?", said: "unknown" },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::way::Arrival;

    #[test]
    fn each_step_says_whether_it_is_done_and_what_isnt_known_is_called_so() {
        let published = Step::Done { after_ms: Some(2) };
        let arrival = Some(Arrival { peers: 3, members: 4, after_ms: Some(7) });
        let way = Way { stored: Step::Done { after_ms: None }, published, arrival, ..Way::default() };
        let html = steps(&way, "");
        for words in [
            "</span>Stored<span class=\"hidden\"> (done)",
            "</span>Broker +2 ms<",
            "?</span>Entry peer<span class=\"hidden\"> (unknown)",
            "\"part\" class=\"result\"",
            "3 of 4 peers, 7 ms after",
        ] {
            assert!(html.contains(words), "{words}: {html}");
        }
        let arrival = Some(Arrival { peers: 4, members: 4, after_ms: Some(7) });
        let html = steps(&Way { arrival, held: arrival, ..way }, "");
        assert!(html.contains("4 of 4 peers, 7 ms after") && !html.contains("Broker"), "{html}");
    }
}

//! A file's propagation trace: a summary and a timeline chart.

use leptos::prelude::*;
use shared::ids::{FileId, Version};
use shared::wire::overview::Overview;
use shared::wire::queue::ChangeKind;

use crate::model::Model;
use crate::model::trace::{Rollout, Trace};
use crate::route::Ripple;
use crate::timeline::Timeline;
use crate::topology;

/// Whether [`summary`] has anything to show for `file`.
pub fn is_available(model: &Model, file: &FileId) -> bool {
    model.overview().is_some_and(|overview| overview.files.contains_key(file))
}

/// Renders the trace of a file's latest version, or `None` if the event stream does not cover the file.
///
/// `has_content` is false for simulated peers, which download no content.
pub fn summary(model: &Model, file: &FileId, name: &str, has_content: bool) -> Option<AnyView> {
    let overview = model.overview()?;
    let state = overview.files.get(file)?;
    let trace = Trace::of(overview, file, state.version);
    let chart = Timeline::of(state, &overview.peers).as_ref().map(Timeline::html).unwrap_or_default();
    let is_deleted = state.change == Some(ChangeKind::Deleted);
    let reach = format!("{} to {}", if is_deleted { "Deletion known" } else { "Known" }, trace.known());
    let heading = view! { <h2>{format!("{name} v{}", state.version)}</h2> };
    if trace.rollout == Some(Rollout::Unknown) {
        let note =
            "The server traces only its latest changes since it started. The Files view has the status of every file.";
        return Some(view! { {heading}<p class="muted">{note}</p> }.into_any());
    }
    let view = view! {
        {heading}
        {trace.rollout.map(|_| verdict(&trace))}
        <p class="knows"><strong>{reach}</strong>{trace.since().map(|since| format!("; {since}"))}</p>
        {(has_content && !is_deleted).then(|| view! { <p class="holds">{trace.bytes()}</p> })}
        <div class="lane" aria-hidden="true" inner_html=chart></div>
    };
    Some(view.into_any())
}

/// Renders a rollout's counts, with a tick only if it is complete.
fn verdict(trace: &Trace) -> AnyView {
    let (state, glyph) = match (trace.is_whole(), trace.is_alarm()) {
        (true, _) => ("complete", "✓"),
        (false, true) => ("alarm", "✕"),
        (false, false) => ("open", "○"),
    };
    view! { <p class="verdict" data-state=state><span aria-hidden="true">{glyph}</span><strong>{trace.result()}</strong></p> }.into_any()
}

/// Returns the timeline of `version`, or `None` if the event stream no longer covers it.
pub fn timeline_of(model: &Model, file: &FileId, version: Version) -> Option<Timeline> {
    let overview = model.overview()?;
    Timeline::of(overview.files.get(file).filter(|state| state.version == version)?, &overview.peers)
}

/// Explains why the graph cannot show the requested trace. Returns an empty string if it can.
pub fn unavailable_notice(model: &Model, ripple: &Ripple) -> &'static str {
    let has_data = |overview: &Overview| {
        overview.files.get(&ripple.file).is_some_and(|view| topology::has_trace_data(overview, ripple, view))
    };
    if model.overview().is_none_or(has_data) {
        ""
    } else {
        "This file's trace is no longer available. Showing the map."
    }
}

#[cfg(test)]
mod tests {
    use shared::wire::fleet::RolloutState::{Done, Failed, Fetching};

    use super::*;
    use crate::model::testing::Fleet;
    use crate::views::render;

    mod slow {
        use super::*;

        #[test]
        fn curves_rise_with_each_peer() {
            let data = Timeline { parts: vec![(0, "stored")], knows: vec![1, 10], holds: vec![99], members: 2 };
            let html = data.html();
            for expected in ["\"M0 100H152V50H513V0H1000\"", "\"M0 100H997V50H1000V100Z\"", "left:51%;\">10 ms</i>"] {
                assert!(html.contains(expected), "{expected}: {html}");
            }
        }

        #[test]
        fn empty_timeline_has_a_flat_curve() {
            assert!(Timeline::default().html().contains("d=\"M0 100H1000\""));
        }

        #[test]
        fn tick_requires_a_complete_rollout_even_if_all_content_arrived() {
            let mut fleet = Fleet::of(1);
            fleet.upload("f");
            for (state, expected) in [(Fetching, "open"), (Failed, "alarm"), (Done, "complete")] {
                fleet.set_rollout(&[state]);
                fleet.deliver(1);
                let html = render(summary(&fleet.model, &fleet.file, "f", true));
                assert!(html.contains(&format!("data-state=\"{expected}\"")), "{html}");
                assert_eq!(html.contains('✓'), state == Done);
            }
        }
    }
}

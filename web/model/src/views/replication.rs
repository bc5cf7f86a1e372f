//! A file's replication status in the file list.

use leptos::prelude::*;
use shared::ids::{PeerId, Version};
use shared::wire::event::PeerState;
use shared::wire::file_view::{FileView, Reach};
use shared::wire::fleet::RolloutCounts;
use shared::wire::overview::Overview;
use shared::wire::peer_view::PeerView;
use shared::wire::rest::FileOut;

use super::list;
use crate::format;
use crate::model::Model;
use crate::model::rollout::summary;
use crate::model::trace::{pending_downloads, reach_summary};

/// Maximum number of machines drawn as separate cells. More would be too narrow to distinguish.
const MAX_CELLS: u32 = 100;

/// Renders a bar and a summary of the rollout of a file's latest version.
pub fn status(model: &Model, file: &FileOut) -> AnyView {
    streamed_counts(model, file).or(file.rollout).map_or_else(|| local_status(model, file), |counts| rollout(&counts))
}

/// Returns the event stream's counts for this version of `file`. Only recently changed files have them.
pub fn streamed_counts(model: &Model, file: &FileOut) -> Option<RolloutCounts> {
    let view = model.overview()?.files.get(&file.id.parse().ok()?)?;
    view.rollout.filter(|_| view.version == Version(file.version))
}

/// Returns a rollout's `data-status` value and icon.
pub(super) fn verdict(counts: &RolloutCounts) -> (&'static str, &'static str) {
    if counts.is_complete() {
        ("complete", "✓")
    } else if counts.is_alarm() {
        ("alarm", "✕")
    } else {
        ("open", "○")
    }
}

/// Renders a bar and a summary of `counts`.
pub fn rollout(counts: &RolloutCounts) -> AnyView {
    let (status, glyph) = verdict(counts);
    let label = view! {
        <small data-testid="file-reach" data-status=status>
            <span class="glyph" aria-hidden="true">{glyph}</span>
            {summary(counts)}
        </small>
    };
    list([rollout_bar(counts), label.into_any()])
}

/// Renders one cell per expected machine, grouped by state, or a thin line if all are done.
fn rollout_bar(counts: &RolloutCounts) -> AnyView {
    if counts.is_complete() {
        return complete_bar(&Reach { have: counts.done, ..Reach::default() });
    }
    let groups = [
        (counts.done, "news", 10),
        (counts.fetching, "news", 5),
        (counts.pending, "wait", 2),
        (counts.legacy, "bad", 2),
        (counts.offline, "bad", 2),
        (counts.failed, "bad", 10),
    ];
    let mut end = 0_u32;
    let paths = groups.map(|(count, tone, height)| {
        let start = end;
        end = end.saturating_add(count);
        let path = if counts.expected > MAX_CELLS {
            format!("M{start} 10v-{height}h{count}v{height}z")
        } else {
            (start..end).map(|x| format!("M{x} 10v-{height}h.85v{height}z")).collect::<Vec<_>>().concat()
        };
        view! { <path data-tone=tone d=path /> }.into_any()
    });
    bar(end.max(1).into(), list(paths))
}

/// Renders the status of local peers where there is no roster, as on a standalone peer's dashboard.
fn local_status(model: &Model, file: &FileOut) -> AnyView {
    let label = |text: String| view! { <small data-testid="file-reach">{text}</small> }.into_any();
    let found = model.overview().and_then(|overview| Some((overview, overview.files.get(&file.id.parse().ok()?)?)));
    // The stream may have a newer version than the list. Ignore it if it came from another publisher.
    let Some((overview, state)) = found.filter(|(_, state)| !state.is_foreign(Version(file.version))) else {
        let replicas = file.peers_reached.map(|count| format::counted(count.into(), "replica"));
        return label(replicas.unwrap_or_else(|| "unknown".to_owned()));
    };
    let (metadata, content) = (state.reach(&overview.peers), state.spread(&overview.peers));
    let summary = label(reach_summary(&metadata));
    if metadata.is_whole() && content.is_whole() {
        return list([complete_bar(&metadata), summary]);
    }
    let mut details = pending_downloads(state, |peer| model.peer_label(peer));
    if content != metadata || !details.is_empty() {
        details.insert(0, format!("content: {}", reach_summary(&content)));
    }
    list([cells(overview, state), summary, view! { <small class="muted">{details.join("; ")}</small> }.into_any()])
}

fn bar(width: u64, paths: AnyView) -> AnyView {
    let view_box = format!("0 0 {width} 10");
    view! { <svg class="cells" viewBox=view_box preserveAspectRatio="none" aria-hidden="true">{paths}</svg> }.into_any()
}

/// Renders a fully replicated file as a thin line, so that other files stand out. Peers of unknown status are dashed.
fn complete_bar(reach: &Reach) -> AnyView {
    let (have, elsewhere) = (reach.have, reach.elsewhere);
    let paths = view! {
        <path d=format!("M0 5h{have}v1h-{have}z") />
        <path data-tone="unknown" d=format!("M{have} 5.5h{elsewhere}") />
    };
    bar(have.saturating_add(elsewhere).into(), paths.into_any())
}

/// Renders one cell per peer, in order of arrival: full height with the content, half with only metadata.
fn cells(overview: &Overview, view: &FileView) -> AnyView {
    let is_member = |state: PeerState| state.takes_part() || state == PeerState::Killed;
    let mut members: Vec<_> = overview.peers.iter().filter(|(_, peer)| is_member(peer.state)).collect();
    members.sort_unstable_by_key(|(_, peer)| peer.slot);
    let cell = |(number, (peer, PeerView { state, .. })): (usize, &(&PeerId, &PeerView))| {
        let (knows, holds) = (view.is_current_at(peer), view.is_whole_at(peer));
        let (height, tone) = match (holds, knows) {
            (true, _) => (10, "news"),
            (false, true) => (5, "news"),
            (false, false) => (2, "wait"),
        };
        let tone = if *state == PeerState::Killed { "bad" } else { tone };
        (tone, format!("M{number} 10v-{height}h.85v{height}z"))
    };
    let cells: Vec<_> = members.iter().enumerate().map(cell).collect();
    let paths = ["news", "wait", "bad"].map(|tone| {
        let path: String = cells.iter().filter(|(its, _)| *its == tone).map(|(_, path)| path.as_str()).collect();
        view! { <path data-tone=tone d=path /> }.into_any()
    });
    bar(cells.len().max(1) as u64, list(paths))
}

#[cfg(test)]
mod tests {
    use shared::ids::FileId;
    use shared::wire::event::{Entry, Event};

    use super::*;
    use crate::views::render;

    mod slow {
        use super::*;

        #[test]
        fn only_a_complete_rollout_has_a_tick() {
            let counts = |expected, done| RolloutCounts { expected, done, ..RolloutCounts::default() };
            for (counts, status) in [
                (counts(9, 9), "complete"),
                (RolloutCounts { offline: 8, ..counts(9, 1) }, "alarm"),
                (RolloutCounts { failed: 1, ..counts(9, 8) }, "alarm"),
                (RolloutCounts { legacy: 1, ..counts(9, 8) }, "alarm"),
                (counts(0, 0), "open"),
            ] {
                let html = render(rollout(&counts));
                assert!(html.contains(&format!("data-status=\"{status}\"")), "{html}");
                assert_eq!(html.contains('✓'), status == "complete", "{html}");
            }
        }

        #[test]
        fn large_fleet_has_one_segment_per_state() {
            let counts = RolloutCounts { expected: 1000, done: 990, failed: 10, ..RolloutCounts::default() };
            let html = render(rollout_bar(&counts));
            assert!(html.contains("M0 10v-10h990v10z") && html.contains("\"bad\" d=\"M990 10v-10h10v10z"), "{html}");
        }

        #[test]
        fn peers_of_unknown_status_are_dashed() {
            let line = render(complete_bar(&Reach { have: 2, elsewhere: 3, ..Reach::default() }));
            assert!(line.contains("0 0 5 10") && line.contains("\"unknown\" d=\"M2 5.5h3\""), "{line}");
        }

        #[test]
        fn cell_height_shows_each_peers_progress() {
            let (file, version, owner): (FileId, _, _) = ("f".parse().unwrap(), Version(1), None);
            let [a, b, c, d] = [1, 2, 3, 4].map(|n| PeerId([n; 32]));
            let mut overview = Overview::new(10, true);
            let mut emit = |event| {
                let seq = overview.seq + 1;
                overview.apply(Entry { seq, at_ms: seq, event });
                Some(render(cells(&overview, overview.files.get(&file)?)))
            };
            for peer in [a, b, c, d] {
                let addr = ([127, 0, 0, peer.0[0]], 9001).into();
                emit(Event::PeerStarted { peer, addr, files: 0 });
            }
            let applied = |peer| Event::UpdateApplied {
                peer,
                file: file.clone(),
                version,
                deleted: false,
                files: 1,
                owner: None,
            };
            for peer in [a, b] {
                emit(applied(peer));
            }
            emit(Event::ContentHeld { peer: a, file: file.clone(), version, took_ms: None, owner });
            let shown: Option<String> = emit(Event::PeerStopped { peer: d, state: PeerState::Killed });
            let [high, half, low, dead] =
                ["M0 10v-10h.85v10z", "M1 10v-5h.85v5z", "M2 10v-2h.85v2z", "M3 10v-2h.85v2z"];
            let path = |tone: &str, path: &str| format!("<path data-tone=\"{tone}\" d=\"{path}\"></path>");
            let wanted = [path("news", &format!("{high}{half}")), path("wait", low), path("bad", dead)].concat();
            assert!(shown.as_ref().is_some_and(|shown| shown.contains(&wanted)), "{shown:?}");
        }
    }
}

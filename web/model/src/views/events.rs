//! The event log and its activity histogram.

use std::collections::HashSet;

use leptos::prelude::*;
use leptos::tachys::view::keyed::keyed;
use shared::format::printable;
use shared::ids::FileId;
use shared::wire::event::DisplayNames;
use shared::wire::release_event::LogEntry;

use super::list;
use crate::format;
use crate::model::Model;
use crate::route::Tab;

/// A row's content, which is also its key: a row keeps its DOM nodes and focus when newer events arrive.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Row {
    seq: u64,
    time: String,
    href: Option<String>,
    topic: &'static str,
    sentence: String,
}

/// Renders events as list items. With `has_links`, each timestamp links to that time in the server's recording.
pub fn rows<'a>(
    model: &Model,
    entries: impl Iterator<Item = LogEntry<'a>>,
    file_name: &dyn Fn(&FileId) -> String,
    utc_offset_min: i32,
    has_links: bool,
) -> AnyView {
    let names = DisplayNames { peer: &|peer| model.peer_label(peer), file: file_name };
    let rows = entries.filter(|entry| !entry.is_routine()).map(|entry| Row {
        seq: entry.seq(),
        time: format::clock(entry.at_ms(), utc_offset_min),
        href: has_links.then(|| Tab::moment(entry.at_ms(), entry.file())),
        topic: entry.topic(),
        sentence: printable(&entry.sentence(&names)),
    });
    keyed_rows(rows.collect())
}

fn keyed_rows(mut rows: Vec<Row>) -> AnyView {
    // Keys must be unique, even if an opened recording repeats an event.
    let mut seen = HashSet::new();
    rows.retain(|row| seen.insert(row.clone()));
    keyed(rows, Row::clone, |_, row| (|_| (), item(row))).into_any()
}

fn item(Row { time, href, topic, sentence, .. }: Row) -> AnyView {
    let mut time = view! { <time>{time}</time> }.into_any();
    if let Some(href) = href {
        time = view! { <a href=href>{time}</a> }.into_any();
    }
    view! { <li data-testid="event-row" data-topic=topic>{time}<b>{topic}</b><span>{sentence}</span></li> }.into_any()
}

/// Renders a histogram as SVG paths in a 100 by 100 view box.
///
/// Each layer is a tone and its counts. The first layer sets the scale. The others have a minimum bar height, so that
/// rare events stay visible.
pub fn histogram(layers: &[(&str, Vec<usize>)]) -> AnyView {
    let most = layers.first().and_then(|(_, all)| all.iter().max()).copied().unwrap_or(0).max(1);
    let layer = |(number, (tone, counts)): (usize, &(&str, Vec<usize>))| {
        let least = if number > 0 { 30 } else { 1 };
        let width = 100.0 / f64::from(u32::try_from(counts.len().max(1)).unwrap_or(u32::MAX));
        let column = |count: &usize| {
            let height = if *count > 0 { (count * 100 / most).max(least) } else { 0 };
            format!("v-{height}h{width:.3}v{height}")
        };
        let path = format!("M0 100{}z", counts.iter().map(column).collect::<String>());
        view! { <path data-tone=(*tone).to_owned() d=path /> }.into_any()
    };
    list(layers.iter().enumerate().map(layer))
}

#[cfg(test)]
mod tests {
    use shared::wire::event::Event;

    use super::*;
    use crate::model::testing::{Fleet, V1, peer};
    use crate::views::render;

    mod slow {
        use super::*;

        #[test]
        fn bars_scale_to_the_largest_count() {
            let html = render(histogram(&[("idle", vec![300, 1]), ("bad", vec![30, 0])]));
            assert!(html.contains("\"idle\" d=\"M0 100v-100h50.000v100v-1h50.000v1z\""), "{html}");
            assert!(html.contains("\"bad\" d=\"M0 100v-30h50.000v30v-0h50.000v0z\""), "{html}");
        }

        #[test]
        fn rejected_version_is_announced_and_downloaded_but_not_applied() {
            let mut fleet = Fleet::of(1);
            fleet.upload("f");
            fleet.deliver(1);
            let error = Some("check failed".to_owned());
            fleet.emit(Event::MachineFinished { peer: peer(1), file: fleet.file.clone(), version: V1, error });
            let html = render(rows(
                &fleet.model,
                fleet.overview().log.iter().map(LogEntry::Event),
                &|_| "nginx".to_owned(),
                0,
                false,
            ));
            for step in ["nginx v1 was announced to web-1", "web-1 downloaded nginx v1", "nginx v1 failed on web-1"] {
                assert!(html.contains(step), "{html}");
            }
            assert!(!html.contains("applied") && !html.contains("finished"), "{html}");
        }
    }
}

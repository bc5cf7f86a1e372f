//! Details of the selected peer, server component or upload.

pub mod upload;

use leptos::prelude::*;
use shared::ids::{FileId, PeerId};
use shared::wire::event::PartState;
use shared::wire::file_view::FileView;
use shared::wire::queue::ChangeKind;
use shared::wire::replica_view::CopyState;
use shared::wire::rest::{LinkOut, PeerSaysOut};

use super::{list, table};
use crate::fleet::RECONNECTING;
use crate::model::Model;
use crate::route::Tab;
use crate::{format, topology};

const MAX_FILES: usize = 50;

/// Renders a peer's links as table rows: neighbour, round-trip time and broadcast mode. `other` selects a single link.
pub fn links(model: &Model, report: &PeerSaysOut, other: Option<&PeerId>) -> AnyView {
    let is_selected = |link: &&LinkOut| other.is_none_or(|other| link.peer_id == other.to_string());
    let row = |link: &LinkOut| {
        let name = link.peer_id.parse().map_or_else(|_| link.peer_id.clone(), |peer| model.peer_label(&peer));
        let round_trip = link.round_trip_us.map_or_else(|| "not measured".to_owned(), format::micros);
        let mode = if link.is_eager { "pushed (eager)" } else { "announced (lazy)" };
        table::row(name, [round_trip, mode.to_owned()])
    };
    list(report.links.iter().filter(is_selected).map(row))
}

/// Renders a remote machine's roster entry as table rows, or `None` for any other peer.
pub fn machine(model: &Model, peer: &PeerId) -> Option<AnyView> {
    let view = model.overview()?.peers.get(peer)?;
    let machine = view.machine.as_ref().filter(|machine| !machine.local)?;
    let files = match machine.files_behind.map(|behind| behind.max(model.held_up_changes())) {
        Some(behind) => format!("{} known, {behind} behind, {} failed", machine.files, machine.files_failed),
        None => "not reported".to_owned(),
    };
    let note = match (machine.legacy, machine.stores_content) {
        (true, _) => ", legacy",
        (false, false) if view.has_addr() => ", metadata only",
        (false, _) => "",
    };
    let neighbours = model.neighbour_labels(view);
    let state = if model.is_reconnecting(machine) { RECONNECTING.to_owned() } else { machine.state.to_string() };
    let rows = [
        ("State", format!("{state}{note}")),
        ("Address", machine.addr.map_or_else(|| "never started".to_owned(), |addr| addr.to_string())),
        ("Files", files),
        ("Neighbours", if neighbours.is_empty() { "none".to_owned() } else { neighbours.join(", ") }),
    ];
    Some(list(rows.map(|(name, value)| table::row(name.to_owned(), [value]))))
}

/// Describes the role and state of the server component at `index` in [`topology::server_components`], if there is one.
pub fn server_component(model: &Model, index: usize) -> Option<AnyView> {
    let title = topology::server_components(model, None).into_iter().nth(index)?.words;
    let (overview, outbox) = (model.overview()?, model.outbox().unwrap_or_default());
    let outage = |state: &Option<PartState>| match state {
        Some(PartState::Down { reason }) => format!(" Unavailable: {reason}"),
        _ => String::new(),
    };
    let ledger = overview.ledger;
    let description = match index {
        0 => format!(
            "Accepts uploads and responds once they are on disk. {} since startup.",
            format::counted(ledger.acknowledged, "change")
        ),
        1 => format!(
            "Keeps changes on disk until the broker confirms them. {} pending; {} dead-lettered.",
            format::counted(outbox.waiting, "change"),
            format::grouped(outbox.set_aside)
        ),
        2 => format!("Carries changes from the outbox to the bridge.{}", outage(&overview.broker)),
        _ if overview.bridge.is_none() && overview.external_bridges == Some(0) => {
            "No bridge consumes the queue, so changes wait in the broker. Run grapevine bridge.".to_owned()
        }
        _ if overview.bridge.is_none() => {
            "Runs in another process and forwards changes from the broker to an entry peer.".to_owned()
        }
        _ => format!(
            "Forwards changes to an entry peer and waits until it has stored them. {} since startup.{}",
            format::counted(ledger.delivered, "change"),
            outage(&overview.bridge)
        ),
    };
    Some(view! { <h2>{title}</h2><p>{description}</p> }.into_any())
}

/// Renders a peer's newest files as list items, each with a link and its download state.
pub fn files(model: &Model, peer: &PeerId, name: &dyn Fn(&FileId) -> String) -> AnyView {
    let item = |(file, view): (&FileId, &FileView)| {
        let held = view.holders.get(peer)?;
        let is_deleted = view.change == Some(ChangeKind::Deleted);
        let state = match view.copies.get(peer).map(|copy| &copy.state) {
            _ if held.version < view.version && is_deleted => "deletion not received".to_owned(),
            _ if held.version < view.version => format!("v{} not received", view.version),
            _ if view.failures.contains(peer) => "failed".to_owned(),
            _ if is_deleted => "deleted".to_owned(),
            Some(CopyState::Whole) => "complete".to_owned(),
            Some(CopyState::Coming { held_bytes, .. }) => format!("{} downloaded", format::bytes(*held_bytes)),
            Some(CopyState::Waits { reason }) => format!("waiting: {reason}"),
            None => "metadata only".to_owned(),
        };
        let href = format!("{}/{file}", Tab::Files.address());
        Some(view! { <li><a href=href>{name(file)}</a>{format!(" v{}: {state}", held.version)}</li> }.into_any())
    };
    // File IDs sort by creation time.
    list(model.overview().into_iter().flat_map(|overview| overview.files.iter().rev()).filter_map(item).take(MAX_FILES))
}

pub fn counters(report: &PeerSaysOut) -> AnyView {
    list(report.counters.iter().map(|(name, count)| table::row(counter_label(name), [format::grouped(*count)])))
}

fn counter_label(name: &str) -> String {
    match name {
        "closed.lost" => "connections dropped".to_owned(),
        "closed.silent" => "connections timed out".to_owned(),
        "received.news" => "updates received".to_owned(),
        "received.known" => "updates already known".to_owned(),
        _ => name.replace(['.', '_'], " "),
    }
}

#[cfg(test)]
mod tests {
    use shared::ids::Version;
    use shared::wire::event::{Audience, Entry, Event};
    use shared::wire::overview::Overview;
    use shared::wire::stream::StreamFrame;

    use super::*;
    use crate::views::render;

    mod slow {
        use super::*;

        #[test]
        fn links_and_counters_have_labels() {
            let link = |id: u8, round_trip_us, is_eager| {
                let peer_id = PeerId([id; 32]).to_string();
                LinkOut { peer_id, round_trip_us, is_eager }
            };
            let report = PeerSaysOut {
                links: vec![link(1, Some(240), true), link(2, Some(12_400), false), link(3, None, false)],
                known_addresses: 9,
                counters: [("received.news".to_owned(), 1200)].into(),
            };
            let one = render(links(&Model::default(), &report, Some(&PeerId([2; 32]))));
            assert!(one.contains("12 ms") && one.matches("<tr>").count() == 1, "{one}");
            let rows = render(links(&Model::default(), &report, None));
            for expected in ["240 µs</td><td>pushed", "12 ms</td><td>announced", "not measured"] {
                assert!(rows.contains(expected), "{rows}");
            }
            assert_eq!(
                render(counters(&report)),
                "<tr><th scope=\"row\">updates received</th><td>1\u{202f}200</td></tr>"
            );
        }

        #[test]
        fn files_show_their_download_state() {
            let (peer, mut overview) = (PeerId([1; 32]), Overview::new(10, true));
            let [one, two] = ["1", "2"].map(|id| id.parse::<FileId>().unwrap());
            overview.load_catalogue(peer, [(one.clone(), Version(1)), (two, Version(3))]);
            overview.load_contents(peer, [(one, Version(1))]);
            let mut model = Model::default();
            model.apply(StreamFrame::snapshot(overview), true).unwrap();
            let name = |file: &FileId| format!("<{file}>");
            let item = |id, rest| format!("<li><a href=\"#files/{id}\">&lt;{id}&gt;</a> {rest}</li>");
            let expected = format!("{}{}", item(2, "v3: metadata only"), item(1, "v1: complete"));
            assert_eq!(render(files(&model, &peer, &name)), expected);
            let (file, version, change) = ("1".parse().unwrap(), Version(2), ChangeKind::Updated);
            let event = Event::FileStored { file, version, change, size_bytes: 1, audience: Audience::default() };
            model.apply(StreamFrame::Batch { entries: vec![Entry { seq: 1, at_ms: 1, event }] }, true).unwrap();
            assert!(render(files(&model, &peer, &name)).contains("</a> v1: v2 not received</li>"));
            assert_eq!(render(files(&model, &PeerId([2; 32]), &name)), "");
        }

        #[test]
        fn server_component_shows_its_role_and_outage() {
            let mut model = Model::default();
            assert_eq!(render(server_component(&model, 0)), "");
            let broker = Some(PartState::Down { reason: "no <route>".to_owned() });
            let overview = Overview { broker, ..Overview::new(10, false) };
            model.apply(StreamFrame::snapshot(overview), true).unwrap();
            assert!(
                render(server_component(&model, 1)).starts_with("<h2>outbox</h2><p>Keeps"),
                "{}",
                render(server_component(&model, 1))
            );
            assert!(
                render(server_component(&model, 2)).ends_with("Unavailable: no &lt;route&gt;</p>"),
                "{}",
                render(server_component(&model, 2))
            );
            assert_eq!(render(server_component(&model, 3)), "", "the bridge is external");
        }
    }
}

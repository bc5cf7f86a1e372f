//! What a peer says of itself, as HTML.

use shared::ids::{FileId, PeerId};
use shared::wire::copy_view::CopyState;
use shared::wire::event::PartState;
use shared::wire::file_view::FileView;
use shared::wire::queue::ChangeKind;
use shared::wire::rest::{LinkOut, PeerSaysOut};

use crate::html::escaped;
use crate::model::Model;
use crate::place::Place;
use crate::{format, picture};

/// How many of a peer's files are told. A guess: a screen.
const FILES: usize = 50;

/// Returns a peer's links, or the one with `other`, as rows of a table: with whom, the round trip, and how news goes there.
pub fn links(model: &Model, says: &PeerSaysOut, other: Option<&PeerId>) -> String {
    let is_meant = |link: &&LinkOut| other.is_none_or(|other| link.peer_id == other.to_string());
    let row = |link: &LinkOut| {
        let name = link.peer_id.parse().map_or_else(|_| link.peer_id.clone(), |peer| model.peer_label(&peer));
        let round_trip = link.round_trip_us.map_or_else(|| "not measured".to_owned(), format::micros);
        let way = if link.is_eager { "pushed (eager)" } else { "announced (lazy)" };
        format!("<tr><th scope=\"row\">{}</th><td>{round_trip}</td><td>{way}</td></tr>", escaped(&name))
    };
    says.links.iter().filter(is_meant).map(row).collect()
}

/// Returns what one of the server's parts is for, and how it is; see [`picture::parts`].
pub fn part(model: &Model, number: usize) -> String {
    let (parts, outbox) = (picture::parts(model, None), model.outbox().unwrap_or_default());
    let Some((part, overview)) = parts.get(number).zip(model.overview()) else { return String::new() };
    let is_away = |state: &Option<PartState>| match state {
        Some(PartState::Down { reason }) => format!(" Unavailable: {}", escaped(reason)),
        _ => String::new(),
    };
    let ledger = overview.ledger;
    let words = match number {
        0 => format!(
            "Accepts uploads and responds once they are on disk. {} since startup.",
            format::counted(ledger.acknowledged, "change")
        ),
        1 => format!(
            "Keeps changes on disk until the broker confirms them. {} pending; {} dead-lettered.",
            format::counted(outbox.waiting, "change"),
            format::grouped(outbox.set_aside)
        ),
        2 => format!("Carries changes from the outbox to the bridge.{}", is_away(&overview.broker)),
        _ => format!(
            "Forwards changes to an entry peer and waits until it has stored them. {} since startup.{}",
            format::counted(ledger.delivered, "change"),
            is_away(&overview.bridge)
        ),
    };
    format!("<h2>{}</h2><p>{words}</p>", part.words)
}

/// Returns the files that a peer knows, the newest first, as items of a list: each leads to its page, and says how much the peer has of it. `name`:
/// what people call a file. Of more than [`FILES`] those.
pub fn files(model: &Model, peer: &PeerId, name: &dyn Fn(&FileId) -> String) -> String {
    let item = |(file, view): (&FileId, &FileView)| {
        let held = view.holders.get(peer)?;
        let is_deleted = view.change == Some(ChangeKind::Deleted);
        let has = match view.copies.get(peer).map(|copy| &copy.state) {
            _ if held.version < view.version && is_deleted => "deletion not received".to_owned(),
            _ if held.version < view.version => format!("v{} not received", view.version),
            _ if is_deleted => "deleted".to_owned(),
            Some(CopyState::Whole) => "complete".to_owned(),
            Some(CopyState::Coming { held_bytes, .. }) => format!("{} downloaded", format::bytes(*held_bytes)),
            Some(CopyState::Waits { reason }) => format!("waiting: {reason}"),
            None => "metadata only".to_owned(),
        };
        let (address, name, has) =
            (escaped(&format!("{}/{file}", Place::Files.address())), escaped(&name(file)), escaped(&has));
        Some(format!("<li><a href=\"{address}\">{name}</a> v{}: {has}</li>", held.version))
    };
    // Later files have larger ids.
    model.overview().into_iter().flat_map(|overview| overview.files.iter().rev()).filter_map(item).take(FILES).collect()
}

/// Returns what has happened to a peer, in numbers, as rows of a table.
pub fn counters(says: &PeerSaysOut) -> String {
    let row = |(name, count): (&String, &u64)| {
        let name = escaped(&name.replace(['.', '_'], " "));
        format!("<tr><th scope=\"row\">{name}</th><td>{}</td></tr>", format::grouped(*count))
    };
    says.counters.iter().map(row).collect()
}

#[cfg(test)]
mod tests {
    use shared::ids::Version;
    use shared::wire::event::{Audience, Entry, Event};
    use shared::wire::overview::Overview;
    use shared::wire::stream::StreamFrame;

    use super::*;

    #[test]
    fn a_peers_links_and_counters_are_told_in_words() {
        let link = |id: u8, round_trip_us, is_eager| {
            let peer_id = PeerId([id; 32]).to_string();
            LinkOut { peer_id, round_trip_us, is_eager }
        };
        let says = PeerSaysOut {
            links: vec![link(1, Some(240), true), link(2, Some(12_400), false), link(3, None, false)],
            known_addresses: 9,
            counters: [("received.news".to_owned(), 1200)].into(),
        };
        let one = links(&Model::default(), &says, Some(&PeerId([2; 32])));
        assert!(one.contains("12 ms") && one.matches("<tr>").count() == 1, "{one}");
        let rows = links(&Model::default(), &says, None);
        for words in ["240 µs</td><td>pushed", "12 ms</td><td>announced", "not measured"] {
            assert!(rows.contains(words), "{rows}");
        }
        assert_eq!(counters(&says), "<tr><th scope=\"row\">received news</th><td>1\u{202f}200</td></tr>");
    }

    #[test]
    fn a_peers_files_are_told_with_how_much_it_has_of_each() {
        let (peer, mut overview) = (PeerId([1; 32]), Overview::new(10, true));
        let [one, two] = ["1", "2"].map(|id| id.parse::<FileId>().unwrap());
        overview.load_catalogue(peer, [(one.clone(), Version(1)), (two, Version(3))]);
        overview.load_contents(peer, [(one, Version(1))]);
        let mut model = Model::default();
        model.apply(StreamFrame::snapshot(overview), true).unwrap();
        let name = |file: &FileId| format!("<{file}>");
        let item = |id, rest| format!("<li><a href=\"#files/{id}\">&lt;{id}></a> {rest}</li>");
        let told = format!("{}{}", item(2, "v3: metadata only"), item(1, "v1: complete"));
        assert_eq!(files(&model, &peer, &name), told);
        let (file, version, change) = ("1".parse().unwrap(), Version(2), ChangeKind::Updated);
        let event = Event::FileStored { file, version, change, size_bytes: 1, audience: Audience::default() };
        model.apply(StreamFrame::Batch { entries: vec![Entry { seq: 1, at_ms: 1, event }] }, true).unwrap();
        assert!(files(&model, &peer, &name).contains("</a> v1: v2 not received</li>"));
        assert_eq!(files(&model, &PeerId([2; 32]), &name), "");
    }

    #[test]
    fn a_part_says_what_it_is_for_and_why_it_is_away() {
        let mut model = Model::default();
        assert_eq!(part(&model, 0), "");
        let broker = Some(PartState::Down { reason: "no <route>".to_owned() });
        let overview = Overview { broker, ..Overview::new(10, false) };
        model.apply(StreamFrame::snapshot(overview), true).unwrap();
        assert!(part(&model, 1).starts_with("<h2>outbox</h2><p>Keeps"), "{}", part(&model, 1));
        assert!(part(&model, 2).ends_with("Unavailable: no &lt;route></p>"), "{}", part(&model, 2));
        assert_eq!(part(&model, 3), "", "the bridge is elsewhere");
    }
}

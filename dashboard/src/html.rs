//! Parts of the page that only show something, as HTML: a tenth of the code that a view of their own would bring to the page.

pub mod inspector;
pub mod lab;
pub mod upload;

use shared::ids::{FileId, PeerId, Version};
use shared::sim::outcome::Outcome;
use shared::wire::condition::{Condition, Standing};
use shared::wire::event::{Entry, Names, PeerState};
use shared::wire::file_view::{FileView, Reach};
use shared::wire::overview::{Ledger, Overview};
use shared::wire::peer_view::PeerView;
use shared::wire::queue::ChangeKind;
use shared::wire::rest::FileOut;

use crate::format;
use crate::lane::Lane;
use crate::layout::clockwise;
use crate::layout::scene::Part;
use crate::model::Model;
use crate::model::way::{Way, copies_on_their_way, reach_words};
use crate::picture;
use crate::place::{Place, Ripple};
use crate::simulation::Simulation;

/// Returns a text as it stands in HTML, between tags or in quotes.
pub fn escaped(text: &str) -> String {
    let mut html = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '&' => html.push_str("&amp;"),
            '<' => html.push_str("&lt;"),
            '"' => html.push_str("&quot;"),
            _ => html.push(c),
        }
    }
    html
}

/// Returns the way of the latest version of a file that people call `name`: a sentence, and who acted when; nothing where the stream
/// doesn't tell of it. `has_bytes`: whether peers also fetch what is in it, which simulated ones don't.
pub fn way(model: &Model, file: &FileId, name: &str, has_bytes: bool) -> String {
    let Some((overview, view)) = model.overview().and_then(|overview| Some((overview, overview.files.get(file)?)))
    else {
        return String::new();
    };
    let way = Way::of(overview, file, view.version);
    let lane = Lane::of(view, &overview.peers).map(|lane| lane.html()).unwrap_or_default();
    let is_deleted = view.change == Some(ChangeKind::Deleted);
    let what = if is_deleted { "Deletion known" } else { "Known" };
    let since = way.since().map(|since| format!("; {since}")).unwrap_or_default();
    let bytes =
        if has_bytes && !is_deleted { format!("<p class=\"holds\">{}</p>", way.bytes()) } else { String::new() };
    format!(
        "<h2>{} v{}</h2><p class=\"knows\"><strong>{what} to {}</strong>{since}</p>{bytes}\
         <div class=\"lane\" aria-hidden=\"true\">{lane}</div>",
        escaped(name),
        view.version,
        way.result()
    )
}

/// Returns the way of a version as a picture alone; nothing where the stream doesn't tell of it any more.
pub fn lane(model: &Model, file: &FileId, version: Version) -> Option<String> {
    let overview = model.overview()?;
    let view = overview.files.get(file).filter(|view| view.version == version)?;
    Some(Lane::of(view, &overview.peers)?.html())
}

/// Returns why the picture shows no rings where they are wanted; nothing where it does.
pub fn untold(model: &Model, ripple: &Ripple) -> &'static str {
    let is_told = |overview: &Overview| {
        overview.files.get(&ripple.file).is_some_and(|view| picture::is_told(overview, ripple, view))
    };
    if model.overview().is_none_or(is_told) { "" } else { "This file's trace is no longer available. Showing the map." }
}

/// Returns where the latest version of a file is among the peers, and its bytes: a cell for each peer, and words.
pub fn spread(model: &Model, file: &FileOut) -> String {
    let overview = model.overview();
    let view = overview.and_then(|overview| Some((overview, overview.files.get(&file.id.parse().ok()?)?)));
    // The list may be older than the stream, which tells of the latest version. Somebody else's isn't this file's.
    let Some((overview, view)) = view.filter(|(_, view)| !view.is_foreign(Version(file.version))) else {
        let reached = file.peers_reached.map(|reached| format::counted(reached.into(), "replica"));
        let words = reached.unwrap_or_else(|| "unknown".to_owned());
        return format!("<small data-testid=\"file-reach\">{words}</small>");
    };
    let reach = view.reach(&overview.peers);
    let spread = view.spread(&overview.peers);
    let words = format!("<small data-testid=\"file-reach\">{}</small>", reach_words(&reach));
    if reach.is_whole() && spread.is_whole() {
        return format!("{}{words}", whole(&reach));
    }
    let mut bytes = copies_on_their_way(view, |peer| model.peer_label(peer));
    if spread != reach || !bytes.is_empty() {
        bytes.insert(0, format!("content: {}", reach_words(&spread)));
    }
    let cells = cells(overview, view);
    format!("{cells}{words}<small class=\"muted\">{}</small>", escaped(&bytes.join("; ")))
}

/// A file that is everywhere: a line, so that what isn't stands out. It is broken where that isn't known.
fn whole(reach: &Reach) -> String {
    let (have, elsewhere) = (reach.have, reach.elsewhere);
    format!(
        "<svg class=\"cells\" viewBox=\"0 0 {} 10\" preserveAspectRatio=\"none\" aria-hidden=\"true\">\
         <path d=\"M0 5h{have}v1h-{have}z\"/><path data-tone=\"unknown\" d=\"M{have} 5.5h{elsewhere}\"/></svg>",
        have.saturating_add(elsewhere)
    )
}

/// A cell for each peer that is to have a file, in the order in which they stand round the middle of the picture: high where it holds the
/// bytes, half as high where it knows of the version.
fn cells(overview: &Overview, view: &FileView) -> String {
    let is_member = |state: PeerState| state.takes_part() || state == PeerState::Killed;
    let members: Vec<_> = overview.peers.iter().filter(|(_, peer)| is_member(peer.state)).collect();
    let order = clockwise(members.iter().map(|(_, peer)| peer.slot));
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
    let cells: Vec<_> = order.into_iter().filter_map(|at| members.get(at)).enumerate().map(cell).collect();
    let paths = ["news", "wait", "bad"].map(|tone| {
        let path: String = cells.iter().filter(|(its, _)| *its == tone).map(|(_, path)| path.as_str()).collect();
        format!("<path data-tone=\"{tone}\" d=\"{path}\"/>")
    });
    format!(
        "<svg class=\"cells\" viewBox=\"0 0 {} 10\" preserveAspectRatio=\"none\" aria-hidden=\"true\">{}</svg>",
        cells.len().max(1),
        paths.concat()
    )
}

/// Returns what is known of a peer: its name, how it is, how many files it knows, and with whom it is linked.
pub fn peer(model: &Model, peer: &PeerId) -> String {
    let Some(view) = model.overview().and_then(|overview| overview.peers.get(peer)) else { return String::new() };
    let (glyph, tone) = match view.state {
        PeerState::Up => ("●", "ink"),
        PeerState::Origin => ("■", "ink"),
        PeerState::Remote => ("◆", "ink"),
        PeerState::Unknown => ("◇", "idle"),
        PeerState::Left => ("○", "idle"),
        PeerState::StandsBy => ("◐", "wait"),
        PeerState::Frozen => ("‖", "wait"),
        PeerState::Killed => ("✕", "bad"),
    };
    // A peer elsewhere tells that only now and then.
    let files = view.files.filter(|_| !matches!(view.state, PeerState::Remote | PeerState::Unknown));
    let files = files.map(|files| format!(", {}", format::counted(files.into(), "file"))).unwrap_or_default();
    let neighbours: Vec<String> = view.neighbours.iter().map(|neighbour| model.peer_label(neighbour)).collect();
    let linked = if neighbours.is_empty() { "no neighbours".to_owned() } else { neighbours.join(" ") };
    format!(
        "<strong>{}</strong> <span data-tone=\"{tone}\"><span aria-hidden=\"true\">{glyph}</span> {}</span>{files}\
         <small class=\"muted\">{linked}</small>",
        escaped(&model.peer_label(peer)),
        state_word(view.state)
    )
}

/// Returns a peer's state as a word.
pub fn state_word(state: PeerState) -> &'static str {
    match state {
        PeerState::Up => "up",
        PeerState::Origin => "this server",
        PeerState::Left => "left",
        PeerState::Killed => "killed",
        PeerState::StandsBy => "standby",
        PeerState::Frozen => "frozen",
        PeerState::Remote => "remote",
        PeerState::Unknown => "unknown",
    }
}

/// Returns the server's parts as items of a list: see [`picture::parts`].
pub fn parts(model: &Model) -> String {
    let item = |part: &Part| format!("<li data-tone=\"{}\">{}</li>", part.tone, part.words);
    picture::parts(model, None).iter().map(item).collect()
}

/// Returns what has become of all changes since the server started; nothing where there were none.
pub fn ledger(model: &Model) -> String {
    let overview = model.overview().filter(|overview| overview.ledger.acknowledged > 0);
    let Some(overview) = overview else { return String::new() };
    let Ledger { acknowledged, delivered, repeated, .. } = overview.ledger;
    let losses = [Condition::BadContents, Condition::LostContents, Condition::ChangesVanished];
    let counts = [
        Some(format!("{} acknowledged", format::counted(acknowledged, "change"))),
        // A bridge elsewhere doesn't tell.
        overview.bridge.is_some().then(|| format!("{} delivered", format::grouped(delivered))),
        Some(format!("{} dropped", format::counted(repeated, "duplicate"))),
        (!losses.iter().any(|loss| overview.conditions.contains_key(loss))).then(|| "0 lost".to_owned()),
    ];
    counts.into_iter().flatten().collect::<Vec<_>>().join(" · ")
}

/// Returns the faults that last as items of a list, with times of day where local time is `ahead_min` minutes ahead of UTC.
pub fn faults(model: &Model, ahead_min: i32) -> String {
    let standing = model.overview().into_iter().flat_map(|overview| &overview.conditions);
    let item = |(condition, standing): (&Condition, &Standing)| {
        let (detail, since) = (escaped(&standing.detail), format::clock(standing.since_ms, ahead_min));
        let since = format::whole_seconds(&since);
        // It has one line, and more while somebody points at it.
        format!("<li tabindex=\"0\"><strong>{condition}</strong> since {since}: {detail}</li>")
    };
    standing.map(item).collect()
}

/// Returns what happened as items of a list; `file`: what people call a file, `ahead_min` as for [`faults`], and `has_links`:
/// whether each leads to its moment in what the server has recorded.
pub fn entries<'a>(
    model: &Model,
    entries: impl Iterator<Item = &'a Entry>,
    file: &dyn Fn(&FileId) -> String,
    ahead_min: i32,
    has_links: bool,
) -> String {
    let names = Names { peer: &|peer| model.peer_label(peer), file };
    let item = |entry: &Entry| {
        let (time, topic) = (format::clock(entry.at_ms, ahead_min), entry.event.topic());
        let moment = format!("<time>{time}</time>");
        let address = || escaped(&Place::moment(entry.at_ms, entry.event.file()));
        let moment = if has_links { format!("<a href=\"{}\">{moment}</a>", address()) } else { moment };
        let sentence = escaped(&entry.event.sentence(&names));
        format!(
            "<li data-testid=\"event-row\" data-topic=\"{topic}\">{moment}<b>{topic}</b><span>{sentence}</span></li>"
        )
    };
    entries.map(item).collect()
}

/// Returns how many there are side by side, as columns in a square of 100, what is in an SVG. The first of `layers` has all; what the
/// others have of them is seen though it is little. Each has a tone.
pub fn strip(layers: &[(&str, Vec<usize>)]) -> String {
    let most = layers.first().and_then(|(_, all)| all.iter().max()).copied().unwrap_or(0).max(1);
    let layer = |(number, (tone, counts)): (usize, &(&str, Vec<usize>))| {
        let least = if number > 0 { 30 } else { 1 };
        let width = 100.0 / f64::from(u32::try_from(counts.len().max(1)).unwrap_or(u32::MAX));
        let column = |count: &usize| {
            let height = if *count > 0 { (count * 100 / most).max(least) } else { 0 };
            format!("v-{height}h{width:.3}v{height}")
        };
        format!("<path data-tone=\"{tone}\" d=\"M0 100{}z\"/>", counts.iter().map(column).collect::<String>())
    };
    layers.iter().enumerate().map(layer).collect()
}

/// Returns what a simulated run came to, as rows of a table, beside the best that can be; `None` before its end.
pub fn outcome(run: &Simulation) -> Option<String> {
    let Outcome { report, converged_ms, digest, .. } = run.outcome()?;
    let (hops, time) = run.least().unzip();
    let time = time.map(|time| format::millis(u64::try_from(time.as_millis()).unwrap_or(u64::MAX)));
    let delivered = report.expected.saturating_sub(report.lost);
    let rows = [
        match report.expected {
            0 => ("Delivered", "nothing was to be".to_owned(), String::new()),
            expected => ("Delivered", format!("{delivered} of {expected}"), "all".to_owned()),
        },
        ("Redundancy (RMR)", format!("{:.3}", report.rmr), "0".to_owned()),
        (
            "Last delivery hop (LDH)",
            format!("{:.1}", report.ldh),
            hops.map(|hops| hops.to_string()).unwrap_or_default(),
        ),
        ("Last delivery", format!("{:.0} ms", report.last_delivery_ms.mean), time.unwrap_or_default()),
        ("Agreement after the last fault", format::millis(*converged_ms), String::new()),
        ("Trace digest", format!("<code>{}…</code>", digest.get(..16).unwrap_or(digest)), String::new()),
    ];
    let row = |(what, is, best)| format!("<tr><th scope=\"row\">{what}</th><td>{is}</td><td>{best}</td></tr>");
    Some(rows.map(row).concat())
}

#[cfg(test)]
mod tests {
    use shared::wire::event::{Audience, Event, PartState};
    use shared::wire::stream::{OutboxView, StreamFrame};

    use super::*;

    #[test]
    fn where_a_file_is_not_known_to_be_the_line_is_broken() {
        let line = whole(&Reach { have: 2, elsewhere: 3, ..Reach::default() });
        assert!(line.contains("0 0 5 10") && line.contains("\"unknown\" d=\"M2 5.5h3\""), "{line}");
    }

    #[test]
    fn columns_are_as_high_as_their_share_of_the_most() {
        let strip = strip(&[("idle", vec![300, 1]), ("bad", vec![30, 0])]);
        assert!(strip.contains("\"idle\" d=\"M0 100v-100h50.000v100v-1h50.000v1z\""), "{strip}");
        assert!(strip.contains("\"bad\" d=\"M0 100v-30h50.000v30v-0h50.000v0z\""), "{strip}");
    }

    #[test]
    fn the_parts_of_the_server_tell_what_waits_and_what_is_wrong() {
        let mut model = Model::default();
        assert_eq!((parts(&model), ledger(&model)), (String::new(), String::new()));
        let broker = PartState::Down { reason: String::new() };
        let overview = Overview { broker: Some(broker), bridge: Some(PartState::Up), ..Overview::new(10, true) };
        model.apply(StreamFrame::snapshot(overview), true).unwrap();
        let outbox = Some(OutboxView { waiting: 1200, set_aside: 0 });
        model.apply(StreamFrame::Heartbeat { at_ms: 0, seq: 0, outbox }, true).unwrap();
        let words = parts(&model);
        assert!(words.contains("<li data-tone=\"wait\">outbox 1\u{202f}200</li>"), "{words}");
        assert!(
            words.contains("<li data-tone=\"bad\">broker is away</li><li data-tone=\"ink\">bridge</li>"),
            "{words}"
        );
    }

    #[test]
    fn each_peer_has_a_cell_that_says_how_much_of_a_file_it_has_until_all_have_all() {
        let (file, version, owner): (FileId, _, _) = ("f".parse().unwrap(), Version(1), None);
        let [a, b, c, d] = [1, 2, 3, 4].map(|n| PeerId([n; 32]));
        let mut overview = Overview::new(10, true);
        let mut tell = |event| {
            let seq = overview.seq + 1;
            overview.apply(Entry { seq, at_ms: seq, event });
            cells(&overview, overview.files.get(&file)?).into()
        };
        for peer in [a, b, c, d] {
            let addr = ([127, 0, 0, peer.0[0]], 9001).into();
            tell(Event::PeerStarted { peer, addr, files: 0 });
        }
        let applied =
            |peer| Event::UpdateApplied { peer, file: file.clone(), version, deleted: false, files: 1, owner: None };
        for peer in [a, b] {
            tell(applied(peer));
        }
        tell(Event::ContentHeld { peer: a, file: file.clone(), version, took_ms: None, owner });
        let shown: Option<String> = tell(Event::PeerStopped { peer: d, state: PeerState::Killed });
        // They stand at 0, 138, 275 and 53 degrees.
        let [high, half, low, dead] = ["M0 10v-10h.85v10z", "M2 10v-5h.85v5z", "M3 10v-2h.85v2z", "M1 10v-2h.85v2z"];
        let path = |tone: &str, path: &str| format!("<path data-tone=\"{tone}\" d=\"{path}\"/>");
        let wanted = [path("news", &format!("{high}{half}")), path("wait", low), path("bad", dead)].concat();
        assert!(shown.as_ref().is_some_and(|shown| shown.contains(&wanted)), "{shown:?}");
    }

    #[test]
    fn what_others_wrote_is_text_and_nothing_else() {
        let mut model = Model::default();
        let overview = Overview::new(10, true);
        model.apply(StreamFrame::snapshot(overview), true).unwrap();
        let (file, evil): (FileId, &str) = ("f".parse().unwrap(), "<img src=\"x\" onerror=a&b>");
        let (change, audience) = (ChangeKind::Uploaded, Audience::default());
        let stored = Event::FileStored { file: file.clone(), version: Version(1), change, size_bytes: 1, audience };
        let fault = Event::ConditionRaised { condition: Condition::DiskFull, detail: evil.to_owned() };
        let entries = (1..).zip([stored, fault]).map(|(seq, event)| Entry { seq, at_ms: 3_723_004, event }).collect();
        model.apply(StreamFrame::Batch { entries }, true).unwrap();
        let text = "&lt;img src=&quot;x&quot; onerror=a&amp;b>";
        assert!(
            way(&model, &file, evil, true)
                .starts_with(&format!("<h2>{text} v1</h2><p class=\"knows\"><strong>Known to no"))
        );
        let item = format!("<li tabindex=\"0\"><strong>disk full</strong> since 01:02:03: {text}</li>");
        assert_eq!(faults(&model, 0), item);
        assert_eq!(way(&model, &"g".parse().unwrap(), evil, true), "");
        let ripple = |file: &str| Ripple { file: file.parse().unwrap(), is_by_hops: true };
        assert!(
            untold(&model, &ripple("f")).is_empty() && untold(&model, &ripple("g")).contains("no longer available")
        );
    }
}

//! Status of the server and its peers.

use leptos::prelude::*;
use shared::ids::PeerId;
use shared::wire::event::PeerState;
use shared::wire::fleet::{MachineState, MachineView};
use shared::wire::overview::DeliveryCounters;

use super::list;
use crate::fleet::RECONNECTING;
use crate::layout::status::Status;
use crate::model::Model;
use crate::route::Tab;
use crate::{format, topology};

/// Renders a peer's name, state and file count, above what it `runs` or else its number of neighbours. Returns `None` for an
/// unknown peer.
pub fn peer_summary(model: &Model, peer: &PeerId, runs: Option<String>) -> Option<AnyView> {
    let view = model.overview()?.peers.get(peer)?;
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
    let remote = view.machine.as_ref().filter(|_| !view.state.is_ours());
    let (glyph, tone, label) = match remote {
        Some(machine) if model.is_reconnecting(machine) => ("◇", "idle", RECONNECTING),
        Some(machine) => machine_state(machine),
        None if Status::of(view) == Status::Indirect => (glyph, "ink", Status::Indirect.label()),
        None => (glyph, tone, state_word(view.state)),
    };
    // File counts from the census are too old to be accurate.
    let files = view.files.filter(|_| view.state.is_ours() || remote.is_some_and(|machine| !machine.legacy));
    let failed = view.machine.as_ref().map(|machine| machine.files_failed).filter(|count| *count > 0);
    let files = files.map(|files| format!(", {}", format::counted(files.into(), "file")));
    let detail = runs.unwrap_or_else(|| format::counted(view.neighbours.len() as u64, "neighbour"));
    let summary = view! {
        <strong>{model.peer_label(peer)}</strong>
        " "
        <span data-tone=tone><span aria-hidden="true">{glyph}</span>" "{label}</span>
        {files}
        {failed.map(|count| view! { ", "<span data-tone="bad">{format!("{count} failed")}</span> })}
        <small class="muted">{detail}</small>
    };
    Some(summary.into_any())
}

/// Returns a remote machine's glyph, tone and label.
fn machine_state(machine: &MachineView) -> (&'static str, &'static str, &'static str) {
    match machine.state {
        _ if machine.legacy => ("◇", "bad", "legacy"),
        MachineState::Online => ("◆", "ink", "online"),
        MachineState::Stopped => ("○", "wait", "stopped"),
        MachineState::Offline => ("✕", "bad", "offline"),
    }
}

/// Renders the commands that link a server to machines, or `None` if it has machines.
pub fn link_help(model: &Model) -> Option<AnyView> {
    let overview = model.overview().filter(|_| model.is_unlinked())?;
    let addr = match overview.peers.values().find(|view| view.state == PeerState::Origin).map(|view| view.addr) {
        Some(addr) if addr.ip().is_unspecified() => format!("SERVER:{}", addr.port()),
        Some(addr) => addr.to_string(),
        None => "SERVER:PORT".to_owned(),
    };
    let help = view! {
        <p class="link-help" data-testid="link-help">
            "Run "<code>{format!("grapevine peer --peer {addr}")}</code>" or restart with "
            <code>"grapevine serve --peer HOST:PORT"</code>
        </p>
    };
    Some(help.into_any())
}

/// Like [`link_help`], for a cluster, which refuses machines that have not been invited.
pub fn invitation_help(model: &Model) -> Option<AnyView> {
    let help = view! {
        <p class="link-help" data-testid="link-help">
            "Run "<code>"grapevine cluster invite"</code>" on the server to "
            <a href=Tab::Machines.address()>"add a machine"</a>
        </p>
    };
    model.is_unlinked().then(|| help.into_any())
}

/// Uses the roster's words for a local peer too.
fn state_word(state: PeerState) -> &'static str {
    match state {
        PeerState::Up => "online",
        PeerState::Left | PeerState::Killed => Status::from(state).label(),
        state => state_label(state),
    }
}

pub fn state_label(state: PeerState) -> &'static str {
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

/// Renders the server components as list items, as a text alternative to the graph.
pub fn pipeline(model: &Model) -> AnyView {
    let components = topology::server_components(model, None).into_iter();
    list(components.map(|component| view! { <li data-tone=component.tone>{component.words}</li> }.into_any()))
}

/// Summarises the file changes since the server started. Returns an empty string if there were none.
pub fn ledger(model: &Model) -> String {
    let overview = model.overview().filter(|overview| overview.ledger.acknowledged > 0);
    let Some(overview) = overview else { return String::new() };
    let DeliveryCounters { acknowledged, delivered, repeated, .. } = overview.ledger;
    let scope = if overview.machines().all(|(_, machine)| machine.local) { "" } else { " locally" };
    let counts = [
        Some(format!("{} acknowledged", format::counted(acknowledged, "change"))),
        // Only machines report the deliveries of an external bridge.
        (overview.bridge.is_some() || delivered > 0)
            .then(|| format!("{} entered the overlay", format::grouped(delivered))),
        // Remote machines do not report duplicates.
        overview.has_local_peers().then(|| format!("{} dropped{scope}", format::counted(repeated, "duplicate"))),
    ];
    counts.into_iter().flatten().collect::<Vec<_>>().join(" · ")
}

#[cfg(test)]
mod tests {
    use shared::ids::{FileId, Version};
    use shared::wire::condition::Condition;
    use shared::wire::event::{Audience, Entry, Event, PartState};
    use shared::wire::overview::Overview;
    use shared::wire::queue::ChangeKind;
    use shared::wire::stream::{OutboxView, StreamFrame};

    use super::*;
    use crate::model::testing::{self, Fleet};
    use crate::route::Ripple;
    use crate::views::{events, render, trace};

    mod slow {
        use shared::wire::release_event::LogEntry;

        use super::*;

        #[test]
        fn pipeline_shows_backlog_and_outages() {
            let mut model = Model::default();
            assert_eq!((render(pipeline(&model)), ledger(&model)), (String::new(), String::new()));
            let broker = PartState::Down { reason: String::new() };
            let overview = Overview { broker: Some(broker), bridge: Some(PartState::Up), ..Overview::new(10, true) };
            model.apply(StreamFrame::snapshot(overview), true).unwrap();
            let outbox = Some(OutboxView { waiting: 1200, set_aside: 0 });
            model.apply(StreamFrame::Heartbeat { at_ms: 0, seq: 0, outbox }, true).unwrap();
            let html = render(pipeline(&model));
            assert!(html.contains("<li data-tone=\"wait\">outbox 1\u{202f}200</li>"), "{html}");
            assert!(
                html.contains("<li data-tone=\"bad\">broker unreachable</li><li data-tone=\"ink\">bridge</li>"),
                "{html}"
            );
        }

        #[test]
        fn user_text_is_escaped() {
            let mut model = Model::default();
            let overview = Overview::new(10, true);
            model.apply(StreamFrame::snapshot(overview), true).unwrap();
            let (file, evil): (FileId, &str) = ("f".parse().unwrap(), "<img src=\"x\" onerror=a&b>");
            let (change, audience) = (ChangeKind::Uploaded, Audience::default());
            let stored = Event::FileStored { file: file.clone(), version: Version(1), change, size_bytes: 1, audience };
            let fault = Event::ConditionRaised { condition: Condition::DiskFull, detail: evil.to_owned() };
            let entries: Vec<_> =
                (1..).zip([stored, fault]).map(|(seq, event)| Entry { seq, at_ms: 3_723_004, event }).collect();
            model.apply(StreamFrame::Batch { entries: entries.clone() }, true).unwrap();
            let text = "&lt;img src=\"x\" onerror=a&amp;b&gt;";
            let summary = render(trace::summary(&model, &file, evil, true));
            assert!(summary.starts_with(&format!("<h2>{text} v1</h2>")), "{summary}");
            let log = render(events::rows(&model, entries.iter().map(LogEntry::Event), &|_| evil.to_owned(), 0, true));
            assert!(log.contains(text) && !log.contains("<img"), "{log}");

            assert!(trace::summary(&model, &"g".parse().unwrap(), evil, true).is_none());
            let notice =
                |id: &str| trace::unavailable_notice(&model, &Ripple { file: id.parse().unwrap(), is_by_hops: true });
            assert!(notice("f").is_empty() && notice("g").contains("no longer available"));
        }

        #[test]
        fn remote_machine_shows_its_escaped_name_and_state() {
            let mut fleet = Fleet::of(0);
            fleet.report(1, |machine| (machine.name, machine.files_failed) = ("<b>".to_owned(), 1));
            let html = render(peer_summary(&fleet.model, &testing::peer(1), None));
            assert!(["&lt;b&gt;", "online", "1 failed"].iter().all(|text| html.contains(text)), "{html}");
            fleet.set_state(1, MachineState::Offline);
            assert!(render(peer_summary(&fleet.model, &testing::peer(1), None)).contains("offline"));
        }

        #[test]
        fn unlinked_server_shows_its_peer_address() {
            assert!(render(link_help(&Fleet::of(0).model)).contains("grapevine peer --peer 127.0.0.1:9000"));
            assert!(link_help(&Fleet::of(1).model).is_none());
        }

        #[test]
        fn unlinked_cluster_asks_for_an_invitation() {
            let html = render(invitation_help(&Fleet::of(0).model));
            assert!(html.contains("grapevine cluster invite") && !html.contains("--peer"), "{html}");
            assert!(invitation_help(&Fleet::of(1).model).is_none());
        }
    }
}

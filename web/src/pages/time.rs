//! The Time view, which replays the server's recording, live events or a saved recording. The graph, trace and event
//! list share one playback position.

mod history;

use std::collections::BTreeSet;
use std::time::Duration;

use dashboard::model::Model;
use dashboard::replay::Replay;
use dashboard::route::Tab;
use dashboard::{format, views};
use leptos::callback::Callback;
use leptos::prelude::*;
use shared::ids::{FileId, PeerId};
use shared::wire::event::{Event, PartState, PeerState, TOPICS};
use shared::wire::fleet::MachineState;
use shared::wire::release_event::{LogEntry, LogFilter, ReleaseEntry};
use shared::wire::stream::FLEET_VERSION;
use web_sys::HtmlInputElement;

use crate::components::dropdown::Choice;
use crate::components::playback_screen::PlaybackScreen;
use crate::components::player::Controls;
use crate::components::reactive::{click, dynamic, effect, flag, memo, text};
use crate::components::shell_commands::{Command, Curl};
use crate::pages::requests::Throttle;
use crate::pages::time::history::History;
use crate::server_url;
use crate::session::{self, Session};

/// Minimum interval between requests for file names.
const REFRESH_INTERVAL: Duration = Duration::from_secs(3);
/// The number of buckets in the activity histogram.
const BUCKETS: usize = 200;
/// Maximum number of events listed.
const MAX_EVENTS: usize = 200;
/// The number of recent files offered in the file filter.
const MAX_FILES: usize = 50;

#[component]
pub fn Time(session: Session) -> impl IntoView {
    let is_visible = memo(move || session.tab() == Tab::Time);
    let history = History::new(session, is_visible.into());
    let controls = history.player.controls;
    let last_view = StoredValue::new(None);
    effect(move || {
        let view = session.view();
        // Keep the playback position when the user navigates away and back.
        if view.place == Tab::Time && last_view.get_value().as_ref() != Some(&view) {
            last_view.set_value(Some(view.clone()));
            history.navigate(view);
        }
    });
    let was_live = StoredValue::new(false);
    effect(move || {
        let is_live = is_visible.get() && controls.is_live.get() && session.model.with(|model| model.place().is_some());
        if is_live {
            history.catch_up(was_live.get_value());
        }
        was_live.set_value(is_live);
    });
    let (changes, throttle) = (memo(move || session.model.with(Model::file_changes)), Throttle::new(REFRESH_INTERVAL));
    effect(move || {
        if is_visible.get() && changes.get() > 0 {
            throttle.run(move || history.fetch_names());
        }
    });
    let name = Callback::new(move |file: FileId| session.called(&file));
    // The histogram depends on the recording's length, not on the playback position.
    let length = memo(move || (controls.end.get(), controls.model.with(|_| history.player.read(Replay::seq))));
    let strip = dynamic(move || {
        length.get();
        history.player.read(histogram)
    });
    let clock = text(move || {
        controls.now.get();
        match history.player.read(Replay::clock_ms) {
            0 => String::new(), // no recording loaded yet
            at_ms => format::clock(at_ms, session::utc_offset_min()),
        }
    });
    view! {
        <div class="past" class:film=flag(move || !controls.is_live.get())>
            <PlaybackScreen
                controls=controls
                name=name
                has_bytes=true
                file=Signal::derive(move || history.file.get().parse().ok())
                clock=clock
                strip=strip
                more=history.recording_controls().into_any()
                chosen=history.peers
            />
            <section class="side" aria-labelledby="events-title">
                <div class="title">
                    <h2 id="events-title">"Events"</h2>
                    {history.filters()}
                </div>
                // Not a live region: events arrive too fast for a screen reader.
                <ol
                    class="events"
                    aria-label="Events"
                    data-testid="past-events"
                    on:click=click(move |event| history.handle_link_click(&event))
                >
                    {dynamic(move || history.event_rows())}
                </ol>
            </section>
        </div>
    }
}

impl History {
    /// Renders the filtered events up to the playback position.
    fn event_rows(self) -> AnyView {
        let topic = self.topic.get();
        let filter = LogFilter {
            topic: (!topic.is_empty()).then_some(topic),
            file: self.file.get().parse().ok(),
            peers: self.peers.get().into_iter().collect(),
        };
        let name = |file: &FileId| self.session.called(file);
        let has_links = self.is_from_server.get();
        self.player.controls.model.with(|model| {
            // Release events come from the live stream, because a recording has only their placeholders.
            let played = model.overview().filter(|_| has_links).map_or(0, |overview| overview.seq);
            let is_shown = |entry: &&ReleaseEntry| entry.seq <= played && filter.matches_release(entry);
            let releases: Vec<_> =
                self.session.model.with_untracked(|live| live.release_log().filter(is_shown).cloned().collect());
            self.player.read(|replay| {
                let newest = replay.newest_first(|event| filter.matches(event)).take(MAX_EVENTS);
                let entries = LogEntry::merged(newest, &releases);
                views::events::rows(model, entries.into_iter(), &name, session::utc_offset_min(), has_links)
            })
        })
    }

    /// Renders the controls to go live and to link to, save or open a recording.
    fn recording_controls(self) -> impl IntoView {
        let Controls { is_live, now, .. } = self.player.controls;
        let label = text(move || {
            let new = self.session.model.with(Model::told).saturating_sub(self.seen.get());
            if is_live.get() || new == 0 { "Now".to_owned() } else { format!("Now, +{} new", format::grouped(new)) }
        });
        let open = move |event| {
            let input = event_target::<HtmlInputElement>(&event);
            if let Some(file) = input.files().and_then(|files| files.get(0)) {
                self.open(file);
            }
            input.set_value("");
        };
        let address = text(move || {
            now.get();
            Tab::moment(self.player.read(Replay::clock_ms), self.file.get().parse().ok().as_ref())
        });
        let day = text(move || {
            now.get();
            match self.player.read(Replay::clock_ms) {
                0 => String::new(),
                at_ms => day(at_ms),
            }
        });
        let path = format!("/recording?format={FLEET_VERSION}");
        let recording = format!("{}{path}", server_url::api());
        let command = Signal::derive(move || {
            vec![Command::download("Save the recording", "--compressed", &path, "recording.json")]
        });
        view! {
            <span class="muted" data-testid="past-day">{day}</span>
            <a
                class="button"
                href=Tab::Time.address()
                aria-current=text(move || is_live.get().to_string())
                data-testid="live"
                on:click=click(move |_| self.go_live())
            >
                {label}
            </a>
            <a class="button quiet" href=address data-testid="moment-link" hidden=flag(move || !self.is_from_server.get())>
                "Link to this moment"
            </a>
            <a class="button quiet needs-read-all" href=recording download="recording.json">"Save"</a>
            <label class="button quiet">
                "Open recording"
                <input type="file" class="hidden" accept=".json" data-testid="recording" on:change=open />
            </label>
            <Curl commands=command />
        }
    }

    /// Renders the topic, peer and file filters.
    fn filters(self) -> impl IntoView {
        let Self { topic, file, peers, player, .. } = self;
        let model = player.controls.model;
        let topics = memo(|| TOPICS.map(|topic| (topic.to_owned(), topic.to_owned())).to_vec());
        let peer_changes = memo(move || model.with(Model::peer_changes));
        let known_peers = memo(move || {
            peer_changes.get();
            let named = |model: &Model, peer: &PeerId| (peer.to_string(), model.peer_label(peer));
            model.with_untracked(|model| model.peers_by_address().iter().map(|peer| named(model, peer)).collect())
        });
        let file_changes = memo(move || model.with(Model::file_changes));
        let files = memo(move || {
            file_changes.get();
            let chosen = file.get().parse().ok();
            let newest = model.with_untracked(|model| {
                let files = model.overview().into_iter().flat_map(|overview| overview.files.keys().rev());
                files.filter(|file| Some(*file) != chosen.as_ref()).take(MAX_FILES).cloned().collect::<Vec<FileId>>()
            });
            chosen
                .clone()
                .into_iter()
                .chain(newest)
                .map(|file| (file.to_string(), self.session.called(&file)))
                .collect()
        });
        let all_peers = text(move || match peers.with(BTreeSet::len) {
            0 | 1 => "all peers".to_owned(),
            count => format!("{count} peers"),
        });
        let selected_peer = Signal::derive(move || {
            peers.with(|peers| peers.first().filter(|_| peers.len() == 1).map(PeerId::to_string).unwrap_or_default())
        });
        let choose_peer = Callback::new(move |peer: String| peers.set(peer.parse().into_iter().collect()));
        let choose = |chosen: RwSignal<String>| Callback::new(move |value| chosen.set(value));
        view! {
            <Choice what="Topic" all=text(|| "all topics") chosen=topic.into() choose=choose(topic) options=topics />
            <Choice what="Peer" all=all_peers chosen=selected_peer choose=choose_peer options=known_peers />
            <Choice what="File" all=text(|| "all files") chosen=file.into() choose=choose(file) options=files />
        }
    }
}

/// Renders a histogram of all events, with failures highlighted.
fn histogram(replay: &Replay) -> AnyView {
    views::events::histogram(&[("idle", replay.counts(BUCKETS, |_| true)), ("bad", replay.counts(BUCKETS, is_failure))])
}

fn is_failure(event: &Event) -> bool {
    match event {
        Event::PeerStopped { state, .. } => *state == PeerState::Killed,
        Event::Broker { state } => matches!(state, PartState::Down { .. }),
        Event::MachineChanged { machine, .. } => machine.state == MachineState::Offline,
        Event::MachineFinished { error, .. } => error.is_some(),
        Event::ConditionRaised { .. } => true,
        _ => false,
    }
}

/// Formats Unix milliseconds as a local date, such as `Wed Dec 23 2026`.
fn day(at_ms: u64) -> String {
    let seconds = u32::try_from(at_ms / 1000).unwrap_or(u32::MAX);
    js_sys::Date::new(&(f64::from(seconds) * 1000.0).into()).to_date_string().into()
}

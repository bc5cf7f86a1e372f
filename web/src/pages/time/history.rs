//! State of the Time view: loads a recording from the server or a file, and appends live events.

use std::time::Duration;

use dashboard::api::RestError;
use dashboard::model::Model;
use dashboard::playback::Playback as _;
use dashboard::replay::Replay;
use dashboard::route::View;
use leptos::ev::MouseEvent;
use leptos::prelude::*;
use wasm_bindgen::JsCast;
use wasm_bindgen_futures::JsFuture;
use web_sys::{Element, File};

use crate::components::peer_graph::SelectedPeers;
use crate::components::player::{AtEnd, Controls, Player};
use crate::pages::requests::{RequestScope, Throttle};
use crate::rest;
use crate::session::Session;

/// Minimum interval between downloads of the recording.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// The number of file names to fetch, which is the server's page limit.
const MAX_NAMES: usize = 500;
/// How much of the end of an opened recording is played: enough to watch an upload propagate.
const REPLAY_TAIL: Duration = Duration::from_secs(10);
const FORBIDDEN: u16 = 403;

/// The Time view's player and filters. Copies share state.
#[derive(Debug, Clone, Copy)]
pub(super) struct History {
    pub(super) session: Session,
    pub(super) player: Player<Replay>,
    /// The topic filter; empty for all topics.
    pub(super) topic: RwSignal<String>,
    /// The ID of the file to filter by and trace; empty for all files.
    pub(super) file: RwSignal<String>,
    /// The peer filter; empty for all peers.
    pub(super) peers: SelectedPeers,
    /// Whether the recording came from the server, so that links into it work for other users.
    pub(super) is_from_server: RwSignal<bool>,
    /// The event count when the user last followed live events.
    pub(super) seen: RwSignal<u64>,
    /// A request counter, used to discard outdated responses.
    generation: StoredValue<u32>,
    in_flight: StoredValue<bool>,
    throttle: Throttle,
    requests: RequestScope,
}

impl History {
    /// Creates an empty, paused player that advances only while `is_visible` is true.
    pub(super) fn new(session: Session, is_visible: Signal<bool>) -> Self {
        let history = Self {
            session,
            player: Player::new(Replay::default(), is_visible, AtEnd::Now),
            topic: RwSignal::default(),
            file: RwSignal::default(),
            peers: SelectedPeers::default(),
            is_from_server: RwSignal::new(true),
            seen: RwSignal::new(0),
            generation: StoredValue::new(0),
            in_flight: StoredValue::new(false),
            throttle: Throttle::new(REFRESH_INTERVAL),
            requests: RequestScope::new(),
        };
        history.player.controls.plays.set(false);
        history
    }

    /// Shows the file and time given in the URL.
    pub(super) fn navigate(self, view: View) {
        self.file.set(view.file.map(|file| file.to_string()).unwrap_or_default());
        let Some(at_ms) = view.at_ms else { return self.go_live() };
        self.next_generation();
        let Controls { is_live, plays, goal, .. } = self.player.controls;
        let find = |replay: &Replay| replay.moment(at_ms).filter(|_| at_ms <= replay.last_ms());
        is_live.set(false);
        match self.player.read(find).filter(|_| self.is_from_server.get_untracked()) {
            Some(moment) => {
                plays.set(false);
                goal.set(Some(moment));
            }
            None => self.fetch(Some(at_ms)),
        }
    }

    /// Handles a click on a link to the current URL, for which the browser fires no `hashchange`.
    pub(super) fn handle_link_click(self, event: &MouseEvent) {
        let target = event.target().and_then(|target| target.dyn_into::<Element>().ok());
        let link = target.and_then(|target| target.closest("a").ok().flatten());
        if link.and_then(|link| link.get_attribute("href")) == Some(self.session.address.get_untracked()) {
            self.navigate(self.session.view());
        }
    }

    pub(super) fn go_live(self) {
        self.next_generation();
        let Controls { is_live, plays, goal, .. } = self.player.controls;
        plays.set(false);
        goal.set(None);
        is_live.set(true);
    }

    /// Invalidates any request in flight and returns the next request number.
    fn next_generation(self) -> u32 {
        self.in_flight.set_value(false);
        self.generation.update_value(|generation| *generation += 1);
        self.generation.get_value()
    }

    /// Appends newly received frames, or fetches the recording again if any are missing. Animates them only if
    /// `is_visible` is set.
    pub(super) fn catch_up(self, is_visible: bool) {
        if self.in_flight.get_value() {
            return;
        }
        let Controls { now, end, is_live, .. } = self.player.controls;
        let (is_at_end, latest) = (now.get_untracked() == end.get_untracked(), self.session.take_latest());
        let mut is_complete = latest.is_some() && self.is_from_server.get_untracked();
        if let Some(latest) = latest.filter(|latest| is_complete && (!latest.is_empty() || !is_at_end)) {
            self.player.show_all(is_at_end && is_visible, |replay| is_complete = replay.hear(&latest).is_ok());
        }
        // The recording may be ahead of the stream, but must not fall behind it.
        let known = self.session.model.with_untracked(|model| model.place().map(|place| place.seq));
        if !is_complete || known > Some(self.player.read(Replay::seq)) {
            self.throttle.run(move || {
                if is_live.get_untracked() {
                    self.fetch(None);
                }
            });
        }
        self.note_seen();
    }

    fn note_seen(self) {
        self.seen.set(self.session.model.with_untracked(Model::told));
    }

    /// Fetches the server's recording, then seeks to `at_ms` or follows live events.
    fn fetch(self, at_ms: Option<u64>) {
        let generation = self.next_generation();
        self.in_flight.set_value(true);
        drop(self.session.take_latest());
        self.requests.run(async move {
            let text = rest::recording(&self.session.user.get_untracked()).await;
            if self.generation.get_value() != generation {
                return;
            }
            self.in_flight.set_value(false);
            let read = match text {
                // Users without access to the recording start from the state this tab has received.
                Err(RestError::Refused { status: FORBIDDEN, .. }) => Ok(self.replay_from_model()),
                text => text.and_then(|text| Replay::read(&text).map_err(|error| RestError::Answer(error.to_string()))),
            };
            if let Some(replay) = self.ok_or_report(read) {
                self.show(replay, at_ms);
            }
        });
    }

    fn show(self, replay: Replay, at_ms: Option<u64>) {
        let Controls { is_live, goal, .. } = self.player.controls;
        let is_reading = !is_live.get_untracked() && self.player.read(Replay::seq) > 0;
        if at_ms.is_none() && is_reading {
            return; // the user paused in the meantime
        }
        let before = Some(self.player.take()).filter(|_| self.is_from_server.get_untracked()).unwrap_or_default();
        let began_ms = self.session.model.with_untracked(Model::place).map_or(0, |place| place.began_ms);
        let replay = replay.of_run(began_ms, before);
        let moment = at_ms.filter(|at_ms| *at_ms <= replay.last_ms()).and_then(|at_ms| replay.moment(at_ms));
        self.begin(replay, true);
        if moment.is_some() {
            goal.set(moment);
            return;
        }
        if at_ms.is_some() {
            self.session.say("That time is outside the server's recording. Showing live events.".to_owned());
            is_live.set(true);
        }
        self.player.show_all(false, |_| ());
    }

    /// Fetches the names of the newest files, since events carry only IDs.
    pub(super) fn fetch_names(self) {
        self.requests.run(async move {
            let path = rest::first_page(MAX_NAMES, "", "newest");
            if let Ok(page) = rest::list_files(&self.session.user.get_untracked(), &path).await {
                self.session.learn_names(&page.files);
            }
        });
    }

    fn replay_from_model(self) -> Replay {
        drop(self.session.take_latest());
        let known = self.session.model.with_untracked(|model| model.overview().cloned());
        known.map(Replay::after_state).unwrap_or_default()
    }

    fn begin(self, replay: Replay, is_from_server: bool) {
        self.is_from_server.set(is_from_server);
        self.player.begin(replay);
        let Controls { plays, at_end, .. } = self.player.controls;
        plays.set(false);
        at_end.set(if is_from_server { AtEnd::Now } else { AtEnd::Again(REPLAY_TAIL) });
        self.note_seen();
    }

    /// Plays a saved recording.
    pub(super) fn open(self, file: File) {
        let generation = self.next_generation();
        self.requests.run(async move {
            let read = |text: String| Replay::read(&text).map_err(|error| RestError::File(error.to_string()));
            let opened = self.ok_or_report(text_of(&file).await.and_then(read));
            if let Some(replay) = opened.filter(|_| self.generation.get_value() == generation) {
                let first = replay.end().saturating_sub(REPLAY_TAIL);
                // Clear errors about a previously opened file.
                self.session.notices.set(Vec::new());
                self.begin(replay, false);
                let Controls { is_live, plays, goal, .. } = self.player.controls;
                is_live.set(false);
                goal.set(Some(first));
                plays.set(true);
            }
        });
    }

    fn ok_or_report(self, read: Result<Replay, RestError>) -> Option<Replay> {
        match read {
            Ok(replay) => Some(replay),
            failed @ Err(_) => self.session.report(failed, String::new()),
        }
    }
}

async fn text_of(file: &File) -> Result<String, RestError> {
    let text = JsFuture::from(file.text()).await;
    Ok(text.map_err(|error| RestError::Browser(format!("{error:?}")))?.as_string().unwrap_or_default())
}

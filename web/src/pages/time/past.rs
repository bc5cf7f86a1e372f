//! State of the Time view: loads a recording from the server or a file, and appends live events.

use std::time::Duration;

use dashboard::api::RestError;
use dashboard::film::Film as _;
use dashboard::model::Model;
use dashboard::place::View;
use dashboard::replay::Replay;
use leptos::ev::MouseEvent;
use leptos::prelude::*;
use wasm_bindgen::JsCast;
use wasm_bindgen_futures::JsFuture;
use web_sys::{Element, File};

use crate::components::peer_graph::Chosen;
use crate::components::player::{AtEnd, Controls, Player};
use crate::pages::calls::{Calls, Pace};
use crate::rest;
use crate::session::Session;

/// Minimum interval between downloads of the recording.
const PAUSE: Duration = Duration::from_secs(1);
/// The number of file names to fetch, which is the server's page limit.
const NAMED: usize = 500;
/// How much of the end of an opened recording is played: enough to watch an upload propagate.
const AGAIN: Duration = Duration::from_secs(10);
const FORBIDDEN: u16 = 403;

/// The Time view's player and filters. Copies share state.
#[derive(Debug, Clone, Copy)]
pub(super) struct Past {
    pub(super) session: Session,
    pub(super) player: Player<Replay>,
    /// The topic filter; empty for all topics.
    pub(super) topic: RwSignal<String>,
    /// The ID of the file to filter by and trace; empty for all files.
    pub(super) file: RwSignal<String>,
    /// The peer filter; empty for all peers.
    pub(super) peers: Chosen,
    /// Whether the recording came from the server, so that links into it work for other users.
    pub(super) is_of_server: RwSignal<bool>,
    /// The event count when the user last followed live events.
    pub(super) seen: RwSignal<u64>,
    /// A request counter, used to discard outdated responses.
    turns: StoredValue<u32>,
    is_coming: StoredValue<bool>,
    pace: Pace,
    calls: Calls,
}

impl Past {
    /// Creates an empty, paused player that advances only while `is_seen` is true.
    pub(super) fn new(session: Session, is_seen: Signal<bool>) -> Self {
        let past = Self {
            session,
            player: Player::new(Replay::default(), is_seen, AtEnd::Now),
            topic: RwSignal::default(),
            file: RwSignal::default(),
            peers: Chosen::default(),
            is_of_server: RwSignal::new(true),
            seen: RwSignal::new(0),
            turns: StoredValue::new(0),
            is_coming: StoredValue::new(false),
            pace: Pace::new(PAUSE),
            calls: Calls::new(),
        };
        past.player.controls.plays.set(false);
        past
    }

    /// Shows the file and time given in the URL.
    pub(super) fn lead_to(self, view: View) {
        self.file.set(view.file.map(|file| file.to_string()).unwrap_or_default());
        let Some(at_ms) = view.at_ms else { return self.watch() };
        self.turn();
        let Controls { is_live, plays, goal, .. } = self.player.controls;
        let find = |film: &Replay| film.moment(at_ms).filter(|_| at_ms <= film.last_ms());
        is_live.set(false);
        match self.player.read(find).filter(|_| self.is_of_server.get_untracked()) {
            Some(moment) => {
                plays.set(false);
                goal.set(Some(moment));
            }
            None => self.fetch(Some(at_ms)),
        }
    }

    /// Handles a click on a link to the current URL, for which the browser fires no `hashchange`.
    pub(super) fn lead_again(self, event: &MouseEvent) {
        let pointed = event.target().and_then(|target| target.dyn_into::<Element>().ok());
        let link = pointed.and_then(|pointed| pointed.closest("a").ok().flatten());
        if link.and_then(|link| link.get_attribute("href")) == Some(self.session.address.get_untracked()) {
            self.lead_to(self.session.view());
        }
    }

    /// Switches to following live events.
    pub(super) fn watch(self) {
        self.turn();
        let Controls { is_live, plays, goal, .. } = self.player.controls;
        plays.set(false);
        goal.set(None);
        is_live.set(true);
    }

    /// Invalidates any request in flight and returns the next request number.
    fn turn(self) -> u32 {
        self.is_coming.set_value(false);
        self.turns.update_value(|turns| *turns += 1);
        self.turns.get_value()
    }

    /// Appends newly received frames, or fetches the recording again if any are missing. Animates them only if
    /// `watched` is set.
    pub(super) fn go_on(self, watched: bool) {
        if self.is_coming.get_value() {
            return;
        }
        let Controls { now, end, is_live, .. } = self.player.controls;
        let (is_at_end, latest) = (now.get_untracked() == end.get_untracked(), self.session.take_latest());
        let mut is_whole = latest.is_some() && self.is_of_server.get_untracked();
        if let Some(latest) = latest.filter(|latest| is_whole && (!latest.is_empty() || !is_at_end)) {
            self.player.show_all(is_at_end && watched, |film| is_whole = film.hear(&latest).is_ok());
        }
        // The recording may be ahead of the stream, but must not fall behind it.
        let known = self.session.model.with_untracked(|model| model.place().map(|place| place.seq));
        if !is_whole || known > Some(self.player.read(Replay::seq)) {
            self.pace.run(move || {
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
        let turn = self.turn();
        self.is_coming.set_value(true);
        drop(self.session.take_latest());
        self.calls.run(async move {
            let text = rest::recording(&self.session.user.get_untracked()).await;
            if self.turns.get_value() != turn {
                return;
            }
            self.is_coming.set_value(false);
            let read = match text {
                // Users without access to the recording start from the state this tab has received.
                Err(RestError::Refused { status: FORBIDDEN, .. }) => Ok(self.heard()),
                text => text.and_then(|text| Replay::read(&text).map_err(|error| RestError::Answer(error.to_string()))),
            };
            if let Some(film) = self.told(read) {
                self.show(film, at_ms);
            }
        });
    }

    fn show(self, film: Replay, at_ms: Option<u64>) {
        let Controls { is_live, goal, .. } = self.player.controls;
        let is_reading = !is_live.get_untracked() && self.player.read(Replay::seq) > 0;
        if at_ms.is_none() && is_reading {
            return; // the user paused in the meantime
        }
        let before = Some(self.player.take()).filter(|_| self.is_of_server.get_untracked()).unwrap_or_default();
        let began_ms = self.session.model.with_untracked(Model::place).map_or(0, |place| place.began_ms);
        let film = film.of_run(began_ms, before);
        let moment = at_ms.filter(|at_ms| *at_ms <= film.last_ms()).and_then(|at_ms| film.moment(at_ms));
        self.begin(film, true);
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
    pub(super) fn ask_names(self) {
        self.calls.run(async move {
            let path = rest::first_page(NAMED, "", "newest");
            if let Ok(page) = rest::list_files(&self.session.user.get_untracked(), &path).await {
                self.session.learn_names(&page.files);
            }
        });
    }

    fn heard(self) -> Replay {
        drop(self.session.take_latest());
        let known = self.session.model.with_untracked(|model| model.overview().cloned());
        known.map(Replay::after_state).unwrap_or_default()
    }

    fn begin(self, film: Replay, is_of_server: bool) {
        self.is_of_server.set(is_of_server);
        self.player.begin(film);
        let Controls { plays, at_end, .. } = self.player.controls;
        plays.set(false);
        at_end.set(if is_of_server { AtEnd::Now } else { AtEnd::Again(AGAIN) });
        self.note_seen();
    }

    /// Plays a saved recording.
    pub(super) fn open(self, file: File) {
        let turn = self.turn();
        self.calls.run(async move {
            let read = |text: String| Replay::read(&text).map_err(|error| RestError::File(error.to_string()));
            let opened = self.told(text_of(&file).await.and_then(read));
            if let Some(film) = opened.filter(|_| self.turns.get_value() == turn) {
                let first = film.end().saturating_sub(AGAIN);
                // Clear errors about a previously opened file.
                self.session.notices.set(Vec::new());
                self.begin(film, false);
                let Controls { is_live, plays, goal, .. } = self.player.controls;
                is_live.set(false);
                goal.set(Some(first));
                plays.set(true);
            }
        });
    }

    /// Returns the recording, or shows the error to the user.
    fn told(self, read: Result<Replay, RestError>) -> Option<Replay> {
        match read {
            Ok(film) => Some(film),
            failed @ Err(_) => self.session.report(failed, String::new()),
        }
    }
}

async fn text_of(file: &File) -> Result<String, RestError> {
    let text = JsFuture::from(file.text()).await;
    Ok(text.map_err(|error| RestError::Browser(format!("{error:?}")))?.as_string().unwrap_or_default())
}

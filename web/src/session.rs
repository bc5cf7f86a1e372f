//! State shared by all views: the user, network model, connection, selection and notifications.

use std::collections::BTreeSet;
use std::time::Duration;

use dashboard::api::RestError;
use dashboard::format;
use dashboard::layout::scene::SelectionKind;
use dashboard::model::connection::Connection;
use dashboard::model::{ApplyError, Model};
use dashboard::route::{Tab, View};
use dashboard::small_map::SmallMap;
use gloo_timers::future::TimeoutFuture;
use leptos::ev;
use leptos::leptos_dom::helpers::{
    request_animation_frame, set_interval_with_handle, set_timeout, window_event_listener,
    window_event_listener_untyped,
};
use leptos::prelude::*;
use leptos::reactive::spawn_local_scoped_with_cancellation;
use shared::ids::{FileId, PeerId, UserId};
use shared::wire::release_event::ReleaseEntry;
use shared::wire::rest::FileOut;
use shared::wire::stream::{StreamFrame, StreamPosition};
use wasm_bindgen::JsCast;
use web_sys::window;

use crate::recent_frames::{RecentFrames, now_ms};
use crate::socket::{self, Listener};
use crate::tasks::{self, Task};
use crate::{server_url, tab_storage, user};

/// Session storage key for the stream format that last triggered a reload. Prevents reload loops.
const RELOADED_KEY: &str = "grapevine.reloaded-for";
/// Session storage key for the progress of the open lesson. Its value is empty once the panel has been closed.
pub(crate) const LESSON_KEY: &str = "grapevine.lesson";
/// Maximum number of cached file names, including those of deleted files.
const NAME_LIMIT: usize = 2000;

/// Maximum number of notifications shown at once.
const MAX_NOTICES: usize = 3;

const PRESENT_KEY: &str = "p";
/// The target of the "Skip to content" link.
const CONTENT: &str = "#content";
/// Minimum interval between redraws, which keeps changing text readable.
const MIN_REDRAW_INTERVAL_MS: u64 = 200;
/// Idle time after a redraw, as a multiple of its duration. Limits redrawing to a quarter of the browser's time.
const IDLE_FACTOR: u64 = 3;
/// Cap on the redraw delay, in case the clock changed or the machine slept.
const MAX_REDRAW_DELAY_MS: u64 = 2000;
/// How often the displayed age of the data is updated.
const TICK: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Notice {
    pub text: String,
    pub is_error: bool,
    /// The expiry time in Unix milliseconds.
    until_ms: u64,
}

/// A handle to the shared state. Copies refer to the same session.
#[derive(Debug, Clone, Copy)]
pub struct Session {
    pub user: RwSignal<UserId>,
    /// The state built from the event stream. Notifications to subscribers are throttled.
    pub model: RwSignal<Model>,
    pub connection: RwSignal<Connection>,
    /// Seconds since the last stream frame, or `None` before the first.
    pub age_s: RwSignal<Option<u64>>,
    /// Whether the displayed data may be out of date.
    pub stale: Memo<bool>,
    /// Cached file names by file ID.
    pub names: RwSignal<SmallMap<String, String>>,
    /// The URL fragment, including the `#`, which selects the view.
    pub address: RwSignal<String>,
    /// The selected peers.
    pub chosen: RwSignal<BTreeSet<PeerId>>,
    /// Whether the selection is of peers, a link or a server component.
    pub pointed: RwSignal<SelectionKind>,
    /// Whether the lessons panel is open.
    pub learns: RwSignal<bool>,
    /// Whether presentation mode, which enlarges all text, is on.
    pub presents: RwSignal<bool>,
    /// The visible notifications, oldest first.
    pub notices: RwSignal<Vec<Notice>>,
    /// Whether machines need an invitation. `None` until the server has responded.
    pub(crate) in_cluster: RwSignal<Option<bool>>,
    /// The authenticated user. `None` on a server without accounts.
    pub(crate) account: RwSignal<Option<UserId>>,
    /// How many requests for the identity have succeeded in a row.
    pub(crate) responses: RwSignal<u8>,
    /// The displayed files whose names have not been looked up yet.
    pub(crate) unnamed: StoredValue<BTreeSet<FileId>>,
    /// The names of files outside the user's file list. `None` if the server does not list the file.
    looked_up: RwSignal<SmallMap<FileId, Option<String>>>,
    recent: StoredValue<RecentFrames>,
    hurry: StoredValue<bool>,
    redraw: StoredValue<RedrawThrottle>,
}

#[derive(Debug, Clone, Copy, Default)]
struct RedrawThrottle {
    is_due: bool,
    /// The earliest time for the next redraw, in Unix milliseconds.
    not_before_ms: u64,
}

impl Session {
    /// Creates a session for the user saved in this browser. Returns `None` only if the default user name is invalid.
    pub fn new() -> Option<Self> {
        let user = user::remembered()?;
        let (connection, age_s) = (RwSignal::new(Connection::default()), RwSignal::new(None));
        Some(Self {
            user: RwSignal::new(user),
            model: RwSignal::new(Model::default()),
            connection,
            age_s,
            stale: Memo::new(move |_| connection.get().is_stale(age_s.get())),
            in_cluster: RwSignal::new(None),
            account: RwSignal::new(None),
            responses: RwSignal::new(0),
            unnamed: StoredValue::default(),
            looked_up: RwSignal::new(SmallMap::new()),
            recent: StoredValue::default(),
            names: RwSignal::new(SmallMap::new()),
            address: RwSignal::new(server_url::fragment()),
            chosen: RwSignal::default(),
            pointed: RwSignal::default(),
            learns: RwSignal::new(tab_storage::get(LESSON_KEY).is_some_and(|saved| !saved.is_empty())),
            presents: RwSignal::new(false),
            notices: RwSignal::default(),
            hurry: StoredValue::new(false),
            redraw: StoredValue::default(),
        })
    }

    /// Opens the event stream, which closes when the current reactive owner is disposed.
    pub fn connect(self) {
        self.install_listeners();
        #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "any number is a good seed")]
        let seed = (js_sys::Math::random() * 9e15) as u64;
        let stream: Task = Box::pin(async move { socket::run(&server_url::stream(), seed, &self).await });
        spawn_local_scoped_with_cancellation(stream);
    }

    /// Installs the data age timer and the window listeners for navigation, shortcuts and reconnecting when the tab
    /// becomes visible or goes online.
    fn install_listeners(self) {
        if let Ok(timer) = set_interval_with_handle(move || self.update_age(), TICK) {
            on_cleanup(move || timer.clear());
        }
        let resume = move || {
            self.update_age();
            if is_tab_visible() && matches!(self.connection.get_untracked(), Connection::Waiting { .. }) {
                self.hurry();
            }
        };
        let online = window_event_listener(ev::online, move |_| resume());
        let hash_change = window_event_listener_untyped("hashchange", move |_| {
            let address = server_url::fragment();
            // The skip link does not change the view.
            if address != CONTENT {
                self.address.set(address);
            }
        });
        let key_down = window_event_listener_untyped("keydown", move |event| {
            let event: ev::KeyboardEvent = event.unchecked_into();
            let has_modifier = event.ctrl_key() || event.alt_key() || event.meta_key();
            if event.key() == PRESENT_KEY && !has_modifier && !is_typing() {
                self.presents.update(|presents| *presents = !*presents);
            }
            if event.key() == "Escape" {
                self.point_at_nothing();
            }
        });
        // This event bubbles from the document to the window.
        let visibility = window_event_listener_untyped("visibilitychange", move |_| resume());
        on_cleanup(move || {
            online.remove();
            hash_change.remove();
            key_down.remove();
            visibility.remove();
        });
    }

    /// Clears the selection.
    pub fn point_at_nothing(self) {
        self.pointed.set(SelectionKind::Peers);
        self.chosen.update(BTreeSet::clear);
    }

    fn update_age(self) {
        let age_s = self.heard_ms().map(|last_frame_ms| now_ms().saturating_sub(last_frame_ms) / 1000);
        if self.age_s.get_untracked() != age_s {
            self.age_s.set(age_s);
        }
    }

    /// Returns the route parsed from the URL fragment.
    pub fn view(self) -> View {
        self.address.with(|address| View::at(address))
    }

    pub(crate) fn tab(self) -> Tab {
        self.view().place
    }

    /// Returns the selected file, or else the most recently changed one.
    pub(crate) fn traced_file(self) -> Option<FileId> {
        self.view().file.or_else(|| self.model.with(|model| model.latest_file().cloned()))
    }

    /// Returns when the last stream frame arrived, in Unix milliseconds.
    pub fn heard_ms(self) -> Option<u64> {
        self.recent.with_value(|recent| recent.at_ms)
    }

    /// Returns whether the server is reachable, and shows an error if it is not.
    pub fn may_act(self) -> bool {
        let may = !self.stale.get_untracked();
        if !may {
            self.show("Cannot reach the server. The request was not sent.".to_owned(), true);
        }
        may
    }

    /// Takes the JSON frames received since the last call, each followed by a comma. Returns `None` on the first call
    /// or if frames are missing.
    pub fn take_latest(self) -> Option<String> {
        self.recent.try_update_value(|recent| recent.latest.replace(String::new())).flatten()
    }

    /// Skips the remaining reconnect delay.
    pub fn hurry(self) {
        self.hurry.set_value(true);
    }

    /// Switches user and saves the choice in the browser.
    pub fn switch_user(self, user: UserId) {
        user::remember(&user);
        self.user.set(user);
    }

    pub fn learn_names(self, files: &[FileOut]) {
        let known =
            self.names.with_untracked(|names| files.iter().all(|file| names.get(&file.id) == Some(&file.filename)));
        if !known {
            self.names.update(|names| {
                if names.entries().len() + files.len() > NAME_LIMIT {
                    *names = SmallMap::new();
                }
                for file in files {
                    names.put(file.id.clone(), file.filename.clone());
                }
            });
        }
    }

    /// Caches the results of looking up names.
    pub(crate) fn learn_looked_up(self, found: Vec<(FileId, Option<String>)>) {
        self.unnamed.update_value(|unnamed| {
            for (file, _) in &found {
                unnamed.remove(file);
            }
        });
        self.looked_up.update(|names| {
            if names.entries().len() + found.len() > NAME_LIMIT {
                *names = SmallMap::new();
            }
            for (file, name) in found {
                names.put(file, name);
            }
        });
    }

    /// Returns a file's cached name, or else its shortened ID. An unknown name is looked up.
    pub fn called(self, file: &FileId) -> String {
        let name = self.names.with(|names| names.get(&file.to_string()).cloned());
        let known = name.map(Some).or_else(|| self.looked_up.with(|names| names.get(file).cloned()));
        if known.is_none() {
            self.unnamed.update_value(|unnamed| {
                if unnamed.len() < NAME_LIMIT {
                    unnamed.insert(file.clone());
                }
            });
        }
        known.flatten().unwrap_or_else(|| format::short_file(file))
    }

    /// Shows an informational notification.
    pub fn say(self, text: String) {
        self.show(text, false);
    }

    /// Shows `done` as a notification on success, or the error on failure.
    pub fn report<T>(self, result: Result<T, RestError>, done: String) -> Option<T> {
        match result {
            Ok(value) => {
                self.say(done);
                Some(value)
            }
            Err(error) => {
                self.show(error.to_string(), true);
                None
            }
        }
    }

    /// Shows a temporary notification. It replaces earlier ones, except for errors.
    fn show(self, text: String, is_error: bool) {
        let duration_ms = if is_error { 12_000 } else { 4_000 };
        let until_ms = now_ms() + u64::from(duration_ms);
        self.notices.update(|notices| {
            notices.retain(|shown| shown.is_error && shown.text != text);
            let too_many = (notices.len() + 1).saturating_sub(MAX_NOTICES);
            notices.drain(..too_many);
            notices.push(Notice { text, is_error, until_ms });
        });
        tasks::spawn(async move {
            TimeoutFuture::new(duration_ms).await;
            self.notices.try_update(|notices| notices.retain(|shown| shown.until_ms != until_ms));
        });
    }

    /// Notifies the model's subscribers on an animation frame, batching changes that arrive close together.
    fn notify_soon(self) {
        let RedrawThrottle { is_due: false, not_before_ms } = self.redraw.get_value() else { return };
        self.redraw.set_value(RedrawThrottle { is_due: true, not_before_ms });
        let wait_ms = not_before_ms.saturating_sub(now_ms()).min(MAX_REDRAW_DELAY_MS);
        let notify = move || {
            let begun_ms = now_ms();
            self.redraw
                .try_set_value(RedrawThrottle { is_due: false, not_before_ms: begun_ms + MIN_REDRAW_INTERVAL_MS });
            self.model.notify();
            // The next frame starts once this one is drawn, which measures the cost of the redraw.
            request_animation_frame(move || {
                let took_ms = now_ms().saturating_sub(begun_ms);
                let not_before_ms = begun_ms + MIN_REDRAW_INTERVAL_MS.max((IDLE_FACTOR + 1) * took_ms);
                self.redraw.try_update_value(|redraw| redraw.not_before_ms = not_before_ms);
            });
        };
        if wait_ms == 0 {
            request_animation_frame(notify);
        } else {
            set_timeout(move || request_animation_frame(notify), Duration::from_millis(wait_ms));
        }
    }
}

impl Listener for Session {
    fn connection(&self, state: Connection) {
        if self.connection.get_untracked() != state {
            self.connection.set(state);
        }
    }

    fn frame(&self, frame: StreamFrame, text: &str) -> Result<(), ApplyError> {
        self.recent.update_value(|recent| recent.note(&frame, text));
        self.update_age();
        // Do not animate events that occurred while disconnected.
        let is_live = is_tab_visible() && self.connection.get_untracked() == Connection::Connected;
        let applied = self.model.try_update_untracked(|model| model.apply(frame, is_live));
        self.notify_soon();
        applied.unwrap_or(Ok(()))
    }

    fn releases(&self, releases: Vec<ReleaseEntry>) {
        self.model.try_update_untracked(|model| model.announce(releases));
    }

    fn place(&self) -> Option<StreamPosition> {
        self.model.with_untracked(Model::place)
    }

    fn hurried(&self) -> bool {
        let hurried = self.hurry.get_value();
        self.hurry.set_value(false);
        hurried
    }

    fn outdated(&self, found: u32) -> bool {
        let found = found.to_string();
        let has_tried = tab_storage::get(RELOADED_KEY).is_some_and(|tried| tried == found);
        !has_tried && tab_storage::set(RELOADED_KEY, &found) && location().reload().is_ok()
    }
}

pub fn utc_offset_min() -> i32 {
    #[expect(clippy::cast_possible_truncation, reason = "whole minutes, less than a day")]
    let behind = js_sys::Date::new_0().get_timezone_offset() as i32;
    -behind
}

fn is_tab_visible() -> bool {
    window().and_then(|window| window.document()).is_none_or(|document| !document.hidden())
}

/// Whether a form field has keyboard focus.
fn is_typing() -> bool {
    let focused = window().and_then(|window| window.document()).and_then(|document| document.active_element());
    focused.is_some_and(|element| matches!(element.tag_name().as_str(), "INPUT" | "SELECT" | "TEXTAREA"))
}

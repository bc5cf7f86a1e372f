//! Keeps REST data about machines and rollouts up to date.

use dashboard::api::RestError;
use dashboard::model::Model;
use gloo_timers::future::TimeoutFuture;
use leptos::prelude::*;
use leptos::reactive::spawn_local_scoped_with_cancellation;

use crate::recent_frames::now_ms;
use crate::session::Session;
use crate::tasks::Task;

pub(crate) const CHECK_INTERVAL_MS: u32 = 100;
const MIN_PAUSE_MS: u64 = 400;
/// Free disk space and the progress of older files change without an event.
const IDLE_PAUSE_MS: u64 = 5000;
/// In case the machine slept during a request.
const MAX_PAUSE_MS: u64 = 60_000;
/// Pause after a request, as a multiple of its duration, so that a large fleet is fetched less often.
const IDLE_FACTOR: u64 = 4;

/// Runs `fetch` when `input` or the fleet changes, and periodically, until the current component is unmounted.
///
/// Requests never overlap. They pause while `input` is `None`, the browser tab is hidden or the server is unreachable.
pub fn refetch_on_fleet_change<T: Clone + PartialEq + 'static, F: Future<Output = ()> + 'static>(
    session: Session,
    input: impl Fn() -> Option<T> + 'static,
    fetch: impl Fn(T) -> F + 'static,
) {
    refetch(session, move || if document().hidden() { None } else { input() }, || true, fetch);
}

/// Like [`refetch_on_fleet_change`], for a response whose every change has an event. It repeats only a failed request.
pub(crate) fn refetch_on_events<
    T: Clone + PartialEq + 'static,
    U: Send + Sync + 'static,
    F: Future<Output = ()> + 'static,
>(
    session: Session,
    input: impl Fn() -> Option<T> + 'static,
    fetched: Fetched<U>,
    fetch: impl Fn(T) -> F + 'static,
) {
    refetch(session, input, move || fetched.has_error(), fetch);
}

/// Repeats the request without a change only while `needs_polling`. A hidden browser tab makes requests too, because it
/// still shows its title, but less often.
pub(crate) fn refetch<T: Clone + PartialEq + 'static, F: Future<Output = ()> + 'static>(
    session: Session,
    input: impl Fn() -> Option<T> + 'static,
    needs_polling: impl Fn() -> bool + 'static,
    fetch: impl Fn(T) -> F + 'static,
) {
    let task: Task = Box::pin(async move {
        let (mut last_input, mut last_changes, mut finished_ms, mut pause_ms) = (None, 0, 0, 0);
        loop {
            let current = untrack(|| if is_connected_to_server(session) { input() } else { None });
            let (changes, started_ms) = (session.model.with_untracked(Model::fleet_changes), now_ms());
            let wait_ms =
                if changes == last_changes || document().hidden() { pause_ms.max(IDLE_PAUSE_MS) } else { pause_ms };
            let may_differ = changes != last_changes || untrack(&needs_polling);
            let is_due = current != last_input || (may_differ && started_ms.abs_diff(finished_ms) >= wait_ms);
            last_input.clone_from(&current);
            if is_due && let Some(current) = current {
                untrack(|| fetch(current)).await;
                (last_changes, finished_ms) = (changes, now_ms());
                pause_ms = (finished_ms.abs_diff(started_ms) * IDLE_FACTOR).clamp(MIN_PAUSE_MS, MAX_PAUSE_MS);
            }
            TimeoutFuture::new(CHECK_INTERVAL_MS).await;
        }
    });
    spawn_local_scoped_with_cancellation(task);
}

/// The latest response to a repeated request. Copies share state.
#[derive(Debug)]
pub(crate) struct Fetched<T> {
    value: RwSignal<Option<T>>,
    error: RwSignal<Option<RestError>>,
}

impl<T> Clone for Fetched<T> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<T> Copy for Fetched<T> {}

impl<T: Send + Sync + 'static> Fetched<T> {
    pub(crate) fn new() -> Self {
        Self { value: RwSignal::new(None), error: RwSignal::new(None) }
    }

    /// Stores a response. The last value stays on display during an outage, but not after the server rejects a request.
    pub(crate) fn set(self, response: Result<T, RestError>) {
        self.error.set(response.as_ref().err().cloned());
        if !matches!(response, Err(RestError::Unreachable | RestError::Refused { status: 429 | 500.., .. })) {
            self.value.set(response.ok());
        }
    }

    pub(crate) fn map<U>(self, read: impl FnOnce(&T) -> U) -> Option<U> {
        self.value.with(|value| value.as_ref().map(read))
    }

    pub(crate) fn has_error(self) -> bool {
        self.error.with(Option::is_some)
    }

    /// Returns whether the server responded to the last request with an error.
    pub(crate) fn is_failing(self) -> bool {
        self.error.with(|error| error.as_ref().is_some_and(|error| *error != RestError::Unreachable))
    }

    /// Reads the value, or else the default.
    pub(crate) fn or_default<U>(self, read: impl FnOnce(&T) -> U) -> U
    where
        T: Default,
    {
        self.value.with(|value| read(value.as_ref().unwrap_or(&T::default())))
    }

    /// Renders the last request's error, or a placeholder before the first response.
    pub(crate) fn status(self, subject: &str) -> Option<AnyView> {
        let (class, message) = match self.error.get() {
            Some(error) => ("error", format!("Failed to load {subject}: {error}")),
            None if self.value.with(Option::is_none) => ("muted", "Loading…".to_owned()),
            None => return None,
        };
        Some(view! { <p class=class role="status">{message}</p> }.into_any())
    }
}

/// Returns whether the event stream is live and comes from a server. A standalone peer has no roster or accounts.
pub(crate) fn is_connected_to_server(session: Session) -> bool {
    !session.stale.get() && session.model.with(|model| model.overview().is_some() && !model.is_a_peers())
}

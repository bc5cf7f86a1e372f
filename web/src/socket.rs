//! The event stream's WebSocket client. Reconnects with backoff when the connection closes or goes silent.

use std::time::Duration;

use dashboard::json;
use dashboard::model::connection::Connection;
use dashboard::model::lag::LagMeter;
use dashboard::model::{ApplyError, is_supported_format};
use futures_util::StreamExt;
use futures_util::future::{Either, select};
use gloo_net::websocket::futures::WebSocket;
use gloo_net::websocket::{Message, WebSocketError};
use gloo_timers::future::TimeoutFuture;
use js_sys::{Array, Uint8Array};
use serde::Deserialize;
use shared::backoff::Backoff;
use shared::rng::Rng;
use shared::wire::release_event::{ReleaseEntry, ReleaseFrame};
use shared::wire::stream::{FLEET_VERSION, HEARTBEAT_TIMEOUT, StreamFrame, StreamPosition};
use wasm_bindgen::prelude::wasm_bindgen;
use wasm_bindgen::{JsCast, JsValue};
use wasm_bindgen_futures::JsFuture;
use web_sys::{Blob, Response};

use crate::recent_frames::now_ms;

/// Reconnect delays. Attempts are cheap, and the dashboard should recover within a second of the server.
const BACKOFF: Backoff = Backoff { first: Duration::from_millis(500), longest: Duration::from_secs(1) };
/// How often the reconnect delay updates its countdown and checks for a manual retry.
const TICK_MS: u32 = 250;

/// Callbacks from the WebSocket client to the application.
pub trait Listener {
    fn connection(&self, state: Connection);
    /// Returns the stream position to resume from, or `None` to start with a snapshot.
    fn place(&self) -> Option<StreamPosition>;
    /// Handles a frame and its JSON `text`.
    ///
    /// # Errors
    /// Fails if the frame cannot be applied to the current state.
    fn frame(&self, frame: StreamFrame, text: &str) -> Result<(), ApplyError>;
    /// Handles the release events of the next frame.
    fn releases(&self, _releases: Vec<ReleaseEntry>) {}
    /// Whether an immediate retry was requested since the last call.
    fn hurried(&self) -> bool;
    /// Called when the server uses a different stream format. Returns whether the page is reloading.
    fn outdated(&self, found: u32) -> bool;
}

/// Keeps the event stream connected, returning only if its format is incompatible. Dropping the future disconnects.
pub async fn run(url: &str, seed: u64, listener: &impl Listener) {
    let mut rng = Rng::from_seed(seed);
    let mut failed = 0;
    let mut position = listener.place();
    loop {
        match attempt(&address(url, position), listener).await {
            Disconnect::Behind => {
                failed = 0;
                position = None;
                continue;
            }
            Disconnect::AfterFrames => failed = 0,
            Disconnect::BeforeFrames => {}
            Disconnect::Outdated(found) => {
                if !listener.outdated(found) {
                    listener.connection(Connection::Incompatible);
                }
                return;
            }
        }
        wait(BACKOFF.delay(failed, &mut rng), listener).await;
        failed = failed.saturating_add(1);
        position = listener.place();
        listener.connection(Connection::Reconnecting);
    }
}

/// How one connection ended.
enum Disconnect {
    AfterFrames,
    BeforeFrames,
    /// Frames arrive faster than the page applies them. A snapshot replaces the backlog.
    Behind,
    Outdated(u32),
}

async fn attempt(url: &str, listener: &impl Listener) -> Disconnect {
    let Ok(mut socket) = WebSocket::open(url) else { return Disconnect::BeforeFrames };
    let mut connected = false;
    let mut lag = LagMeter::default();
    while let Some(Ok(message)) = next(&mut socket).await {
        let text = match message {
            Message::Text(text) => text,
            Message::Bytes(bytes) => match decompressed(&bytes).await {
                Ok(text) => text,
                Err(_damaged) => break,
            },
        };
        let frame = match json::read(&text) {
            Ok(frame) => frame,
            Err(error) => match json::read(&text) {
                Ok(ReleaseFrame { releases }) => {
                    listener.releases(releases);
                    continue;
                }
                Err(_) => return classify_parse_error(&text, &error, connected),
            },
        };
        if lag.is_late(&frame, now_ms()) {
            return Disconnect::Behind;
        }
        match listener.frame(frame, &text) {
            Ok(()) if connected => {}
            Ok(()) => {
                connected = true;
                listener.connection(Connection::Connected);
            }
            Err(ApplyError::Format { found }) => return Disconnect::Outdated(found),
            Err(error @ (ApplyError::Gap { .. } | ApplyError::NoSnapshot)) => {
                leptos::logging::warn!("{error}; requesting a new snapshot");
                break;
            }
        }
    }
    if connected { Disconnect::AfterFrames } else { Disconnect::BeforeFrames }
}

/// Returns the URL that resumes the stream from `position`.
fn address(url: &str, position: Option<StreamPosition>) -> String {
    let position =
        position.map(|position| format!("&began_ms={}&after={}", position.began_ms, position.seq)).unwrap_or_default();
    format!("{url}?compressed=true&format={FLEET_VERSION}&releases=true{position}")
}

#[wasm_bindgen]
extern "C" {
    /// The browser's decompression API, bound here because web-sys marks it unstable. All browsers since 2023, which
    /// the style sheet requires, support it.
    type DecompressionStream;
    #[wasm_bindgen(constructor, catch)]
    fn new(format: &str) -> Result<DecompressionStream, JsValue>;
}

async fn decompressed(bytes: &[u8]) -> Result<String, JsValue> {
    let stream = DecompressionStream::new("deflate-raw")?;
    let stored = Blob::new_with_u8_array_sequence(&Array::of1(&Uint8Array::from(bytes)))?;
    let text = stored.stream().pipe_through(stream.unchecked_ref());
    let text = JsFuture::from(Response::new_with_opt_readable_stream(Some(&text))?.text()?).await?;
    Ok(text.as_string().unwrap_or_default())
}

/// Returns the next message, or `None` if the connection closes or heartbeats stop.
async fn next(socket: &mut WebSocket) -> Option<Result<Message, WebSocketError>> {
    let silence = TimeoutFuture::new(u32::try_from(HEARTBEAT_TIMEOUT.as_millis()).unwrap_or(u32::MAX));
    match select(socket.next(), silence).await {
        Either::Left((message, _)) => message,
        Either::Right(((), _)) => None,
    }
}

/// Classifies a frame that failed to parse by reading only its `format` field, which is stable across versions.
fn classify_parse_error(text: &str, error: &serde_json::Error, connected: bool) -> Disconnect {
    #[derive(Deserialize)]
    struct Head {
        format: u32,
    }
    leptos::logging::warn!("failed to parse a stream frame: {error}");
    match json::read::<Head>(text) {
        Ok(head) if !is_supported_format(head.format) => Disconnect::Outdated(head.format),
        Ok(_) | Err(_) if connected => Disconnect::AfterFrames,
        Ok(_) | Err(_) => Disconnect::BeforeFrames,
    }
}

/// Counts down until `delay` has elapsed or an immediate retry is requested.
async fn wait(delay: Duration, listener: &impl Listener) {
    let ticks = u32::try_from(delay.as_millis()).unwrap_or(u32::MAX).div_ceil(TICK_MS);
    for left in (1..=ticks).rev() {
        listener.connection(Connection::Waiting { seconds: (left * TICK_MS).div_ceil(1000) });
        TimeoutFuture::new(TICK_MS).await;
        if listener.hurried() {
            return;
        }
    }
}

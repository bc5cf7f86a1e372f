//! Serves the event stream over a WebSocket. Slow or unresponsive clients are disconnected to avoid buffering.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::ws::rejection::WebSocketUpgradeRejection;
use axum::extract::ws::{CloseFrame, Message, WebSocket, WebSocketUpgrade, close_code};
use axum::extract::{Extension, State};
use axum::http::Response;
use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse as _;
use bytes::Bytes;
use futures_util::stream::SplitSink;
use futures_util::{SinkExt as _, StreamExt as _};
use grapevine_base::events::Hub;
use grapevine_base::events::format::StreamFormat;
use grapevine_base::events::frame::Frame;
use grapevine_base::events::subscription::Subscription;
use grapevine_storage::accounts::AccountRegistry;
use grapevine_storage::accounts::sessions::Session;
use serde::Deserialize;
use shared::wire::release_event::{ReleaseEntry, ReleaseFrame};
use shared::wire::stream::{HEARTBEAT, StreamFrame, StreamPosition};
use tokio::select;
use tokio::time::{Instant, MissedTickBehavior, interval_at, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};
use utoipa::IntoParams;

use crate::error::ApiError;
use crate::extract::path::Query;
use crate::middleware::rights::Rights;
use crate::visibility::Visibility;
use crate::{MIN_COMPRESS_BYTES, MonitorState};

/// Timeout for sending one frame. Allows for a brief mobile network outage.
const SEND_TIMEOUT: Duration = Duration::from_secs(10);
/// Ping interval, below the typical one-minute idle timeout of routers.
const PING_INTERVAL: Duration = Duration::from_secs(20);
/// A client that is silent for this long has missed two pings and is disconnected.
const IDLE_TIMEOUT: Duration = Duration::from_mins(1);
/// Maximum size of an incoming message. Clients only need to send pongs.
const MAX_MESSAGE_BYTES: usize = 4096;
/// Maximum number of earlier release events that precede a snapshot.
const SNAPSHOT_RELEASES: usize = 100;

/// Query parameters for the event stream.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct StreamQuery {
    /// To resume a stream, the `began_ms` of its snapshot. Use together with `after`.
    began_ms: Option<u64>,
    /// To resume a stream, the sequence number of the last entry received.
    after: Option<u64>,
    /// Send messages of 1 KiB or more as compressed binary messages (raw deflate, RFC 1951).
    #[serde(default)]
    compressed: bool,
    /// Stream format: 8 (default), or 9 to include machines and rollouts.
    #[serde(default)]
    #[param(value_type = Option<u32>)]
    format: StreamFormat,
    /// Also send `releases` messages, with the events of staged rollouts and of health.
    #[serde(default)]
    releases: bool,
}

/// Query parameters for a recording. Unknown parameters are ignored.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct RecordingQuery {
    /// Stream format: 8 (default), or 9 to include machines and rollouts.
    #[serde(default)]
    #[param(value_type = Option<u32>)]
    format: StreamFormat,
}

/// Stream events over a WebSocket
///
/// Each text message is a JSON object: first a `snapshot`, then `batch` messages with numbered entries. A `heartbeat`
/// with the time and sequence number arrives at least every 2 s. A client that falls behind receives a new `snapshot`.
/// A resumed stream skips the snapshot unless the client missed too many events or the server restarted.
#[utoipa::path(get, path = "/ws", tag = "stream", params(StreamQuery),
    responses(
        (status = 101, description = "WebSocket established"),
        (status = 403, description = "Cross-origin request rejected"),
        (status = 426, description = "The request is not a WebSocket handshake"),
    ))]
pub(crate) async fn stream(
    State(state): State<MonitorState>,
    rights: Rights,
    session: Option<Extension<Session>>,
    Query(StreamQuery { began_ms, after, compressed, format, releases }): Query<StreamQuery>,
    upgrade: Result<WebSocketUpgrade, WebSocketUpgradeRejection>,
) -> Result<Response<Body>, ApiError> {
    let upgrade = upgrade.map_err(|_not_a_handshake| ApiError::NotAWebSocket)?;
    let position = began_ms.zip(after).map(|(began_ms, seq)| StreamPosition { began_ms, seq });
    let subscriber = Subscriber {
        visibility: Visibility::for_client(&state, &rights),
        rights,
        session: session.map(|Extension(session)| session),
        accounts: state.accounts,
        compressed,
        format,
        releases: releases.then(|| state.hub.clone()),
    };
    let (tasks, hub) = (state.tasks, state.hub);
    Ok(upgrade.max_message_size(MAX_MESSAGE_BYTES).max_frame_size(MAX_MESSAGE_BYTES).on_upgrade(async move |socket| {
        let token = tasks.token().clone();
        let subscription = position.map_or_else(|| hub.subscribe(), |position| hub.resume(position));
        drop(tasks.spawn(serve(socket, subscription, subscriber, token)).await);
    }))
}

/// Download a recording of recent events
///
/// Returns event stream frames: an initial snapshot and up to 20,000 events. The dashboard can replay a saved
/// recording.
#[utoipa::path(get, path = "/recording", tag = "stream", params(RecordingQuery),
    responses((status = 200, description = "An array of frames, as in `/ws`", content_type = "application/json")))]
pub(crate) async fn recording(
    State(state): State<MonitorState>,
    Query(query): Query<RecordingQuery>,
) -> Result<Response<Body>, ApiError> {
    let json = state.hub.recording(query.format).await.map_err(|error| ApiError::Internal(error.into()))?;
    Ok(([(CONTENT_TYPE, "application/json")], json).into_response())
}

type Sink = SplitSink<WebSocket, Message>;

struct Subscriber {
    rights: Rights,
    session: Option<Session>,
    accounts: AccountRegistry,
    visibility: Visibility,
    compressed: bool,
    format: StreamFormat,
    /// The source of release events, if the client asked for them.
    releases: Option<Hub>,
}

enum End {
    Disconnected,
    /// The client is too slow or silent.
    Stuck,
    Shutdown,
    Unauthorised,
}

async fn serve(
    socket: WebSocket,
    mut subscription: Subscription,
    mut subscriber: Subscriber,
    token: CancellationToken,
) {
    let (mut sink, mut messages) = socket.split();
    let mut ping = interval_at(Instant::now() + PING_INTERVAL, PING_INTERVAL);
    ping.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut last_received, mut last_snapshot) = (Instant::now(), None::<Instant>);
    let end = loop {
        let sent = select! {
            () = token.cancelled() => break End::Shutdown,
            message = messages.next() => match message {
                Some(Ok(message)) if !matches!(message, Message::Close(_)) => { last_received = Instant::now(); Ok(()) }
                Some(_) | None => break End::Disconnected,
            },
            _ = ping.tick() => {
                if last_received.elapsed() > IDLE_TIMEOUT { Err(End::Stuck) } else { send(&mut sink, Message::Ping(Bytes::new())).await }
            }
            frame = subscription.next_frame() => {
                let sent = subscriber.send(&mut sink, frame).await;
                // Rate-limit snapshots: they are large, and any user can trigger one by sharing a file.
                if last_snapshot.is_none_or(|last| last.elapsed() >= HEARTBEAT) && subscriber.visibility.has_changed() {
                    last_snapshot = Some(Instant::now());
                    subscription.begin_anew();
                }
                sent
            }
        };
        if let Err(end) = sent {
            break end;
        }
    };
    close(&mut sink, end).await;
}

fn message(frame: &Frame, compressed: bool) -> io::Result<Message> {
    let json = frame.json()?;
    let is_large = u64::try_from(json.len()).is_ok_and(|length| length >= MIN_COMPRESS_BYTES);
    Ok(if compressed && is_large { Message::Binary(frame.compressed()?) } else { Message::Text(json) })
}

/// Returns the release events of a batch, or the newest that a snapshot covers.
fn releases_of(hub: &Hub, frame: &Frame) -> Vec<ReleaseEntry> {
    if let StreamFrame::Snapshot { overview, .. } = frame.content() {
        let mut entries = hub.releases(0..overview.seq + 1);
        entries.retain(|entry| !entry.is_routine());
        return entries.split_off(entries.len().saturating_sub(SNAPSHOT_RELEASES));
    }
    let ends = frame.entries().first().zip(frame.entries().last());
    ends.map_or_default(|(first, last)| hub.releases(first.seq..last.seq + 1))
}

impl Subscriber {
    async fn send(&mut self, sink: &mut Sink, frame: Arc<Frame>) -> Result<(), End> {
        // Heartbeats ensure that this check runs at least every two seconds.
        if self.rights.renew(&self.accounts).is_err() || !self.session.as_ref().is_none_or(Session::is_active) {
            return Err(End::Unauthorised);
        }
        self.visibility.update(&self.rights);

        let messages = self.messages(frame).await.map_err(|error| {
            warn!(%error, "failed to filter or encode an event stream frame");
            End::Stuck
        })?;
        for message in messages {
            send(sink, message).await?;
        }
        Ok(())
    }

    /// Encodes what the client may see of `frame`, after the release events that belong to it.
    async fn messages(&mut self, frame: Arc<Frame>) -> io::Result<Vec<Message>> {
        let releases = self.releases.as_ref().map_or_default(|hub| releases_of(hub, &frame));
        let releases = self.visibility.filter_releases(releases).await.map_err(io::Error::other)?;
        let visible = self.visibility.filter_frame(frame).await.map_err(io::Error::other)?;
        let mut messages = Vec::new();
        if !releases.is_empty() {
            messages.push(Message::Text(serde_json::to_string(&ReleaseFrame { releases })?.into()));
        }
        messages.push(message(&visible.in_format(self.format), self.compressed)?);
        Ok(messages)
    }
}

async fn send(sink: &mut Sink, message: Message) -> Result<(), End> {
    match timeout(SEND_TIMEOUT, sink.send(message)).await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(_closed)) => Err(End::Disconnected),
        Err(_elapsed) => Err(End::Stuck),
    }
}

async fn close(sink: &mut Sink, end: End) {
    match end {
        End::Disconnected => debug!("event stream client disconnected"),
        End::Stuck => debug!("dropped a slow or unresponsive event stream client"),
        End::Shutdown => send_close(sink, close_code::AWAY, "the server is shutting down").await,
        End::Unauthorised => send_close(sink, close_code::POLICY, "the session or token is no longer valid").await,
    }
}

async fn send_close(sink: &mut Sink, code: u16, reason: &'static str) {
    let frame = CloseFrame { code, reason: reason.into() };
    // The client may have disconnected already.
    drop(timeout(Duration::from_secs(1), sink.send(Message::Close(Some(frame)))).await);
}

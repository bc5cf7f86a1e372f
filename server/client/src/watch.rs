//! `grapevine watch`: prints the WebSocket event stream that also feeds the dashboard.

use std::io::{self, Write};
use std::time::Duration;

use futures_util::{SinkExt, StreamExt};
use grapevine_base::error_chain::explain;
use grapevine_base::log_throttle::LogThrottle;
use shared::backoff::Backoff;
use shared::format::printable;
use shared::rng::Rng;
use shared::wire::release_event::ReleaseFrame;
use shared::wire::stream::{FLEET_VERSION, HEARTBEAT_TIMEOUT, StreamFrame, StreamPosition, VERSION};
use tokio::time::{Instant, timeout};
use tokio_tungstenite::tungstenite::Message;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::client::Client;
use crate::client::stream::Socket;
use crate::terminal;
use crate::watch::text::TextPrinter;

mod file_names;
mod text;

const RECONNECT: Backoff = Backoff { first: Duration::from_millis(250), longest: Duration::from_secs(5) };

#[derive(Debug, thiserror::Error)]
pub enum WatchError {
    /// The first connection attempt failed.
    #[error("failed to open the event stream at {place}: {reason}")]
    NoServer {
        /// The server's host and port.
        place: String,
        reason: String,
    },
    #[error("failed to write to standard output")]
    Write(#[from] io::Error),
    #[error("failed to get random bytes from the operating system")]
    Random(#[from] getrandom::Error),
}

/// How to print events.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Style {
    /// One sentence per event, with machines and rollouts.
    Text,
    /// JSON lines in stream format 8, which has no events about machines.
    Json,
    /// JSON lines in stream format 9.
    FleetJson,
}

/// Prints events until `token` is cancelled. If the connection drops, reconnects and resumes after the last event
/// received.
///
/// # Errors
/// Fails if the first connection attempt fails or `out` cannot be written.
pub async fn follow(
    client: &Client,
    style: Style,
    out: &mut impl Write,
    token: &CancellationToken,
) -> Result<(), WatchError> {
    let mut rng = Rng::from_seed(getrandom::u64()?);
    let mut outage = LogThrottle::default();
    let mut failures = 0;
    let mut has_connected = false;
    let mut position = None;
    let mut printer = (style == Style::Text).then(|| TextPrinter::new(client.clone()));
    while !token.is_cancelled() {
        let reason = match token.run_until_cancelled(connect(client, position, style)).await {
            Some(Ok(mut socket)) => {
                if let Some(text) = outage.over(Instant::now()) {
                    info!("reconnected to {}, {text}", client.place());
                }
                failures = 0;
                has_connected = true;
                printable(&print_frames(&mut socket, &mut position, printer.as_mut(), out, token).await?)
            }
            Some(Err(reason)) if !has_connected => {
                return Err(WatchError::NoServer { place: client.place().to_string(), reason });
            }
            Some(Err(reason)) => reason,
            None => return Ok(()),
        };
        if token.is_cancelled() {
            return Ok(());
        }
        let pause = RECONNECT.delay(failures, &mut rng);
        failures = failures.saturating_add(1);
        if let Some(text) = outage.failed(&reason, Instant::now()) {
            warn!("disconnected from {}, retrying: {text}", client.place());
        }
        tokio::select! {
            () = token.cancelled() => {}
            () = tokio::time::sleep(pause) => {}
        }
    }
    Ok(())
}

/// Opens the event stream after `position`. Fails with a reason that is safe to print.
async fn connect(client: &Client, position: Option<StreamPosition>, style: Style) -> Result<Socket, String> {
    let position = position.map(|position| format!("began_ms={}&after={}", position.began_ms, position.seq));
    let format = match style {
        Style::Text => Some(format!("format={FLEET_VERSION}&releases=true")),
        Style::FleetJson => Some(format!("format={FLEET_VERSION}")),
        Style::Json => None,
    };
    let query: Vec<_> = position.into_iter().chain(format).collect();
    match timeout(HEARTBEAT_TIMEOUT, client.event_stream(&query.join("&"))).await {
        Ok(opened) => opened.map_err(|error| explain(&error)),
        Err(_elapsed) => Err(timeout_message()),
    }
}

/// Explains why a frame cannot be decoded, by its format version if it has an unsupported one.
fn decode_message(frame: &str, error: &serde_json::Error) -> String {
    let format = serde_json::from_str::<serde_json::Value>(frame).ok().and_then(|frame| frame.get("format")?.as_u64());
    match format.filter(|format| ![VERSION, FLEET_VERSION].map(u64::from).contains(format)) {
        Some(format) => format!(
            "the server sends stream format {format}, but this client reads {VERSION} and {FLEET_VERSION}; upgrade the \
             older one, or use --json"
        ),
        None => format!("failed to parse an event stream frame (the server may be newer): {error}"),
    }
}

fn timeout_message() -> String {
    format!("no data received from the server for {} s", HEARTBEAT_TIMEOUT.as_secs())
}

/// Prints frames and advances `position` until the connection ends. Prints JSON if there is no `printer`.
/// Returns the reason for the disconnect.
async fn print_frames(
    socket: &mut Socket,
    position: &mut Option<StreamPosition>,
    mut printer: Option<&mut TextPrinter>,
    out: &mut impl Write,
    token: &CancellationToken,
) -> io::Result<String> {
    loop {
        let message = tokio::select! {
            () = token.cancelled() => {
                // Best effort: the server also notices when the socket closes.
                drop(socket.close(None).await);
                return Ok("stopped".to_owned());
            }
            message = timeout(HEARTBEAT_TIMEOUT, socket.next()) => match message {
                Ok(message) => message,
                Err(_elapsed) => return Ok(timeout_message()),
            },
        };
        match message {
            Some(Ok(Message::Text(text))) => {
                let frame = serde_json::from_str(&text);
                if let (Some(printer), Err(_)) = (&mut printer, &frame)
                    && let Ok(ReleaseFrame { releases }) = serde_json::from_str(&text)
                {
                    printer.releases = releases;
                    continue;
                }
                *position = frame.as_ref().ok().and_then(|frame| position_after(frame, *position));
                match (&mut printer, frame) {
                    (None, _) => print_json(&text, out)?,
                    (Some(printer), Ok(frame)) => {
                        token.run_until_cancelled(printer.files.look_up(&frame, &printer.releases)).await;
                        printer.print(&frame, out)?;
                    }
                    (Some(_), Err(error)) => return Ok(decode_message(&text, &error)),
                }
            }
            Some(Ok(Message::Ping(_))) => drop(socket.flush().await),
            Some(Ok(Message::Close(_))) | None => return Ok("connection closed by the server".to_owned()),
            Some(Ok(_)) => {}
            Some(Err(error)) => return Ok(error.to_string()),
        }
        out.flush()?;
    }
}

/// Returns the stream position after `frame`, given the previous position.
fn position_after(frame: &StreamFrame, position: Option<StreamPosition>) -> Option<StreamPosition> {
    match frame {
        StreamFrame::Snapshot { began_ms, overview, .. } => {
            Some(StreamPosition { began_ms: *began_ms, seq: overview.seq })
        }
        StreamFrame::Batch { entries } => {
            Some(StreamPosition { seq: entries.last().map_or(position?.seq, |entry| entry.seq), ..position? })
        }
        StreamFrame::Kept(_) | StreamFrame::Heartbeat { .. } => position,
    }
}

/// Prints each batch entry, or any other frame, as one JSON line. Preserves unknown fields from newer servers.
fn print_json(text: &str, out: &mut impl Write) -> io::Result<()> {
    let frame: serde_json::Value = serde_json::from_str(text)?;
    match frame.get("entries").and_then(serde_json::Value::as_array) {
        Some(entries) => entries.iter().try_for_each(|entry| terminal::print_json(entry, out)),
        None => terminal::print_json(&frame, out),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsupported_stream_format_is_named() {
        let message = |frame| decode_message(frame, &serde_json::from_str::<StreamFrame>(frame).unwrap_err());
        assert!(message(r#"{"type":"snapshot","format":1}"#).starts_with("the server sends stream format 1, but"));
        assert!(message(r#"{"type":"snapshot","format":8}"#).starts_with("failed to parse"));
    }

    #[test]
    fn json_output_has_one_line_per_entry_or_snapshot() {
        let mut out = Vec::new();
        print_json(r#"{"type":"snapshot","overview":{"seq":4}}"#, &mut out).unwrap();
        print_json(r#"{"type":"batch","entries":[{"seq":5,"event":{"news":[1]}},{"seq":6}]}"#, &mut out).unwrap();
        let lines: Vec<serde_json::Value> =
            String::from_utf8(out).unwrap().lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        let numbers: Vec<_> = lines.iter().map(|line| line["seq"].as_u64()).collect();
        assert_eq!(numbers, [None, Some(5), Some(6)]);
        assert_eq!(lines[0]["overview"]["seq"], 4);
    }
}

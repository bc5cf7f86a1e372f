//! `grapevine watch`: prints the WebSocket event stream that also feeds the dashboard.

use std::io::{self, Write};
use std::time::Duration;

use axum::http::StatusCode;
use axum::http::header::AUTHORIZATION;
use futures_util::{SinkExt, StreamExt};
use grapevine_base::clock;
use grapevine_base::log_throttle::LogThrottle;
use grapevine_net::tls::{Stream, Trust};
use shared::backoff::Backoff;
use shared::rng::Rng;
use shared::wire::event::Entry;
use shared::wire::overview::Overview;
use shared::wire::stream::{HEARTBEAT_TIMEOUT, StreamFrame, StreamPosition};
use tokio::time::{Instant, timeout};
use tokio_tungstenite::client_async;
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;
use tokio_tungstenite::tungstenite::{self, Message};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::endpoint::Endpoint;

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

/// Prints events until `token` is cancelled. If the connection drops, reconnects and resumes after the last event
/// received. TLS URLs require `trust`.
///
/// # Errors
/// Fails if the first connection attempt fails or `out` cannot be written.
pub async fn run(
    endpoint: &Endpoint,
    trust: Option<Trust>,
    json: bool,
    out: &mut impl Write,
    token: &CancellationToken,
) -> Result<(), WatchError> {
    let mut rng = Rng::from_seed(getrandom::u64()?);
    let (mut outage, mut failures, mut has_connected, mut position) = (LogThrottle::default(), 0, false, None);
    while !token.is_cancelled() {
        let reason = match connect(endpoint, trust.as_ref(), position, token).await {
            Some(Ok(mut socket)) => {
                if let Some(text) = outage.over(Instant::now()) {
                    info!("reconnected to {}, {text}", endpoint.place);
                }
                (failures, has_connected) = (0, true);
                print_frames(&mut socket, &mut position, json, out, token).await?
            }
            Some(Err(reason)) if !has_connected => {
                return Err(WatchError::NoServer { place: endpoint.place.to_string(), reason });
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
            warn!("disconnected from {}, retrying: {text}", endpoint.place);
        }
        tokio::select! {
            () = token.cancelled() => {}
            () = tokio::time::sleep(pause) => {}
        }
    }
    Ok(())
}

type Socket = tokio_tungstenite::WebSocketStream<Stream>;

/// Opens the event stream with a timeout. Returns `None` if `token` is cancelled.
async fn connect(
    endpoint: &Endpoint,
    trust: Option<&Trust>,
    position: Option<StreamPosition>,
    token: &CancellationToken,
) -> Option<Result<Socket, String>> {
    let opened = token.run_until_cancelled(timeout(HEARTBEAT_TIMEOUT, open(endpoint, trust, position))).await?;
    Some(match opened {
        Ok(opened) => opened.map_err(|error| error.to_string()),
        Err(_elapsed) => Err(timeout_message()),
    })
}

async fn open(
    endpoint: &Endpoint,
    trust: Option<&Trust>,
    position: Option<StreamPosition>,
) -> Result<Socket, tungstenite::Error> {
    let stream = endpoint.connect(trust).await?;
    // Always use `ws://`: any TLS handshake has already happened.
    let position =
        position.map(|position| format!("?began_ms={}&after={}", position.began_ms, position.seq)).unwrap_or_default();
    let mut request = format!("ws://{}{}/ws{position}", endpoint.authority, endpoint.base).into_client_request()?;
    request.headers_mut().extend(endpoint.authorization().map(|value| (AUTHORIZATION, value)));
    match client_async(request, stream).await {
        Err(tungstenite::Error::Http(response)) if response.status() == StatusCode::UNAUTHORIZED => {
            Err(io::Error::other("the server requires a valid API token; set GRAPEVINE_TOKEN").into())
        }
        opened => Ok(opened?.0),
    }
}

fn timeout_message() -> String {
    format!("no data received from the server for {} s", HEARTBEAT_TIMEOUT.as_secs())
}

/// Prints frames and advances `position` until the connection ends. Returns the reason for the disconnect.
async fn print_frames(
    socket: &mut Socket,
    position: &mut Option<StreamPosition>,
    json: bool,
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
                *position = frame.as_ref().ok().and_then(|frame| position_after(frame, *position));
                match frame {
                    _ if json => print_json(&text, out)?,
                    Ok(frame) => print(&frame, out)?,
                    Err(error) => {
                        return Ok(format!("failed to parse an event stream frame (the server may be newer): {error}"));
                    }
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
        Some(entries) => entries.iter().try_for_each(|entry| writeln!(out, "{entry}")),
        None => writeln!(out, "{frame}"),
    }
}

fn print(frame: &StreamFrame, out: &mut impl Write) -> io::Result<()> {
    match frame {
        StreamFrame::Snapshot { missed, overview, .. } => {
            if *missed > 0 {
                writeln!(out, "… {missed} events missed")?;
            }
            print_overview(overview, out)
        }
        StreamFrame::Batch { entries } => entries.iter().try_for_each(|entry| print_entry(entry, out)),
        StreamFrame::Kept(_) | StreamFrame::Heartbeat { .. } => Ok(()),
    }
}

fn print_overview(overview: &Overview, out: &mut impl Write) -> io::Result<()> {
    let (peers, links) = (overview.running(), overview.links().len());
    // Use the largest peer catalogue: the overview's file list is truncated and includes deleted files.
    let files = overview.peers.values().filter_map(|view| view.files).max().unwrap_or(0);
    writeln!(out, "{peers} local peers running, {links} links, {files} files; last event {}", overview.seq)
}

fn print_entry(entry: &Entry, out: &mut impl Write) -> io::Result<()> {
    writeln!(out, "{} {:>6} {}", clock::rfc3339(entry.at_ms), entry.seq, entry.event)
}

#[cfg(test)]
mod tests {
    use super::*;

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

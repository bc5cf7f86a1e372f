//! `grapevine watch`: prints the WebSocket event stream that also feeds the dashboard.

use std::io::{self, Write};
use std::time::Duration;

use axum::http::StatusCode;
use axum::http::header::{AUTHORIZATION, LOCATION};
use futures_util::{SinkExt, StreamExt};
use grapevine_base::log_throttle::LogThrottle;
use grapevine_net::tls::{Stream, Trust};
use shared::backoff::Backoff;
use shared::format::printable;
use shared::rng::Rng;
use shared::wire::release_event::ReleaseFrame;
use shared::wire::stream::{FLEET_VERSION, HEARTBEAT_TIMEOUT, StreamFrame, StreamPosition, VERSION};
use tokio::time::{Instant, timeout};
use tokio_tungstenite::client_async;
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;
use tokio_tungstenite::tungstenite::error::ProtocolError;
use tokio_tungstenite::tungstenite::{self, Message};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::client::Client;
use crate::endpoint::{CONNECT_TIMEOUT, Endpoint};
use crate::error::ClientError;
use crate::proxy::Route;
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
    /// One sentence per event, with machines and rollouts if the server has them.
    Text,
    /// JSON lines in stream format 8, which has only the event kinds of release 0.1.0.
    Json,
    /// JSON lines in stream format 9, or in format 8 if the server is too old.
    FleetJson,
}

/// Prints events until `token` is cancelled. If the connection drops, reconnects and resumes after the last event
/// received. TLS URLs require `trust`.
///
/// # Errors
/// Fails if the first connection attempt fails or `out` cannot be written.
pub async fn follow(
    endpoint: &Endpoint,
    trust: Option<Trust>,
    style: Style,
    out: &mut impl Write,
    token: &CancellationToken,
) -> Result<(), WatchError> {
    let mut rng = Rng::from_seed(getrandom::u64()?);
    let mut outage = LogThrottle::default();
    let mut failures = 0;
    let mut has_connected = false;
    let mut position = None;
    let mut printer =
        (style == Style::Text).then(|| TextPrinter::new(Client::new(endpoint, trust.as_ref(), None).ok()));
    while !token.is_cancelled() {
        let reason = match connect(endpoint, trust.as_ref(), position, style, token).await {
            Some(Ok(mut socket)) => {
                if let Some(text) = outage.over(Instant::now()) {
                    info!("reconnected to {}, {text}", endpoint.place);
                }
                failures = 0;
                has_connected = true;
                printable(&print_frames(&mut socket, &mut position, printer.as_mut(), out, token).await?)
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
    style: Style,
    token: &CancellationToken,
) -> Option<Result<Socket, String>> {
    let opening = async {
        let fleet = format!("format={FLEET_VERSION}");
        let wishes = match style {
            Style::Text => vec![format!("{fleet}&releases=true"), fleet],
            Style::FleetJson => vec![fleet],
            Style::Json => Vec::new(),
        };
        for parameters in wishes {
            match open(endpoint, trust, position, Some(parameters)).await {
                // Release 0.3.0 rejects the `releases` parameter, and 0.1.0 also `format`.
                Err(tungstenite::Error::Http(response)) if response.status() == StatusCode::UNPROCESSABLE_ENTITY => {}
                opened => return opened,
            }
        }
        open(endpoint, trust, position, None).await
    };
    let first_attempt = if matches!(endpoint.route, Route::Fallback { .. }) { CONNECT_TIMEOUT } else { Duration::ZERO };
    Some(match token.run_until_cancelled(timeout(first_attempt + HEARTBEAT_TIMEOUT, opening)).await? {
        Ok(opened) => opened.map_err(|error| handshake_message(&error, endpoint)),
        Err(_elapsed) => Err(timeout_message()),
    })
}

async fn open(
    endpoint: &Endpoint,
    trust: Option<&Trust>,
    position: Option<StreamPosition>,
    parameters: Option<String>,
) -> Result<Socket, tungstenite::Error> {
    let stream = endpoint.connect(trust).await?;
    let position = position.map(|position| format!("began_ms={}&after={}", position.began_ms, position.seq));
    let query: Vec<_> = position.into_iter().chain(parameters).collect();
    // Always use `ws://`: any TLS handshake has already happened.
    let url = format!("ws://{}{}/ws?{}", endpoint.authority, endpoint.base, query.join("&"));
    let mut request = url.trim_end_matches('?').into_client_request()?;
    request.headers_mut().extend(endpoint.authorization().map(|value| (AUTHORIZATION, value)));
    Ok(client_async(request, stream).await?.0)
}

fn handshake_message(error: &tungstenite::Error, endpoint: &Endpoint) -> String {
    if !endpoint.encrypted && matches!(error, tungstenite::Error::Protocol(ProtocolError::HttparseError(_))) {
        return ClientError::not_http(&endpoint.place).to_string();
    }
    let tungstenite::Error::Http(response) = error else { return printable(&error.to_string()) };
    if response.status() == StatusCode::UNAUTHORIZED {
        return "the server requires a valid API token; set GRAPEVINE_TOKEN".to_owned();
    }
    let location = response.headers().get(LOCATION).and_then(|value| value.to_str().ok());
    ClientError::from_response(response.status(), location, response.body().as_deref().unwrap_or_default()).to_string()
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

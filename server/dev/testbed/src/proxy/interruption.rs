//! Interrupts an HTTP exchange, so that a test can act at a known point of it.

use std::io::{self, Write as _};
use std::net::TcpStream;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use crate::wait::TIMEOUT;

#[derive(Debug, Clone, Copy)]
pub enum Interruption {
    /// Closes the connection after this many bytes of the request.
    Request(usize),
    /// Closes the connection once the server has responded, after this many bytes of the response.
    Response(usize),
    /// Pauses after this many bytes of the request.
    Pause(usize),
}

/// The test's end of an interruption.
#[derive(Debug)]
pub struct PendingInterruption {
    /// The proxy's URL.
    pub url: String,
    signals: Receiver<()>,
}

/// The proxy's end of an interruption.
#[derive(Debug)]
pub(super) struct PlannedInterruption {
    pub(super) request_start: &'static str,
    pub(super) remaining: Interruption,
    signal: SyncSender<()>,
}

impl PendingInterruption {
    /// Waits for the interruption, and holds the exchange there while `action` runs.
    pub fn meanwhile(self, action: impl FnOnce()) {
        self.signals.recv_timeout(TIMEOUT).expect("no exchange was interrupted");
        action();
        self.signals.recv().unwrap();
    }
}

impl PlannedInterruption {
    pub(super) fn new(port: u16, request_start: &'static str, at: Interruption) -> (Self, PendingInterruption) {
        let (signal, signals) = sync_channel(0);
        let url = format!("http://127.0.0.1:{port}");
        (Self { request_start, remaining: at, signal }, PendingInterruption { url, signals })
    }

    /// Forwards `data`, and ends the interruption in `planned` if it is due. Fails if the connection must be closed.
    pub(super) fn forward(planned: &mut Option<Self>, data: &[u8], mut to: &TcpStream) -> io::Result<()> {
        let Some(Self { remaining, signal, .. }) = planned else { return to.write_all(data) };
        let (Interruption::Request(left) | Interruption::Response(left) | Interruption::Pause(left)) = remaining;
        let Some((before, after)) = data.split_at_checked(*left) else {
            *left -= data.len();
            return to.write_all(data);
        };
        to.write_all(before)?;
        // The channel has no buffer, so the second signal waits until the test has acted.
        signal.send(()).and_then(|()| signal.send(())).map_err(io::Error::other)?;
        match planned.take() {
            Some(Self { remaining: Interruption::Pause(_), .. }) => to.write_all(after),
            _ => Err(io::ErrorKind::ConnectionAborted.into()),
        }
    }
}

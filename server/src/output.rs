//! Standard output for commands. A closed pipe (as with `| head`) ends the command silently with status 0.

use std::io::{self, Stdout, Write};
use std::sync::atomic::{AtomicBool, Ordering};

use axum::http::StatusCode;
use grapevine_client::error::ClientError;
use shared::wire::rest::Problem;

static HAS_PRINTED: AtomicBool = AtomicBool::new(false);

/// Distinguishes a broken stdout pipe from other broken pipes.
#[derive(Debug, thiserror::Error)]
#[error("standard output was closed")]
struct StdoutClosed;

/// A stdout writer that tags broken-pipe errors so that [`is_stdout_closed`] can recognise them.
#[derive(Debug)]
pub struct Output(Stdout);

impl Default for Output {
    fn default() -> Self {
        Self(io::stdout())
    }
}

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        HAS_PRINTED.store(true, Ordering::Relaxed);
        self.0.write(bytes).map_err(tag_broken_pipe)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush().map_err(tag_broken_pipe)
    }
}

fn tag_broken_pipe(error: io::Error) -> io::Error {
    if error.kind() == io::ErrorKind::BrokenPipe { io::Error::new(error.kind(), StdoutClosed) } else { error }
}

pub fn is_stdout_closed(error: &anyhow::Error) -> bool {
    let mut inner = error.chain().filter_map(|cause| cause.downcast_ref::<io::Error>()?.get_ref());
    inner.any(|inner| inner.downcast_ref::<StdoutClosed>().is_some())
}

/// Prints the JSON of a command that has failed, unless it has printed its result.
pub fn print_problem(refusal: Option<&ClientError>, detail: String, is_bad_input: bool) {
    let (status, kind) = match refusal {
        Some(ClientError::Rejected { status, kind, .. }) => (*status, kind.as_deref().unwrap_or("rejected")),
        Some(ClientError::Unauthenticated(_)) => (StatusCode::UNAUTHORIZED, "unauthenticated"),
        Some(cause) if cause.is_transient() => (StatusCode::SERVICE_UNAVAILABLE, "unavailable"),
        _ if is_bad_input => (StatusCode::BAD_REQUEST, "bad-input"),
        _ => (StatusCode::INTERNAL_SERVER_ERROR, "failed"),
    };
    let title = status.canonical_reason().unwrap_or_default().to_owned();
    let problem = Problem { kind: format!("urn:grapevine:problem:{kind}"), title, status: status.as_u16(), detail };
    if !HAS_PRINTED.load(Ordering::Relaxed) {
        // Standard output may be closed.
        drop(grapevine_client::publish::print::json(&problem, &mut io::stdout()));
    }
}

//! The audit log: one JSON line in the data directory per mutating or denied request.
//!
//! API requests are not logged while authentication is off.

use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::net::IpAddr;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::http::{Method, StatusCode};
use serde_json::json;
use tokio::task::spawn_blocking;
use tracing::warn;

use crate::accounts::SignedIn;
use crate::tally::Tally;
use crate::wall;

/// Name of the audit log in the data directory.
pub const FILE: &str = "audit.log";
const FORMER: &str = "audit.log.1";
/// Size at which the log is rotated: roughly 50,000 entries.
const BYTES_MAX: u64 = 10 << 20;

/// Methods and paths are truncated to this many bytes. Valid ones are shorter.
const TEXT_MAX: usize = 200;
/// Maximum unauthenticated requests logged per address per minute, so that a flood cannot rotate other entries out.
const STRANGERS: u32 = 60;

/// A request to record in the audit log.
#[derive(Debug)]
pub(super) struct Call {
    /// `None` if authentication failed.
    pub(super) who: Option<SignedIn>,
    pub(super) from: Option<IpAddr>,
    pub(super) method: Method,
    pub(super) path: String,
    pub(super) status: StatusCode,
}

impl Call {
    /// Returns whether the request attempted a change or was denied.
    pub(super) fn matters(&self) -> bool {
        let is_refused = [StatusCode::UNAUTHORIZED, StatusCode::FORBIDDEN, StatusCode::TOO_MANY_REQUESTS];
        // A forged proxy user header yields 400.
        let is_forged = self.who.is_none() && self.status == StatusCode::BAD_REQUEST;
        let changes = !matches!(self.method, Method::GET | Method::HEAD | Method::OPTIONS);
        changes || is_forged || is_refused.contains(&self.status)
    }

    fn line(&self) -> String {
        let Self { who, from, method, path, status } = self;
        let line = json!({
            "at": wall::rfc3339(wall::now_ms()),
            "user": who.as_ref().map(|who| who.user.as_str()),
            "token": who.as_ref().and_then(|who| who.token.as_deref()),
            "from": from,
            "method": shortened(method.as_str()),
            "path": shortened(path),
            "status": status.as_u16(),
        });
        format!("{line}\n")
    }
}

fn shortened(text: &str) -> &str {
    text.get(..text.floor_char_boundary(TEXT_MAX)).unwrap_or_default()
}

/// Writer for the audit log. Clones share state.
#[derive(Debug, Clone)]
pub(super) struct Audit {
    /// The data directory. The lock serialises appends and rotation.
    dir: Arc<Mutex<PathBuf>>,
    /// Rate limiter for unauthenticated requests.
    strangers: Arc<Tally>,
}

impl Audit {
    pub(super) fn of(dir: &Path) -> Self {
        let strangers = Tally::new(STRANGERS, Duration::from_mins(1));
        Self { dir: Arc::new(Mutex::new(dir.to_owned())), strangers: strangers.into() }
    }

    /// Appends an entry and waits for the write to finish.
    pub(super) async fn note(&self, call: Call) {
        if call.who.is_none() && call.from.is_some_and(|from| self.strangers.count(from)) {
            return;
        }
        let dir = Arc::clone(&self.dir);
        let written = spawn_blocking(move || {
            let dir = dir.lock().unwrap_or_else(PoisonError::into_inner);
            write(&dir, &call.line())
        });
        if let Ok(Err(error)) = written.await {
            warn!(%error, "failed to write to {FILE}");
        }
    }
}

fn write(dir: &Path, line: &str) -> io::Result<()> {
    let path = dir.join(FILE);
    if fs::metadata(&path).is_ok_and(|found| found.len() >= BYTES_MAX) {
        fs::rename(&path, dir.join(FORMER))?;
    }
    let mut file = OpenOptions::new().append(true).create(true).mode(0o600).open(path)?;
    file.write_all(line.as_bytes())
}

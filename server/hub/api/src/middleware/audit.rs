//! The audit log: one JSON line in the data directory per mutating or denied request.
//!
//! API requests are not logged while authentication is off.

use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::net::IpAddr;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::http::{Method, StatusCode};
use grapevine_base::blocking::spawn_blocking;
use grapevine_base::clock;
use grapevine_control::wire::operation::OperationId;
use grapevine_control::wire::set::Companion;
use grapevine_net::rate_limit::RateLimiter;
use grapevine_storage::accounts::SignedIn;
use grapevine_storage::store::metadata::FileRecord;
use parking_lot::Mutex;
use serde_json::json;
use shared::ids::{UserId, Version};
use tracing::warn;

pub const FILE: &str = "audit.log";
pub const ROTATED_FILE: &str = "audit.log.1";
/// Size at which the log is rotated: roughly 50,000 entries.
const BYTES_MAX: u64 = 10 << 20;

/// Methods and paths are truncated to this many bytes. Valid ones are shorter.
const TEXT_MAX: usize = 200;
/// Maximum unauthenticated requests logged per address per minute, so that a flood cannot rotate other entries out.
const MAX_ANONYMOUS_PER_MINUTE: u32 = 60;

#[derive(Debug)]
pub(crate) struct AuditEntry {
    /// The authenticated user, or `None` if authentication failed.
    pub(crate) identity: Option<SignedIn>,
    /// The other user for whom the request acted, or tried to act.
    pub(crate) acted_for: Option<UserId>,
    pub(crate) subject: Option<Subject>,
    pub(crate) ordered: Ordered,
    pub(crate) from: Option<IpAddr>,
    pub(crate) method: Method,
    pub(crate) path: String,
    pub(crate) status: StatusCode,
}

/// Response extension with the file version that a request published, deleted or left unchanged.
#[derive(Debug, Clone)]
pub(crate) struct Subject {
    name: String,
    version: Version,
    /// `staged` or `bypassed`, if the file has a policy.
    stages: Option<&'static str>,
    /// The other members of its set.
    pub(crate) with: Vec<Companion>,
    pub(crate) is_now: bool,
}

/// Response extension with the operation that a request has begun or joined, and whether it had `--now`.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Ordered {
    pub(crate) operation: Option<OperationId>,
    pub(crate) is_now: bool,
}

impl Subject {
    pub(crate) fn of(file: &FileRecord) -> Extension<Self> {
        Self::with_stages(file, None)
    }

    pub(crate) fn with_stages(file: &FileRecord, stages: Option<&'static str>) -> Extension<Self> {
        Extension(Self { name: file.name.clone(), version: file.version, stages, with: Vec::new(), is_now: false })
    }
}

impl AuditEntry {
    /// Returns whether the request attempted a change or was denied.
    pub(crate) fn should_log(&self) -> bool {
        let is_refused = [StatusCode::UNAUTHORIZED, StatusCode::FORBIDDEN, StatusCode::TOO_MANY_REQUESTS];
        // A forged proxy user header yields 400.
        let is_forged = self.identity.is_none() && self.status == StatusCode::BAD_REQUEST;
        let changes = !matches!(self.method, Method::GET | Method::HEAD | Method::OPTIONS);
        let is_passed_check = self.path.starts_with("/checks/") && self.status.is_success();
        (changes && !is_passed_check) || is_forged || is_refused.contains(&self.status)
    }

    fn line(&self) -> String {
        let Self { identity, acted_for, subject, ordered, from, method, path, status } = self;
        let actor = identity.as_ref().map(|identity| &identity.user);
        let mut line = json!({
            "at": clock::rfc3339(clock::now_ms()),
            "actor": actor,
            "user": acted_for.as_ref().or(actor),
            "token": identity.as_ref().and_then(|identity| identity.token.as_deref()),
            "from": from,
            "method": truncate(method.as_str()),
            "path": truncate(path),
            "status": status.as_u16(),
            "name": subject.as_ref().map(|subject| &subject.name),
            "version": subject.as_ref().map(|subject| subject.version),
            "stages": subject.as_ref().and_then(|subject| subject.stages),
            "operation": ordered.operation,
            "now": ordered.is_now,
        });
        if let Some((subject, fields)) = subject.as_ref().filter(|it| !it.with.is_empty()).zip(line.as_object_mut()) {
            fields.insert("with".to_owned(), json!(subject.with));
        }
        format!("{line}\n")
    }
}

fn truncate(text: &str) -> &str {
    text.get(..text.floor_char_boundary(TEXT_MAX)).unwrap_or_default()
}

#[derive(Debug, Clone)]
pub(crate) struct AuditLog {
    /// The data directory. The lock serialises appends and rotation.
    dir: Arc<Mutex<PathBuf>>,
    anonymous: Arc<RateLimiter>,
}

impl AuditLog {
    pub(crate) fn new(dir: &Path) -> Self {
        let anonymous = RateLimiter::new(MAX_ANONYMOUS_PER_MINUTE, Duration::from_mins(1));
        Self { dir: Arc::new(Mutex::new(dir.to_owned())), anonymous: anonymous.into() }
    }

    /// Appends an entry and waits for the write to finish.
    pub(crate) async fn record(&self, entry: AuditEntry) {
        if entry.identity.is_none() && entry.from.is_some_and(|from| self.anonymous.count(from)) {
            return;
        }
        let dir = Arc::clone(&self.dir);
        let written = spawn_blocking(move || {
            let dir = dir.lock();
            write(&dir, &entry.line())
        });
        if let Ok(Err(error)) = written.await {
            warn!(%error, "failed to write to {FILE}");
        }
    }
}

fn write(dir: &Path, line: &str) -> io::Result<()> {
    let path = dir.join(FILE);
    if fs::metadata(&path).is_ok_and(|found| found.len() >= BYTES_MAX) {
        fs::rename(&path, dir.join(ROTATED_FILE))?;
    }
    let mut file = OpenOptions::new().append(true).create(true).mode(0o600).open(path)?;
    file.write_all(line.as_bytes())
}

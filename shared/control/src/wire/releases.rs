//! Who published a version and why, and what differs between two versions, as the REST API shows them.

mod text;

use serde::{Deserialize, Serialize};
use shared::wire::names::EntryOut;
use utoipa::ToSchema;

use crate::wire::fleet_preview::FleetPreviewOut;
use crate::wire::set::Companion;

/// Maximum size of a message, in bytes of UTF-8.
const MAX_MESSAGE_BYTES: usize = 1000;

/// How content came to be published. Stored as JSON. Versions from older releases have an empty note.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Note {
    /// The user who published it. An admin who acts for the owner is listed as themselves.
    pub publisher: Option<String>,
    pub message: Option<String>,
    /// Set unless the content was uploaded.
    pub origin: Option<Origin>,
    /// Set if this version narrowed the readers: machines that are now excluded may have the versions up to this number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exposed_until: Option<u64>,
    /// The other members of its set. Omitted if it was published alone.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub with: Vec<Companion>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Origin {
    /// It has the content of an earlier version.
    Rollback { version: u64 },
    /// It has the content of a version of another name, given as `OWNER/NAME`.
    Promotion { name: String, version: u64 },
}

/// A staged rollout that did not become a version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AbortedOut {
    /// When it began (RFC 3339).
    pub started_at: String,
    pub size_bytes: u64,
    pub content_hash: String,
    /// Why it was aborted, or `null` if publishing the name again ended it.
    pub reason: Option<String>,
    #[serde(flatten)]
    pub note: Note,
}

/// Body of `POST /files/{id}/promote`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[expect(clippy::struct_excessive_bools, reason = "independent fields of the API")]
pub struct PromoteIn {
    /// The name under which to publish the content. Its owner is the user in `X-User-Id`, or else the caller.
    pub target: String,
    /// The version to publish. Defaults to the latest.
    pub version: Option<u64>,
    /// Defaults to the message of that version.
    pub message: Option<String>,
    /// Publish the content although a rollback has withdrawn it from the target.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub again: bool,
    /// Let an empty file replace a deployed one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_empty: bool,
    /// Publish the content although the target is locked.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub despite_lock: bool,
    /// Publish nothing, and respond like `PUT /names/{name}?dry_run=true`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
}

/// The differences between two versions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DiffOut {
    /// `null` if the name does not exist yet.
    pub from: Option<u64>,
    /// `null` for content that was not published.
    pub to: Option<u64>,
    pub added: u64,
    pub removed: u64,
    pub changed: u64,
    /// The first 1,000 differences, in the order of their paths. Fewer if these are very long.
    pub changes: Vec<ChangeOut>,
    /// Whether the limits left any of them without its patch.
    pub patches_omitted: bool,
    /// Only in the dry run of a name that machines follow with `config-from`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fleet: Option<FleetPreviewOut>,
}

/// The `--json` output of `grapevine push --dry-run`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DryRunReport {
    pub name: String,
    #[serde(flatten)]
    pub diff: DiffOut,
    /// The other members of a set. Omitted for a single name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub with: Vec<Self>,
}

/// An entry that was added, removed or changed. A file that is not in a directory has the last segment of its name as path.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ChangeOut {
    /// `null` if it was added.
    pub before: Option<EntryOut>,
    /// `null` if it was removed.
    pub after: Option<EntryOut>,
    /// The hunks of a unified diff. Empty if only the mode differs. `null` for a path that is never a file, for a file that is not text of at most
    /// 128 KiB, and once the diff has 100 patches or 512 KiB of them.
    pub patch: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the message has {0} bytes; the limit is {MAX_MESSAGE_BYTES}")]
pub struct MessageTooLong(usize);

/// Removes the surrounding white space and a byte order mark from a message. Returns `None` if nothing is left.
///
/// # Errors
/// Fails if the rest exceeds [`MAX_MESSAGE_BYTES`].
pub fn message(text: &str) -> Result<Option<String>, MessageTooLong> {
    let text = text.trim_start_matches('\u{feff}').trim().replace("\r\n", "\n");
    if text.len() > MAX_MESSAGE_BYTES {
        Err(MessageTooLong(text.len()))
    } else {
        Ok(Some(text).filter(|it| !it.is_empty()))
    }
}

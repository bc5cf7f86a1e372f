//! The framing, limits and basic fields of the status protocol, with which a machine reports to a server. The messages
//! are in `grapevine_control`'s `wire::status_message`.
//!
//! A frame is a 32-bit big-endian length and a postcard-encoded message, whose first byte is its kind. Receivers ignore
//! unknown kinds and trailing bytes, so later versions can append both.

use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::ids::{ClusterName, ContentHash, FileId, PeerId, UserId, Version};
use crate::wire::binary::{self, BinaryError};
use crate::wire::fleet::MachineCondition;
use crate::wire::update::FileUpdate;

/// The first byte of a status connection.
pub const FIRST_BYTE: u8 = b'S';
/// Appended to the software version in the census record of a server's origin peer. Peers relay and reconcile the
/// version unchanged, which they would not do for a field that they do not know.
pub const SERVER_SUFFIX: &str = "+server";
/// Mean interval between an idle machine's heartbeats.
pub const HEARTBEAT: Duration = Duration::from_secs(3);
/// Time without a report after which a machine is offline.
pub const OFFLINE_AFTER: Duration = Duration::from_secs(9);
/// Maximum frame size, excluding the length prefix.
pub const MAX_FRAME_BYTES: usize = 64 * 1024;
/// Maximum length of a machine name, software version or condition code.
pub const MAX_NAME_BYTES: usize = 128;
/// Maximum length of an error, a condition's detail or a file name pattern.
pub const MAX_TEXT_BYTES: usize = 2048;
/// Maximum number of neighbours, download sources, conditions or patterns.
pub const MAX_ITEMS: usize = 32;
/// Maximum number of names that one machine deploys.
pub const MAX_DEPLOYMENTS: usize = 256;
/// Number of buckets into which files are hashed, so that a reconnecting machine resends only those that differ.
pub(crate) const BUCKETS: usize = 64;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    pub cluster: ClusterName,
    pub peer: PeerId,
    /// Random for each run of the peer. Distinguishes a reconnection from a clone.
    pub incarnation: u64,
    pub info: MachineInfo,
}

/// A machine's description of itself. All text is untrusted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MachineInfo {
    pub name: String,
    /// Software version.
    pub version: String,
    /// Advertised peer address. The server replaces a wildcard IP address with the one it observes.
    pub addr: SocketAddr,
    /// Whether the server should forget the machine some time after it disappears.
    pub ephemeral: bool,
    /// Whether the machine downloads file content. If not, it is done once it has the announcement.
    pub stores_content: bool,
    /// Glob patterns for the names of the files that the machine wants. `None` selects all files.
    pub patterns: Option<Vec<String>>,
    /// Download limit in bytes per second.
    pub download_limit: Option<u64>,
    pub free_bytes: Option<u64>,
    pub neighbours: Vec<PeerId>,
    pub conditions: Vec<MachineCondition>,
    pub rejections: Option<Rejections>,
    /// The names that the machine deploys, and wants regardless of `patterns`.
    #[serde(default)]
    pub deployments: Vec<NameKey>,
}

/// A hash of an owner and a name, so that every deployment fits in one frame however long the names are.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct NameKey(pub(super) [u8; 16]);

/// The order of the bytes. A listing looks up millions of keys, and the derived comparison calls `memcmp` for each.
impl Ord for NameKey {
    #[inline]
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        u128::from_be_bytes(self.0).cmp(&u128::from_be_bytes(other.0))
    }
}

impl PartialOrd for NameKey {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl fmt::LowerHex for NameKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

impl NameKey {
    /// `name` must be in Unicode normalisation form C.
    pub fn new(owner: &UserId, name: &str) -> Self {
        let hash = blake3::hash(format!("{owner}\0{name}").as_bytes());
        Self(hash.as_bytes().first_chunk().copied().unwrap_or_default())
    }
}

/// The updates that a peer has rejected since it started because they had no valid signature. Identifies no file, so
/// every user may see it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rejections {
    pub count: u64,
    /// The sender of the latest one. `None` if it originated on the peer itself.
    pub sender: Option<(PeerId, SocketAddr)>,
    /// Why the latest one was rejected.
    pub reason: String,
}

impl Rejections {
    /// Counts one more rejection than `previous`.
    pub fn after(previous: Option<&Self>, sender: Option<(PeerId, SocketAddr)>, reason: String) -> Self {
        let count = previous.map_or(1, |previous| previous.count.saturating_add(1));
        Self { count, sender, reason }
    }
}

/// A version of a file. Includes a prefix of the content hash, because two servers can issue the same version number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Revision {
    pub version: Version,
    /// All zero for a version without content.
    pub content: [u8; 8],
}

impl Revision {
    pub fn new(version: Version, content: Option<ContentHash>) -> Self {
        Self { version, content: content.and_then(|hash| hash.0.first_chunk().copied()).unwrap_or_default() }
    }

    pub fn of(update: &FileUpdate) -> Self {
        Self::new(update.version, update.content)
    }
}

/// How far a machine has got with a file version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// Every configured step succeeded.
    Done,
    /// The machine's filter excludes the file.
    Skipped,
    /// The machine has the metadata and may be downloading.
    Announced,
    /// The content is complete and verified. Syncing, the export or the hook is outstanding.
    Stored,
    DownloadFailed,
    /// The content is stored, but the export or the hook failed.
    ExportFailed,
}

impl Phase {
    pub fn is_failure(self) -> bool {
        matches!(self, Self::DownloadFailed | Self::ExportFailed)
    }
}

/// The status of the newest version of a file that a machine knows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileReport {
    pub file: FileId,
    pub revision: Revision,
    pub phase: Phase,
    /// `None` if the machine already knew the version at startup.
    pub arrival: Option<Arrival>,
    pub progress: Option<Progress>,
    /// Why the version failed or its download is stalled.
    pub error: Option<String>,
}

/// When and how a version reached a machine. Durations are measured on the machine, because clocks differ.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Arrival {
    /// Time from the announcement to this report.
    pub age_ms: u64,
    /// The neighbour that delivered the announcement. `None` if a bridge submitted it or the machine injected it.
    pub from: Option<PeerId>,
    /// Hop count of the broadcast. `None` for anti-entropy or without `from`.
    pub hops: Option<u16>,
    /// Time from the announcement until the content was verified.
    pub stored_after_ms: Option<u32>,
    /// Time from the announcement until [`Phase::Done`].
    pub done_after_ms: Option<u32>,
}

/// The progress of a download.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    pub held_bytes: u64,
    pub bytes_per_second: u64,
    pub sources: Vec<PeerId>,
}

/// A file version's bucket and hash, from which [`Digests`] are computed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DigestKey {
    bucket: usize,
    hash: u64,
}

impl DigestKey {
    pub fn new(file: &FileId, revision: Revision) -> Self {
        let mut hasher = blake3::Hasher::new();
        let [first, ..] = *hasher.update(file.as_str().as_bytes()).finalize().as_bytes();
        let hash = hasher.update(&revision.version.0.to_be_bytes()).update(&revision.content).finalize();
        let hash = hash.as_bytes().first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes));
        Self { bucket: usize::from(first) % BUCKETS, hash }
    }

    /// Returns whether the file's bucket is in the bit mask `buckets`.
    pub fn is_in(self, buckets: u64) -> bool {
        (buckets >> self.bucket) & 1 == 1
    }
}

/// An order-independent checksum of a machine's file states for each bucket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Digests(pub(super) Vec<u64>);

impl Default for Digests {
    fn default() -> Self {
        Self(vec![0; BUCKETS])
    }
}

impl Digests {
    pub fn add(&mut self, key: DigestKey, phase: Phase) {
        if let Some(sum) = self.0.get_mut(key.bucket) {
            *sum = sum.wrapping_add(key.hash.wrapping_mul(2 * phase as u64 + 1));
        }
    }

    pub fn remove(&mut self, key: DigestKey, phase: Phase) {
        self.add(DigestKey { hash: key.hash.wrapping_neg(), ..key }, phase);
    }

    /// Returns a bit mask of the buckets that differ.
    pub fn difference(&self, other: &Self) -> u64 {
        (0..BUCKETS).filter(|bucket| self.0.get(*bucket) != other.0.get(*bucket)).map(|bucket| 1 << bucket).sum()
    }
}

impl FromIterator<(DigestKey, Phase)> for Digests {
    fn from_iter<I: IntoIterator<Item = (DigestKey, Phase)>>(files: I) -> Self {
        let mut digests = Self::default();
        for (key, phase) in files {
            digests.add(key, phase);
        }
        digests
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StatusError {
    #[error("malformed status message")]
    Malformed(#[from] BinaryError),
    #[error("{what} has length {len}, exceeding the limit of {max}")]
    Limit { what: &'static str, len: usize, max: usize },
}

/// Encoding and validation for the messages of either direction.
pub trait Message: Serialize + DeserializeOwned {
    /// Number of known message kinds.
    const KINDS: u8;

    /// # Errors
    /// Fails if a field exceeds its limit.
    fn check(&self) -> Result<(), StatusError>;

    /// Encodes the message without a length prefix.
    ///
    /// # Errors
    /// Fails if a field exceeds its limit.
    fn encode(&self) -> Result<Vec<u8>, StatusError> {
        self.check()?;
        Ok(binary::encode(self)?)
    }

    /// Decodes a frame without its length prefix. Returns `None` for an unknown kind.
    ///
    /// # Errors
    /// Fails if the frame is malformed or a field exceeds its limit.
    fn decode(frame: &[u8]) -> Result<Option<Self>, StatusError> {
        if frame.first().is_some_and(|kind| (Self::KINDS..128).contains(kind)) {
            return Ok(None);
        }
        let message: Self = binary::decode(frame)?;
        message.check().map(|()| Some(message))
    }
}

impl MachineInfo {
    pub fn check(&self) -> Result<(), StatusError> {
        let patterns = self.patterns.as_deref().unwrap_or_default();
        limit("machine name", self.name.len(), MAX_NAME_BYTES)?;
        limit("software version", self.version.len(), MAX_NAME_BYTES)?;
        limit("neighbour list", self.neighbours.len(), MAX_ITEMS)?;
        limit("condition list", self.conditions.len(), MAX_ITEMS)?;
        limit("rejection reason", self.rejections.as_ref().map_or(0, |latest| latest.reason.len()), MAX_TEXT_BYTES)?;
        limit("deployment list", self.deployments.len(), MAX_DEPLOYMENTS)?;
        limit("pattern list", patterns.len(), MAX_ITEMS)?;
        patterns.iter().try_for_each(|pattern| limit("pattern", pattern.len(), MAX_TEXT_BYTES))?;
        self.conditions.iter().try_for_each(|condition| {
            limit("condition code", condition.name.len(), MAX_NAME_BYTES)?;
            limit("condition detail", condition.detail.len(), MAX_TEXT_BYTES)
        })
    }
}

impl FileReport {
    pub fn check(&self) -> Result<(), StatusError> {
        limit("error text", self.error.as_ref().map_or(0, String::len), MAX_TEXT_BYTES)?;
        limit("source list", self.progress.as_ref().map_or(0, |progress| progress.sources.len()), MAX_ITEMS)
    }
}

impl Digests {
    pub fn check(&self) -> Result<(), StatusError> {
        limit("digest list", self.0.len(), BUCKETS)
    }
}

pub fn limit(what: &'static str, len: usize, max: usize) -> Result<(), StatusError> {
    if len <= max { Ok(()) } else { Err(StatusError::Limit { what, len, max }) }
}

/// Splits `files` into lists that each fit in one message.
pub fn paginate(files: impl IntoIterator<Item = FileReport>) -> impl Iterator<Item = Vec<FileReport>> {
    // An upper bound: the fixed-size fields take less than 128 bytes.
    let size = |report: &FileReport| {
        let sources = report.progress.as_ref().map_or(0, |progress| progress.sources.len());
        128 + report.file.as_str().len() + report.error.as_ref().map_or(0, String::len) + 33 * sources
    };
    let mut files = files.into_iter().peekable();
    std::iter::from_fn(move || {
        let first = files.next()?;
        let mut bytes = size(&first);
        let mut page = vec![first];
        while let Some(report) = files.next_if(|report| bytes + size(report) <= MAX_FRAME_BYTES) {
            bytes += size(&report);
            page.push(report);
        }
        Some(page)
    })
}

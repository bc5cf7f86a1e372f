//! The broker message format: one JSON object per file change.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::hybrid_clock::Stamp;
use crate::ids::{ContentHash, FileId, ManifestHash, PeerId, UserId, Version};
use crate::wire::update::{FileUpdate, MAX_NAME_BYTES};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChangeKind {
    #[serde(rename = "file.uploaded")]
    Uploaded,
    #[serde(rename = "file.updated")]
    Updated,
    /// The file was shared with another user.
    #[serde(rename = "file.shared")]
    Shared,
    #[serde(rename = "file.deleted")]
    Deleted,
}

impl ChangeKind {
    /// Returns the broker routing key, which is also the value of the message's `event` field.
    pub fn routing_key(self) -> &'static str {
        match self {
            Self::Uploaded => "file.uploaded",
            Self::Updated => "file.updated",
            Self::Shared => "file.shared",
            Self::Deleted => "file.deleted",
        }
    }

    fn from_routing_key(key: &str) -> Option<Self> {
        [Self::Uploaded, Self::Updated, Self::Shared, Self::Deleted].into_iter().find(|kind| kind.routing_key() == key)
    }
}

/// The body of a broker message. As in legacy JSON events, only `file_id` is required; `version` defaults to 1 and `ts`
/// to 0.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileEvent {
    #[serde(default = "uploaded")]
    pub event: ChangeKind,
    pub file_id: FileId,
    /// The file's version after the change.
    #[serde(default = "first")]
    pub version: Version,
    /// The hybrid logical timestamp of the change.
    #[serde(default)]
    pub ts: Stamp,
    /// The API server that made the change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<PeerId>,
    /// The file name. Defaults to the file ID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<UserId>,
    #[serde(default)]
    pub size_bytes: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub content_hash: Option<ContentHash>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub manifest: Option<ManifestHash>,
    /// Address of the origin peer that has the content, in case the overlay does not know that peer yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub content_at: Option<SocketAddr>,
    /// The recipient of the share, for [`ChangeKind::Shared`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<UserId>,
}

/// A [`Signature`](crate::wire::signed::Signature) with both fields in base64.
#[derive(Debug, Serialize, Deserialize)]
pub struct EncodedSignature {
    pub certificate: String,
    pub bytes: String,
}

/// A message body as the relay writes it.
#[derive(Debug, Serialize)]
pub struct SignedEvent<'a> {
    #[serde(flatten)]
    pub event: &'a FileEvent,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub signature: Option<EncodedSignature>,
}

/// The part of a [`SignedEvent`] that [`FileEvent::read`] ignores.
#[derive(Debug, Deserialize)]
pub struct SignatureField {
    pub signature: Option<EncodedSignature>,
}

fn uploaded() -> ChangeKind {
    ChangeKind::Uploaded
}

fn first() -> Version {
    Version::FIRST
}

#[derive(Debug, thiserror::Error)]
pub enum QueueError {
    #[error("message is not a valid JSON file event")]
    Json(#[from] serde_json::Error),
    #[error("message is neither JSON nor a legacy text event with an id= field")]
    Text,
    #[error("invalid {0} in legacy text event")]
    Word(&'static str),
    #[error("file name of {0} bytes exceeds the limit of {MAX_NAME_BYTES}")]
    Name(usize),
}

impl FileEvent {
    /// Parses a message body in JSON or the legacy text format.
    ///
    /// # Errors
    /// Fails if the body is malformed, the version is out of range or the name is too long.
    pub fn read(body: &[u8]) -> Result<Self, QueueError> {
        let event: Self = match std::str::from_utf8(body) {
            Ok(text) if !text.trim_start().starts_with(['{', '[']) => Self::from_text(text.trim())?,
            Ok(_) | Err(_) => serde_json::from_slice(body)?,
        };
        match event.name.as_ref().map_or(0, String::len) {
            len if len > MAX_NAME_BYTES => Err(QueueError::Name(len)),
            _ => Ok(event),
        }
    }

    /// Parses the legacy format `file.updated id=<id> owner=<user> name=<name> version=3`. Only `id` is required.
    /// Unlike the legacy bridge, this uses the first `id=`, so that a file name cannot spoof the ID.
    fn from_text(text: &str) -> Result<Self, QueueError> {
        let between = |start: &str, end: &str| {
            let (_, rest) = text.split_once(start)?;
            Some(rest.split_once(end).map_or(rest, |(value, _)| value))
        };
        let is_end = |c: char| c.is_whitespace() || c == ',';
        let mut words = text.split(is_end);
        let id = words.clone().find_map(|word| word.strip_prefix("id=")).ok_or(QueueError::Text)?;
        let version = words.clone().filter_map(|word| word.strip_prefix("version=")).next_back();
        let name =
            text.split_once(" name=").map(|(_, rest)| rest.rsplit_once(" version=").map_or(rest, |(name, _)| name));
        Ok(Self {
            event: words.next().and_then(ChangeKind::from_routing_key).unwrap_or(ChangeKind::Uploaded),
            file_id: id.parse().map_err(|_not_an_id| QueueError::Word("id"))?,
            version: version.map_or(Ok(Version::FIRST), str::parse).map_err(|_none| QueueError::Word("version"))?,
            ts: Stamp::default(),
            origin: None,
            name: name.map(ToOwned::to_owned),
            owner: between(" owner=", " ").and_then(|user| user.parse().ok()),
            size_bytes: 0,
            content_hash: None,
            manifest: None,
            content_at: None,
            target: between(" target=", " ").and_then(|user| user.parse().ok()),
        })
    }

    /// Converts the event to a gossip update. Returns `None` for shares, which peers do not replicate.
    pub fn to_update(&self) -> Option<FileUpdate> {
        if self.event == ChangeKind::Shared {
            return None;
        }
        Some(FileUpdate {
            file: self.file_id.clone(),
            version: self.version,
            stamp: self.ts,
            origin: self.origin.unwrap_or(PeerId([0; 32])),
            name: self.name.clone().unwrap_or_else(|| self.file_id.to_string()),
            owner: self.owner.clone(),
            size_bytes: self.size_bytes,
            content: self.content_hash,
            deleted: self.event == ChangeKind::Deleted,
            manifest: self.manifest,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn legacy_json_event_is_parsed() {
        let event = FileEvent::read(br#"{"file_id":"file_0.txt","version":3,"ts":7}"#).unwrap();
        assert_eq!(event.version, Version(3));
        assert_eq!(event.to_update().unwrap().name, "file_0.txt");
    }

    #[test]
    fn malformed_messages_are_rejected() {
        for body in [&b"[1,2]"[..], b"\xff\xfe", b"{}", br#"{"file_id":""}"#, br#"{"file_id":"a","version":0}"#] {
            assert!(FileEvent::read(body).is_err(), "{body:?}");
        }
        for text in ["", "File file_0.txt was updated", "file.uploaded id=", "id=a version=0", "id=a version=x"] {
            assert!(FileEvent::read(text.as_bytes()).is_err(), "{text:?}");
        }
    }

    #[test]
    fn legacy_text_is_parsed_without_id_spoofing() {
        let read = |text: &str| FileEvent::read(text.as_bytes()).unwrap();
        let event = read("file.updated id=f1 owner=alice name=a b, id=spoofed version=9 version=3");
        assert_eq!((event.event, event.file_id.as_str(), event.version), (ChangeKind::Updated, "f1", Version(3)));
        assert_eq!(event.name.as_deref(), Some("a b, id=spoofed version=9"));
        assert_eq!(event.owner.as_ref().map(UserId::as_str), Some("alice"));
        let update = read("file.uploaded id=f2 version=3").to_update().unwrap();
        assert_eq!((update.file.as_str(), update.version, update.name.as_str()), ("f2", Version(3), "f2"));
        assert_eq!(read("id=f3,version=2").version, Version(2));
        let share = read("file.shared id=f1 owner=alice target=bob");
        assert_eq!((share.to_update(), share.target.as_ref().map(UserId::as_str)), (None, Some("bob")));
    }

    #[test]
    fn file_event_matches_snapshot() {
        let event = FileEvent {
            event: ChangeKind::Uploaded,
            file_id: "f1".parse().unwrap(),
            version: Version(1),
            ts: Stamp(65536),
            origin: Some(PeerId([1; 32])),
            name: Some("a.txt".to_owned()),
            owner: Some("alice".parse().unwrap()),
            size_bytes: 3,
            content_hash: Some(ContentHash([2; 32])),
            manifest: Some(ManifestHash([3; 32])),
            content_at: Some("127.0.0.1:9006".parse().unwrap()),
            target: None,
        };
        insta::assert_json_snapshot!(event);
        assert_eq!(FileEvent::read(&serde_json::to_vec(&event).unwrap()).unwrap(), event);
    }
}

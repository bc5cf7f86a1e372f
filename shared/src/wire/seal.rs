//! The control record that stands for a version of a confidential name in the broker and the overlay.
//!
//! The record is a [`FileUpdate`] without owner or content. Its `name` is a
//! [`Seal`], which has a salted digest instead of the content's hashes. Readers get those, as an [`Opening`], from
//! another reader or a server. A deletion keeps its owner and has a seal as its name too, so that the overlay remembers
//! the readers.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::ids::{ContentHash, FileId, ManifestHash, UserId, Version};
use crate::wire::labels::Labels;
use crate::wire::queue::{ChangeKind, FileEvent};
use crate::wire::update::{FileUpdate, MAX_NAME_BYTES};

/// No other name begins with a slash. A peer takes no action on a record with another number.
const PREFIX: &str = "/sealed/1 ";

pub type Salt = [u8; 32];

/// What every member knows about a confidential version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seal {
    /// Also the name under which the opening is requested.
    pub digest: ManifestHash,
    pub size_bytes: u64,
    pub readers: Labels,
    pub owner: UserId,
    pub name: String,
}

/// What only its readers know.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Opening {
    pub salt: Salt,
    pub content: ContentHash,
    pub manifest: ManifestHash,
}

impl Seal {
    /// Returns the seal of a control record, or `None` for any other update.
    pub fn of(record: &FileUpdate) -> Option<Self> {
        if record.owner.is_none() && !record.deleted { Self::decode(&record.name) } else { None }
    }

    /// Returns the seal of a confidential name's deletion, or `None` for any other update.
    pub fn of_deletion(update: &FileUpdate) -> Option<Self> {
        if update.deleted { Self::decode(&update.name) } else { None }
    }

    fn decode(name: &str) -> Option<Self> {
        serde_json::from_str(name.strip_prefix(PREFIX)?).ok().filter(|seal: &Self| !seal.readers.is_empty())
    }

    /// Returns whether the seals of all versions of a name fit into a record.
    pub fn fits(owner: &UserId, name: &str, readers: &Labels) -> bool {
        let seal = Self {
            digest: ManifestHash([0; 32]),
            size_bytes: u64::MAX,
            readers: readers.clone(),
            owner: owner.clone(),
            name: name.to_owned(),
        };
        seal.encode().len() <= MAX_NAME_BYTES
    }

    /// Replaces everything in `event` that depends on the content.
    pub fn apply(event: &mut FileEvent, readers: Labels, salt: Salt) {
        let manifest = event.manifest.take().unwrap_or(ManifestHash([0; 32]));
        let content = event.content_hash.take();
        if content.is_none() && event.event != ChangeKind::Deleted {
            return;
        }
        let Some(owner) = event.owner.clone() else { return };
        let mut seal = Self {
            digest: ManifestHash([0; 32]),
            size_bytes: std::mem::take(&mut event.size_bytes),
            readers,
            owner,
            name: event.name.take().unwrap_or_default(),
        };
        if let Some(content) = content {
            seal.digest = seal.digest_of(&event.file_id, event.version, &Opening { salt, content, manifest });
            event.owner = None;
        }
        event.name = Some(seal.encode());
    }

    pub fn is_applied(event: &FileEvent) -> bool {
        event.owner.is_none() && event.name.as_ref().is_some_and(|name| name.starts_with(PREFIX))
    }

    pub fn is_opened_by(&self, record: &FileUpdate, opening: &Opening) -> bool {
        self.digest_of(&record.file, record.version, opening) == self.digest
    }

    /// Returns the version that `record` stands for. Without the opening, it has no content.
    pub fn version(&self, record: &FileUpdate, opening: Option<&Opening>) -> FileUpdate {
        FileUpdate {
            name: self.name.clone(),
            owner: Some(self.owner.clone()),
            size_bytes: self.size_bytes,
            content: opening.map(|opening| opening.content),
            manifest: opening.map(|opening| opening.manifest),
            ..record.clone()
        }
    }

    fn encode(&self) -> String {
        // Encoding strings and numbers cannot fail.
        format!("{PREFIX}{}", serde_json::to_string(self).unwrap_or_default())
    }

    /// Covers the readers, so that an opening is valid under no other selector.
    fn digest_of(
        &self,
        file: &FileId,
        version: Version,
        Opening { salt, content, manifest }: &Opening,
    ) -> ManifestHash {
        let Self { digest: _, size_bytes, readers, owner, name } = self;
        let text = format!("{file}\0{version}\0{size_bytes}\0{readers}\0{owner}\0{name}\0{content}\0{manifest}");
        ManifestHash(blake3::keyed_hash(salt, text.as_bytes()).into())
    }
}

/// Replaces a control record or sealed deletion with its version as every member sees it. Returns any other update as it is.
pub fn public_view(update: &Arc<FileUpdate>) -> Arc<FileUpdate> {
    Seal::of(update)
        .or_else(|| Seal::of_deletion(update))
        .map_or_else(|| Arc::clone(update), |seal| Arc::new(seal.version(update, None)))
}

impl Opening {
    pub fn encode(&self) -> Vec<u8> {
        [self.salt, self.content.0, self.manifest.0].concat()
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (&[salt, content, manifest], &[]) = bytes.as_chunks() else { return None };
        Some(Self { salt, content: ContentHash(content), manifest: ManifestHash(manifest) })
    }
}

impl std::fmt::Debug for Opening {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Opening")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OPENING: Opening = Opening { salt: [1; 32], content: ContentHash([2; 32]), manifest: ManifestHash([3; 32]) };

    fn event() -> FileEvent {
        let event = FileEvent::read(br#"{"file_id":"f","version":2,"name":"db/tls","owner":"ci","size_bytes":7}"#);
        FileEvent { content_hash: Some(OPENING.content), manifest: Some(OPENING.manifest), ..event.unwrap() }
    }

    fn record(salt: Salt) -> FileUpdate {
        let mut event = event();
        Seal::apply(&mut event, "role=db".parse().unwrap(), salt);
        event.to_update().unwrap()
    }

    #[test]
    fn record_has_a_stable_format_and_opens_to_its_version() {
        let record = record(OPENING.salt);
        assert_eq!((&record.owner, record.content, record.manifest, record.size_bytes), (&None, None, None, 0));
        assert_eq!(
            record.name,
            r#"/sealed/1 {"digest":"b7a9bf9728758d123de220d561308688694f61b0c1e3c8c9c5966909d1ab0851","size_bytes":7,"readers":["role=db"],"owner":"ci","name":"db/tls"}"#
        );
        let seal = Seal::of(&record).unwrap();
        let opening = Opening::decode(&OPENING.encode()).unwrap();
        assert!(seal.is_opened_by(&record, &opening));
        assert_eq!(Some(seal.version(&record, Some(&opening))), event().to_update());
    }

    #[test]
    fn deletion_keeps_its_readers_and_is_no_control_record() {
        let plain = FileEvent { event: ChangeKind::Deleted, content_hash: None, manifest: None, ..event() };
        let mut sealed = plain.clone();
        Seal::apply(&mut sealed, "role=db".parse().unwrap(), OPENING.salt);
        let deletion = Arc::new(sealed.to_update().unwrap());
        assert!(deletion.deleted && deletion.owner.is_some() && Seal::of(&deletion).is_none());
        assert_eq!(Seal::of_deletion(&deletion).unwrap().readers.to_string(), "role=db");
        assert_eq!(*public_view(&deletion), plain.to_update().unwrap());
    }

    #[test]
    fn right_guess_does_not_open_a_record_without_the_salt() {
        let record = record([9; 32]);
        assert!(!Seal::of(&record).unwrap().is_opened_by(&record, &OPENING));
    }

    #[test]
    fn opening_is_bound_to_its_readers_and_version() {
        let record = record(OPENING.salt);
        let seal = Seal::of(&record).unwrap();
        assert!(!seal.is_opened_by(&FileUpdate { version: Version(3), ..record.clone() }, &OPENING));
        assert!(!Seal { readers: "role=web".parse().unwrap(), ..seal }.is_opened_by(&record, &OPENING));
    }

    #[test]
    fn unknown_or_malformed_record_is_no_seal() {
        let record = record(OPENING.salt);
        for (from, to) in [("/1 ", "/2 "), ("\"role=db\"", ""), ("role=db", "role"), ("}", "")] {
            assert_eq!(Seal::of(&FileUpdate { name: record.name.replace(from, to), ..record.clone() }), None, "{to}");
        }
    }
}

//! Converts untrusted file and owner names into safe path components.

use std::fmt;

use shared::ids::FileId;
use shared::wire::update::FileUpdate;
use unicode_normalization::UnicodeNormalization as _;

/// Maximum name length in bytes. The rest of the file system's 255 is reserved for prefixes and suffixes.
const MAX_BYTES: usize = 200;

/// `OWNER/NAME`, relative to the export directory.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ExportPath {
    pub(super) owner: String,
    pub(super) name: String,
}

/// Equal for paths that collide: a hash of the owner and the name's [`key`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Slot([u8; 32]);

impl ExportPath {
    /// Returns the path of a file that collides with no other.
    pub(super) fn preferred(update: &FileUpdate) -> Self {
        Self {
            owner: component(update.owner.as_ref().map_or("", |owner| owner.as_str())),
            name: component(&update.name),
        }
    }

    /// Returns this path, then this path with one ID suffix, with two, and so on.
    pub(super) fn candidates(self, file: &FileId) -> impl Iterator<Item = Self> {
        std::iter::successors(Some(self), move |path| Some(path.with_id(file)))
    }

    pub(super) fn with_id(&self, file: &FileId) -> Self {
        Self { owner: self.owner.clone(), name: with_id(&self.name, file) }
    }

    pub(super) fn slot(&self) -> Slot {
        Slot(blake3::hash(format!("{}/{}", self.owner, key(&self.name)).as_bytes()).into())
    }

    /// Explains why this path does not have the uploaded name, if it does not.
    pub(super) fn rename_reason(&self, update: &FileUpdate) -> Option<&'static str> {
        if self.name == update.name {
            None
        } else if self.name == component(&update.name) {
            Some("the name is hidden, too long or unsafe in a path")
        } else {
            Some("an older file has the same name")
        }
    }
}

impl fmt::Display for ExportPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.owner, self.name)
    }
}

/// Sanitises `text` into one path component that cannot escape its directory.
fn component(text: &str) -> String {
    let is_special = |c: char| c == '/' || c == '\\' || c.is_control();
    let mut name: String = text.chars().map(|c| if is_special(c) { '_' } else { c }).collect();
    // A leading dot could mean `..`, a hidden file or one of our temporary files. Some systems strip trailing dots and
    // spaces.
    if name.is_empty() || name.starts_with('.') {
        name.insert(0, '_');
    }
    if name.ends_with(['.', ' ']) {
        name.push('_');
    }
    shorten(name, MAX_BYTES)
}

/// Resolves a name collision by inserting the end of the file ID before the extension.
fn with_id(name: &str, file: &FileId) -> String {
    let id = component(file.as_str());
    let start = id.len().saturating_sub(12);
    let tail = id.get(id.ceil_char_boundary(start)..).unwrap_or_default();
    match name.rsplit_once('.').filter(|(stem, _)| !stem.is_empty()) {
        Some((stem, extension)) => format!("{stem} ({tail}).{extension}"),
        None => format!("{name} ({tail})"),
    }
}

/// Returns a key for detecting collisions on file systems that ignore case or Unicode normalisation.
pub(super) fn key(name: &str) -> String {
    name.nfc().flat_map(char::to_lowercase).collect()
}

/// Truncates a name to `bytes`, keeping its extension.
fn shorten(name: String, bytes: usize) -> String {
    if name.len() <= bytes {
        return name;
    }
    let (stem, extension) = match name.rsplit_once('.').filter(|(_, extension)| extension.len() <= 16) {
        Some((stem, extension)) => (stem, format!(".{extension}")),
        None => (name.as_str(), String::new()),
    };
    let end = stem.floor_char_boundary(bytes - extension.len());
    format!("{}{extension}", stem.get(..end).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn any_text_becomes_one_safe_component(text in any::<String>()) {
            let name = component(&text);
            prop_assert!(!name.is_empty() && name.len() <= MAX_BYTES + 1, "{name:?}");
            prop_assert!(!name.contains(['/', '\\', '\0']) && !name.starts_with('.'), "{name:?}");
            prop_assert_eq!(std::path::Path::new(&name).components().count(), 1);
        }
    }

    #[test]
    fn only_unsafe_names_are_changed() {
        for name in ["README.md", "CON", "Zürich 2026.pdf", "a:b"] {
            assert_eq!(component(name), name);
        }
        let odd = [("../../etc/passwd", "_.._.._etc_passwd"), (".", "_._"), ("", "_"), ("a.", "a._"), ("x\0y", "x_y")];
        for (text, name) in odd {
            assert_eq!(component(text), name);
        }
        let long = component(&format!("{}.txt", "é".repeat(300)));
        assert!(long.ends_with("é.txt") && long.len() <= MAX_BYTES);
    }

    #[test]
    fn colliding_names_get_id_suffix() {
        let id = "0198c0de-0000-7000-8000-00000000beef".parse().unwrap();
        assert_eq!(with_id("a.txt", &id), "a (00000000beef).txt");
        assert_eq!(with_id("Makefile", &id), "Makefile (00000000beef)");
        assert_eq!(key("Zu\u{308}rich"), key("ZÜRICH"));
    }
}

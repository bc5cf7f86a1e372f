//! The rules that make a sequence of entries safe to unpack. Publishers and receivers apply the same ones.

use crate::wire::directory::{DirectoryError, Entry, Kind, MAX_BYTES, MAX_DEPTH, MAX_ENTRIES, MAX_PATH_BYTES};

/// Linux's `NAME_MAX`.
const MAX_NAME_BYTES: usize = 255;
const SET_ID_BITS: u32 = 0o6000;

/// Checks the entries of one directory in order.
///
/// Requiring the order rules out duplicates and writes through symlinks without remembering every path.
#[derive(Debug, Default)]
pub struct Rules {
    /// The previous entry's path, and whether it is a directory.
    previous: Option<(Vec<u8>, bool)>,
    entries: u64,
    size_bytes: u64,
}

impl Rules {
    /// Returns the number of entries so far, excluding the root.
    pub fn entries(&self) -> u64 {
        self.entries
    }

    /// # Errors
    /// Fails if `entry` is unsafe, out of order or beyond a limit.
    pub fn check(&mut self, entry: &Entry) -> Result<(), DirectoryError> {
        if let Some(reason) = defect(entry).or_else(|| self.misplacement(entry)) {
            return Err(DirectoryError::refused(&entry.path, reason));
        }
        let (previous, is_directory) = self.previous.get_or_insert_default();
        previous.clone_from(&entry.path);
        *is_directory = entry.kind == Kind::Directory;
        self.entries += u64::from(!entry.path.is_empty());
        self.size_bytes = self.size_bytes.saturating_add(entry.size_bytes());
        match self {
            Self { entries, .. } if *entries > MAX_ENTRIES => Err(DirectoryError::TooManyEntries),
            Self { size_bytes, .. } if *size_bytes > MAX_BYTES => Err(DirectoryError::TooLarge),
            _ => Ok(()),
        }
    }

    fn misplacement(&self, entry: &Entry) -> Option<&'static str> {
        if entry.path.is_empty() {
            let is_root = self.previous.is_none() && entry.kind == Kind::Directory;
            return (!is_root).then_some("the root must be a directory and the first entry");
        }
        let (previous, is_directory) = self.previous.as_ref().map_or((&[][..], true), |(path, is)| (path, *is));
        let parent_len = entry.path.iter().rposition(|byte| *byte == b'/').unwrap_or(0);
        let parent = entry.path.get(..parent_len).unwrap_or_default();
        let is_below = |rest: &[u8]| parent.is_empty() || matches!(rest.first(), None | Some(b'/'));
        if parent == previous && !is_directory {
            Some("its parent is a symlink or a file")
        } else if components(&entry.path).le(components(previous)) {
            Some("it is a duplicate or out of order; entries must be sorted by name")
        } else if !previous.strip_prefix(parent).is_some_and(is_below) {
            Some("its parent directory is not in the archive")
        } else {
            None
        }
    }
}

fn components(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    path.split(|byte| *byte == b'/').filter(move |_| !path.is_empty())
}

fn defect(entry: &Entry) -> Option<&'static str> {
    let any_component = |is_bad: fn(&[u8]) -> bool| components(&entry.path).any(is_bad);
    Some(match &entry.kind {
        _ if entry.path.starts_with(b"/") => "the path is absolute",
        _ if any_component(|name| name == b"..") => "the path contains `..`",
        _ if any_component(|name| name.is_empty() || name == b"." || name.contains(&0)) => "the path is malformed",
        _ if any_component(|name| name.len() > MAX_NAME_BYTES) => "a name is longer than 255 bytes",
        _ if entry.path.len() > MAX_PATH_BYTES => "the path is longer than 4095 bytes",
        _ if entry.depth() > MAX_DEPTH => "the path has more than 64 components",
        Kind::File { .. } if entry.mode & SET_ID_BITS != 0 => "it has the setuid or setgid bit",
        Kind::Symlink { target } if target.is_empty() || target.len() > MAX_PATH_BYTES || target.contains(&0) => {
            "the symlink's target is empty, malformed or too long"
        }
        Kind::Directory | Kind::File { .. } | Kind::Symlink { .. } => return None,
    })
}

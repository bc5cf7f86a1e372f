//! Lays out a folder as a directory archive without reading its files.

use std::collections::BTreeMap;

use shared::wire::directory::{self, DirectoryError, Entry, Kind, MAX_ENTRIES, Rules};

/// Browsers do not expose modes.
const FILE_MODE: u32 = 0o644;
const DIRECTORY_MODE: u32 = 0o755;

/// A folder's entries, added in any order. `F` is a handle to a file's content.
#[derive(Debug)]
pub struct Tree<F> {
    /// Keyed by path components, which sort in archive order. A file has a size in bytes and content.
    entries: BTreeMap<Vec<String>, Option<(u64, F)>>,
}

/// A consecutive piece of an archive.
#[derive(Debug)]
pub enum Piece<'a, F> {
    Bytes(&'a [u8]),
    Content(F),
}

impl<F> Default for Tree<F> {
    fn default() -> Self {
        Self { entries: BTreeMap::new() }
    }
}

impl<F> Tree<F> {
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Adds a file with its size in bytes, or a directory if `file` is `None`. Missing parents are added too.
    ///
    /// # Errors
    /// Fails if the tree has too many entries.
    pub fn add(&mut self, path: Vec<String>, file: Option<(u64, F)>) -> Result<(), DirectoryError> {
        for parent in (1..path.len()).filter_map(|depth| path.get(..depth)) {
            self.entries.entry(parent.to_vec()).or_insert(None);
        }
        self.entries.insert(path, file);
        if self.entries.len() as u64 > MAX_ENTRIES { Err(DirectoryError::TooManyEntries) } else { Ok(()) }
    }

    /// Passes the archive to `emit`, piece by piece.
    ///
    /// # Errors
    /// Fails at the first entry that the server would refuse.
    pub fn write(self, mut emit: impl FnMut(Piece<'_, F>)) -> Result<(), DirectoryError> {
        let mut rules = Rules::default();
        emit(Piece::Bytes(&directory::preamble()));
        for (path, file) in std::iter::once((Vec::new(), None)).chain(self.entries) {
            let (mode, kind) = match file {
                Some((size_bytes, _)) => (FILE_MODE, Kind::File { size_bytes }),
                None => (DIRECTORY_MODE, Kind::Directory),
            };
            let entry = Entry { path: path.join("/").into_bytes(), mode, kind };
            rules.check(&entry)?;
            emit(Piece::Bytes(&entry.header()));
            if let Some((size_bytes, content)) = file {
                emit(Piece::Content(content));
                emit(Piece::Bytes(directory::padding(size_bytes)));
            }
        }
        emit(Piece::Bytes(&directory::TRAILER));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Archives files that contain their own paths.
    fn archive(paths: &[&str]) -> Result<Vec<u8>, DirectoryError> {
        let (mut tree, mut bytes) = (Tree::default(), Vec::new());
        for path in paths {
            tree.add(path.split('/').map(str::to_owned).collect(), Some((path.len() as u64, path.as_bytes())))?;
        }
        tree.write(|(Piece::Bytes(piece) | Piece::Content(piece))| bytes.extend(piece))?;
        Ok(bytes)
    }

    #[test]
    fn entries_are_depth_first_with_implied_parents() {
        let bytes = archive(&["a.txt", "a/b/c", "a-b", "B"]).unwrap();
        let mut paths = Vec::new();
        directory::read(std::io::Cursor::new(bytes), |entry, _offset| {
            paths.push(String::from_utf8(entry.path.clone()).unwrap());
            Ok::<_, DirectoryError>(())
        })
        .unwrap();
        assert_eq!(paths, ["", "B", "a", "a/b", "a/b/c", "a-b", "a.txt"]);
    }

    #[test]
    fn entry_beyond_a_limit_is_refused() {
        assert!(matches!(archive(&[&"n".repeat(256)]), Err(DirectoryError::Refused { .. })));
    }
}

//! Lays out a folder as a directory archive without reading its files.

use std::collections::{BTreeMap, BTreeSet};

use grapevine_control::secrets::{Reason, Secret, exempts, has_secret_name};
use shared::wire::directory::{self, DirectoryError, Entry, GIT_DIR, Kind, MAX_ENTRIES, Rules, published_mode};
use shared::wire::names::{EntryKind, EntryOut};

/// Browsers do not expose modes.
const FILE_MODE: u32 = 0o644;
const DIRECTORY_MODE: u32 = 0o755;

/// A folder's entries, added in any order. `F` is a handle to a file's content.
#[derive(Debug)]
pub struct Tree<F> {
    /// Keyed by path components, which sort in archive order. The root has none.
    entries: BTreeMap<Vec<String>, Node<F>>,
    omits_git: bool,
}

#[derive(Debug)]
struct Node<F> {
    mode: u32,
    kind: Kind,
    content: Option<F>,
}

/// The paths that a user should know about before a folder is published.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Remarks {
    /// Symlinks and directories without files, which come from the latest version.
    pub kept: Vec<String>,
    /// Files that the latest version lacks, so that their modes are unknown.
    pub new: Vec<String>,
    /// The secrets whose paths the latest version lacks.
    pub secrets: Vec<Secret>,
    pub omits_git: bool,
    /// The directories and symlinks of the latest version that are gone, without those inside them.
    pub removed: Vec<String>,
    /// The kept symlinks whose targets are gone, or whose text the listing has replaced because it is not UTF-8.
    pub broken: Vec<String>,
}

/// A consecutive piece of an archive.
#[derive(Debug)]
pub enum Piece<'a, F> {
    Bytes(&'a [u8]),
    Content(F),
}

impl<F> Node<F> {
    const DIRECTORY: Self = Self { mode: DIRECTORY_MODE, kind: Kind::Directory, content: None };
}

impl<F> Default for Tree<F> {
    fn default() -> Self {
        Self { entries: BTreeMap::from([(Vec::new(), Node::DIRECTORY)]), omits_git: false }
    }
}

impl<F> Tree<F> {
    pub fn is_empty(&self) -> bool {
        self.entries.len() == 1
    }

    /// Returns whether the entry at `path` is left out, and remembers that for the [`Remarks`].
    pub fn omits(&mut self, path: &[String]) -> bool {
        let is_in_git = path.iter().any(|name| name == GIT_DIR);
        self.omits_git |= is_in_git;
        is_in_git
    }

    /// Adds a file with its size in bytes, or a directory if `file` is `None`. Missing parents are added too.
    ///
    /// # Errors
    /// Fails if the tree has too many entries.
    pub fn add(&mut self, path: Vec<String>, file: Option<(u64, F)>) -> Result<(), DirectoryError> {
        for parent in (1..path.len()).filter_map(|depth| path.get(..depth)) {
            self.entries.entry(parent.to_vec()).or_insert(Node::DIRECTORY);
        }
        let node = file.map_or(Node::DIRECTORY, |(size_bytes, content)| Node {
            mode: FILE_MODE,
            kind: Kind::File { size_bytes },
            content: Some(content),
        });
        self.entries.insert(path, node);
        if self.entries.len() as u64 - 1 > MAX_ENTRIES { Err(DirectoryError::TooManyEntries) } else { Ok(()) }
    }

    /// Takes what a browser cannot see from the entries of the `latest` version, which are in archive order: modes,
    /// symlinks and directories without files. Those in a directory that has been removed stay removed. `keys` are the
    /// paths of the files that have a private key.
    pub fn inherit(&mut self, latest: &[EntryOut], keys: &BTreeSet<String>) -> Remarks {
        let files = latest.iter().filter(|entry| entry.kind == EntryKind::File);
        let filled: BTreeSet<_> =
            files.flat_map(|file| file.path.match_indices('/').filter_map(|(end, _)| file.path.get(..end))).collect();
        let mut remarks = Remarks { omits_git: self.omits_git, ..Remarks::default() };
        let mut known = BTreeSet::new();
        for entry in latest {
            let path = components(&entry.path);
            let Ok(mode) = u32::from_str_radix(&entry.mode, 8) else { continue };
            let mode = if entry.kind == EntryKind::Symlink {
                mode
            } else {
                published_mode(mode, entry.kind == EntryKind::Directory)
            };
            let parent = path.split_last().and_then(|(_, parent)| self.entries.get(parent));
            let has_parent = parent.is_some_and(|parent| parent.kind == Kind::Directory);
            match (self.entries.get_mut(&path), entry.kind) {
                (Some(node @ Node { kind: Kind::File { .. }, .. }), EntryKind::File)
                | (Some(node @ Node { kind: Kind::Directory, .. }), EntryKind::Directory) => node.mode = mode,
                (None, EntryKind::Symlink | EntryKind::Directory) if has_parent && !filled.contains(&*entry.path) => {
                    let kind = entry.target.clone().map_or(Kind::Directory, |it| Kind::Symlink { target: it.into() });
                    self.entries.insert(path.clone(), Node { mode, kind, content: None });
                    remarks.kept.push(entry.path.clone());
                }
                (None, EntryKind::Symlink | EntryKind::Directory) if has_parent => {
                    remarks.removed.push(entry.path.clone());
                    continue;
                }
                _ => continue,
            }
            known.insert(path);
        }
        let earlier: BTreeSet<_> = latest.iter().map(|entry| entry.path.as_str()).collect();
        for link in latest.iter().filter(|entry| known.contains(&components(&entry.path))) {
            let Some(target) = &link.target else { continue };
            let is_gone = |path: Vec<String>| earlier.contains(&*path.join("/")) && !self.entries.contains_key(&path);
            let is_garbled = [&link.path, target].iter().any(|text| text.contains(char::REPLACEMENT_CHARACTER));
            if is_garbled || resolve(&link.path, target).is_some_and(is_gone) {
                remarks.broken.push(format!("{} → {target}", link.path));
            }
        }
        let exempt: BTreeSet<_> = latest.iter().filter(|it| exempts(it)).map(|entry| entry.path.as_str()).collect();
        for (path, node) in &self.entries {
            let is_known = known.contains(path);
            let path = path.join("/");
            remarks.new.extend((!is_known && node.content.is_some()).then(|| path.clone()));
            if exempt.contains(&*path) || matches!(node.kind, Kind::Symlink { .. }) {
                continue;
            }
            if keys.contains(&path) {
                remarks.secrets.push(Secret { path, reason: Reason::PrivateKey });
            } else if has_secret_name(&path) && node.kind != (Kind::File { size_bytes: 0 }) {
                remarks.secrets.push(Secret { path, reason: Reason::Name });
            }
        }
        remarks
    }

    /// Passes the archive to `emit`, piece by piece.
    ///
    /// # Errors
    /// Fails at the first entry that the server would refuse.
    pub fn write(self, mut emit: impl FnMut(Piece<'_, F>)) -> Result<(), DirectoryError> {
        let mut rules = Rules::default();
        emit(Piece::Bytes(&directory::preamble()));
        for (path, Node { mode, kind, content }) in self.entries {
            let entry = Entry { path: path.join("/").into_bytes(), mode, kind };
            rules.check(&entry)?;
            emit(Piece::Bytes(&entry.header()));
            if let Some(content) = content {
                emit(Piece::Content(content));
                emit(Piece::Bytes(directory::padding(entry.size_bytes())));
            }
        }
        emit(Piece::Bytes(&directory::TRAILER));
        Ok(())
    }
}

fn components(path: &str) -> Vec<String> {
    path.split_terminator('/').map(str::to_owned).collect()
}

/// Returns the path that a symlink names, unless that is outside the directory.
fn resolve(link: &str, target: &str) -> Option<Vec<String>> {
    let mut path = components(link);
    path.pop();
    for component in target.split('/') {
        match component {
            ".." => drop(path.pop()?),
            "" | "." => {}
            name => path.push(name.to_owned()),
        }
    }
    (!target.starts_with('/')).then_some(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a tree of files that contain their own paths.
    fn tree<'a>(paths: &[&'a str]) -> Tree<&'a [u8]> {
        let mut tree = Tree::default();
        for path in paths {
            tree.add(path.split('/').map(str::to_owned).collect(), Some((path.len() as u64, path.as_bytes()))).unwrap();
        }
        tree
    }

    /// Returns the path and mode of each entry of the archive.
    fn archive(tree: Tree<&[u8]>) -> Result<String, DirectoryError> {
        let mut bytes = Vec::new();
        tree.write(|(Piece::Bytes(piece) | Piece::Content(piece))| bytes.extend(piece))?;
        let mut entries = Vec::new();
        directory::read(std::io::Cursor::new(bytes), |entry, _offset| {
            entries.push(format!("/{} {:o}", String::from_utf8_lossy(&entry.path), entry.mode));
            Ok::<_, DirectoryError>(())
        })?;
        Ok(entries.join(", "))
    }

    #[test]
    fn entries_are_depth_first_with_implied_parents() {
        let entries = archive(tree(&["a.txt", "a/b/c", "a-b", "B"])).unwrap();
        assert_eq!(entries, "/ 755, /B 644, /a 755, /a/b 755, /a/b/c 644, /a-b 644, /a.txt 644");
    }

    #[test]
    fn modes_and_symlinks_come_from_the_latest_version() {
        use EntryKind::{Directory, File, Symlink};
        let latest = [
            ("", Directory, "0750"),
            (".env", File, "0600"),
            ("enabled", Directory, "0700"),
            ("enabled/site", Symlink, "0777"),
            ("now-a-file", Symlink, "0777"),
            ("removed", Directory, "0755"),
            ("removed/file", File, "0644"),
            ("removed/link", Symlink, "0777"),
            ("run", File, "0757"),
        ];
        let latest = latest.map(|(path, kind, mode)| EntryOut {
            path: path.to_owned(),
            kind,
            mode: mode.to_owned(),
            size_bytes: u64::from(kind == File),
            target: (kind == Symlink).then(|| "../run".to_owned()),
        });
        let mut tree = tree(&[".env", ".env.local", "key", "now-a-file", "run"]);
        assert!(tree.omits(&components("lib/.git/HEAD")) && !tree.omits(&components(".github")));
        let keys = [".env", "key"].map(str::to_owned).into();
        let Remarks { kept, new, secrets, omits_git, removed, broken } = tree.inherit(&latest, &keys);

        assert_eq!((removed, broken, omits_git), (vec!["removed".to_owned()], Vec::new(), true));
        assert_eq!(self::tree(&[".env"]).inherit(&latest, &keys).broken, ["enabled/site → ../run"]);
        assert_eq!([kept, new].map(|it| it.join(" ")), ["enabled enabled/site", ".env.local key now-a-file"]);
        let secrets: Vec<_> = secrets.iter().map(|it| (it.path.as_str(), it.reason)).collect();
        assert_eq!(secrets, [(".env.local", Reason::Name), ("key", Reason::PrivateKey)]);
        assert_eq!(
            archive(tree).unwrap(),
            "/ 750, /.env 600, /.env.local 644, /enabled 700, /enabled/site 777, /key 644, /now-a-file 644, /run 755"
        );
    }

    #[test]
    fn entry_beyond_a_limit_is_refused() {
        assert!(matches!(archive(tree(&[&"n".repeat(256)])), Err(DirectoryError::Refused { .. })));
    }
}

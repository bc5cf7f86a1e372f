//! Finds what a publisher probably did not intend: dead links, odd permissions and exclusions without effect.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Component, Path};

use shared::format::printable;
use shared::wire::directory::{Entry, Kind};

use crate::exclude::filter::{Filter, Hits};
use crate::exclude::gitignore::{GITIGNORE, RuleFile};

/// Number of paths or patterns that one warning names.
const MAX_EXAMPLES: usize = 3;

#[derive(Debug, Clone, Default)]
pub(super) struct Warnings {
    pub(super) unmatched: Vec<String>,
    pub(super) ineffective: Examples,
    pub(super) strays: Examples,
    pub(super) tracked: Examples,
    /// The paths that git ignores because of a `.gitignore` that the push does not name, without those inside them.
    pub(super) ignored: BTreeSet<Vec<u8>>,
    absolute_links: Examples,
    dead_links: Examples,
    private: Examples,
    /// The `.gitignore` files above the current entry, from the top, whether or not the push names them.
    gitignores: Vec<RuleFile>,
}

/// The first few items of one kind, and the number of the others.
#[derive(Debug, Clone, Default)]
pub(super) struct Examples {
    first: Vec<String>,
    others: u64,
}

impl Warnings {
    /// Examines an entry of the directory at the canonical `root`.
    pub(super) fn inspect(&mut self, entry: &Entry, root: &Path, filter: &Filter) {
        let path = Path::new(OsStr::from_bytes(if entry.path.is_empty() { b"." } else { &entry.path }));
        let is_ignored = |ancestor: &Path| self.ignored.contains(ancestor.as_os_str().as_bytes());
        if !path.ancestors().any(is_ignored) && self.is_ignored_by_git(entry, root, filter) {
            self.ignored.insert(entry.path.clone());
        }
        let needed = match &entry.kind {
            Kind::Symlink { target } => {
                let target = Path::new(OsStr::from_bytes(target));
                let example = || format!("{} -> {}", path.display(), target.display());
                if breaks_elsewhere(entry, root) {
                    return;
                }
                if target.is_absolute() {
                    self.absolute_links.add(example);
                } else if is_dead(&root.join(path), root, filter) {
                    self.dead_links.add(example);
                }
                return;
            }
            Kind::Directory => 0o5,
            Kind::File { .. } => 0o4,
        };
        let example = || format!("{} ({:04o})", path.display(), entry.mode);
        if [entry.mode >> 3, entry.mode].iter().all(|granted| granted & needed != needed) {
            self.private.add(example);
        }
    }

    /// Must be called for the entries in the order of the walk.
    fn is_ignored_by_git(&mut self, entry: &Entry, root: &Path, filter: &Filter) -> bool {
        let read = |dir: &Path| RuleFile::read(&dir.join(GITIGNORE), dir).ok();
        if entry.path.is_empty() {
            let top = filter.git_base();
            let dirs = root.ancestors().take_while(|dir| top.is_some_and(|top| dir.starts_with(top)));
            self.gitignores = dirs.filter_map(read).collect();
            self.gitignores.reverse();
        }
        if entry.path.is_empty() || self.gitignores.is_empty() {
            return false;
        }
        let location = root.join(OsStr::from_bytes(&entry.path));
        let is_directory = entry.kind == Kind::Directory;
        self.gitignores.retain(|file| location.starts_with(&file.base));
        let verdict = self.gitignores.iter().rev().find_map(|file| file.verdict(&location, is_directory));
        if is_directory {
            self.gitignores.extend(read(&location));
        }
        verdict == Some(true)
    }

    /// Returns at most one line for each kind of warning.
    pub(super) fn lines(&self) -> Vec<String> {
        let kinds = [
            (&self.unmatched.clone().into(), "exclusions that match nothing", "check their spelling"),
            (
                &self.tracked,
                "files that git tracks, but that a .gitignore rule leaves out",
                "to publish them, narrow that rule",
            ),
            (&self.ineffective, ".gitignore rules in which git reads braces and ./ literally", "rewrite them"),
            (
                &self.strays,
                "a .gitignore below the pushed directory also excludes entries outside its own, unlike in git",
                "pass --exclude instead",
            ),
            (
                &self.absolute_links,
                "absolute symlinks work only on machines that have their targets",
                "pass --follow-links to publish the targets instead",
            ),
            (&self.dead_links, "symlinks whose targets are missing or excluded", "they will be dead on the machines"),
            (
                &self.private,
                "entries that only their owner can read",
                "if the service runs as another user, set the deployment's `owner`, or run `chmod go+rX` on those that are not secret",
            ),
        ];
        let line = |(examples, problem, remedy): (&Examples, &str, &str)| {
            Some(printable(&format!("{problem}: {}; {remedy}", examples.list()?)))
        };
        kinds.into_iter().filter_map(line).collect()
    }
}

impl Examples {
    fn list(&self) -> Option<String> {
        let others = if self.others > 0 { format!(" and {} more", self.others) } else { String::new() };
        (!self.first.is_empty()).then(|| format!("{}{others}", self.first.join(", ")))
    }

    fn add(&mut self, example: impl FnOnce() -> String) {
        if self.first.len() < MAX_EXAMPLES {
            self.first.push(example());
        } else {
            self.others += 1;
        }
    }
}

impl From<Vec<String>> for Examples {
    fn from(mut first: Vec<String>) -> Self {
        let others = first.len().saturating_sub(MAX_EXAMPLES) as u64;
        first.truncate(MAX_EXAMPLES);
        Self { first, others }
    }
}

/// A target that returns to the root from outside counts too, because a release has another name and place.
pub(super) fn breaks_elsewhere(entry: &Entry, root: &Path) -> bool {
    let Kind::Symlink { target } = &entry.kind else { return false };
    let target = Path::new(OsStr::from_bytes(target));
    if target.is_absolute() {
        return target.starts_with(root);
    }

    let step = |depth: usize, component| match component {
        Component::Normal(_) => Some(depth + 1),
        Component::ParentDir => depth.checked_sub(1),
        Component::CurDir | Component::RootDir | Component::Prefix(_) => Some(depth),
    };
    target.components().try_fold(entry.depth().saturating_sub(1), step).is_none()
}

/// A link that reaches the outside through another link is not dead: that link is judged itself.
fn is_dead(link: &Path, root: &Path, filter: &Filter) -> bool {
    let Ok(target) = link.canonicalize() else { return true };
    let is_excluded = |path: &Path| {
        !path.as_os_str().is_empty()
            && filter.excludes(path.as_os_str().as_bytes(), root.join(path).is_dir(), &mut Hits::default())
    };
    target.strip_prefix(root).is_ok_and(|inside| inside.ancestors().any(is_excluded))
}

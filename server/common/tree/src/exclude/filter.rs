//! Applies all exclusions to one directory, and finds those that did not work as they were probably meant.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use shared::wire::directory::GIT_DIR;

use crate::error::TreeError;
use crate::exclude::gitignore::RuleFile;
use crate::exclude::glob::Glob;
use crate::exclude::{Exclude, typed_path};

#[derive(Debug, Clone)]
pub(crate) struct Filter {
    root: PathBuf,
    patterns: Vec<Readings>,
    /// Those that apply from a deeper directory come first.
    files: Vec<RuleFile>,
    keeps_git: bool,
}

/// The ways to read one [`Exclude`].
#[derive(Debug, Clone)]
struct Readings {
    text: String,
    literal: Option<Glob>,
    /// Each item of the list, with the globs other than `literal` that it can mean.
    items: Vec<(String, Vec<Glob>)>,
}

/// The rules of a [`Filter`] that have matched an entry.
#[derive(Debug, Default)]
pub(crate) struct Hits(BTreeSet<Rule>);

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Rule {
    Literal {
        pattern: usize,
    },
    Item {
        pattern: usize,
        item: usize,
    },
    File(usize),
    /// A nested `.gitignore`, outside its directory.
    Stray(usize),
    /// The rule for `.git`, where no other has matched.
    Git,
}

impl Hits {
    pub(crate) fn omits_git(&self) -> bool {
        self.0.contains(&Rule::Git)
    }
}

impl Filter {
    /// `root` must be canonical.
    pub(crate) fn new(
        root: &Path,
        excludes: Vec<Exclude>,
        files: &[PathBuf],
        keeps_git: bool,
    ) -> Result<Self, TreeError> {
        let mut files = files.iter().map(|file| RuleFile::read(file, root)).collect::<Result<Vec<_>, _>>()?;
        files.sort_by_key(|file| Reverse(file.base.as_os_str().len()));
        let patterns = excludes.into_iter().map(|exclude| Readings::new(exclude, root)).collect();
        Ok(Self { root: root.to_owned(), patterns, files, keeps_git })
    }

    /// Returns the top of the repository, if any file is read as git does.
    pub(crate) fn git_base(&self) -> Option<&Path> {
        let highest = &*self.files.iter().rfind(|file| file.follows_git)?.base;
        Some(highest.ancestors().find(|dir| dir.join(GIT_DIR).exists()).unwrap_or(highest))
    }

    /// Returns whether the entry at `path` is excluded, and adds every rule that matches it to `hits`.
    pub(crate) fn excludes(&self, path: &[u8], is_directory: bool, hits: &mut Hits) -> bool {
        let text = String::from_utf8_lossy(path);
        let fits = |glob: &Glob| glob.matches(&text, is_directory);
        let mut matched = Vec::new();
        for (pattern, Readings { literal, items, .. }) in self.patterns.iter().enumerate() {
            if literal.as_ref().is_some_and(fits) {
                matched.push(Rule::Literal { pattern });
            } else {
                let items = items.iter().enumerate().filter(|(_, (_, globs))| globs.iter().any(fits));
                matched.extend(items.map(|(item, _)| Rule::Item { pattern, item }));
            }
        }
        // As in git, the deepest `.gitignore` with a matching rule decides for them all.
        let mut has_git_decided = false;
        for (index, file) in self.files.iter().enumerate() {
            let location = self.root.join(OsStr::from_bytes(path));
            let verdict = file.verdict(&location, is_directory);
            if verdict == Some(true)
                && file.nested_in.as_ref().is_some_and(|dir| !location.parent().is_some_and(|it| it.starts_with(dir)))
            {
                hits.0.insert(Rule::Stray(index));
            }
            if verdict == Some(true) && !(file.follows_git && has_git_decided) {
                matched.push(Rule::File(index));
            }
            has_git_decided |= file.follows_git && verdict.is_some();
        }
        if matched.is_empty() && !self.keeps_git && text.rsplit('/').next() == Some(GIT_DIR) {
            matched.push(Rule::Git);
        }

        let is_excluded = !matched.is_empty();
        hits.0.extend(matched);
        is_excluded
    }

    /// Returns a pattern that has matched some entries as written, and others in another reading.
    pub(crate) fn ambiguous(&self, hits: &Hits) -> Option<&str> {
        let pattern = hits.0.iter().find_map(|rule| match *rule {
            Rule::Item { pattern, .. } if hits.0.contains(&Rule::Literal { pattern }) => Some(pattern),
            _ => None,
        })?;
        Some(&self.patterns.get(pattern)?.text)
    }

    /// Returns the patterns and files that excluded nothing.
    pub(crate) fn unmatched(&self, hits: &Hits) -> Vec<String> {
        let mut unmatched = Vec::new();
        for (pattern, Readings { text, items, .. }) in self.patterns.iter().enumerate() {
            if !hits.0.contains(&Rule::Literal { pattern }) {
                let missed =
                    items.iter().enumerate().filter(|&(item, _)| !hits.0.contains(&Rule::Item { pattern, item }));
                unmatched.extend(missed.map(|(_, (item, _))| item.clone()));
                unmatched.extend(items.is_empty().then(|| text.clone()));
            }
        }
        // A clean checkout has nothing that git ignores.
        let files = self.files.iter().enumerate();
        let files = files.filter(|(index, file)| !file.follows_git && !hits.0.contains(&Rule::File(*index)));
        unmatched.extend(files.map(|(_, file)| format!("--exclude-from {}", file.path.display())));
        unmatched
    }

    /// Returns the files that only a `.gitignore` has excluded although git tracks them, if git is there to ask.
    pub(crate) fn tracked(&self, hits: &Hits) -> Vec<String> {
        let is_git =
            |rule: &Rule| matches!(rule, Rule::File(index) if self.files.get(*index).is_some_and(|it| it.follows_git));
        if !hits.0.iter().any(is_git) {
            return Vec::new();
        }
        let listed = Command::new("git").args(["ls-files", "-z"]).current_dir(&self.root).output();
        let listed = listed.map_or_default(|output| output.stdout);
        let is_left_out = |path: &&Path| {
            let mut hits = Hits::default();
            for (height, part) in path.ancestors().enumerate().filter(|(_, part)| !part.as_os_str().is_empty()) {
                self.excludes(part.as_os_str().as_bytes(), height > 0, &mut hits);
            }
            !hits.0.is_empty() && hits.0.iter().all(is_git) && self.root.join(path).symlink_metadata().is_ok()
        };
        let paths = listed.split(|byte| *byte == 0).map(|path| Path::new(OsStr::from_bytes(path)));
        paths.filter(is_left_out).map(|path| path.display().to_string()).collect()
    }

    pub(crate) fn ineffective(&self) -> Vec<String> {
        self.files.iter().flat_map(|file| file.ineffective.clone()).collect()
    }

    /// Returns the nested `.gitignore` files that excluded an entry outside their directory.
    pub(crate) fn strays(&self, hits: &Hits) -> Vec<String> {
        let files = self.files.iter().enumerate().filter(|(index, _)| hits.0.contains(&Rule::Stray(*index)));
        files.map(|(_, file)| file.path.display().to_string()).collect()
    }
}

impl Readings {
    fn new(Exclude { text, literal, items }: Exclude, root: &Path) -> Self {
        let globs = |item: &str| {
            let patterns = typed_path::from_root(item, Path::new("."), root).into_iter().chain([item.to_owned()]);
            let patterns = patterns.flat_map(|pattern| [typed_path::verbatim(&pattern, root), Some(pattern)]);
            let globs = patterns.filter_map(|pattern| pattern?.parse::<Glob>().ok());
            globs.filter(|glob| Some(glob) != literal.as_ref()).collect()
        };
        let items = items.iter().map(|item| (item.clone(), globs(item))).collect();
        Self { text, literal, items }
    }
}

//! Applies all exclusions to one directory, and finds those that did not work as they were probably meant.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use ignore::gitignore::Gitignore;

use crate::error::TreeError;
use crate::exclude::glob::Glob;
use crate::exclude::{Exclude, gitignore, typed_path};

#[derive(Debug, Clone)]
pub(crate) struct Filter {
    patterns: Vec<Readings>,
    files: Vec<(PathBuf, Gitignore)>,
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
    Literal { pattern: usize },
    Item { pattern: usize, item: usize },
    File(usize),
}

impl Filter {
    /// Starts with every reading of each pattern. `root` must be canonical.
    pub(crate) fn new(root: &Path, excludes: Vec<Exclude>, files: Vec<PathBuf>) -> Result<Self, TreeError> {
        let files = files.into_iter().map(|file| gitignore::read(&file, root).map(|rules| (file, rules)));
        let patterns = excludes.into_iter().map(|exclude| Readings::new(exclude, root)).collect();
        Ok(Self { patterns, files: files.collect::<Result<_, _>>()? })
    }

    /// Returns whether the entry at `path` is excluded, and adds every rule that matches it to `hits`.
    pub(crate) fn excludes(&self, path: &[u8], is_directory: bool, hits: &mut Hits) -> bool {
        let path = String::from_utf8_lossy(path);
        let fits = |glob: &Glob| glob.matches(&path, is_directory);
        let mut matched = Vec::new();
        for (pattern, Readings { literal, items, .. }) in self.patterns.iter().enumerate() {
            if literal.as_ref().is_some_and(fits) {
                matched.push(Rule::Literal { pattern });
            } else {
                let items = items.iter().enumerate().filter(|(_, (_, globs))| globs.iter().any(fits));
                matched.extend(items.map(|(item, _)| Rule::Item { pattern, item }));
            }
        }
        let files = self.files.iter().enumerate();
        let files = files.filter(|(_, (_, rules))| rules.matched(&*path, is_directory).is_ignore());
        matched.extend(files.map(|(file, _)| Rule::File(file)));
        let is_excluded = !matched.is_empty();
        hits.0.extend(matched);
        is_excluded
    }

    /// Restricts the patterns that matched literally to that reading. Returns those that exclude less as a result.
    pub(crate) fn prefer_literals(&mut self, hits: &Hits) -> Vec<String> {
        let mut ambiguous = Vec::new();
        for (pattern, readings) in self.patterns.iter_mut().enumerate() {
            if hits.0.contains(&Rule::Literal { pattern }) {
                let items = std::mem::take(&mut readings.items);
                if (0..items.len()).any(|item| hits.0.contains(&Rule::Item { pattern, item })) {
                    ambiguous.push(readings.text.clone());
                }
            }
        }
        ambiguous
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
        let files = self.files.iter().enumerate().filter(|(file, _)| !hits.0.contains(&Rule::File(*file)));
        unmatched.extend(files.map(|(_, (file, _))| format!("--exclude-from {}", file.display())));
        unmatched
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

//! A release's public items, and their text format: a line for each item's path, then its aliases and facts, indented.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use crate::error::GuardError;
use crate::facts::Describer;
use crate::render::{Names, UNNAMED};
use crate::resolve::Target;
use crate::source::{Namespace, Reach, Workspace};

#[derive(Default)]
pub(crate) struct Snapshot {
    pub(crate) entries: BTreeMap<(String, Namespace), Entry>,
}

#[derive(Default)]
pub(crate) struct Entry {
    /// The item's other public paths.
    pub(crate) aliases: BTreeSet<String>,
    pub(crate) facts: BTreeSet<String>,
}

impl Snapshot {
    pub(crate) fn of(workspace: &Workspace) -> Self {
        let paths = workspace.paths(Reach::Hidden);
        let mut names = Names::new();
        for (path, target) in &paths {
            let is_home = match target {
                Target::Item { module, name, .. } => *path == format!("{module}::{name}"),
                Target::Module(home) | Target::External(home) => path == home,
            };
            if is_home || !names.contains_key(target) {
                names.insert(target.clone(), path.clone());
            }
        }
        let mut snapshot = Self::describing(&Describer::new(workspace, &names, Reach::Hidden), &names);
        for (path, target) in paths {
            if let Some(name) = names.get(&target).filter(|name| **name != path) {
                snapshot.entries.entry((name.clone(), target.namespace())).or_default().aliases.insert(path);
            }
        }
        snapshot
    }

    /// Returns the released name of each definition in `workspace` that has one.
    pub(crate) fn names_in(&self, workspace: &Workspace) -> Names {
        let mut names = Names::new();
        for (path, namespace) in self.entries.keys() {
            if let Some(target) = workspace.resolve_public(path, *namespace) {
                names.entry(target).or_insert_with(|| path.clone());
            }
        }
        names
    }

    /// Describes the named definitions, and those without a name that their facts lead to.
    pub(crate) fn describing(describer: &Describer<'_>, names: &Names) -> Self {
        let mut snapshot = Self::default();
        let mut seen: BTreeSet<_> = names.keys().cloned().collect();
        let mut pending = Vec::from_iter(seen.clone());
        while let Some(target) = pending.pop() {
            let description = describer.describe(&target);
            pending.extend(description.mentioned.into_iter().filter(|next| seen.insert(next.clone())));
            let path = match (names.get(&target), &target) {
                (Some(path), _) | (None, Target::Module(path) | Target::External(path)) => path.clone(),
                (None, Target::Item { name, .. }) => format!("{UNNAMED}{name}"),
            };
            snapshot.entries.entry((path, target.namespace())).or_default().facts.extend(description.facts);
        }
        snapshot
    }
}

impl fmt::Display for Snapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "# The public Rust items of a release, written by grapevine-api-guard. Do not edit.")?;
        for ((path, namespace), entry) in &self.entries {
            writeln!(f, "{} {path}", if *namespace == Namespace::Type { "type" } else { "value" })?;
            entry.aliases.iter().try_for_each(|alias| writeln!(f, "  alias {alias}"))?;
            entry.facts.iter().try_for_each(|fact| writeln!(f, "  {fact}"))?;
        }
        Ok(())
    }
}

impl FromStr for Snapshot {
    type Err = GuardError;

    fn from_str(text: &str) -> Result<Self, GuardError> {
        let mut entries: Vec<(_, Entry)> = Vec::new();
        for (line, number) in text.lines().zip(1..).filter(|(line, _)| !line.starts_with('#')) {
            match (line.split_once(' '), entries.last_mut()) {
                (Some(("type", path)), _) => entries.push(((path.to_owned(), Namespace::Type), Entry::default())),
                (Some(("value", path)), _) => entries.push(((path.to_owned(), Namespace::Value), Entry::default())),
                (Some(("", rest)), Some((_, entry))) => match rest.trim().strip_prefix("alias ") {
                    Some(alias) => drop(entry.aliases.insert(alias.to_owned())),
                    None => drop(entry.facts.insert(rest.trim().to_owned())),
                },
                _ => return Err(GuardError::Snapshot(number)),
            }
        }
        // An empty snapshot would accept every change.
        if entries.is_empty() {
            Err(GuardError::Snapshot(1))
        } else {
            Ok(Self { entries: entries.into_iter().collect() })
        }
    }
}

//! Finds the visible items that no release has.

use std::collections::{BTreeMap, BTreeSet};

use crate::facts::{Describer, keyword, subject};
use crate::resolve::Target;
use crate::snapshot::Snapshot;
use crate::source::{Reach, Workspace};

/// The first words of the facts that describe a member of a type or trait.
const MEMBERS: [&str; 7] = ["async", "const", "field", "fn", "provided", "variant", "variant-field"];

/// Returns one message for each new visible path or member. The contents of a new module or type are not listed.
pub(crate) fn visible(released: &Snapshot, workspace: &Workspace) -> Vec<String> {
    let mut entries = BTreeMap::new();
    for ((name, namespace), entry) in &released.entries {
        entries.extend([name].into_iter().chain(&entry.aliases).map(|path| ((path.as_str(), *namespace), entry)));
    }
    let names = released.names_in(workspace);
    let describer = Describer::new(workspace, &names, Reach::Visible);
    let mut new_modules = BTreeSet::new();
    let mut seen = BTreeSet::new();
    let mut additions = Vec::new();
    for (path, target) in workspace.paths(Reach::Visible) {
        let Some(entry) = entries.get(&(path.as_str(), target.namespace())) else {
            if !path.rsplit_once("::").is_some_and(|(parent, _)| new_modules.contains(parent)) {
                additions.push(path.clone());
            }
            if matches!(target, Target::Module(_)) {
                new_modules.insert(path);
            }
            continue;
        };
        if seen.insert(target.clone()) {
            let members = new_members(&entry.facts, describer.describe(&target).facts);
            additions.extend(members.map(|member| format!("{path}: `{member}`")));
        }
    }
    additions
}

fn new_members(released: &BTreeSet<String>, current: BTreeSet<String>) -> impl Iterator<Item = String> {
    let known: BTreeSet<_> = released.iter().map(|fact| subject(fact)).collect();
    current.into_iter().filter(move |fact| MEMBERS.contains(&keyword(fact)) && !known.contains(&subject(fact)))
}

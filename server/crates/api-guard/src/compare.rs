//! Decides which differences between a snapshot and a workspace break other crates.

use std::collections::BTreeSet;

use crate::facts::{Describer, keyword, subject};
use crate::render::UNNAMED;
use crate::snapshot::Snapshot;
use crate::source::{Reach, Workspace};

/// Returns one message for each breaking change.
pub(crate) fn breaking_changes(released: &Snapshot, workspace: &Workspace) -> Vec<String> {
    let names = released.names_in(workspace);
    let describer = Describer::new(workspace, &names, Reach::Hidden);
    let current = Snapshot::describing(&describer, &names);
    let mut changes = Vec::new();
    for (key @ (name, namespace), entry) in &released.entries {
        if name.starts_with(UNNAMED) {
            // If no signature leads to the type any more, that signature is reported instead.
            let found = current.entries.get(key).into_iter();
            changes.extend(found.flat_map(|now| differences(name, &entry.facts, &now.facts)));
            continue;
        }
        // A wrapper can replace the alias of a function, but a copy of a type is a different type.
        let is_nominal = entry.facts.iter().any(|fact| ["struct", "enum", "trait"].contains(&keyword(fact)));
        let mut compared = BTreeSet::new();
        for path in [name].into_iter().chain(&entry.aliases) {
            match workspace.resolve_public(path, *namespace) {
                None => changes.push(format!("{path}: removed, or no longer public")),
                Some(target) if !compared.insert(target.clone()) => {}
                Some(target) if is_nominal && names.get(&target) != Some(name) => {
                    let other = names.get(&target).map_or("another type", String::as_str);
                    changes.push(format!("{path}: now names {other} instead of {name}"));
                }
                Some(target) => changes.extend(differences(path, &entry.facts, &describer.describe(&target).facts)),
            }
        }
    }
    changes
}

fn differences(path: &str, released: &BTreeSet<String>, current: &BTreeSet<String>) -> Vec<String> {
    let is_exhaustive = released.iter().any(|fact| keyword(fact) == "exhaustive");
    let is_kept = |fact: &str| {
        let stronger = [format!("const {fact}"), fact.replacen("required", "provided", 1)];
        stronger.iter().any(|fact| current.contains(fact))
    };
    let mut added: Vec<_> = current.difference(released).collect();
    let mut changes = Vec::new();
    for fact in released.difference(current).filter(|fact| !is_kept(fact)) {
        let successor = added.iter().position(|new| subject(new) == subject(fact)).map(|index| added.remove(index));
        changes.push(match successor {
            Some(new) => format!("{path}: changed `{fact}` to `{new}`"),
            None if keyword(fact) == "exhaustive" => format!("{path}: gained a private field or `#[non_exhaustive]`"),
            None => format!("{path}: removed `{fact}`"),
        });
    }
    added.retain(|fact| match keyword(fact) {
        "field" | "variant" => is_exhaustive,
        other => ["required", "supertrait"].contains(&other),
    });
    changes.extend(added.iter().map(|fact| format!("{path}: added `{fact}`")));
    changes
}

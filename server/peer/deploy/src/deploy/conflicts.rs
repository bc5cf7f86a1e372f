//! Decides whether services can run on one machine. Does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use grapevine_base::names::QualifiedName;
use shared::wire::status::MAX_DEPLOYMENTS;

use crate::deploy::service::{Artifact, Service};

/// For each name, the names in its `after`.
#[derive(Debug, Default)]
pub(super) struct Order<'a>(BTreeMap<&'a QualifiedName, Vec<&'a QualifiedName>>);

impl<'a> Order<'a> {
    pub(super) fn of(artifacts: impl Iterator<Item = &'a Artifact>) -> Self {
        let mut order = Self::default();
        artifacts.for_each(|artifact| order.add(artifact));
        order
    }

    fn add(&mut self, artifact: &'a Artifact) {
        self.0.entry(&artifact.name).or_default().extend(&artifact.after);
    }

    /// Counts the added names that `artifact` comes after, directly or not.
    pub(super) fn depth(&self, artifact: &'a Artifact) -> usize {
        self.with_earlier(&artifact.after).into_iter().filter(|name| self.0.contains_key(name)).count()
    }

    /// Returns `names`, and all that they come after, directly or not.
    fn with_earlier(&self, names: &'a [QualifiedName]) -> BTreeSet<&'a QualifiedName> {
        let mut found: BTreeSet<_> = names.iter().collect();
        let mut unvisited: Vec<_> = names.iter().collect();
        while let Some(name) = unvisited.pop() {
            unvisited.extend(self.0.get(name).into_iter().flatten().filter(|earlier| found.insert(**earlier)));
        }
        found
    }
}

/// Adds `service` to `others`, unless they cannot run together.
pub fn admit(service: Arc<Service>, others: &mut Vec<Arc<Service>>) -> Result<(), String> {
    if let Some((name, other)) = service.name.as_ref().zip(others.iter().find(|other| other.is_same(&service))) {
        return Err(format!("name: the machine already has a service {name} ({})", other.source));
    }

    let all = others.iter().chain([&service]);
    let all: Vec<_> = all.flat_map(|it| it.artifacts.iter().map(|artifact| (&it.source, artifact))).collect();
    if all.len() > MAX_DEPLOYMENTS {
        return Err(format!("a peer supports at most {MAX_DEPLOYMENTS} deployments"));
    }

    let first = all.len() - service.artifacts.len();
    let mut order = Order::of(others.iter().flat_map(|it| &it.artifacts).map(AsRef::as_ref));
    for (index, artifact) in (first..).zip(&service.artifacts) {
        if let Some((source, other)) = all.iter().take(index).find(|(_, other)| artifact.overlaps(other)) {
            let paths = [other, artifact].map(|it| it.path.display().to_string()).join(" and ");
            let source = if **source == service.source { String::new() } else { format!(" ({source})") };
            return Err(format!("the deployment paths {paths} overlap; the first is for {}{source}", other.name));
        }

        let is_circular =
            |awaited: &&QualifiedName| order.with_earlier(std::slice::from_ref(*awaited)).contains(&artifact.name);
        if let Some(awaited) = artifact.after.iter().find(is_circular) {
            return Err(format!("`after` forms a cycle: {} waits for {awaited}, which waits for it", artifact.name));
        }
        order.add(artifact);
    }

    others.push(service);
    Ok(())
}

/// Describes each artifact of `service` that would wait for a name which none of `services` has. Those may lack the names
/// that are not visible.
pub fn endless_waits<'a>(
    service: &'a Service,
    services: &'a [Arc<Service>],
    is_visible: impl Fn(&QualifiedName) -> bool,
) -> impl Iterator<Item = String> {
    let is_deployed = |name: &QualifiedName| {
        services.iter().filter(|it| it.removal.is_none()).flat_map(|it| &it.artifacts).any(|it| it.name == *name)
    };
    service.artifacts.iter().filter(|_| service.removal.is_none()).filter_map(move |artifact| {
        let awaited = artifact.after.iter().find(|name| is_visible(name) && !is_deployed(name))?;
        Some(format!("after: {} waits for {awaited}, which this machine does not deploy", artifact.name))
    })
}

//! The state of all deployments, as the peer reports it: live releases and conditions.

use std::collections::BTreeSet;

use grapevine_base::names::QualifiedName;
use grapevine_tree::unpack::inventory::Drift;
use shared::format::{counted, printable};
use shared::wire::deploy_status::{DeployCondition, LiveRelease};
use tracing::{info, warn};

use crate::deploy::symlinks::Observation;
use crate::results::Summary;

/// Number of deployments that a condition names.
const MAX_NAMED: usize = 3;

/// One deployment after its worker's latest attempt.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Status {
    pub(super) live: Option<LiveRelease>,
    /// Whether a release is live, and no reload of it has failed since.
    pub(super) is_serving: bool,
    pub(super) drift: Option<Drift>,
    /// Why the health check fails.
    pub(super) unhealthy: Option<String>,
    pub(super) link: Option<Observation>,
}

#[derive(Debug)]
pub(super) struct Statuses {
    /// `None` until the deployment's state has been read.
    deployments: Vec<(QualifiedName, Option<Status>)>,
    unknown: BTreeSet<QualifiedName>,
}

impl Statuses {
    pub(super) fn new(names: Vec<QualifiedName>) -> Self {
        Self { deployments: names.into_iter().map(|name| (name, None)).collect(), unknown: BTreeSet::new() }
    }

    /// Returns whether the summary has changed.
    pub(super) fn set(&mut self, index: usize, status: Status) -> bool {
        let Some((name, known)) = self.deployments.get_mut(index) else { return false };
        if let Some(drift) = &status.drift
            && known.as_ref().is_none_or(|known| known.drift.is_none())
        {
            warn!("[Deploy] {}; push it again to repair it, or list the path in `shared`", describe(name, drift));
        }
        match (known.as_ref().and_then(|known| known.unhealthy.as_ref()), &status.unhealthy) {
            (None, Some(reason)) => warn!("[Deploy] {name} is unhealthy: {}", printable(reason)),
            (Some(_), None) => info!("[Deploy] {name} is healthy again"),
            _ => {}
        }
        let before = known.replace(status.clone());
        before.is_none_or(|before| {
            (before.live, before.drift, before.unhealthy) != (status.live, status.drift, status.unhealthy)
        })
    }

    /// Returns whether the summary has changed.
    pub(super) fn set_unknown(&mut self, names: BTreeSet<QualifiedName>) -> bool {
        for name in names.difference(&self.unknown) {
            warn!("[Deploy] {name} has not been published; check the owner and the name");
        }
        std::mem::replace(&mut self.unknown, names) != self.unknown
    }

    pub(super) fn link(&self, index: usize) -> Option<&Observation> {
        self.get(index)?.link.as_ref()
    }

    pub(super) fn is_serving(&self, index: usize) -> bool {
        self.get(index).is_some_and(|status| status.is_serving)
    }

    fn get(&self, index: usize) -> Option<&Status> {
        self.deployments.get(index)?.1.as_ref()
    }

    pub(super) fn summary(&self) -> Summary {
        let known = || self.deployments.iter().filter_map(|(name, status)| Some((name, status.as_ref()?)));
        let is_complete = known().count() == self.deployments.len();
        let live = is_complete.then(|| known().filter_map(|(_, status)| status.live.clone()).collect());
        let drifted = known().filter_map(|(name, status)| Some(describe(name, status.drift.as_ref()?)));
        let unknown = self.unknown.iter().map(|name| format!("{name} has not been published"));
        let unhealthy =
            known().filter_map(|(name, status)| Some(format!("{name} is unhealthy: {}", status.unhealthy.as_ref()?)));
        let conditions = [
            (DeployCondition::UnknownName, join(unknown)),
            (DeployCondition::Drift, join(drifted)),
            (DeployCondition::Unhealthy, join(unhealthy)),
        ];
        Summary { live, conditions: conditions.into_iter().filter(|(_, detail)| !detail.is_empty()).collect() }
    }
}

fn describe(name: &QualifiedName, Drift { count, first }: &Drift) -> String {
    let example = if *count > 1 { "such as " } else { "" };
    format!("{name} has {} modified or deleted locally ({example}{})", counted(*count, "file"), printable(first))
}

fn join(mut details: impl Iterator<Item = String>) -> String {
    let mut named: Vec<_> = details.by_ref().take(MAX_NAMED).collect();
    named.extend(details.next().map(|_| "…".to_owned()));
    named.join("; ")
}

//! Adds what a version's delivery does not show to lists of files: staged rollouts and drift. Internal.

use std::collections::HashMap;

use shared::wire::fleet::{RolloutCounts, RolloutOut};
use shared::wire::release_status::{ReleaseOut, WithRelease};
use shared::wire::rollout::{StagesOut, StagesState};

use crate::client::Client;
use crate::error::ClientError;

/// The deployed names, by file ID.
#[derive(Debug, Default)]
pub struct Deployed(HashMap<String, ReleaseOut>);

impl Deployed {
    pub(crate) async fn fetch(client: &Client) -> Result<Self, ClientError> {
        Ok(Self(client.releases().await?.into_iter().map(|release| (release.id.clone(), release)).collect()))
    }

    /// Returns whether a rollout is open, or has published a version since `rollouts` were fetched.
    pub(crate) fn is_in_progress(&self, rollouts: &[RolloutOut]) -> bool {
        let is_old = |rollout: &RolloutOut| self.0.get(&rollout.id).is_some_and(|it| it.version > rollout.version);
        self.0.values().any(|release| release.open_stages().is_some()) || rollouts.iter().any(is_old)
    }

    pub(crate) fn releases(&self) -> impl Iterator<Item = &ReleaseOut> {
        self.0.values()
    }

    pub fn has_aborted(&self) -> bool {
        self.0.values().filter_map(|release| release.stages.as_ref()).any(|it| it.state == StagesState::Aborted)
    }

    /// Returns a file's open or aborted rollout.
    pub(crate) fn stages(&self, id: &str) -> Option<&StagesOut> {
        self.0.get(id)?.stages.as_ref()
    }

    /// Describes the delivery of a file's latest version, followed by its rollout and drift.
    pub(crate) fn summary(&self, id: &str, counts: Option<RolloutCounts>) -> String {
        let remark = self.0.get(id).and_then(ReleaseOut::remark);
        counts.map(|counts| counts.to_string()).into_iter().chain(remark).collect::<Vec<_>>().join("; ")
    }

    pub fn listed<'a, T>(&'a self, files: &'a [T], id: impl Fn(&T) -> &String) -> Vec<WithRelease<'a, T>> {
        let listed = |file| {
            let drifted = self.0.get(id(file)).map(|release| release.drifted).filter(|count| *count > 0);
            WithRelease { file, stages: self.stages(id(file)), drifted }
        };
        files.iter().map(listed).collect()
    }
}

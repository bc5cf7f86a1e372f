//! Adds what a version's delivery does not show to lists of files: staged rollouts and drift.

use std::collections::HashMap;

use grapevine_control::wire::delivery::DeliveryOut;
use grapevine_control::wire::publication::ListedFile;
use grapevine_control::wire::release_status::ReleaseOut;
use shared::wire::fleet::RolloutCounts;
use shared::wire::rest::FileOut;

use crate::client::Client;
use crate::error::ClientError;

/// The deployed names, by file ID.
#[derive(Debug, Default)]
pub struct Deployed(HashMap<String, ReleaseOut>);

impl Deployed {
    pub(crate) async fn fetch(client: &Client) -> Result<Self, ClientError> {
        Ok(Self(client.releases().await?.into_iter().map(|release| (release.id.clone(), release)).collect()))
    }

    /// Describes the delivery of a file's latest version, followed by its services, rollout and drift.
    pub(crate) fn summary(&self, id: &str, counts: Option<RolloutCounts>) -> String {
        let remark = self.0.get(id).and_then(ReleaseOut::remark);
        let services = self.0.get(id).into_iter().flat_map(|it| &it.services).map(|name| format!("service {name}"));
        counts.map(|counts| counts.to_string()).into_iter().chain(services).chain(remark).collect::<Vec<_>>().join("; ")
    }

    /// Describes the health of those `files` that are not well on every machine.
    pub fn exceptions<'a>(&self, files: impl Iterator<Item = &'a str>) -> Vec<String> {
        crate::facts::exceptions(files.filter_map(|id| self.0.get(id)))
    }

    pub(crate) fn get(&self, id: &str) -> Option<&ReleaseOut> {
        self.0.get(id)
    }

    /// Adds the rollout and the drift.
    pub fn delivery(&self, delivery: DeliveryOut) -> DeliveryOut {
        let stages = self.0.get(&delivery.id).and_then(|release| release.stages.clone());
        DeliveryOut { stages, drifted: self.drifted(&delivery.id), ..delivery }
    }

    /// Adds the rollout and the drift.
    pub fn file<'a>(&'a self, file: &'a FileOut) -> ListedFile<'a> {
        let stages = self.0.get(&file.id).and_then(|release| release.stages.as_ref());
        ListedFile { file, stages, drifted: self.drifted(&file.id) }
    }

    fn drifted(&self, id: &str) -> Option<u32> {
        self.0.get(id).map(|release| release.drifted).filter(|count| *count > 0)
    }
}

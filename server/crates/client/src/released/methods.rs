//! Methods of release 0.2.0 that only supply a default or combine two current ones.
#![expect(clippy::missing_errors_doc, reason = "each method fails like the one that it calls")]

use std::future::pending;
use std::path::PathBuf;

use grapevine_base::names::Name;
use shared::wire::fleet::{MachineOut, RolloutOut};
use shared::wire::names::PublishOut;
use shared::wire::rest::FileOut;

use crate::client::Client;
use crate::client::names::new_commit_id;
use crate::client::routes::RolloutQuery;
use crate::error::ClientError;
use crate::publish::Session;
use crate::publish::error::PublishError;
use crate::publish::pull::Pulled;

impl Client {
    pub async fn roll_back(&self, latest: &FileOut, version: u64) -> Result<PublishOut, ClientError> {
        Ok(self
            .restore(
                latest,
                version,
                crate::client::names::Restore { is_alone: true, ..Default::default() },
                &new_commit_id()?,
            )
            .await?
            .into())
    }

    pub async fn machines(&self) -> Result<Vec<MachineOut>, ClientError> {
        Ok(self.roster().await?.into_iter().map(Into::into).collect())
    }

    pub async fn rollouts(&self, name: Option<&str>) -> Result<Vec<RolloutOut>, ClientError> {
        Ok(self.deliveries(name).await?.into_iter().map(Into::into).collect())
    }

    pub async fn rollout(&self, id: &str, query: RolloutQuery) -> Result<RolloutOut, ClientError> {
        self.delivery(id, query).await.map(Into::into)
    }
}

impl Session {
    pub async fn roll_back(&self, name: &Name, to: Option<u64>) -> Result<(PublishOut, u64), PublishError> {
        use grapevine_control::rollout::rollback::Goal;

        let planned = self.plan_rollback(name, to.map_or(Goal::Latest, Goal::To)).await?;
        Ok((self.restore(&planned, false).await?.into(), planned.plan.to))
    }

    pub async fn history(&self, name: &Name) -> Result<Vec<FileOut>, PublishError> {
        let latest = self.latest(name).await?;
        Ok(self.retry().run(async || self.client.history(&latest.id, |_| true).await).await?)
    }

    pub async fn pull(
        &self,
        name: &Name,
        version: Option<u64>,
        destination: Option<PathBuf>,
    ) -> Result<(FileOut, Pulled), PublishError> {
        self.fetch(name, version, destination, pending()).await
    }
}

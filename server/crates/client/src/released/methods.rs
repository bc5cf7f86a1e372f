//! Methods of release 0.2.0 that only supply a default or combine two current ones.
#![expect(clippy::missing_errors_doc, reason = "each method fails like the one that it calls")]

use std::future::pending;
use std::path::PathBuf;

use grapevine_base::names::Name;
use shared::wire::names::PublishOut;
use shared::wire::rest::FileOut;

use crate::client::Client;
use crate::client::names::new_commit_id;
use crate::client::routes::RolloutQuery;
use crate::error::ClientError;
use crate::publish::Session;
use crate::publish::error::PublishError;
use crate::publish::pull::Pulled;
use crate::status::Report;
use crate::status::wait::Wait;

impl Client {
    pub async fn roll_back(&self, latest: &FileOut, version: u64) -> Result<PublishOut, ClientError> {
        Ok(self.restore(latest, version, false, &new_commit_id()?).await?.report)
    }
}

impl Session {
    pub async fn roll_back(&self, name: &Name, to: Option<u64>) -> Result<(PublishOut, u64), PublishError> {
        self.restore(name, to, false).await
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

impl Report {
    pub async fn of_file(client: &Client, file: &str, query: RolloutQuery) -> Result<Self, ClientError> {
        let wait = Wait::start(client, query);
        Ok(Self::File(wait.follow(Self::find(client, file, query).await?).await?))
    }
}

//! The commands that work with names: `push`, `pull`, `ls`, `rm`, `history` and `rollback`.

use std::io::{self, Write as _};
use std::time::Duration;

use futures_util::TryStreamExt as _;
use grapevine_base::names::Name;
use shared::format::printable;
use shared::wire::names::PublishOut;
use shared::wire::rest::FileOut;

use crate::client::Client;
use crate::error::ClientError;
use crate::publish::commit::Commit;
use crate::publish::error::PublishError;
use crate::publish::retry::Retry;
use crate::publish::rollback::NoTarget;

mod body;
mod cache;
mod commit;
mod delta;
pub mod error;
#[doc(hidden)] // internal
pub mod owner;
mod policy;
pub mod print;
mod progress;
pub mod pull;
pub mod push;
#[doc(hidden)] // internal
pub mod releases;
mod retry;
mod rollback;
pub mod rollout;
mod secrets;

/// Number of versions among which `rollback` looks for its default target.
const MAX_ROLLBACK_DEPTH: usize = 10_000;

/// A client that retries transient failures.
#[derive(Debug, Clone)]
pub struct Session {
    pub client: Client,
    /// How long an operation keeps retrying after its first failure.
    pub retry_for: Duration,
}

impl Session {
    /// Returns the names that begin with `prefix`.
    ///
    /// # Errors
    /// Fails if a request fails.
    pub async fn list(&self, prefix: Option<&str>) -> Result<Vec<FileOut>, ClientError> {
        self.retry().run(async || self.client.names(prefix).try_collect().await).await
    }

    /// Deletes `name` and returns its last version.
    ///
    /// # Errors
    /// Fails if a request fails, the name does not exist, or it gains a version meanwhile.
    pub async fn remove(&self, name: &Name) -> Result<FileOut, PublishError> {
        let latest = self.latest(name).await?;
        match self.retry().run(async || self.client.delete_name(name, &latest).await).await {
            // An attempt whose response was lost has deleted it.
            Err(error) if error.is_not_found() => Ok(latest),
            deleted => Ok(deleted.map(|()| latest)?),
        }
    }

    /// Publishes the content of version `to` again. Returns the result and that version's number. Defaults to the
    /// newest version that was deployed without failures and whose content differs from the latest. While a
    /// staged rollout is open or aborted, the latest version is the last good one, and thus the default.
    ///
    /// # Errors
    /// Fails if a request fails, the version is not retained, or the name gains a version meanwhile.
    pub async fn roll_back(&self, name: &Name, to: Option<u64>) -> Result<(PublishOut, u64), PublishError> {
        let latest = self.latest(name).await?;
        let target = match to {
            Some(version) => self.version(name, &latest, version).await?,
            None if self.has_candidate(&latest).await? => latest.clone(),
            None => self.predecessor(name, &latest).await?,
        };
        let commit = Commit::new(self, name, Some(&latest)).await?;
        let restore = async || self.client.restore(&latest, target.version, &commit.id).await;
        Ok((commit.run(&target.content_hash, restore).await?.report, target.version))
    }

    pub(crate) async fn latest(&self, name: &Name) -> Result<FileOut, PublishError> {
        let found = self.retry().run(async || self.client.named(name).await).await?;
        found.ok_or_else(|| {
            PublishError::Refused(format!("you have no file named {name}; list names with `grapevine ls`"))
        })
    }

    async fn predecessor(&self, name: &Name, latest: &FileOut) -> Result<FileOut, PublishError> {
        let mut history = self.retry().run(async || self.client.versions(&latest.id, MAX_ROLLBACK_DEPTH).await).await?;
        history.retain(|version| version.file.version <= latest.version);
        let problem = match rollback::target(&history) {
            Ok(target) => return Ok(target.file.clone()),
            Err(NoTarget::Pruned) => "has no earlier version whose content is retained",
            Err(NoTarget::Unproven) => {
                "has no earlier version that was deployed without failures; see `grapevine history`, and pass --to"
            }
        };
        Err(PublishError::Refused(format!("{name} {problem}")))
    }

    /// Returns a retained version.
    async fn version(&self, name: &Name, latest: &FileOut, version: u64) -> Result<FileOut, PublishError> {
        let newer = self.retry().run(async || self.client.history(&latest.id, |old| old.version >= version).await);
        let problem = match newer.await?.pop().filter(|oldest| oldest.version == version) {
            Some(file) if !file.pruned => return Ok(file),
            Some(_) => "was pruned, because the server retains only the newest versions",
            None => "does not exist",
        };
        Err(PublishError::Refused(format!("version {version} of {name} {problem}; see `grapevine history`")))
    }

    pub(crate) fn retry(&self) -> Retry {
        Retry::new(self.retry_for)
    }
}

/// Bypasses the log, which would end the command if standard error is closed.
fn warn(message: &str) {
    drop(writeln!(io::stderr(), "grapevine: warning: {}", printable(message)));
}

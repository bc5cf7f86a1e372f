//! The commands that work with names: `push`, `pull`, `ls`, `rm`, `history`, `promote`, `rollback` and `lock`.

use std::io::{self, Write as _};

use futures_util::TryStreamExt as _;
use grapevine_base::hint::Hint;
use grapevine_base::names::Name;
use grapevine_base::spelling::assume_reader;
use shared::format::printable;
use shared::wire::rest::FileOut;

use crate::client::Client;
use crate::error::ClientError;
use crate::publish::error::PublishError;

mod batch;
mod body;
mod cache;
mod delta;
pub mod error;
mod fallback;
mod fleet_preview;
mod lock;
mod old_blocks;
pub mod owner;
mod patch;
mod policy;
pub mod print;
pub mod promote;
pub mod pull;
pub mod push;
pub mod releases;
pub mod rollback;
mod screening;
mod secrets;
mod target;

/// Carries out those commands for one user.
#[derive(Debug, Clone)]
pub struct Session {
    pub client: Client,
}

impl Session {
    /// Returns the names that begin with `prefix`.
    ///
    /// # Errors
    /// Fails if a request fails.
    pub async fn list(&self, prefix: Option<&str>) -> Result<Vec<FileOut>, ClientError> {
        self.client.names(prefix).try_collect().await
    }

    /// Deletes `name` and returns its last version. If machines deploy it, the server demands `force`.
    ///
    /// # Errors
    /// Fails if a request fails, the name does not exist, or it gains a version meanwhile.
    pub async fn remove(&self, name: &Name, force: bool) -> Result<FileOut, PublishError> {
        let latest = self.latest(name).await?;
        match self.client.delete_name(name, &latest, force).await {
            // An attempt whose response was lost has deleted it.
            Err(error) if error.is_not_found() => Ok(latest),
            deleted => Ok(deleted.map(|()| latest)?),
        }
    }

    pub(crate) async fn latest(&self, name: &Name) -> Result<FileOut, PublishError> {
        match self.client.named(name).await? {
            Some(latest) => {
                assume_reader(Some(&latest.owner_id));
                Ok(latest)
            }
            None => Err(self.unknown(name).await),
        }
    }

    /// Returns a retained version.
    async fn version(&self, name: &Name, latest: &FileOut, version: u64) -> Result<FileOut, PublishError> {
        let newer = self.client.history(&latest.id, |old| old.version >= version);
        let problem = match newer.await?.pop().filter(|oldest| oldest.version == version) {
            Some(file) if !file.pruned => return Ok(file),
            Some(_) => "was pruned, because the server retains only the newest versions",
            None => "does not exist",
        };
        let hint = self.history_hint(name);
        Err(PublishError::Refused(format!("version {version} of {} {problem}; see {hint}", self.client.spell(name))))
    }

    fn history_hint(&self, name: &Name) -> Hint {
        Hint::client("history").operand(&self.client.spell(name))
    }
}

/// Bypasses the log, which would end the command if standard error is closed.
fn warn(message: &str) {
    drop(writeln!(io::stderr(), "grapevine: warning: {}", printable(message)));
}

//! `grapevine status`: fetches the rollout of one file or of all files, and optionally waits for it.

use shared::wire::fleet::{MachineCounts, RolloutOut};

use crate::client::Client;
use crate::client::routes::RolloutQuery;
use crate::deployed::Deployed;
use crate::error::ClientError;
use crate::status::wait::Wait;

mod lookup;
mod print;
pub(crate) mod report;
pub(crate) mod wait;

#[derive(Debug)]
pub enum Report {
    File(RolloutOut),
    /// The latest versions of all visible files, incomplete ones first, without their machines.
    All {
        rollouts: Vec<RolloutOut>,
        machines: MachineCounts,
    },
}

/// Why a report does not count as success.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Incomplete {
    #[error("there are no files, or you do not have access to any")]
    NoFiles,
    #[error("the rollout is incomplete")]
    InProgress,
    #[error("the rollout failed on at least one machine")]
    Failed,
    #[error("timed out waiting for the rollout")]
    TimedOut,
    #[error("a newer version superseded the rollout")]
    Superseded,
}

impl Incomplete {
    pub fn exit_status(self) -> u8 {
        match self {
            Self::NoFiles | Self::InProgress | Self::Failed => 1,
            Self::TimedOut => 3,
            Self::Superseded => 4,
        }
    }
}

impl Report {
    /// Fetches the rollout of `file`, which is an ID, a name or `OWNER/NAME`, without waiting for it. Internal.
    ///
    /// # Errors
    /// Fails if `file` does not identify a file, a request is rejected, or the server is unavailable when the wait ends.
    #[doc(hidden)]
    pub async fn find(client: &Client, file: &str, query: RolloutQuery) -> Result<RolloutOut, ClientError> {
        Wait::start(client, query).retry(|| lookup::rollout(client, file, RolloutQuery { wait: None, ..query })).await
    }

    /// Waits for a rollout. The wait may have any length, stays on the version that it started with, and retries while
    /// the server is unavailable. Internal.
    ///
    /// # Errors
    /// Fails if a request is rejected, or the server is unavailable when the wait ends.
    #[doc(hidden)]
    pub async fn follow(client: &Client, rollout: RolloutOut, query: RolloutQuery) -> Result<Self, ClientError> {
        Ok(Self::File(Wait::start(client, query).follow(rollout).await?))
    }

    /// Fetches the rollouts of all visible files. Ignores `query.version`: a wait ends when every latest version is
    /// complete, including versions uploaded in the meantime.
    ///
    /// # Errors
    /// Fails if a request is rejected, or the server is unavailable when the wait ends.
    pub async fn of_all(client: &Client, query: RolloutQuery) -> Result<Self, ClientError> {
        let wait = Wait::start(client, query);
        loop {
            let mut rollouts = wait.retry(|| latest_rollouts(client, query.accept_legacy)).await?;
            if wait.is_over() || rollouts.iter().all(|rollout| rollout.complete) {
                rollouts.sort_by_key(|rollout| (rollout.complete, rollout.counts.failed == 0));
                let machines = wait.retry(|| client.machines()).await?.iter().map(|machine| machine.state).collect();
                return Ok(Self::All { rollouts, machines });
            }
            for rollout in rollouts {
                match wait.follow(rollout).await {
                    Ok(_) | Err(ClientError::Deleted(_)) => {}
                    Err(error) => return Err(error),
                }
            }
        }
    }

    /// Returns whether a report of all files is incomplete because of a staged rollout. Internal.
    #[doc(hidden)]
    pub fn awaits_stages(&self, deployed: &Deployed) -> bool {
        matches!(self, Self::All { rollouts, .. } if deployed.is_in_progress(rollouts))
    }

    /// Returns `None` only if there are rollouts and all of them are complete.
    pub fn incomplete(&self, has_waited: bool) -> Option<Incomplete> {
        let rollouts = match self {
            Self::File(rollout) => std::slice::from_ref(rollout),
            Self::All { rollouts, .. } => rollouts.as_slice(),
        };
        if rollouts.is_empty() {
            Some(Incomplete::NoFiles)
        } else if rollouts.iter().all(|rollout| rollout.complete) {
            None
        } else if rollouts.iter().any(|rollout| rollout.superseded) {
            Some(Incomplete::Superseded)
        } else if rollouts.iter().any(|rollout| rollout.counts.failed > 0) {
            Some(Incomplete::Failed)
        } else if has_waited {
            Some(Incomplete::TimedOut)
        } else {
            Some(Incomplete::InProgress)
        }
    }
}

async fn latest_rollouts(client: &Client, accept_legacy: bool) -> Result<Vec<RolloutOut>, ClientError> {
    let mut rollouts = Vec::new();
    for listed in client.rollouts(None).await? {
        if !accept_legacy || listed.counts.legacy == 0 {
            rollouts.push(listed);
            continue;
        }
        // The listing does not probe legacy machines.
        match client.rollout(&listed.id, RolloutQuery { accept_legacy, ..RolloutQuery::default() }).await {
            Ok(probed) => rollouts.push(RolloutOut { machines: Vec::new(), ..probed }),
            Err(error) if error.is_not_found() => {}
            Err(error) => return Err(error),
        }
    }
    Ok(rollouts)
}

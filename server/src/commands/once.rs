//! `grapevine peer --once`: waits for one complete synchronisation and judges its result.

use std::sync::Arc;
use std::time::Duration;

use grapevine_control::wire::deploy_report::Health;
use grapevine_deploy::deploy::Deployer;
use grapevine_p2p::peer::PeerHandle;
use grapevine_p2p::peer::settling::Unfinished;
use shared::format::{counted, printable};
use shared::wire::update::FileUpdate;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tracing::info;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Why `peer --once` did not succeed.
#[derive(Debug, thiserror::Error)]
pub enum OnceError {
    #[error("timed out after {0:?} before joining the cluster; check that the invitation's server is reachable")]
    NotEnrolled(Duration),
    #[error("timed out after {0:?} before the catalogue was synchronised; check --peer and that a peer is running")]
    NotSynchronised(Duration),
    #[error("timed out after {limit:?} with {} unfinished", counted(*files as u64, "file"))]
    Unfinished { limit: Duration, files: usize },
    #[error("{} failed; {first}", counted(*files as u64, "file"))]
    Failed { files: usize, first: String },
    #[error("the peers have no file named {0}; check the owner and the name")]
    UnknownName(String),
    #[error("stopped by a signal before finishing")]
    Interrupted,
}

impl OnceError {
    pub fn exit_status(&self) -> u8 {
        match self {
            Self::NotEnrolled(_) | Self::NotSynchronised(_) | Self::Unfinished { .. } => 3,
            Self::Failed { .. } | Self::UnknownName(_) | Self::Interrupted => 1,
        }
    }
}

/// The time limit of `--once`, which includes joining the cluster.
#[derive(Debug, Clone, Copy)]
pub(super) struct Once {
    limit: Duration,
    deadline: Instant,
}

impl Once {
    pub(super) fn start(limit: Duration) -> Self {
        Self { limit, deadline: Instant::now() + limit }
    }
}

/// Completes at the deadline, if there is one.
pub(super) async fn expire_enrolment(once: Option<Once>) -> OnceError {
    let Some(Once { limit, deadline }) = once else { return std::future::pending().await };
    sleep_until(deadline).await;
    OnceError::NotEnrolled(limit)
}

pub(super) async fn run(peer: &PeerHandle, deployer: Option<&Deployer>, once: Once) -> Result<(), OnceError> {
    let Once { limit, deadline } = once;
    timeout_at(deadline, peer.caught_up()).await.map_err(|_elapsed| OnceError::NotSynchronised(limit))?;
    // After a timeout, the files in progress are counted below.
    drop(timeout_at(deadline, peer.settled()).await);
    let unfinished = peer.unfinished();
    let catalogue = match peer.known().filter(|_| !unfinished.failed.is_empty()) {
        Some(known) => known.await.unwrap_or_default(),
        None => Vec::new(),
    };
    judge(unfinished, &catalogue, deployer, limit)?;
    if let Some(deployer) = deployer {
        await_health(deployer, once).await?;
    }
    info!("every selected file is up to date");
    Ok(())
}

/// A release that was in place already counts only once its health check has passed.
async fn await_health(deployer: &Deployer, Once { limit, deadline }: Once) -> Result<(), OnceError> {
    loop {
        let all = deployer.health();
        let mut problems = all.iter().filter_map(|(name, health)| Some(format!("{name}: {}", health.problem()?)));
        if let Some(first) = problems.next() {
            return Err(OnceError::Failed { files: 1 + problems.count(), first: printable(&first) });
        }
        match all.iter().filter(|(_, health)| *health != Health::Passed).count() {
            0 => return Ok(()),
            files if Instant::now() >= deadline => return Err(OnceError::Unfinished { limit, files }),
            _ => sleep(POLL_INTERVAL).await,
        }
    }
}

/// Succeeds if every selected file is done and every deployed name exists. `limit` is the time that was allowed.
/// The error names a file by its ID unless `catalogue` has it.
pub(super) fn judge(
    files: Unfinished,
    catalogue: &[Arc<FileUpdate>],
    deployer: Option<&Deployer>,
    limit: Duration,
) -> Result<(), OnceError> {
    let Unfinished { in_progress, mut failed } = files;
    failed.retain(|(file, _)| deployer.is_none_or(|deployer| !deployer.is_shadowed(file)));
    if let Some((file, reason)) = failed.iter().min() {
        let known = catalogue.iter().find(|update| update.file == *file);
        let name = known.and_then(|update| Some(format!("{}/{}", update.owner.as_ref()?, update.name)));
        let headline = reason.lines().next().unwrap_or_default();
        let first = printable(&format!("{}: {headline}", name.unwrap_or_else(|| file.to_string())));
        return Err(OnceError::Failed { files: failed.len(), first });
    }
    if let Some(problem) = deployer.and_then(Deployer::invalid_table) {
        return Err(OnceError::Failed { files: 1, first: printable(&problem) });
    }
    if let Some(name) = deployer.and_then(|deployer| deployer.unknown_names().pop()) {
        return Err(OnceError::UnknownName(name.to_string()));
    }
    if in_progress > 0 {
        return Err(OnceError::Unfinished { limit, files: in_progress });
    }
    Ok(())
}

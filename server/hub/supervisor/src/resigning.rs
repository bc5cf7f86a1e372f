//! Signs files again when signatures become required, the CA key is rotated or a publisher is revoked.
//!
//! The server signs only its own catalogue and entries that the origin peer once verified.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use grapevine_base::error_chain::explain;
use grapevine_base::shutdown::Tasks;
use grapevine_net::pki::signatures::signer_of;
use grapevine_storage::store::Store;
use grapevine_storage::store::error::StoreError;
use shared::backoff::Backoff;
use shared::rng::Rng;
use shared::wire::seal::public_view;
use shared::wire::signed::SignedUpdate;
use shared::wire::update::FileUpdate;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::supervisor::Supervisor;

const BACKOFF: Backoff = Backoff { first: Duration::from_secs(1), longest: Duration::from_mins(1) };

#[derive(Debug, thiserror::Error)]
enum ResignError {
    #[error("the origin peer is too busy to list its files")]
    OriginBusy,
    #[error("this machine may no longer publish; invite it again with --role api")]
    NotPublisher,
    #[error(transparent)]
    Sign(#[from] io::Error),
    #[error(transparent)]
    Store(#[from] StoreError),
}

pub fn start(store: Store, supervisor: Supervisor, tasks: &Tasks) {
    tasks.spawn(run(store, supervisor, tasks.token().clone()));
}

/// Replaces missing and invalidated signatures at startup and after each change of trust, until `token` is cancelled.
pub async fn run(store: Store, supervisor: Supervisor, token: CancellationToken) {
    let Some(mut trust) = supervisor.cluster().revocations().map(|revocations| revocations.watch()) else { return };
    let mut rng = Rng::from_seed(getrandom::u64().unwrap_or_default());
    let follow = async {
        loop {
            let mut failures = 0;
            while let Err(error) = resign(&store, &supervisor).await {
                warn!("[Cluster] failed to re-sign files, will retry: {}", explain(&error));
                drop(timeout(BACKOFF.delay(failures, &mut rng), trust.changed()).await);
                failures = failures.saturating_add(1);
            }
            if trust.changed().await.is_err() {
                return;
            }
        }
    };
    token.run_until_cancelled(follow).await;
}

/// Returns the origin peer's entries, or `None` if it does not respond. If signatures are required, omits the entries
/// that never had a valid one.
pub async fn authentic_entries(supervisor: &Supervisor) -> Option<Vec<Arc<FileUpdate>>> {
    // In this order, an entry that is re-signed in between appears in both lists instead of neither.
    let stale = supervisor.stale_signatures().await?;
    let trusted = supervisor.trusted().await?;
    if stale.is_empty() {
        return Some(trusted);
    }
    let entries = stale.iter().map(|signed| public_view(&signed.update)).chain(trusted);
    let by_file: BTreeMap<_, _> = entries.map(|update| (update.file.clone(), update)).collect();
    Some(by_file.into_values().collect())
}

async fn resign(store: &Store, supervisor: &Supervisor) -> Result<(), ResignError> {
    let cluster = supervisor.cluster();
    let (Some(ca_key), Some(verifier)) = (cluster.ca_key(), cluster.verifier()) else { return Ok(()) };
    let mut stale = supervisor.stale_signatures().await.ok_or(ResignError::OriginBusy)?;
    let signed_under = store.signed_under().await?;
    if signed_under.is_none() {
        // Enforcement has just begun, so the versions received until now were not verified.
        store.reset_divergence();
        store.compare(&authentic_entries(supervisor).await.ok_or(ResignError::OriginBusy)?).await;
    }

    let files: Vec<_> = stale.iter().map(|signed| signed.update.file.clone()).collect();
    let latest = store.latest_versions(&files).await?;
    let mut reclaimed = Vec::new();
    stale.retain(|signed| {
        let Some(publisher) = signer_of(&signed.signature.certificate) else { return false };
        let is_own = publisher == store.node();
        // The catalogue overrides outdated entries, and those of a publisher that may have overwritten the file.
        if latest.get(&signed.update.file).is_some_and(|latest| !is_own || *latest > signed.update.version) {
            reclaimed.push(signed.update.file.clone());
            return false;
        }
        // A publisher that is still a member re-signs its own files, of which it may have newer versions.
        is_own || cluster.revocations().is_some_and(|revocations| revocations.has(&publisher))
    });

    // This precedes republishing, or a catalogue restored from a backup would roll newer versions back.
    for signed in &stale {
        let signature = cluster.sign_update(&signed.update)?;
        let signature = signature.filter(|signature| verifier.check_publisher(&signature.certificate).is_ok());
        let signature = signature.ok_or(ResignError::NotPublisher)?;
        supervisor.publish_signed(Arc::new(SignedUpdate { update: signed.update.clone(), signature })).await;
    }
    if !stale.is_empty() {
        // The origin peer responds only after it has applied the updates above.
        supervisor.stale_signatures().await.ok_or(ResignError::OriginBusy)?;
        info!("[Cluster] re-signed {} file(s) after a revocation or CA key rotation", stale.len());
    }

    let republished = if signed_under == Some(ca_key) {
        store.republish_files(&reclaimed).await?;
        reclaimed.len() as u64
    } else {
        store.republish_under(ca_key).await?
    };
    if republished > 0 {
        info!("[Cluster] republishing {republished} file(s) with new signatures");
    }
    Ok(())
}

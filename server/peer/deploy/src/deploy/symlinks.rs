//! Watches the symlinks of all deployments from one task.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use grapevine_base::blocking::spawn_blocking;
use tokio::time::sleep;

use crate::deploy::Deployer;
use crate::deploy::releases::linked_release;
use crate::deploy::sequence::host::Link;
use crate::deploy::status::Slot;

const SCAN_INTERVAL: Duration = Duration::from_secs(2);

/// Blocking.
pub(super) fn observe(link: &Path) -> Link {
    match linked_release(link) {
        Ok(Some(dir)) if link.exists() => Link::To(dir.to_string_lossy().into_owned()),
        Ok(_) => Link::Missing,
        Err(error) => Link::Unmanaged(error.to_string()),
    }
}

/// Wakes each worker whose symlink differs from what it saw last.
pub(super) async fn watch(deployer: Arc<Deployer>) {
    loop {
        sleep(SCAN_INTERVAL).await;
        let link = |(index, slot): (&usize, &Slot)| (*index, slot.deployment.artifact.path.clone());
        let links: Vec<_> = deployer.statuses.lock().slots.iter().map(link).collect();
        if links.is_empty() {
            continue;
        }
        let observe_all = move || links.iter().map(|(index, link)| (*index, observe(link))).collect::<Vec<_>>();
        for (index, found) in spawn_blocking(observe_all).await.unwrap_or_default() {
            if deployer.statuses.lock().get(index).is_none_or(|report| report.link != found) {
                deployer.candidates.lock().wake(index);
            }
        }
    }
}

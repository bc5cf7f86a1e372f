//! Announces an upload to the machines that would download it once it is published.

use grapevine_base::names::QualifiedName;
use grapevine_fleet::uploads::Announcement;
use grapevine_storage::store::delta::DeltaWriter;
use grapevine_storage::store::error::StoreError;
use grapevine_storage::store::readers::Readers;
use shared::content::manifest::Manifest;
use shared::hybrid_clock::Stamp;
use shared::ids::Version;
use shared::wire::update::FileUpdate;

use crate::AppState;
use crate::error::ApiError;

/// Stands for the file of a name that has none yet.
const NEW_FILE: &str = "upload:new";

/// Returns `None` if the upload is too small, or its readers would be refused.
pub(crate) async fn announce(
    state: &AppState,
    name: &QualifiedName,
    readers: &Readers,
    manifest: Manifest,
    blob: &mut DeltaWriter,
) -> Result<Option<Announcement>, ApiError> {
    let fleet = state.swarm.fleet();
    // After a restore, only the machines may know that the name is confidential.
    state.wait_for_machines().await;
    let latest = match state.store.named(name.clone()).await {
        Err(StoreError::NotFound) => None,
        found => Some(found?),
    };
    let file = latest.as_ref().map_or_else(|| NEW_FILE.parse(), |latest| Ok(latest.id.clone()))?;
    let Ok(readers) = state.store.expected_readers(name.clone(), latest, readers.clone()).await? else {
        return Ok(None);
    };
    let update = FileUpdate {
        name: name.name.to_string(),
        owner: Some(name.owner.clone()),
        size_bytes: manifest.size_bytes(),
        content: Some(manifest.content()),
        manifest: Some(manifest.name()),
        ..FileUpdate::injected(file, Version(1), Stamp(0), fleet.server())
    };
    Ok(blob.watch(manifest).await?.and_then(|arrival| fleet.announce_upload(update, readers, arrival)))
}

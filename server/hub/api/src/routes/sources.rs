//! The steps that take stored content as the source of a publication, alone or in a set.

use grapevine_base::names::QualifiedName;
use grapevine_control::wire::releases::Origin;
use grapevine_storage::store::NewContent;
use grapevine_storage::store::commit::Request;
use grapevine_storage::store::error::{NameConflict, StoreError};
use grapevine_storage::store::metadata::FileRecord;
use grapevine_storage::store::readers::{Readers, ReadersError};
use grapevine_storage::store::status::FileScope;
use shared::ids::{FileId, UserId, Version};
use shared::wire::accounts::Right;
use shared::wire::directory::MEDIA_TYPE;

use crate::error::ApiError;
use crate::middleware::rights::Rights;
use crate::routes::versions::check_default_source;
use crate::{AppState, memory};

/// Returns the version that a promotion asks for. Without accounts, `user` must own the file or have a share.
pub(super) async fn find_source(
    state: &AppState,
    rights: &Rights,
    user: &UserId,
    id: FileId,
    version: Option<Version>,
) -> Result<FileRecord, ApiError> {
    let scope = if rights.identity.is_some() { FileScope::All } else { FileScope::User(user.clone()) };
    let (latest, _) = state.store.file_in(scope.clone(), id.clone(), None).await?;
    if !rights.has_share(&state.store, &id).await? {
        if !rights.may_on_file(Right::See, &latest) {
            return Err(ApiError::NotFound);
        }
        rights.require(Right::Publish, &latest.owner, &latest.name)?;
    }

    let Some(version) = version else {
        check_default_source(state, &latest).await?;
        return Ok(latest);
    };
    let (source, _) = state.store.file_in(scope, id, Some(version)).await?;
    let is_granted = rights.grantee(&latest.owner).is_some() && rights.may_on_file(Right::Publish, &latest);
    if is_granted && state.store.is_exposed(latest.clone(), version).await? {
        return Err(ApiError::NoRight(ReadersError::Exposed(latest.full_name()).to_string()));
    }
    Ok(source)
}

/// Copies the content of `source` for the artifact `name`, and gives `request` the source's message and readers.
pub(super) async fn take_over(
    state: &AppState,
    source: &FileRecord,
    name: &QualifiedName,
    request: &mut Request,
) -> Result<NewContent, ApiError> {
    source.content.ok_or(StoreError::from(NameConflict::Pruned(source.version)))?;
    let latest = match state.store.named(name.clone()).await {
        Err(StoreError::NotFound) => None,
        found => Some(found?),
    };
    let refuse =
        |reason: &str| ApiError::Conflict(format!("cannot promote {} to {name}: {reason}", source.full_name()));
    if latest.as_ref().is_some_and(|it| (it.content_type == MEDIA_TYPE) != (source.content_type == MEDIA_TYPE)) {
        return Err(refuse(
            "only one of the two names is a directory; change the target with `push --allow-kind-change`",
        ));
    }

    // The commit repeats this check, but a dry run never reaches the commit.
    request.readers = state.store.readers(source.id.clone()).await?.map_or(Readers::Inherit, Readers::Within);
    let expected = state.store.expected_readers(name.clone(), latest, request.readers.clone()).await?;
    expected.map_err(|error| refuse(&error.to_string()))?;

    if request.note.message.is_none() {
        request.note.message = state.store.message_of(source.id.clone(), source.version).await?;
    }
    let origin = Origin::Promotion { name: source.full_name(), version: source.version.0 };
    request.note.origin = Some(origin);
    copy(state, source, name.name.to_string()).await
}

pub(super) async fn copy(state: &AppState, source: &FileRecord, name: String) -> Result<NewContent, ApiError> {
    let _memory = memory::reserve(3 * memory::download_bytes(source.size_bytes)).await?;
    let received = state.store.stage_again(source).await?;
    Ok(NewContent { name, content_type: source.content_type.clone(), received })
}

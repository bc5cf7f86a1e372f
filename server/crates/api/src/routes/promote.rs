//! The route that publishes a version's content under another name.

use axum::body::Body;
use axum::extract::State;
use axum::http::Response;
use grapevine_base::names::QualifiedName;
use grapevine_storage::store::NewContent;
use grapevine_storage::store::error::{NameConflict, StoreError};
use grapevine_storage::store::precondition::Precondition;
use grapevine_storage::store::readers::Readers;
use shared::ids::Version;
use shared::wire::directory::MEDIA_TYPE;
use shared::wire::names::PublishOut;
use shared::wire::releases::{Note, Origin, PromoteIn};
use shared::wire::rollout::CandidateOut;

use crate::error::ApiError;
use crate::extract::json::JsonBody;
use crate::extract::path::Path;
use crate::middleware::auth::{Caller, Publisher};
use crate::middleware::scope::TokenScope;
use crate::routes::names::{self, Target};
use crate::{AppState, file_id};

/// Publish a version under another name
///
/// Publishes the content of a version that you can read under one of your names, without an upload. It obeys that name's
/// policy, and a new name inherits the source's readers. Creates no version if the name already has the content, so the
/// request is safe to repeat.
#[utoipa::path(post, path = "/files/{id}/promote", tag = "names", security(("user" = [])),
    params(("id" = String, Path, description = "ID of the source file")),
    request_body = PromoteIn,
    responses(
        (status = 200, description = "Version added, or content unchanged", body = PublishOut,
            headers(("etag" = String, description = "The target's latest version in quotes"))),
        (status = 201, description = "Name created", body = PublishOut,
            headers(("location" = String, description = "The file's path"),
                ("etag" = String, description = "The version in quotes"))),
        (status = 202, description = "The target has a policy, and a staged rollout has started", body = CandidateOut,
            headers(("location" = String, description = "The rollout's path"))),
        (status = 401, description = "Authentication required"),
        (status = 403, description = "Cross-origin request rejected"),
        (status = 404, description = "The file or version does not exist, or you do not have access"),
        (status = 408, description = "Timed out reading the request body"),
        (status = 409, description = "The version's content was pruned, only one of the two is a directory, no online \
            machine could try a candidate, or more machines could read the target"),
        (status = 413, description = "The body is larger than 64 KiB"),
        (status = 415, description = "The body must be uncompressed application/json"),
        (status = 422, description = "The target, version or message is invalid, or a field is unknown"),
        (status = 500, description = "The version's content is missing or corrupt on the server's disk"),
        (status = 503, description = "The catalogue was moved or removed, or a commit failed and may still take effect"),
        (status = 507, description = "The disk is full"),
    ))]
pub(crate) async fn promote(
    State(state): State<AppState>,
    Caller(user): Caller,
    publisher: Publisher,
    scope: TokenScope,
    Path(id): Path<String>,
    body: Result<JsonBody<PromoteIn>, ApiError>,
) -> Result<Response<Body>, ApiError> {
    let id = file_id(&id)?;
    let PromoteIn { target, version, message } = body?.0;
    let name = QualifiedName { owner: user.clone(), name: target.parse()? };
    scope.require(name.name.as_str())?;
    let note = publisher.note(message.as_deref())?;
    let source = state.store.file(id, user, version.map(Version::try_from).transpose()?).await?;
    source.content.ok_or(StoreError::from(NameConflict::Pruned(source.version)))?;
    match state.store.named(name.clone()).await {
        Ok(latest) if (latest.content_type == MEDIA_TYPE) != (source.content_type == MEDIA_TYPE) => {
            let reason = "only one of the two names is a directory; change the target with `push --allow-kind-change`";
            return Err(ApiError::Conflict(reason.to_owned()));
        }
        Ok(_) | Err(StoreError::NotFound) => {}
        Err(error) => return Err(error.into()),
    }
    let inherited = state.store.notes(source.id.clone(), source.version..=source.version).await?.pop_first();
    let note = Note {
        message: note.message.or_else(|| inherited?.1.note.message),
        origin: Some(Origin::Promotion {
            name: format!("{}/{}", source.owner, source.name),
            version: source.version.0,
        }),
        ..note
    };
    let readers = state.store.readers(source.id.clone()).await?.map_or(Readers::Inherit, Readers::Within);
    let tasks = state.tasks.clone();
    let publish = async move {
        let received = state.store.stage_again(&source).await?;
        let new = NewContent { name: name.name.to_string(), content_type: source.content_type, received };
        let target = Target {
            name,
            precondition: Precondition::ANY,
            may_create: true,
            is_immediate: false,
            supersedes: None,
            readers,
        };
        names::commit(&state, target, new, note).await
    };
    tasks.spawn(publish).await?
}

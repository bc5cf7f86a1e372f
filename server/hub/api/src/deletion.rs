//! The steps that every route takes to delete a file.

use axum::body::Body;
use axum::http::{Response, StatusCode};
use axum::response::IntoResponse as _;
use grapevine_base::names::QualifiedName;
use grapevine_storage::store::metadata::FileRecord;
use grapevine_storage::store::precondition::Precondition;
use serde::Deserialize;
use shared::format::{counted, listed, printable};
use utoipa::IntoParams;

use crate::error::ApiError;
use crate::middleware::audit::Subject;
use crate::{AppState, publishing};

/// Query parameters for deleting.
#[derive(Debug, Clone, Copy, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct DeleteQuery {
    /// Delete the file although machines deploy it.
    #[serde(default)]
    force: bool,
}

/// How a request has addressed the file.
#[derive(Debug)]
pub(crate) enum Address {
    Id,
    Name(QualifiedName),
}

/// Deletes the file whose version is `latest`. The caller has checked that the user owns it.
pub(crate) async fn delete(
    state: &AppState,
    latest: FileRecord,
    address: Address,
    precondition: Precondition,
    DeleteQuery { force }: DeleteQuery,
) -> Result<Response<Body>, ApiError> {
    if !force {
        refuse_deployed(state, &latest).await?;
    }

    let store = state.store.clone();
    let subject = Subject::of(&latest);
    let deletion = async move {
        match address {
            Address::Id => store.delete(latest.id, latest.owner, precondition).await.map(drop),
            Address::Name(name) => store.delete_name(name, precondition).await,
        }
    };
    // In its own task, the deletion completes and emits its event even if the client disconnects.
    state.tasks.spawn(deletion).await??;
    Ok((StatusCode::NO_CONTENT, subject).into_response())
}

/// Without its versions, a service cannot be rolled back or start on a new machine. Offline machines count too.
async fn refuse_deployed(state: &AppState, file: &FileRecord) -> Result<(), ApiError> {
    let Some(name) = publishing::deployed_name(state, file).await? else { return Ok(()) };
    let machines = state.swarm.fleet().deployer_names(&name);

    Err(ApiError::Deployed(printable(&format!(
        "{name} is deployed on {} ({}), so nothing was deleted; remove the deployment first or, to delete all versions \
         anyway, pass --force or `force=true`",
        counted(machines.len() as u64, "machine"),
        listed(&machines)
    ))))
}

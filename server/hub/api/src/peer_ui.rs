//! The read-only dashboard of a standalone peer, showing its view of the overlay and its files.

use std::cmp::Reverse;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::{FromRef, State};
use axum::http::Response;
use axum::http::request::Parts;
use axum::response::IntoResponse as _;
use axum::routing::get;
use axum::{Json, Router};
use grapevine_base::clock;
use grapevine_base::events::Hub;
use grapevine_base::shutdown::Tasks;
use grapevine_base::unicode::{fold, sort_key};
use grapevine_blob::damage::BlobFault;
use grapevine_blob::error::BlobError;
use grapevine_p2p::peer::known_files::KnownFiles;
use grapevine_storage::accounts::AccountRegistry;
use grapevine_storage::blobs::BlobStore;
use grapevine_storage::blobs::reader::BlobRange;
use grapevine_storage::store::metadata::FileRecord;
use shared::wire::accounts::UserRole;
use shared::wire::identity::IdentityOut;
use shared::wire::rest::{FileOrder, FileOut};
use shared::wire::update::FileUpdate;
use tracing::warn;

use crate::error::ApiError;
use crate::extract::path::{Path, Query};
use crate::headers::pagination;
use crate::middleware::auth::Authenticator;
use crate::middleware::exposure::Exposure;
use crate::routes::files::ListQuery;
use crate::routes::ui::{self, Asset};
use crate::routes::{download, health};
use crate::{HttpConfig, MonitorState, file_id, finish_router, monitor_routes};

#[derive(Debug, Clone)]
pub struct PeerUi {
    pub hub: Hub,
    pub known: Arc<KnownFiles>,
    /// The peer's blobs, or `None` if it stores none or must not serve them without authentication.
    pub contents: Option<BlobStore>,
    /// Runs the WebSocket connections.
    pub tasks: Tasks,
}

impl FromRef<PeerUi> for MonitorState {
    fn from_ref(ui: &PeerUi) -> Self {
        Self { hub: ui.hub.clone(), store: None, accounts: AccountRegistry::none(), tasks: ui.tasks.clone() }
    }
}

pub fn router(ui: PeerUi, config: HttpConfig, assets: &'static [Asset]) -> Router {
    let (routes, _description) = monitor_routes::<PeerUi>().split_for_parts();
    let routes = routes
        .route("/health", get(health::health))
        .route("/me", get(me))
        .route("/files", get(files))
        .route("/files/{id}", get(download))
        .route("/files/{id}/history", get(history));
    let exposure = Exposure { config: config.clone(), monitor: None, peer_ports: None };
    let authenticator = Authenticator::new(AccountRegistry::none(), exposure);
    finish_router(routes.merge(ui::pages(assets)), ui, config, authenticator, Arc::default())
}

async fn me() -> Json<IdentityOut> {
    Json(IdentityOut {
        cluster: None,
        scoped: false,
        grants: Vec::new(),
        grant_owners: Vec::new(),
        demo: false,
        downloads: false,
        user: None,
        role: UserRole::Viewer,
        reads_only: true,
        authenticated: false,
        session: false,
        no_experiments: true,
    })
}

/// Lists files like the server's `GET /files`, but for all owners.
async fn files(
    State(ui): State<PeerUi>,
    Query(ListQuery { limit, after, name, sort }): Query<ListQuery>,
) -> Result<Response<Body>, ApiError> {
    let limit = pagination::limit(limit)?;
    let wanted = fold(name.as_deref().unwrap_or_default());
    let is_wanted = |update: &FileUpdate| fold(&update.name).contains(&wanted);
    let mut found = ui.known.which(is_wanted);
    match sort {
        FileOrder::Newest => {}
        FileOrder::Updated => found.sort_by_key(|update| Reverse(update.stamp)),
        FileOrder::Name => found.sort_by_cached_key(|update| sort_key(&update.name)),
        FileOrder::Largest => found.sort_by_key(|update| Reverse(update.size_bytes)),
    }
    let index = after.map(|after| found.iter().position(|update| update.file.as_str() == after));
    // If the `after` file no longer exists, return an empty page.
    let first = index.map_or(0, |index| index.map_or(found.len(), |index| index + 1));
    let length = usize::try_from(limit).unwrap_or(usize::MAX).saturating_add(1);
    let mut files: Vec<FileOut> = found.iter().skip(first).take(length).map(|update| ui.describe(update)).collect();
    let rest = pagination::parameter("name", name.as_deref()) + pagination::order(sort);
    let link = pagination::paginate(&mut files, limit, |last| format!("/files?limit={limit}{rest}&after={}", last.id));
    Ok((link, Json(files)).into_response())
}

/// Returns only the latest version, because peers keep no history.
async fn history(State(ui): State<PeerUi>, Path(id): Path<String>) -> Result<Json<[FileOut; 1]>, ApiError> {
    let latest = ui.find(&id)?;
    Ok(Json([ui.describe(&latest)]))
}

/// Downloads the latest version, like the server's `GET /files/{id}`.
async fn download(
    State(ui): State<PeerUi>,
    Path(id): Path<String>,
    request: Parts,
) -> Result<Response<Body>, ApiError> {
    let update = ui.find(&id)?;
    let file = FileRecord::told(&update, update.stamp.wall_ms()).ok_or(ApiError::NotFound)?;
    let reason = "this peer does not serve downloads because it stores no content or belongs to a cluster; download from \
     the server";
    let contents = ui.contents.ok_or_else(|| ApiError::Conflict(reason.to_owned()))?;
    let hash = file.content.ok_or(ApiError::NotFound)?;
    let open = async |part| {
        let wanted = BlobRange { hash, manifest: file.manifest, size_bytes: file.size_bytes, part };
        contents.read(wanted).await.map_err(|error| match error {
            BlobError::Bad(BlobFault::Missing) => {
                ApiError::Conflict("this peer has not finished fetching the file".to_owned())
            }
            error => ApiError::Internal(error.into()),
        })
    };
    let name = file.name.clone();
    let report = move |error: &BlobError| {
        warn!(error = error as &dyn std::error::Error, name, "download from the peer dashboard failed");
    };
    // Peers keep no history, so the previous version may have been stored in the same second.
    let previous_ms = file.version.previous().map(|_| file.stored_ms);
    download::respond(&request, &file, previous_ms, open, report).await
}

impl PeerUi {
    fn find(&self, id: &str) -> Result<Arc<FileUpdate>, ApiError> {
        let id = file_id(id)?;
        self.known.which(|update| update.file == id).pop().ok_or(ApiError::NotFound)
    }

    fn describe(&self, update: &FileUpdate) -> FileOut {
        let (file, version) = (&update.file, update.version);
        let (peers_reached, peers_holding) =
            self.hub.read(|overview| (overview.reached(file, version), overview.holding(file, version)));
        FileOut {
            id: file.to_string(),
            filename: update.name.clone(),
            // Gossip carries neither the media type nor the creation time.
            content_type: String::new(),
            created_at: String::new(),
            owner_id: update.owner.as_ref().map_or_default(ToString::to_string),
            version: version.0,
            size_bytes: update.size_bytes,
            content_hash: update.content.map_or_default(|hash| hash.to_string()),
            updated_at: clock::rfc3339(update.stamp.wall_ms()),
            peers_reached,
            peers_holding,
            rollout: None,
            pruned: false,
        }
    }
}

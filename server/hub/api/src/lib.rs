//! Owns a server's HTTP API, with its authorisation and limits, and the listeners for operations and for a peer's
//! dashboard.
//!
//! 1. [`listener`] accepts a connection within the [`limits`].
//! 2. [`middleware`] checks the request's origin, source address, token, scope and grants.
//! 3. [`extract`] reads its parameters and body, and a handler in [`routes`] calls the store or the fleet. Every upload
//!    passes through `publishing`.
//! 4. [`error`] turns a failure into a status and problem details.
//!
//! [`monitor`], [`metrics`] and [`notify`] watch the same state beside the requests.

mod deletion;
mod diff;
pub mod downloads;
pub mod error;
mod etag;
pub mod extract;
pub mod fleet_preview;
pub mod headers;
pub mod limits;
pub mod listener;
mod manual;
mod memory;
pub mod metrics;
pub mod middleware;
mod min_rate;
pub mod monitor;
pub mod notify;
pub mod ops;
mod output;
pub mod peer_ui;
mod prefetch;
mod probe;
pub mod public_url;
mod publishing;
mod readiness;
mod rollout_view;
pub mod routes;
mod schemas;
mod visibility;

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::FromRef;
use axum::http::{Extensions, HeaderMap, StatusCode, Version, header};
use axum::middleware::{from_fn, from_fn_with_state};
use axum::response::Redirect;
use axum::routing::get;
use axum::{Extension, Router};
use grapevine_base::events::Hub;
use grapevine_base::shutdown::Tasks;
use grapevine_lab::concurrency::Lab;
use grapevine_pipeline::broker::amqp::Amqp;
use grapevine_pipeline::broker::amqp::inspector::Depths;
use grapevine_storage::accounts::AccountRegistry;
use grapevine_storage::store::Store;
use grapevine_supervisor::supervisor::Supervisor;
use shared::ids::FileId;
use tokio::sync::watch;
use tower_http::catch_panic::CatchPanicLayer;
use tower_http::compression::CompressionLayer;
use tower_http::compression::predicate::{Predicate as _, SizeAbove};
use tower_http::trace::TraceLayer;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;
use uuid::Uuid;

use crate::error::ApiError;
use crate::headers::forwarded::Proxies;
use crate::headers::idempotency::InFlightKeys;
use crate::limits::Limits;
use crate::metrics::requests::{self, RequestMetrics};
use crate::middleware::auth::{self, Authenticator};
use crate::middleware::cors::AllowedOrigin;
use crate::middleware::exposure::{Allowances, Exposure};
use crate::middleware::switches::{self, Switches};
use crate::middleware::{base_path, cache, cors, origin_check};
use crate::monitor::{Components, Monitor};
use crate::public_url::{AllowedHost, BasePath};
use crate::routes::ui::{self, Asset};
use crate::routes::{
    accounts, chunks, commits, deliveries, diffs, download, entries, events, faults, files, health, history, lab,
    machines, names, notifications, openapi, peers, policies, promote, recover, releases, replicas, republish,
    services, sets, shares, signin, stream,
};

/// Minimum size at which JSON is compressed. Smaller bodies fit in one packet anyway.
pub(crate) const MIN_COMPRESS_BYTES: u64 = 1024;
/// For this long after the server starts, publishing waits for the machines to reconnect.
const STARTUP_WINDOW: Duration = Duration::from_secs(10);
/// Routes whose names release 0.1.0 accepted as a base path. Under such a base path, they require the prefix.
const UNRESERVED_ROUTES: [&str; 23] = [
    "/checks/{*name}",
    "/checksums/{*name}",
    "/chunks/{*name}",
    "/commits/{key}",
    "/demo/{machine}",
    "/locks/{*name}",
    "/machines",
    "/machines/{id}",
    "/machines/{id}/drain",
    "/machines/{id}/hold",
    "/me",
    "/metrics",
    "/names",
    "/names/{*name}",
    "/notifications/test",
    "/operations",
    "/operations/{id}",
    "/releases",
    "/rollouts",
    "/services",
    "/services/{name}",
    "/services/{name}/restart",
    "/sets",
];

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HttpConfig {
    max_upload_bytes: u64,
    /// Accept only loopback names and `allowed_hosts` in `Host`. Set for loopback listeners to prevent DNS rebinding.
    local_only: bool,
    /// Additional hosts accepted in the `Host` and `Origin` headers.
    allowed_hosts: Arc<[AllowedHost]>,
    /// Other origins whose pages may use the API, without cookies.
    allowed_origins: Arc<[AllowedOrigin]>,
    base_path: BasePath,
    limits: Limits,
    uses_tls: bool,
    allowances: Allowances,
    proxies: Proxies,
    no_experiments: bool,
    downloads: Option<PathBuf>,
}

impl HttpConfig {
    /// Creates the configuration for a server that listens on `host`, with default limits and no TLS or proxy.
    pub fn new(max_upload_bytes: u64, host: IpAddr, allowed_hosts: Vec<AllowedHost>) -> Self {
        Self {
            max_upload_bytes,
            local_only: host.is_loopback(),
            allowed_hosts: allowed_hosts.into(),
            allowed_origins: Arc::default(),
            base_path: BasePath::default(),
            limits: Limits::default(),
            uses_tls: false,
            allowances: Allowances::default(),
            proxies: Proxies::default(),
            no_experiments: false,
            downloads: None,
        }
    }

    /// Sets whether the listener uses TLS.
    #[must_use]
    pub fn encrypting(self, uses_tls: bool) -> Self {
        Self { uses_tls, ..self }
    }

    #[must_use]
    pub fn allowing(self, allowances: Allowances) -> Self {
        Self { allowances, ..self }
    }

    /// Sets the trusted reverse proxies.
    #[must_use]
    pub fn behind(self, proxies: Proxies) -> Self {
        Self { proxies, ..self }
    }

    /// Sets the URL prefix used by a reverse proxy.
    #[must_use]
    pub fn under(self, base_path: BasePath) -> Self {
        Self { base_path, ..self }
    }

    /// Sets whether fault injection, local peer actions and the lab are refused.
    #[must_use]
    pub fn without_experiments(self, no_experiments: bool) -> Self {
        Self { no_experiments, ..self }
    }

    /// Sets the directory whose release files anyone may download.
    #[must_use]
    pub fn with_downloads(self, downloads: Option<PathBuf>) -> Self {
        Self { downloads, ..self }
    }

    #[must_use]
    pub fn with_origins(self, allowed_origins: &[AllowedOrigin]) -> Self {
        Self { allowed_origins: allowed_origins.into(), ..self }
    }

    #[must_use]
    pub fn with_limits(self, limits: Limits) -> Self {
        Self { limits, ..self }
    }
}

/// State shared by all request handlers.
#[derive(Debug, Clone)]
pub struct AppState {
    pub store: Store,
    pub hub: Hub,
    /// Supervisor of the local peers.
    pub swarm: Supervisor,
    /// The RabbitMQ client, or `None` with the embedded broker.
    pub rabbit: Option<Amqp>,
    /// The latest RabbitMQ queue depths, or `None` with the embedded broker.
    pub depths: Option<watch::Receiver<Option<Depths>>>,
    pub lab: Lab,
    /// Idempotency keys of uploads in progress.
    pub keys: InFlightKeys,
    /// Runs tasks that outlive their request.
    pub tasks: Tasks,
    pub accounts: AccountRegistry,
    pub config: HttpConfig,
}

impl AppState {
    /// Waits for the machines to reconnect after a start. They may know names and versions that a restored catalogue lacks.
    pub(crate) async fn wait_for_machines(&self) {
        self.swarm.fleet().wait_for_reconnection(STARTUP_WINDOW).await;
    }
}

/// State for the read-only event and topology routes, which standalone peers also serve.
#[derive(Debug, Clone)]
struct MonitorState {
    hub: Hub,
    /// Used to check which files a user may see. `None` disables filtering.
    store: Option<Store>,
    accounts: AccountRegistry,
    /// Runs tasks that outlive their request.
    tasks: Tasks,
}

impl FromRef<AppState> for MonitorState {
    fn from_ref(state: &AppState) -> Self {
        let (hub, accounts, tasks) = (state.hub.clone(), state.accounts.clone(), state.tasks.clone());
        Self { hub, store: Some(state.store.clone()), accounts, tasks }
    }
}

/// Builds the server's router: API, API docs, sign-in page and dashboard. Reports the server as started to `monitor`,
/// which an operations listener may share.
pub fn router(state: AppState, assets: &'static [Asset], monitor: &Monitor) -> Router {
    monitor.attach(Components::Server(Box::new(state.clone())));
    monitor.set_waiting(None);
    let (routes, mut description) = api().split_for_parts();
    let config = state.config.clone();
    if config.downloads.is_some() {
        description.merge(<downloads::Description as utoipa::OpenApi>::openapi());
    }
    let peer_ports = state.swarm.cluster().enclosure().cloned();
    let exposure = Exposure { config: config.clone(), monitor: Some(monitor.clone()), peer_ports };
    let authenticator = Authenticator::new(state.accounts.clone(), exposure);
    let switches = Switches { hub: state.hub.clone(), no_experiments: config.no_experiments };
    let routes = routes
        .route_layer(from_fn_with_state(switches, switches::check))
        .route_layer(from_fn_with_state(state.clone(), middleware::access::check))
        .route_layer(from_fn_with_state(state.clone(), middleware::scope::check))
        .route_layer(Extension(monitor.clone()))
        .merge(openapi::pages(openapi::finish(description, &config.base_path)))
        .merge(signin::pages(authenticator.clone()))
        .merge(ui::pages(assets));
    finish_router(routes, state, config, authenticator, monitor.requests())
}

/// Adds the root redirect, fallbacks and middleware to `routes`.
fn finish_router<S: Clone + Send + Sync + 'static>(
    routes: Router<S>,
    state: S,
    config: HttpConfig,
    authenticator: Authenticator,
    requests: Arc<RequestMetrics>,
) -> Router {
    let base_path = config.base_path.clone();
    let cors = (!config.allowed_origins.is_empty()).then(|| cors::layer(&config.allowed_origins));
    let routes = routes
        .route("/", get(async || Redirect::temporary("/ui/")))
        .fallback(async || ApiError::NoSuchPage)
        .method_not_allowed_fallback(async || ApiError::MethodNotAllowed)
        .layer(from_fn_with_state(authenticator, auth::check))
        .merge(downloads::routes(config.downloads.clone()))
        .merge(manual::routes(true))
        .layer(from_fn_with_state(config, origin_check::check))
        .layer(from_fn(cache::apply));
    let routes = if let Some(cors) = cors { routes.layer(cors) } else { routes };
    let routes = routes
        .layer(CompressionLayer::new().compress_when(SizeAbove::new(MIN_COMPRESS_BYTES).and(may_compress)))
        .layer(CatchPanicLayer::custom(error::panicked))
        .layer(from_fn_with_state(requests, requests::record))
        .layer(TraceLayer::new_for_http().on_failure(()))
        .with_state(state);
    base_path::serve_under(base_path, routes)
}

/// Returns a route that rules out `base_path`, if any.
pub fn conflicting_route(base_path: &BasePath) -> Option<String> {
    let api = api().into_openapi();
    let others = auth::PUBLIC_PATHS.map(str::to_owned);
    let reserved = api.paths.paths.into_keys().filter(|path| !UNRESERVED_ROUTES.contains(&path.as_str()));
    reserved.chain(others).find(|path| base_path.is_taken_by(path))
}

/// Restricts compression to JSON without a strong `ETag`. Strong tags, ranges and digests refer to exact bytes.
fn may_compress(_status: StatusCode, _version: Version, headers: &HeaderMap, _extensions: &Extensions) -> bool {
    headers.get(header::CONTENT_TYPE).is_some_and(|value| value.as_bytes() == b"application/json")
        && headers.get(header::ETAG).is_none_or(|tag| tag.as_bytes().starts_with(b"W/"))
}

/// Returns the routes listed in the OpenAPI document.
fn api() -> OpenApiRouter<AppState> {
    OpenApiRouter::with_openapi(openapi::base_document())
        .routes(routes!(files::upload, files::list))
        .routes(routes!(download::download, files::replace, files::delete))
        .routes(routes!(history::meta))
        .routes(routes!(replicas::holders))
        .routes(routes!(replicas::receipts))
        .routes(routes!(replicas::from_peer))
        .routes(routes!(history::history))
        .routes(routes!(routes::rollback::plan, routes::rollback::rollback))
        .routes(routes!(entries::entries))
        .routes(routes!(diffs::diff))
        .routes(routes!(promote::promote))
        .routes(routes!(promote::retry))
        .routes(routes!(names::list_names))
        .routes(routes!(chunks::list_chunks))
        .routes(routes!(chunks::checksums))
        .routes(routes!(names::check))
        .routes(routes!(commits::outcome))
        .routes(routes!(names::publish, names::download_name, names::delete_name))
        .routes(routes!(history::trace))
        .routes(routes!(history::way))
        .routes(routes!(deliveries::get))
        .routes(routes!(deliveries::list))
        .routes(routes!(releases::list))
        .routes(routes!(releases::get))
        .routes(routes!(policies::get_policy, policies::set_policy, policies::clear_policy))
        .routes(routes!(policies::get_named, policies::set_named, policies::clear_named))
        .routes(routes!(routes::locks::get, routes::locks::lock, routes::locks::unlock))
        .routes(routes!(policies::get_stages))
        .routes(routes!(policies::control))
        .routes(routes!(machines::list))
        .routes(routes!(machines::detail, machines::forget))
        .routes(routes!(machines::hold, machines::unhold))
        .routes(routes!(machines::drain, machines::undrain))
        .routes(routes!(services::list))
        .routes(routes!(services::get))
        .routes(routes!(services::restart))
        .routes(routes!(routes::operations::list))
        .routes(routes!(routes::operations::get))
        .routes(routes!(sets::publish))
        .routes(routes!(recover::recover))
        .routes(routes!(republish::republish))
        .routes(routes!(republish::requeue))
        .routes(routes!(shares::share, shares::list))
        .routes(routes!(shares::unshare))
        .routes(routes!(peers::list, peers::start))
        .routes(routes!(peers::detail, peers::remove))
        .routes(routes!(peers::act))
        .routes(routes!(peers::demo_page))
        .routes(routes!(faults::list, faults::make, faults::heal_all))
        .routes(routes!(faults::heal))
        .routes(routes!(lab::start))
        .routes(routes!(lab::get, lab::cancel))
        .routes(routes!(accounts::me))
        .routes(routes!(accounts::users, accounts::add))
        .routes(routes!(accounts::change, accounts::remove))
        .routes(routes!(accounts::grant, accounts::revoke_grant))
        .routes(routes!(accounts::tokens, accounts::create))
        .routes(routes!(accounts::revoke))
        .routes(routes!(notifications::test))
        .routes(routes!(health::health))
        .routes(routes!(health::ready))
        .routes(routes!(health::metrics))
        .merge(monitor_routes())
}

/// Returns the read-only event and topology routes.
fn monitor_routes<S: Clone + Send + Sync + 'static>() -> OpenApiRouter<S>
where
    MonitorState: FromRef<S>,
{
    OpenApiRouter::new()
        .routes(routes!(peers::topology))
        .routes(routes!(stream::stream))
        .routes(routes!(stream::recording))
        .routes(routes!(events::list))
}

/// Parses a file ID from a path segment. Anything other than a UUID yields 404.
fn file_id(text: &str) -> Result<FileId, ApiError> {
    let id = Uuid::parse_str(text).map_err(|_not_an_id| ApiError::NotFound)?;
    id.to_string().parse().map_err(|_too_long| ApiError::NotFound)
}

/// Parses the `after` parameter of a list of files.
fn file_cursor(after: Option<&str>) -> Result<Option<FileId>, ApiError> {
    after.map(file_id).transpose().map_err(|_not_an_id| ApiError::Invalid("`after` must be a file ID".to_owned()))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::fs;
    use std::path::Path;

    use url::Url;

    use super::api;

    #[test]
    fn trunk_proxies_every_route() {
        let ancestors = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors();
        let file = ancestors.map(|dir| dir.join("Trunk.toml")).find(|file| file.is_file()).unwrap();
        let config: toml::Table = toml::from_str(&fs::read_to_string(file).unwrap()).unwrap();
        let backends = config["proxy"].as_array().unwrap().iter().map(|proxy| proxy["backend"].as_str().unwrap());
        let proxied: BTreeSet<_> = backends.map(|backend| Url::parse(backend).unwrap().path().to_owned()).collect();

        // Trunk serves the dashboard (`/ui`) itself.
        let pages = ["/docs", "/manual", "/openapi.json", "/signin", "/signout"].map(str::to_owned);
        let paths = api().into_openapi().paths.paths.into_keys().chain(pages);
        let routes: BTreeSet<_> = paths.map(|path| format!("/{}", path.split('/').nth(1).unwrap())).collect();
        assert_eq!(proxied, routes, "Trunk.toml needs one proxy per top-level route");
    }
}

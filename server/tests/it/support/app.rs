//! An in-process API server on an ephemeral port, with a temporary store.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use grapevine_api::headers::idempotency::InFlightKeys;
use grapevine_api::limits::Limits;
use grapevine_api::monitor::Host;
use grapevine_api::monitor::Monitor;
use grapevine_api::{AppState, HttpConfig, listener, router};
use grapevine_base::events::Hub;
use grapevine_base::shutdown::Tasks;
use grapevine_fleet::{Fleet, FleetConfig};
use grapevine_lab::concurrency::Lab;
use grapevine_net::pki::Cluster;
use grapevine_storage::accounts::AccountRegistry;
use grapevine_storage::store::{Store, StoreConfig};
use grapevine_supervisor::supervisor::{Supervisor, SupervisorConfig};
use grapevine_testbed::wait::{TIMEOUT, eventually};
use reqwest::multipart::{Form, Part};
use reqwest::{Client, Method, RequestBuilder, Response};
use serde_json::Value;
use shared::gossip::config::Config;
use shared::wire::rest::FileOut;
use tempfile::TempDir;
use tokio::net::TcpListener;

/// Default upload size limit, in bytes.
pub(crate) const UPLOAD_MAX: u64 = 1 << 20;

/// An in-process API server. Stops when dropped.
pub(crate) struct App {
    pub(crate) address: SocketAddr,
    pub(crate) client: Client,
    pub(crate) state: AppState,
    pub(crate) dir: PathBuf,
    /// Deletes the data directory on drop, unless the caller supplied it.
    own_dir: Option<TempDir>,
}

impl App {
    pub(crate) async fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut app = Self::start_in(dir.path(), UPLOAD_MAX).await;
        app.own_dir = Some(dir);
        app
    }

    /// Starts a server with `path` as its base path.
    pub(crate) async fn start_under(path: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut app = Self::start_at(dir.path(), UPLOAD_MAX, path, StoreConfig::default()).await;
        app.own_dir = Some(dir);
        app
    }

    /// Starts a server with `dir` as its data directory.
    pub(crate) async fn start_in(dir: &Path, upload_max: u64) -> Self {
        Self::start_with(dir, upload_max, StoreConfig::default()).await
    }

    /// Like [`Self::start_in`], with a custom store configuration.
    pub(crate) async fn start_with(dir: &Path, upload_max: u64, config: StoreConfig) -> Self {
        Self::start_at(dir, upload_max, "/", config).await
    }

    async fn start_at(dir: &Path, upload_max: u64, base_path: &str, config: StoreConfig) -> Self {
        Self::start_all(dir, base_path, config, upload_max, Limits::default()).await
    }

    /// Starts a server with custom connection limits and timeouts.
    pub(crate) async fn start_limited(upload_max: u64, limits: Limits) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut app = Self::start_all(dir.path(), "/", StoreConfig::default(), upload_max, limits).await;
        app.own_dir = Some(dir);
        app
    }

    async fn start_all(dir: &Path, base_path: &str, config: StoreConfig, upload_max: u64, limits: Limits) -> Self {
        let tasks = Tasks::default();
        let hub = Hub::new(1000, true);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let peers = SupervisorConfig {
            host: address.ip(),
            first_port: 0,
            limit: 2,
            data_dir: Some(dir.join("peers")),
            new_identity: false,
            contacts: Vec::new(),
            cluster: Cluster::default(),
            gossip: Config::default(),
            contents: None,
        };
        let store = Store::open(dir, config, hub.clone()).await.unwrap();
        let roster = FleetConfig {
            server: store.key().peer(),
            cluster: Cluster::default(),
            expiry: Duration::from_mins(10),
            max_connections: 16,
        };
        let fleet = Fleet::open(roster, dir.to_owned(), hub.clone(), &tasks).await.unwrap();
        let state = AppState {
            store,
            swarm: Supervisor::start(peers, None, hub.clone(), fleet, "server".to_owned(), None, &tasks),
            lab: Lab::new(hub.clone()),
            rabbit: None,
            depths: None,
            keys: InFlightKeys::default(),
            accounts: AccountRegistry::at(dir),
            config: HttpConfig::new(upload_max, address.ip(), vec!["friend.example".parse().unwrap()])
                .under(base_path.parse().unwrap())
                .with_limits(limits),
            hub,
            tasks: tasks.clone(),
        };
        state.store.start_upkeep(&tasks);
        tasks.spawn(listener::serve(
            listener,
            router(state.clone(), server::assets::DASHBOARD, &Monitor::new("serve", Host::default())),
            limits,
            None,
            tasks.clone(),
        ));
        let client = Client::builder().redirect(reqwest::redirect::Policy::none()).timeout(TIMEOUT).build().unwrap();
        Self { address, client, state, dir: dir.to_owned(), own_dir: None }
    }

    pub(crate) fn url(&self, path: &str) -> String {
        format!("http://{}{path}", self.address)
    }

    /// Builds an anonymous request.
    pub(crate) fn request(&self, method: Method, path: &str) -> RequestBuilder {
        self.client.request(method, self.url(path))
    }

    /// Builds a request with `X-User-Id` set to `user`.
    pub(crate) fn request_as(&self, user: &str, method: Method, path: &str) -> RequestBuilder {
        self.request(method, path).header("x-user-id", user)
    }

    pub(crate) async fn get(&self, user: &str, path: &str) -> Response {
        self.request_as(user, Method::GET, path).send().await.unwrap()
    }

    /// Uploads a file as `user` and returns its metadata.
    pub(crate) async fn upload(&self, user: &str, name: &str, bytes: impl Into<Vec<u8>>) -> FileOut {
        let form = form("uploaded", name, bytes);
        let response = self.request_as(user, Method::POST, "/files").multipart(form).send().await.unwrap();
        assert_eq!(response.status(), 201);
        response.json().await.unwrap()
    }

    pub(crate) fn put(&self, user: &str, id: &str, if_match: &str, bytes: &str) -> RequestBuilder {
        let form = form("uploaded", "new.txt", bytes);
        self.request_as(user, Method::PUT, &format!("/files/{id}")).header("if-match", if_match).multipart(form)
    }

    pub(crate) async fn share(&self, user: &str, id: &str, target: &str) -> Response {
        let body = serde_json::json!({ "target_user_id": target });
        self.request_as(user, Method::POST, &format!("/shares/{id}")).json(&body).send().await.unwrap()
    }

    /// Returns the names of the stored blobs and the number of temporary upload files.
    pub(crate) fn contents(&self) -> (Vec<String>, usize) {
        let names = |dir: PathBuf| {
            let entries = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name());
            entries
                .map(|name| name.into_string().unwrap())
                .filter(|name| !["tmp", "lost", "manifests"].contains(&name.as_str()))
                .collect::<Vec<_>>()
        };
        let dir = self.dir.join("contents");
        (names(dir.clone()), names(dir.join("tmp")).len())
    }

    /// Asserts that there are no blobs, temporary files, outbox rows or listed files.
    pub(crate) async fn assert_store_empty(&self) {
        eventually("no temporary file is left", async || self.contents().1 == 0).await;
        assert_eq!(self.contents(), (vec![], 0));
        assert_eq!(self.state.store.outbox_counts().await.unwrap(), (0, 0));
        assert_eq!(self.get("alice", "/files").await.json::<Value>().await.unwrap(), serde_json::json!([]));
    }
}

impl Drop for App {
    fn drop(&mut self) {
        self.state.tasks.cancel();
    }
}

pub(crate) fn form(field: &str, name: &str, bytes: impl Into<Vec<u8>>) -> Form {
    let part = Part::bytes(bytes.into()).file_name(name.to_owned()).mime_str("text/plain").unwrap();
    Form::new().part(field.to_owned(), part)
}

/// Asserts that a response is an RFC 9457 problem with the given status and type.
pub(crate) async fn assert_problem(response: Response, status: u16, kind: &str) {
    assert_eq!(response.status().as_u16(), status, "{}", response.url());
    assert_eq!(response.headers()["content-type"], "application/problem+json");
    let problem: Value = response.json().await.unwrap();
    assert_eq!(problem["type"], format!("urn:grapevine:problem:{kind}"), "{problem}");
    assert_eq!(problem["status"], status);
    assert!(problem["detail"].as_str().is_some_and(|detail| !detail.is_empty()));
}

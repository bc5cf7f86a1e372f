//! `serve --demo`: every local peer deploys and serves the sample site.

mod site;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{env, io};

use axum::Router;
use axum::body::Body;
use axum::http::header::{HOST, IF_NONE_MATCH};
use axum::http::{Request, StatusCode};
use grapevine_api::limits::Limits;
use grapevine_api::listener;
use grapevine_api::public_url::AllowedHost;
use grapevine_base::hint::quote;
use grapevine_base::private_file;
use grapevine_base::shutdown::Tasks;
use grapevine_control::demo::{FIRST_RELEASE, HEALTH_FILE, NAME, OWNER, archive};
use grapevine_control::wire::policy::{Policy, Stage};
use grapevine_deploy::deploy::service::{Artifact, HealthCheck, Program, Service, UrlOptions};
use grapevine_deploy::deploy::{Deployer, Options};
use grapevine_deploy::hook::executable;
use grapevine_p2p::peer::listener::bind;
use grapevine_storage::store::Store;
use grapevine_supervisor::supervisor::Supervisor;
use grapevine_supervisor::supervisor::workload::Workload;
use parking_lot::Mutex;
use shared::wire::fleet::RolloutCounts;
use shared::wire::rest::USER_HEADER;
use tokio::time::timeout;
use tower_service::Service as _;
use tracing::{info, warn};

use crate::args::DEFAULT_URL;
use crate::args::cluster::DATA_DIR;
use crate::args::serve::Serve;
use crate::commands::transfer_policy;

/// How long a release may take to become healthy, and therefore how long a broken one runs.
const START_TIMEOUT: Duration = Duration::from_secs(3);
const SETTLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Five machines change in three waves.
const SOAK_MS: u64 = 5000;

#[derive(Debug)]
struct Demo {
    /// The options of each machine's deployer.
    options: Options,
    allowed_hosts: Vec<AllowedHost>,
    /// By machine name. A machine that rejoins gets its port again, if that is free.
    sites: Mutex<BTreeMap<String, SocketAddr>>,
}

/// Gives the local peers their service if `--demo` asks for that, unless others may rely on this server or reach it.
pub(super) fn equip(supervisor: &Supervisor, flags: &Serve, requires_auth: bool) {
    if !flags.demo {
        return;
    }
    let in_cluster = supervisor.cluster().role().is_some();
    let is_public = !(flags.host.is_loopback() && flags.peer_host.is_none_or(|host| host.is_loopback()));
    let obstacles =
        [(in_cluster, "is in a cluster"), (requires_auth, "has accounts"), (is_public, "listens beyond loopback")];
    if let Some((_, obstacle)) = obstacles.into_iter().find(|(applies, _)| *applies) {
        return info!("leaving out the demonstration, because this server {obstacle}");
    }
    let filter = transfer_policy(&flags.contents).follow;
    let options =
        Options { filter, keeps_filter: true, keep_free_bytes: flags.contents.keep_free, ..Options::default() };
    let allowed_hosts = flags.allowed_host.clone();
    supervisor.workload().get_or_init(|| Arc::new(Demo { options, allowed_hosts, sites: Mutex::default() }));
}

impl Workload for Demo {
    fn start(&self, number: usize, dir: &Path, tasks: &Tasks) -> io::Result<(String, Arc<Deployer>)> {
        let machine = format!("web-{number}");
        let former = self.address(&machine).and_then(|address| bind(address).ok());
        let socket = former.map_or_else(|| bind((Ipv4Addr::LOCALHOST, 0).into()), Ok)?;
        let address = socket.local_addr()?;
        self.sites.lock().insert(machine.clone(), address);
        let path = std::path::absolute(dir.join(NAME).join("live"))?;
        listener::start(socket, site::router(path.clone(), self.allowed_hosts.clone()), Limits::default(), None, tasks);
        let name = format!("{OWNER}/{NAME}").parse().map_err(io::Error::other)?;
        // The site follows its symlink. Only a service with a `reload` can be restarted.
        let reload = executable::locate(Path::new("true")).map(|path| Program { path, args: Vec::new() });
        let stages = vec![Stage::Machines(1), Stage::Percent(50), Stage::ALL];
        let policy = Policy { stages, max_parallel: 2, soak_ms: SOAK_MS, ..Policy::default() };
        let service = Service {
            name: Some(NAME.to_owned()),
            reload,
            health: Some(HealthCheck::Url(format!("http://{address}/{HEALTH_FILE}"), UrlOptions::default())),
            timeout: Some(START_TIMEOUT),
            policy: Some(policy),
            ..Artifact::new(name, path).into()
        };
        // The deployer stores its state before the peer has started.
        private_file::create_dir(dir)?;
        Ok((machine, Deployer::spawn(vec![Arc::new(service)], dir, self.options.clone(), tasks)))
    }

    fn address(&self, machine: &str) -> Option<SocketAddr> {
        self.sites.lock().get(machine).copied()
    }
}

/// Publishes the sample site through the server's `api`, unless the name exists. Then waits for the machines, because stages
/// protect only a service that is running.
pub(super) async fn prepare(api: &Router, store: &Store, supervisor: &Supervisor) -> anyhow::Result<()> {
    if supervisor.workload().get().is_none() {
        return Ok(());
    }
    let request = Request::put(format!("/names/{NAME}?message=Sample+site")).header(HOST, "localhost");
    let request = request.header(USER_HEADER, OWNER).header(IF_NONE_MATCH, "*");
    let status = api.clone().call(request.body(Body::from(archive(FIRST_RELEASE, false)))?).await?.status();
    if status == StatusCode::PRECONDITION_FAILED {
        return Ok(());
    }
    let Ok(site) = store.named(format!("{OWNER}/{NAME}").parse()?).await else {
        warn!("failed to publish the sample site: {status}; run `grapevine push demo/site --user {OWNER}`");
        return Ok(());
    };
    let is_settled = |counts: RolloutCounts| counts.pending + counts.fetching == 0;
    let fleet = supervisor.fleet();
    let mut changes = fleet.changes();
    let settle = async { while !is_settled(fleet.counts(&site)) && changes.changed().await.is_ok() {} };
    // The dashboard shows which machine is late.
    let _settled = timeout(SETTLE_TIMEOUT, settle).await;
    Ok(())
}

/// Says where the manual is, how to use the server at `url` from another terminal, and how to start afresh.
pub(super) fn advice(supervisor: &Supervisor, url: &str, data_dir: &Path) -> Vec<String> {
    let mut variables = Vec::new();
    if let Some(dir) = dir_missing_from_path() {
        variables.push(format!("PATH={}:\"$PATH\"", quote(&dir.to_string_lossy())));
    }
    if url != DEFAULT_URL {
        variables.push(format!("GRAPEVINE_URL={}", quote(url)));
    }

    let mut lines = vec![format!("to learn what to try: open {url}/manual/start/demo")];
    if !variables.is_empty() {
        lines.push(format!("to use grapevine in another terminal: export {}", variables.join(" ")));
    }
    // A directory that the operator chose, or one without the demonstration, may hold other data.
    if supervisor.workload().get().is_none() {
        lines.push("to see the demonstration: start on loopback, with an empty --data-dir".to_owned());
    } else if data_dir.ends_with(DATA_DIR) {
        let dir = std::path::absolute(data_dir).unwrap_or_else(|_no_working_dir| data_dir.to_owned());
        lines.push(format!("to start afresh: press Ctrl+C, and delete {}", quote(&dir.to_string_lossy())));
    } else {
        lines.push("to start afresh: press Ctrl+C, and start with an empty --data-dir".to_owned());
    }
    lines
}

/// Returns this program's directory, unless the command `grapevine` already runs this program.
fn dir_missing_from_path() -> Option<PathBuf> {
    let program = env::current_exe().ok()?;
    let path = env::var_os("PATH").unwrap_or_default();
    let mut candidates = env::split_paths(&path).filter_map(|dir| dir.join("grapevine").canonicalize().ok());
    if candidates.find(|file| file.is_file()).as_ref() == Some(&program) {
        return None;
    }
    program.parent().map(Path::to_owned)
}

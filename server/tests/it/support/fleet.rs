//! A server and named peers, each in its own process, either unauthenticated or enrolled in a cluster.

use std::fmt::Debug;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use grapevine_base::log_lines::{LISTENING, READY};
use reqwest::multipart::{Form, Part};
use reqwest::{Method, RequestBuilder};
use serde::de::DeserializeOwned;
use shared::wire::fleet::{MachineOut, MachineState, RolloutOut, RolloutState};
use shared::wire::rest::FileOut;
use tempfile::TempDir;

use crate::support::ports::free_ports;
use crate::support::process::{Process, TIMEOUT};

pub(crate) type Variables = Vec<(String, String)>;

/// A `serve` process, with a client for its API that acts as the user `alice`.
pub(crate) struct Fleet {
    pub(crate) server: Node,
    pub(crate) url: String,
    is_cluster: bool,
    client: reqwest::Client,
}

impl Fleet {
    /// Starts an unauthenticated server with up to five local peers.
    pub(crate) fn open(local_peers: u32, flags: &[&str]) -> Self {
        Self::start(tempfile::tempdir().unwrap(), false, local_peers, flags)
    }

    /// Creates a cluster and starts its server with up to five local peers.
    pub(crate) fn cluster(local_peers: u32, flags: &[&str]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        cluster_command(dir.path(), &["init"]);
        Self::start(dir, true, local_peers, flags)
    }

    /// Like [`Self::cluster`], but the cluster does not require signatures.
    pub(crate) fn cluster_allowing_unsigned(local_peers: u32, flags: &[&str]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        cluster_command(dir.path(), &["init", "--allow-unsigned"]);
        Self::start(dir, true, local_peers, flags)
    }

    /// Enrols and starts another server in this cluster, without local peers.
    pub(crate) fn second_server(&self) -> Self {
        Self::start(self.enrol(&["--role", "api"]), true, 0, &[])
    }

    pub(crate) fn start(dir: TempDir, is_cluster: bool, local_peers: u32, flags: &[&str]) -> Self {
        Self::start_with(dir, is_cluster, local_peers, flags, Vec::new())
    }

    /// Like [`Self::start`], with environment variables for the server.
    pub(crate) fn start_with(
        dir: TempDir,
        is_cluster: bool,
        local_peers: u32,
        flags: &[&str],
        variables: Variables,
    ) -> Self {
        let [api, port, ..] = free_ports::<7>();
        let args = format!("serve --machine-name server --port {api} --peer-port {port} --peers {local_peers}");
        let args: Vec<&str> = args.split(' ').chain(flags.iter().copied()).collect();
        // A pooled connection would be dead after a restart.
        let client = reqwest::Client::builder().pool_max_idle_per_host(0).timeout(TIMEOUT).build().unwrap();
        Self {
            server: Node::start(dir, port, READY, &args, variables),
            url: format!("http://127.0.0.1:{api}"),
            is_cluster,
            client,
        }
    }

    /// Enrols a machine, passing `flags` to `cluster invite`, and returns its data directory.
    pub(crate) fn enrol(&self, flags: &[&str]) -> TempDir {
        let output = cluster_command(self.server.dir(), &[&["invite", "--address", &self.server.addr], flags].concat());
        let dir = tempfile::tempdir().unwrap();
        cluster_command(dir.path(), &["join", output.split_whitespace().nth(3).unwrap()]);
        dir
    }

    /// Creates a peer's data directory, enrolled if the server is in a cluster.
    pub(crate) fn peer_dir(&self) -> TempDir {
        if self.is_cluster { self.enrol(&[]) } else { tempfile::tempdir().unwrap() }
    }

    /// Starts a peer in a new [`Self::peer_dir`].
    pub(crate) fn peer(&self, name: &str, flags: &[&str]) -> Node {
        let contact: &[&str] = if self.is_cluster { &[] } else { &["--peer", &self.server.addr] };
        Node::peer(self.peer_dir(), name, &[contact, flags].concat())
    }

    /// Starts peers named `web-01`, `web-02` and so on, and waits until they are online.
    pub(crate) async fn peers(&self, count: usize) -> Vec<Node> {
        let names: Vec<String> = (1..=count).map(|number| format!("web-{number:02}")).collect();
        let peers = names.iter().map(|name| self.peer(name, &[])).collect();
        for name in &names {
            self.wait_for_machine(name, MachineState::Online).await;
        }
        peers
    }

    pub(crate) fn request(&self, method: Method, path: &str) -> RequestBuilder {
        self.client.request(method, format!("{}{path}", self.url)).header("X-User-Id", "alice")
    }

    pub(crate) async fn get<T: DeserializeOwned>(&self, path: &str) -> T {
        json(self.request(Method::GET, path)).await
    }

    pub(crate) async fn upload(&self, name: &str, content: &[u8]) -> FileOut {
        json(self.request(Method::POST, "/files").multipart(form(name, content))).await
    }

    /// Uploads the next version of `file`.
    pub(crate) async fn replace(&self, file: &FileOut, content: &[u8]) -> FileOut {
        let request = self.request(Method::PUT, &format!("/files/{}", file.id));
        json(request.header("If-Match", format!("\"{}\"", file.version)).multipart(form(&file.filename, content))).await
    }

    pub(crate) async fn machines(&self) -> Vec<MachineOut> {
        self.get("/machines").await
    }

    pub(crate) async fn rollout(&self, file: &FileOut) -> RolloutOut {
        self.get(&rollout_path(file)).await
    }

    /// Polls `path` until the response satisfies `condition`, and returns that response.
    pub(crate) async fn wait_for<T: DeserializeOwned + Debug>(&self, path: &str, condition: impl Fn(&T) -> bool) -> T {
        let end = Instant::now() + TIMEOUT;
        loop {
            let response = self.get(path).await;
            if condition(&response) {
                return response;
            }
            assert!(Instant::now() < end, "timed out polling {path}; last response: {response:#?}");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    pub(crate) async fn wait_for_machines(&self, condition: impl Fn(&[MachineOut]) -> bool) -> Vec<MachineOut> {
        self.wait_for("/machines", |machines: &Vec<MachineOut>| condition(machines)).await
    }

    pub(crate) async fn wait_for_machine(&self, name: &str, state: MachineState) -> MachineOut {
        let matches = |machine: &MachineOut| machine.name == name && machine.state == state;
        self.wait_for_machines(|machines| machines.iter().any(matches)).await.into_iter().find(matches).unwrap()
    }

    pub(crate) async fn wait_for_rollout(&self, file: &FileOut, condition: impl Fn(&RolloutOut) -> bool) -> RolloutOut {
        self.wait_for(&rollout_path(file), condition).await
    }

    /// Waits until the rollout lists exactly these machines, in this order: by state, failures first, then by name.
    pub(crate) async fn wait_for_states(&self, file: &FileOut, expected: &[(&str, RolloutState)]) -> RolloutOut {
        self.wait_for_rollout(file, |rollout| states(rollout) == expected).await
    }
}

/// A server or peer process that restarts with the same ports and data directory. Killed when dropped.
pub(crate) struct Node {
    /// Peer address, as `127.0.0.1:PORT`.
    pub(crate) addr: String,
    process: Option<Process>,
    args: Vec<String>,
    pub(crate) variables: Variables,
    startup_line: &'static str,
    dir: TempDir,
}

impl Node {
    /// Starts a peer with `dir` as its data directory.
    pub(crate) fn peer(dir: TempDir, name: &str, flags: &[&str]) -> Self {
        let [port] = free_ports();
        let args = ["peer", "--machine-name", name, "--port", &port.to_string()];
        Self::start(dir, port, LISTENING, &[&args, flags].concat(), Vec::new())
    }

    fn start(dir: TempDir, port: u16, startup_line: &'static str, args: &[&str], variables: Variables) -> Self {
        let args =
            args.iter().copied().chain(["--data-dir", dir.path().to_str().unwrap()]).map(str::to_owned).collect();
        let mut node = Self { addr: format!("127.0.0.1:{port}"), process: None, args, variables, startup_line, dir };
        node.restart();
        node
    }

    /// Starts the process again after [`Self::kill`] or [`Self::stop`].
    pub(crate) fn restart(&mut self) {
        self.restart_with(&[]);
    }

    /// Like [`Self::restart`], with extra flags for this run only.
    pub(crate) fn restart_with(&mut self, flags: &[&str]) {
        let args: Vec<&str> = self.args.iter().map(String::as_str).chain(flags.iter().copied()).collect();
        self.process.insert(Process::start_with(&args, &self.variables)).wait_for_log(self.startup_line);
        // A server would silently move to the next port.
        assert_eq!(self.process().count(format!("{} is in use", self.addr)), 0, "another process took the peer port");
    }

    /// Like [`Self::restart`], with a shared library preloaded for this run only.
    pub(crate) fn restart_preloading(&mut self, library: &Path) {
        let mut command = Command::new(env!("CARGO_BIN_EXE_grapevine"));
        command.args(&self.args).env("LD_PRELOAD", library);
        self.process.insert(Process::start_via(command, &[])).wait_for_log(self.startup_line);
    }

    pub(crate) fn kill(&mut self) {
        self.process.take().unwrap().kill();
    }

    /// Shuts the process down gracefully.
    pub(crate) fn stop(&mut self) {
        assert!(self.process.take().unwrap().terminate().success());
    }

    pub(crate) fn process(&self) -> &Process {
        self.process.as_ref().unwrap()
    }

    pub(crate) fn dir(&self) -> &Path {
        self.dir.path()
    }
}

/// A program for `--on-held` that fails until it is repaired.
pub(crate) struct FailingHook {
    program: PathBuf,
    dir: TempDir,
}

impl FailingHook {
    pub(crate) fn new(stderr: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let program = dir.path().join("hook");
        std::fs::write(dir.path().join("hook.stderr"), stderr).unwrap();
        std::fs::write(&program, "#!/bin/sh\nif cat \"$0.stderr\" >&2; then exit 1; fi\n").unwrap();
        std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o755)).unwrap();
        Self { program, dir }
    }

    pub(crate) fn flags(&self) -> [&str; 2] {
        ["--on-held", self.program.to_str().unwrap()]
    }

    pub(crate) fn repair(&self) {
        std::fs::remove_file(self.dir.path().join("hook.stderr")).unwrap();
    }
}

/// Returns the name and state of each machine in a rollout.
pub(crate) fn states(rollout: &RolloutOut) -> Vec<(&str, RolloutState)> {
    rollout.machines.iter().map(|machine| (machine.name.as_str(), machine.state)).collect()
}

/// Runs `grapevine cluster` on a data directory, asserts that it succeeds and returns its standard output.
pub(crate) fn cluster_command(dir: &Path, args: &[&str]) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_grapevine"));
    let output = command.arg("cluster").args(args).arg("--data-dir").arg(dir).output().unwrap();
    assert!(output.status.success(), "cluster {args:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn rollout_path(file: &FileOut) -> String {
    format!("/files/{}/rollout?version={}", file.id, file.version)
}

pub(crate) fn form(name: &str, content: &[u8]) -> Form {
    Form::new().part("uploaded", Part::bytes(content.to_vec()).file_name(name.to_owned()))
}

async fn json<T: DeserializeOwned>(request: RequestBuilder) -> T {
    request.send().await.unwrap().error_for_status().unwrap().json().await.unwrap()
}

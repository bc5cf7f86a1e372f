//! A server and named peers, each in its own process, either unauthenticated or enrolled in a cluster.

use std::fmt::Debug;
use std::path::{Path, PathBuf};
use std::process::Command;

use grapevine_base::log_lines::READY;
use grapevine_control::wire::delivery::DeliveryOut;
use grapevine_control::wire::machine::MachineOut;
use reqwest::multipart::{Form, Part};
use reqwest::{Method, RequestBuilder, Response, StatusCode};
use serde::de::DeserializeOwned;
use shared::wire::event::PeerState;
use shared::wire::fleet::{MachineState, RolloutState};
use shared::wire::rest::{FileOut, TopologyOut};
use tempfile::TempDir;

use crate::node::{Node, Variables};
use crate::ports::free_ports;
use crate::process::{binary, write_script};
use crate::wait::{Polling, TIMEOUT};

/// A `serve` process, with a client for its API that acts as the user `alice`.
#[derive(Debug)]
pub struct Fleet {
    pub server: Node,
    pub url: String,
    /// Port of the API.
    pub port: u16,
    /// The user of the requests.
    pub user: &'static str,
    is_cluster: bool,
    client: reqwest::Client,
}

impl Fleet {
    /// Starts an unauthenticated server with up to 13 local peers.
    pub fn open(local_peers: u32, flags: &[&str]) -> Self {
        Self::start(tempfile::tempdir().unwrap(), false, local_peers, flags)
    }

    /// Creates a cluster and starts its server with up to 13 local peers.
    pub fn cluster(local_peers: u32, flags: &[&str]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        cluster_command(dir.path(), &["init"]);
        Self::start(dir, true, local_peers, flags)
    }

    /// Like [`Self::cluster`], but the cluster does not require signatures.
    pub fn cluster_allowing_unsigned(local_peers: u32, flags: &[&str]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        cluster_command(dir.path(), &["init", "--allow-unsigned"]);
        Self::start(dir, true, local_peers, flags)
    }

    /// Enrols and starts another server in this cluster, without local peers.
    #[must_use]
    pub fn second_server(&self) -> Self {
        Self::start(self.enrol(&["--role", "api"]), true, 0, &[])
    }

    pub fn start(dir: TempDir, is_cluster: bool, local_peers: u32, flags: &[&str]) -> Self {
        Self::start_with(dir, is_cluster, local_peers, flags, Vec::new())
    }

    /// Like [`Self::start`], with environment variables for the server.
    pub fn start_with(dir: TempDir, is_cluster: bool, local_peers: u32, flags: &[&str], variables: Variables) -> Self {
        // Local peers and the origin peer take consecutive ports.
        let [api, port, ..] = free_ports::<7>();
        let args = format!("serve --machine-name server --port {api} --peer-port {port} --peers {local_peers}");
        let args: Vec<&str> = args.split(' ').chain(flags.iter().copied()).collect();
        // A pooled connection would be dead after a restart.
        let client = reqwest::Client::builder().pool_max_idle_per_host(0).timeout(TIMEOUT).build().unwrap();
        Self {
            server: Node::start(dir, port, READY, &args, variables),
            url: format!("http://127.0.0.1:{api}"),
            port: api,
            user: "alice",
            is_cluster,
            client,
        }
    }

    /// Enrols a machine, passing `flags` to `cluster invite`, and returns its data directory.
    pub fn enrol(&self, flags: &[&str]) -> TempDir {
        let output = cluster_command(self.server.dir(), &[&["invite", "--address", &self.server.addr], flags].concat());
        let dir = tempfile::tempdir().unwrap();
        cluster_command(dir.path(), &["join", output.split_whitespace().nth(3).unwrap()]);
        dir
    }

    /// Creates a peer's data directory, enrolled if the server is in a cluster.
    pub fn peer_dir(&self) -> TempDir {
        if self.is_cluster { self.enrol(&[]) } else { tempfile::tempdir().unwrap() }
    }

    /// Starts a peer in a new [`Self::peer_dir`].
    pub fn peer(&self, name: &str, flags: &[&str]) -> Node {
        Node::peer(self.peer_dir(), name, &[self.contact_flags().as_slice(), flags].concat())
    }

    /// An enrolled machine has the server's address from its invitation.
    pub(crate) fn contact_flags(&self) -> Vec<&str> {
        if self.is_cluster { Vec::new() } else { vec!["--peer", &self.server.addr] }
    }

    /// Starts peers named `web-01`, `web-02` and so on, and waits until they are online.
    pub async fn peers(&self, count: usize) -> Vec<Node> {
        let names: Vec<String> = (1..=count).map(|number| format!("web-{number:02}")).collect();
        let peers = names.iter().map(|name| self.peer(name, &[])).collect();
        for name in &names {
            self.wait_for_machine(name, MachineState::Online).await;
        }
        peers
    }

    pub fn request(&self, method: Method, path: &str) -> RequestBuilder {
        self.client.request(method, format!("{}{path}", self.url)).header("X-User-Id", self.user)
    }

    pub async fn get<T: DeserializeOwned>(&self, path: &str) -> T {
        json(self.request(Method::GET, path)).await
    }

    pub async fn get_response(&self, path: &str) -> Response {
        self.request(Method::GET, path).send().await.unwrap()
    }

    pub async fn post(&self, path: &str) -> Response {
        self.request(Method::POST, path).send().await.unwrap()
    }

    pub async fn upload(&self, name: &str, content: &[u8]) -> FileOut {
        self.try_upload(name, content).await.unwrap()
    }

    pub async fn try_upload(&self, name: &str, content: &[u8]) -> reqwest::Result<FileOut> {
        let response = self.request(Method::POST, "/files").multipart(form(name, content)).send().await?;
        assert_eq!(response.error_for_status_ref()?.status(), StatusCode::CREATED);
        response.json().await
    }

    pub async fn download(&self, id: &str) -> Vec<u8> {
        let response = self.get_response(&format!("/files/{id}")).await;
        response.error_for_status().unwrap().bytes().await.unwrap().into()
    }

    /// Deletes a file, conditional on `version`.
    pub async fn delete(&self, id: &str, version: u64) {
        let request = self.request(Method::DELETE, &format!("/files/{id}"));
        request.header("If-Match", format!("\"{version}\"")).send().await.unwrap().error_for_status().unwrap();
    }

    /// Applies an action such as `kill` to a local peer.
    pub async fn act(&self, peer: &str, action: &str) {
        let request = self.request(Method::POST, &format!("/peers/{peer}/actions"));
        request.json(&serde_json::json!({ "action": action })).send().await.unwrap().error_for_status().unwrap();
    }

    /// Returns the port of the server's origin peer.
    pub async fn origin_port(&self) -> u16 {
        let topology: TopologyOut = self.get("/topology").await;
        topology.peers.into_iter().find(|peer| peer.state == PeerState::Origin).unwrap().addr.port()
    }

    /// Uploads the next version of `file`.
    pub async fn replace(&self, file: &FileOut, content: &[u8]) -> FileOut {
        self.put(&file.id, file.version, &file.filename, content).await
    }

    /// Replaces a file's name and content, conditional on `version`.
    pub async fn put(&self, id: &str, version: u64, name: &str, content: &[u8]) -> FileOut {
        let request = self.request(Method::PUT, &format!("/files/{id}")).multipart(form(name, content));
        let response = request.header("If-Match", format!("\"{version}\"")).send().await.unwrap();
        let etag = response.error_for_status_ref().unwrap().headers().get("etag").cloned();
        let file: FileOut = response.json().await.unwrap();
        assert_eq!(etag.unwrap(), format!("\"{}\"", file.version));
        file
    }

    pub async fn machines(&self) -> Vec<MachineOut> {
        self.get("/machines").await
    }

    pub async fn rollout(&self, file: &FileOut) -> DeliveryOut {
        self.get(&rollout_path(file)).await
    }

    /// Polls `path` until the response satisfies `condition`, and returns that response.
    pub async fn wait_for<T: DeserializeOwned + Debug>(&self, path: &str, condition: impl Fn(&T) -> bool) -> T {
        let polling = Polling::start();
        loop {
            let response = self.get(path).await;
            if condition(&response) {
                return response;
            }
            assert!(polling.has_time(), "timed out polling {path}; last response: {response:#?}");
            polling.pause().await;
        }
    }

    pub async fn wait_for_machines(&self, condition: impl Fn(&[MachineOut]) -> bool) -> Vec<MachineOut> {
        self.wait_for("/machines", |machines: &Vec<MachineOut>| condition(machines)).await
    }

    pub async fn wait_for_machine(&self, name: &str, state: MachineState) -> MachineOut {
        let matches = |machine: &MachineOut| machine.name == name && machine.state == state;
        self.wait_for_machines(|machines| machines.iter().any(matches)).await.into_iter().find(matches).unwrap()
    }

    pub async fn wait_for_rollout(&self, file: &FileOut, condition: impl Fn(&DeliveryOut) -> bool) -> DeliveryOut {
        self.wait_for(&rollout_path(file), condition).await
    }

    /// Waits until the rollout lists exactly these machines, in this order: by state, failures first, then by name.
    pub async fn wait_for_states(&self, file: &FileOut, expected: &[(&str, RolloutState)]) -> DeliveryOut {
        self.wait_for_rollout(file, |rollout| states(rollout) == expected).await
    }
}

/// A program for `--on-held` that fails until it is repaired.
#[derive(Debug)]
pub struct FailingHook {
    program: PathBuf,
    dir: TempDir,
}

impl FailingHook {
    pub fn new(stderr: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let program = dir.path().join("hook");
        std::fs::write(dir.path().join("hook.stderr"), stderr).unwrap();
        write_script(&program, "#!/bin/sh\nif cat \"$0.stderr\" >&2; then exit 1; fi\n");
        Self { program, dir }
    }

    pub fn flags(&self) -> [&str; 2] {
        ["--on-held", self.program.to_str().unwrap()]
    }

    pub fn repair(&self) {
        std::fs::remove_file(self.dir.path().join("hook.stderr")).unwrap();
    }
}

/// Returns the name and state of each machine in a rollout.
pub fn states(rollout: &DeliveryOut) -> Vec<(&str, RolloutState)> {
    rollout.machines.iter().map(|machine| (machine.name.as_str(), machine.state)).collect()
}

/// Runs `grapevine cluster` on a data directory, asserts that it succeeds and returns its standard output.
pub fn cluster_command(dir: &Path, args: &[&str]) -> String {
    let mut command = Command::new(binary());
    let output = command.arg("cluster").args(args).arg("--data-dir").arg(dir).output().unwrap();
    assert!(output.status.success(), "cluster {args:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn rollout_path(file: &FileOut) -> String {
    format!("/files/{}/rollout?version={}", file.id, file.version)
}

pub fn form(name: &str, content: &[u8]) -> Form {
    Form::new().part("uploaded", Part::bytes(content.to_vec()).file_name(name.to_owned()))
}

async fn json<T: DeserializeOwned>(request: RequestBuilder) -> T {
    request.send().await.unwrap().error_for_status().unwrap().json().await.unwrap()
}

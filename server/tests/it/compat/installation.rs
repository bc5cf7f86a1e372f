//! Runs real processes on a temporary copy of the data that a release wrote.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use grapevine_base::log_lines::{LISTENING, READY};
use grapevine_testbed::process::Process;
use grapevine_testbed::wait::{TIMEOUT, eventually};
use reqwest::{Client, Method, RequestBuilder, Response};
use serde_json::Value;
use tempfile::TempDir;

use super::{Release, V0_1, assert_contains, elements, fields};
use crate::applications::shop::install_stand_ins;

pub(super) struct Installation {
    dir: TempDir,
    /// Tokens, file IDs and JSON output recorded from the release.
    pub(super) expected: Value,
    /// Set for every command.
    pub(super) variables: Vec<(String, String)>,
}

/// A running server, and a client that authenticates with the tokens named in `expected.json`.
pub(super) struct Server {
    pub(super) process: Process,
    pub(super) url: String,
    http: Client,
    tokens: Value,
}

/// Earlier releases could recommend the version that a rollback had just replaced. The fixtures have no other target then.
fn with_withdrawals(response: &Value) -> Value {
    let mut response = response.clone();
    if let Some([rollback, replaced, ..]) = response.as_array_mut().map(Vec::as_mut_slice)
        && rollback["origin"]["kind"] == "rollback"
        && replaced["last_good"] == true
    {
        replaced["last_good"] = false.into();
        replaced["objection"] = format!("was rolled back by v{}", rollback["version"]).into();
    }
    response
}

impl Installation {
    /// Copies the directories of a server with embedded storage and of its peer.
    pub(super) fn of(release: Release) -> Self {
        if release != V0_1 {
            return Self::unpack(release, "data.tar.gz", "expected.json");
        }
        let installation = Self::empty(release, "expected.json");
        copy_tree(&release.path("data"), installation.dir.path());
        installation
    }

    pub(super) fn unpack(release: Release, archive: &str, expected: &str) -> Self {
        let installation = Self::empty(release, expected);
        installation.add(release, archive);
        installation
    }

    pub(super) fn add(&self, release: Release, archive: &str) {
        let mut tar = Command::new("tar");
        tar.args(["--no-same-owner", "-xpzf"]).arg(release.path(archive)).current_dir(&self.dir);
        assert!(tar.status().unwrap().success(), "failed to unpack {archive}");
    }

    fn empty(release: Release, expected: &str) -> Self {
        // Shown if the test fails.
        println!("using the data of release {}", release.0);
        let expected = serde_json::from_str(&release.read(expected)).unwrap();
        Self { dir: tempfile::tempdir().unwrap(), expected, variables: Vec::new() }
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(super) fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    /// Returns the deployments' commands that have run since the fixture was unpacked.
    pub(super) fn hooks(&self) -> Vec<String> {
        self.read("hooks.log").lines().map(str::to_owned).collect()
    }

    /// Returns the path and inode of the release behind each symlink.
    pub(super) fn live_releases<const N: usize>(&self, links: [&str; N]) -> [(PathBuf, u64); N] {
        let links = links.map(|link| self.path(link));
        links.map(|link| (fs::read_link(&link).unwrap(), fs::metadata(link).unwrap().ino()))
    }

    pub(super) fn set(&mut self, variable: &str, value: &str) {
        self.variables.push((variable.to_owned(), value.to_owned()));
    }

    /// Installs a stand-in for systemd in which `units` are running, as they are during an upgrade.
    pub(super) fn run_units(&mut self, units: [&str; 2]) {
        install_stand_ins(self.dir.path());
        self.set("PATH", &format!("{}:/usr/bin:/bin", self.path("bin").display()));
        assert!(Command::new(self.path("bin/systemctl")).arg("restart").args(units).status().unwrap().success());
        fs::write(self.path("systemd/changes"), "").unwrap();
    }

    /// Uses the copy as the working directory, because the peer's export and deployment paths are relative.
    pub(super) fn command(&self) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_grapevine"));
        command.current_dir(&self.dir).env("XDG_CACHE_HOME", self.path("cache")).envs(self.variables.iter().cloned());
        command
    }

    /// Runs a command that must succeed, and returns its standard output.
    pub(super) fn run(&self, args: &str) -> String {
        let output = self.command().args(args.split(' ')).output().unwrap();
        assert!(output.status.success(), "{args}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    pub(super) fn start(&self, args: &str) -> Process {
        Process::start_via(self.command(), &args.split(' ').collect::<Vec<_>>())
    }

    pub(super) fn serve(&self) -> Server {
        let flags = "--peers 1 --disk-reserve-bytes 0 --data-dir server";
        let process = self.start(&format!("serve --port 0 --peer-port 0 --ops-listen 127.0.0.1:0 {flags}"));
        let url = format!("http://{}", logged_address(&process, READY));
        let http = Client::builder().timeout(TIMEOUT).build().unwrap();
        Server { process, url, http, tokens: self.expected["tokens"].clone() }
    }

    pub(super) async fn serve_and_deploy(&mut self) -> (Server, Process) {
        let server = self.serve();
        let peer = self.deploy(&server).await;
        (server, peer)
    }

    /// Starts the deploying peer, and makes client commands act as alice.
    pub(super) async fn deploy(&mut self, server: &Server) -> Process {
        self.set("GRAPEVINE_URL", &server.url);
        self.set("GRAPEVINE_TOKEN", server.tokens["admin"].as_str().unwrap());
        self.set("GRAPEVINE_USER", "alice");
        let flags = "--config peer.toml --ops-listen 127.0.0.1:0 --ui-listen 127.0.0.1:0";
        let peer = self.start(&format!("peer --peer {} {flags}", server.contact()));
        wait_until_ready(&peer).await;
        server.wait_until_online("web-1").await;
        peer
    }

    /// Starts the machine that `NAME.toml` configures, and waits until it reports.
    pub(super) async fn start_machine(&self, server: &Server, name: &str) -> Process {
        let peer = self.start(&format!("peer --peer {} --config {name}.toml", server.contact()));
        server.wait_until_online(name).await;
        peer
    }

    pub(super) fn file_route(&self, name: &str) -> String {
        format!("/files/{}", self.expected["files"][name].as_str().unwrap())
    }

    /// Checks the accounts, files, history, shares and roster against the release's own responses.
    pub(super) async fn assert_served_whole(&self, server: &Server) {
        for (request, expected) in fields(&self.expected["responses"]) {
            let (token, route) = request.split_once(' ').unwrap();
            assert_contains(&server.json(token, route).await, &with_withdrawals(expected), request);
            if let Some(file) = route.strip_suffix("/history") {
                server.assert_has_versions(token, file, expected).await;
            }
        }
        let notes = self.file_route("notes");
        for version in 1..=3 {
            let response = server.get("read-only", &format!("{notes}?version={version}")).await;
            assert_eq!(response.text().await.unwrap(), format!("version {version}\n"));
        }
        assert_eq!(server.get("bob", &notes).await.text().await.unwrap(), "version 3\n");
        assert_eq!(server.get("alice", &self.file_route("large")).await.status(), 404);
        assert_eq!(server.get("alice", &self.file_route("deleted")).await.status(), 404);
        assert_eq!(server.get("revoked", &notes).await.status(), 401);
        assert_eq!(server.request("read-only", Method::DELETE, &notes).send().await.unwrap().status(), 403);
    }
}

impl Server {
    /// Returns the address of its local peer.
    pub(super) fn contact(&self) -> String {
        logged_address(&self.process, LISTENING)
    }

    pub(super) fn request(&self, token: &str, method: Method, route: &str) -> RequestBuilder {
        self.http.request(method, format!("{}{route}", self.url)).bearer_auth(self.tokens[token].as_str().unwrap())
    }

    pub(super) async fn get(&self, token: &str, route: &str) -> Response {
        self.request(token, Method::GET, route).send().await.unwrap()
    }

    pub(super) async fn json(&self, token: &str, route: &str) -> Value {
        self.get(token, route).await.json().await.unwrap()
    }

    pub(super) async fn wait_until_online(&self, name: &str) {
        eventually(&format!("{name} reports"), async || {
            elements(&self.json("admin", "/machines?state=online").await).any(|machine| machine["name"] == name)
        })
        .await;
    }

    async fn assert_has_versions(&self, token: &str, file: &str, history: &Value) {
        for entry in history.as_array().unwrap() {
            let route = format!("{file}?version={}", entry["version"]);
            let content = self.get(token, &route).await.bytes().await.unwrap();
            assert_eq!(entry["content_hash"], blake3::hash(&content).to_hex().as_str(), "{route}");
        }
    }
}

/// Copies a directory with owner-only file modes, which private keys require and Git does not preserve.
fn copy_tree(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let target = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy_tree(&entry.path(), &target);
        } else {
            fs::copy(entry.path(), &target).unwrap();
            fs::set_permissions(target, Permissions::from_mode(0o600)).unwrap();
        }
    }
}

/// A peer is ready only after it has reconciled its deployments.
pub(super) async fn wait_until_ready(peer: &Process) {
    let ready = format!("http://{}/ready", logged_address(peer, "[Ops]"));
    eventually("the peer is ready", async || reqwest::get(&ready).await.unwrap().status() == 200).await;
}

/// Waits for a log line that contains `marker`, and returns the loopback address in that line.
pub(super) fn logged_address(process: &Process, marker: &str) -> String {
    let line = process.wait_for_log(marker);
    let (_, tail) = line.split_once("127.0.0.1:").unwrap();
    let port: String = tail.chars().take_while(char::is_ascii_digit).collect();
    format!("127.0.0.1:{port}")
}

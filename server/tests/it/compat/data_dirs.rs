//! Runs real processes on copies of data directories written by release 0.1.0.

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

use super::{assert_contains, fixture_path, read_fixture};
use crate::support::app::form;

const EXPORTED_FILES: [&str; 2] = ["alice/notes.txt", "bob/large.txt"];

/// A temporary copy of the `server`, `peer` and `export` directories.
struct Deployment {
    dir: TempDir,
    /// Tokens, file IDs and JSON output recorded from release 0.1.0.
    expected: Value,
}

impl Deployment {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        copy_tree(&fixture_path("data"), dir.path());
        Self { dir, expected: serde_json::from_str(&read_fixture("expected.json")).unwrap() }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Uses the copy as the working directory, because the peer's export state records the relative path `export`.
    fn command(&self) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_grapevine"));
        command.current_dir(self.dir.path());
        command
    }

    /// Runs a command that must succeed, and returns its standard output.
    fn run(&self, args: &str) -> Vec<u8> {
        let output = self.command().args(args.split(' ')).output().unwrap();
        assert!(output.status.success(), "{args}: {output:?}");
        output.stdout
    }

    fn start(&self, args: &str) -> Process {
        Process::start_via(self.command(), &args.split(' ').collect::<Vec<_>>())
    }

    fn serve(&self) -> (Process, ApiClient) {
        let process = self.start("serve --port 0 --peer-port 0 --peers 1 --disk-reserve-bytes 0 --data-dir server");
        let address = logged_address(&process, READY);
        let http = Client::builder().timeout(TIMEOUT).build().unwrap();
        (process, ApiClient { http, address, tokens: self.expected["tokens"].clone() })
    }

    fn file_route(&self, name: &str) -> String {
        format!("/files/{}", self.expected["files"][name].as_str().unwrap())
    }

    fn fsck(&self) {
        self.run("fsck --data-dir server");
        self.run("fsck --data-dir peer");
    }

    async fn wait_for_file(&self, name: &str, content: &str) {
        eventually(name, async || fs::read_to_string(self.path(name)).is_ok_and(|found| found == content)).await;
    }

    async fn wait_for_exports(&self, folder: &str) {
        for name in EXPORTED_FILES {
            self.wait_for_file(&format!("{folder}/{name}"), &read_fixture(&format!("data/export/{name}"))).await;
        }
        assert!(!self.path(folder).join("alice/deleted.txt").exists());
    }
}

/// An HTTP client that authenticates with the tokens named in `expected.json`.
struct ApiClient {
    http: Client,
    address: String,
    tokens: Value,
}

impl ApiClient {
    fn request(&self, token: &str, method: Method, route: &str) -> RequestBuilder {
        let url = format!("http://{}{route}", self.address);
        self.http.request(method, url).bearer_auth(self.tokens[token].as_str().unwrap())
    }

    async fn get(&self, token: &str, route: &str) -> Response {
        self.request(token, Method::GET, route).send().await.unwrap()
    }
}

/// Copies a directory with owner-only file modes, which private keys require and Git does not preserve.
fn copy_tree(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let (source, target) = (entry.path(), to.join(entry.file_name()));
        if source.is_dir() {
            copy_tree(&source, &target);
        } else {
            fs::copy(source, &target).unwrap();
            fs::set_permissions(target, Permissions::from_mode(0o600)).unwrap();
        }
    }
}

/// Waits for a log line that contains `marker`, and returns the loopback address in that line.
fn logged_address(process: &Process, marker: &str) -> String {
    let line = process.wait_for_log(marker);
    let (_, tail) = line.split_once("127.0.0.1:").unwrap();
    let port: String = tail.chars().take_while(char::is_ascii_digit).collect();
    format!("127.0.0.1:{port}")
}

#[test]
fn identities_and_members_are_preserved() {
    let deployment = Deployment::new();
    deployment.fsck();
    for (args, expected) in deployment.expected["commands"].as_object().unwrap() {
        let actual: Value = serde_json::from_slice(&deployment.run(args)).unwrap();
        assert_contains(&actual, expected, args);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn server_keeps_accounts_files_history_and_shares() {
    let deployment = Deployment::new();
    let (_server, api) = deployment.serve();
    for (request, expected) in deployment.expected["responses"].as_object().unwrap() {
        let (token, route) = request.split_once(' ').unwrap();
        let actual: Value = api.get(token, route).await.json().await.unwrap();
        assert_contains(&actual, expected, request);
    }

    let [notes, large, deleted] = ["notes", "large", "deleted"].map(|name| deployment.file_route(name));
    for version in 1..=3 {
        let response = api.get("read-only", &format!("{notes}?version={version}")).await;
        assert_eq!(response.text().await.unwrap(), format!("version {version}\n"));
    }
    assert_eq!(api.get("bob", &notes).await.text().await.unwrap(), "version 3\n");
    assert_eq!(api.get("bob", &large).await.text().await.unwrap(), read_fixture("data/export/bob/large.txt"));
    assert_eq!(api.get("alice", &large).await.status(), 404);
    assert_eq!(api.get("alice", &deleted).await.status(), 404);
    assert_eq!(api.get("revoked", &notes).await.status(), 401);
    assert_eq!(api.request("read-only", Method::DELETE, &notes).send().await.unwrap().status(), 403);
}

#[tokio::test(flavor = "multi_thread")]
async fn peer_keeps_its_files_without_a_server() {
    let deployment = Deployment::new();
    let _peer = deployment.start("peer --port 0 --data-dir peer --export new-export");
    deployment.wait_for_exports("new-export").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn peer_rejoins_and_exports_only_new_changes() {
    let deployment = Deployment::new();
    let export_metadata = || {
        EXPORTED_FILES.map(|name| {
            let metadata = fs::metadata(deployment.path("export").join(name)).unwrap();
            (metadata.ino(), metadata.modified().unwrap())
        })
    };
    let before = export_metadata();
    let (server, api) = deployment.serve();
    let contact = logged_address(&server, LISTENING);
    // The peer has no renewal address yet, so it must authenticate with the fixture's certificate.
    let peer = deployment.start(&format!("peer --port 0 --peer {contact} --data-dir peer --export export"));

    let upload = api.request("alice", Method::POST, "/files").multipart(form("uploaded", "new.txt", "new"));
    assert_eq!(upload.send().await.unwrap().status(), 201);
    deployment.wait_for_file("export/alice/new.txt", "new").await;
    deployment.wait_for_exports("export").await;
    assert_eq!(export_metadata(), before, "unchanged files were exported again");

    let update = api.request("alice", Method::PUT, &deployment.file_route("notes")).header("if-match", "\"3\"");
    assert_eq!(update.multipart(form("uploaded", "notes.txt", "version 4")).send().await.unwrap().status(), 200);
    deployment.wait_for_file("export/alice/notes.txt", "version 4").await;
    let readiness: Value = api.get("admin", "/ready").await.json().await.unwrap();
    // A low limit on open files depends on the test machine, not on the data.
    let conditions = readiness["conditions"].as_array().unwrap();
    let names = conditions.iter().map(|condition| &condition["name"]).filter(|name| *name != "few_open_files");
    assert_eq!(names.collect::<Vec<_>>(), ["signatures_optional"], "{readiness}");

    assert!(peer.terminate().success());
    deployment.run(&format!("cluster renew {contact} --data-dir peer"));
    assert!(server.terminate().success());
    deployment.fsck();
    for key in ["server/identity.key", "server/peers/1/identity.key", "peer/identity.key"] {
        assert_eq!(fs::read_to_string(deployment.path(key)).unwrap(), read_fixture(&format!("data/{key}")), "{key}");
    }
}

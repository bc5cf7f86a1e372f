//! Runs the examples in the README and the manual, and compares their output with the page.
//!
//! Examples run as written, except for addresses and ports. Each test destructures all of a page's blocks, so a new
//! block fails the test until it is covered. `make` is a dry run, `cargo` only parses its arguments, and the suite's
//! own RabbitMQ replaces the Docker container.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use grapevine_base::log_lines::{HOLDS, LISTENING, Line, READY};
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::leftovers::end_with_test;
use grapevine_testbed::nginx::Nginx;
use grapevine_testbed::ports::free_ports;
use grapevine_testbed::prerequisites::require;
use grapevine_testbed::process::{Process, applied, forwarded};
use grapevine_testbed::rabbit::Rabbit;
use grapevine_testbed::wait::eventually;
use shared::wire::rest::FileOut;
use tempfile::TempDir;

use self::guide::{Step, steps};
use crate::support::app::App;

mod guide;
mod incidents;
mod operator;
pub(crate) mod pages;
mod rollouts;
mod secrets;
mod services;
mod shop;
mod team;

/// Runs before each block. Makes HTTP errors fatal and carries shell variables over from the previous block.
const PRELUDE: &str = r#"
curl() { command curl --fail-with-body --show-error "$@"; }
make() { command make --dry-run -C "$ROOT" "$@"; }
cargo() { "$CARGO" "$@" --help; }
if [ -e .variables ]; then . ./.variables; fi
trap 'export -p > .variables' EXIT
set -aeuo pipefail
"#;

pub(crate) fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().to_owned()
}

fn loopback(port: u16) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], port))
}

/// Returns all `sh` and `toml` blocks of `page`, with loopback addresses and each `(documented, actual)` port replaced.
fn examples<const N: usize>(page: &str, ports: &[(u16, u16)]) -> [String; N] {
    steps(page, ports).map(|step| step.script)
}

/// Replaces whole numbers only, because an actual port such as 29001 can contain a documented one.
fn replace_ports(text: &str, ports: &[(u16, u16)]) -> String {
    let is_separator = |c: char| !c.is_ascii_digit();
    let replace = |piece: &str| {
        let number = piece.trim_end_matches(is_separator);
        match ports.iter().find(|(documented, _)| number.parse::<u16>() == Ok(*documented)) {
            Some((_, actual)) => piece.replace(number, &actual.to_string()),
            None => piece.to_owned(),
        }
    };
    text.split_inclusive(is_separator).map(replace).collect()
}

/// A user's working directory, with a copy of the README and with `grapevine` in `PATH`.
struct Machine(TempDir);

impl Machine {
    fn new() -> Self {
        require(&["curl", "openssl"]);
        let machine = Self(tempfile::tempdir().unwrap());
        fs::create_dir_all(machine.path("target/debug")).unwrap();
        std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_grapevine"), machine.path("target/debug/grapevine")).unwrap();
        fs::copy(root().join("README.md"), machine.path("README.md")).unwrap();
        machine
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    fn bash(&self) -> Command {
        let path = format!("{}:{}:/usr/sbin", self.path("target/debug").display(), std::env::var("PATH").unwrap());
        let mut bash = Command::new("bash");
        end_with_test(&mut bash).arg("-c").current_dir(self.0.path()).env("PATH", path).env("HOME", self.0.path());
        bash.env("ROOT", root()).env("CARGO", env!("CARGO")).env_remove("MAKEFLAGS").env_remove("CARGO_TARGET_DIR");
        bash
    }

    /// Runs a block, asserts that it succeeds, and returns its standard output.
    fn run(&self, block: &str) -> String {
        let output = self.bash().arg(format!("{PRELUDE}{block}")).output().unwrap();
        let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(output.status.success(), "{block}\n{stdout}\n{}", String::from_utf8_lossy(&output.stderr));
        stdout
    }

    /// Runs a guide's step, and asserts its exit status and that it prints what the page says.
    #[track_caller]
    fn follow(&self, step: &Step, status: i32) {
        let output = self.bash().arg(format!("exec 2>&1{PRELUDE}{}", step.script)).output().unwrap();
        let printed = String::from_utf8_lossy(&output.stdout);
        assert_eq!(output.status.code(), Some(status), "{}{printed}", step.script);
        step.assert_printed(&printed);
    }

    /// Starts a long-running command and waits until it logs `ready`.
    fn start(&self, command: &str, ready: &str) -> Process {
        let process = Process::start_via(self.bash(), &[&format!("exec {command}")]);
        process.wait_for_log(ready);
        process
    }

    fn serve(&self, port: u16, peer_port: u16) -> Process {
        self.start(&format!("grapevine serve --peers 1 --port {port} --peer-port {peer_port}"), READY)
    }

    /// Starts the server that `make run` in `block` would, in a checkout.
    fn make_run(&self, block: &str, api: u16, local: u16) -> Process {
        let recipe = self.run(block);
        let flags = recipe.lines().find_map(|line| line.strip_prefix("\"target/debug/grapevine\" serve ")).unwrap();
        self.run(&format!(r#"cp -r "$ROOT/demo" . && GRAPEVINE_URL=http://127.0.0.1:{api}"#));
        self.start(&format!("grapevine serve {flags} --port {api} --peer-port {local}"), READY)
    }

    /// Starts `grapevine serve` with its default of five local peers, which use the ports from `peer_port`.
    async fn serve_by_default(&self, port: u16, peer_port: u16) -> Process {
        let server = self.start(&format!("grapevine serve --port {port} --peer-port {peer_port}"), READY);
        self.run(&format!("GRAPEVINE_URL=http://127.0.0.1:{port}"));
        self.wait_for_machines(5).await;
        server
    }

    async fn wait_for_machines(&self, count: usize) {
        let summary = format!("{count} of {count} machines online");
        eventually(&summary, async || self.run("grapevine machines").contains(&summary)).await;
    }

    async fn wait_for_file(&self, name: &str, content: &str) {
        let has_content = async || fs::read_to_string(self.path(name)).is_ok_and(|found| found == content);
        eventually(&format!("{name} has the expected content"), has_content).await;
    }
}

/// A reader of the README, in a terminal. Each method runs one of its blocks and checks what it promises.
pub(crate) struct Readme {
    /// The README with the actual ports.
    pub(crate) text: String,
    server: Process,
    machine: Machine,
    first_peer: SocketAddr,
    pushes: String,
    upload: String,
    peers: String,
    lab: String,
}

impl Readme {
    /// Starts the server that `make run` would.
    pub(crate) fn make_run() -> Self {
        let machine = Machine::new();
        let [api, first, second, third, local, ..] = free_ports::<10>();
        let ports = [(8000, api), (9001, local), (9201, first), (9202, second), (9203, third)];
        let [make, pushes, _same_as_the_tutorial, upload, peers, lab] = examples("README.md", &ports);
        let server = machine.make_run(&make, api, local);
        let text = replace_ports(&machine.read("README.md"), &ports);
        Self { text, server, machine, first_peer: loopback(first), pushes, upload, peers, lab }
    }

    pub(crate) fn push(&self) {
        let Self { text: readme, machine, pushes, .. } = self;
        let (command, transcript) =
            readme.split("```").nth(1).unwrap().split_once("$ ").unwrap().1.split_once('\n').unwrap();
        assert!(pushes.contains(command));
        let printed = machine.run(&format!("{{\n{pushes}}} 2>&1"));
        let without_numbers = |text: &str| text.replace(|c: char| c.is_ascii_digit(), "");
        for line in transcript.lines().filter(|line| *line != "…") {
            assert!(without_numbers(&printed).contains(&without_numbers(line)), "{line} is not in {printed}");
        }
        for text in
            ["all 5 machines are on v1", "exit status 1", "site v2: 5 of 5 machines done", "<h1>My release</h1>"]
        {
            assert!(printed.contains(text), "{printed}");
        }
    }

    pub(crate) fn upload(&self) {
        let file: FileOut = serde_json::from_str(self.machine.run(&self.upload).lines().last().unwrap()).unwrap();
        self.server.wait_for_log(applied(&file.id));
    }

    pub(crate) async fn start_peers(&self) -> Vec<Process> {
        let peers = self.peers.lines().filter(|line| !line.trim().is_empty());
        let peers: Vec<Process> = peers.map(|command| self.machine.start(command, LISTENING)).collect();
        peers[2].wait_for_logs(&[Line::Learned(self.first_peer).to_string(), applied("track_a"), HOLDS.to_owned()]);
        self.machine.wait_for_file("machine-files/alice/README.md", &self.machine.read("README.md")).await;
        peers
    }

    pub(crate) fn run_lab(&self) {
        self.machine.run(&self.lab);
    }
}

#[test]
fn monitoring_examples_run() {
    let (machine, [ops]) = (Machine::new(), free_ports());
    let [serve, probes, _tested_with_notifications] = examples("docs/operate/monitoring.md", &[(9750, ops)]);
    let _server = machine.start(&format!("{} --port 0 --peer-port 0", serve.trim()), READY);
    assert!(machine.run(&probes).contains("grapevine_ready 1"));
}

#[tokio::test(flavor = "multi_thread")]
async fn load_balancer_example_survives_a_rolling_restart() {
    let page = fs::read_to_string(root().join("docs/operate/failover.md")).unwrap();
    let upstream = page.split_once("```nginx").unwrap().1.split_once("```").unwrap().0;
    let mut hosts = [Fleet::open(0, &[]), Fleet::open(0, &[])];
    let [a, b] = hosts.each_ref().map(|host| host.url.trim_start_matches("http://").to_owned());
    let upstream = upstream.replace("a.example:8000", &a).replace("b.example:8000", &b);
    let [port] = free_ports();
    let location = "location / { proxy_pass http://grapevine; proxy_set_header Host $http_host; }";
    let _nginx = Nginx::start(&format!("{upstream} server {{ listen 127.0.0.1:{port}; {location} }}"), port).await;
    for host in &mut hosts {
        host.server.stop();
        for _ in 0..4 {
            assert_eq!(reqwest::get(format!("http://127.0.0.1:{port}/health")).await.unwrap().status(), 200);
        }
        host.server.restart();
    }
}

#[test]
fn install_commands_are_valid() {
    let machine = Machine::new();
    let [run, build, cargo, dist, _tested_with_the_package] = examples("docs/start/install.md", &[]);
    assert!(cargo.contains(concat!("--git URL ", env!("CARGO_PKG_NAME"), "\n")));
    for block in [run, build, cargo, dist] {
        machine.run(&block);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn publishing_and_deployment_examples_run() {
    let machine = Machine::new();
    let [api, local, ..] = free_ports::<7>();
    let [first, dry_run, second, download, model] = steps("docs/guides/publish.md", &[]);
    let _server = machine.serve_by_default(api, local).await;
    for step in [first, dry_run, second, download] {
        machine.follow(&step, 0);
    }
    assert_eq!(machine.read("copy/index.html"), "one\n");

    let cache = ".cache/huggingface/hub/models--org--model";
    machine.run(&format!(
        "mkdir -p {cache} && cd {cache} && mkdir -p blobs refs snapshots/5e && printf 5e >refs/main && \
         echo weights >blobs/1f && ln -s ../../blobs/1f snapshots/5e/model.bin && cd ~"
    ));
    machine.follow(&model, 0);
    machine.run("grapevine pull models/chat");
    assert_eq!(machine.read("chat/model.bin"), "weights\n");

    let [peer, read, _tested_with_the_package, once] =
        steps("docs/guides/deploy-files.md", &[(9001, local), (9201, 0)]);
    machine.follow(&once, 0);
    let _peer = machine.start(&peer.script, LISTENING);
    machine.wait_for_file("live/index.html", "two\n").await;
    machine.follow(&read, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn rabbitmq_walkthrough_reaches_every_peer() {
    let (machine, rabbit) = (Machine::new(), Rabbit::start().await);
    let [api, origin, first, second, third] = free_ports();
    let ports = [(8000, api), (9000, origin), (9001, first), (9002, second), (9003, third)];
    let [lab, docker, serve, peers, bridge, upload, legacy] = examples::<7>("docs/guides/by-hand.md", &ports)
        .map(|block| block.replace("amqp://guest:guest@127.0.0.1:5672/%2f", &rabbit.url()));
    assert!(docker.contains("-p 127.0.0.1:5672:5672"), "the container must publish the port in the AMQP URL");
    machine.run(&lab);

    let _server = machine.start(&serve, READY);
    let peers: Vec<Process> = peers.lines().map(|command| machine.start(command, LISTENING)).collect();
    peers[2].wait_for_log(Line::Learned(loopback(first)));
    let bridge = machine.start(&bridge, "[Bridge]");
    let response = machine.run(&upload);
    let file: FileOut = serde_json::from_str(response.lines().last().unwrap()).unwrap();
    bridge.wait_for_log(forwarded(&file.id));
    machine.run(&legacy);
    for peer in &peers {
        peer.wait_for_logs(&[applied("track_a"), applied(&file.id), applied("track_b")]);
    }
}

#[tokio::test]
async fn configuration_file_starts_a_server_and_a_peer() {
    let (machine, [api, local, _second, _origin]) = (Machine::new(), free_ports());
    let [file, commands] = examples("docs/reference/configuration.md", &[(8080, api), (9001, local), (9201, 0)]);
    fs::write(machine.path("grapevine.toml"), file).unwrap();
    let (serve, peer) = commands.split_once('\n').unwrap();
    let server = machine.start(&format!("{serve} --peer-port {local}"), READY);
    assert!(server.wait_for_log(READY).starts_with('{'), "expected JSON logs");
    let _peer = machine.start(peer, LISTENING);
    machine.run(&format!("curl -s localhost:{api}/files -H 'X-User-Id: alice' -F uploaded=@README.md"));
    machine.wait_for_file("files/alice/README.md", &machine.read("README.md")).await;
}

#[test]
fn dashboard_examples_run() {
    let (machine, [ui, local, _origin]) = (Machine::new(), free_ports());
    let [lab, simulate, peer] = examples("docs/reference/dashboard.md", &[(8001, ui), (9001, local), (9201, 0)]);
    machine.run(&lab);
    machine.run(&simulate);
    let _server = machine.serve(0, local);
    let peer = machine.start(&peer, READY);
    peer.wait_for_log(Line::Connected(loopback(local)));
    machine.run(&format!("curl -s http://127.0.0.1:{ui}/ui/"));
}

#[tokio::test]
async fn troubleshooting_covers_every_condition() {
    let app = App::start().await;
    let api: serde_json::Value = app.get("alice", "/openapi.json").await.json().await.unwrap();
    let codes = api["components"]["schemas"]["Condition"]["enum"].as_array().unwrap();
    assert_ne!(codes.len(), 0);
    let page = fs::read_to_string(root().join("docs/operate/troubleshooting.md")).unwrap();
    for code in codes.iter().map(|code| code.as_str().unwrap()) {
        assert!(page.contains(&format!("# `{code}`\n")), "operate/troubleshooting.md has no section for {code}");
    }
}

mod slow {
    use super::*;

    #[test]
    fn demonstration_breaks_releases_rolls_back_and_takes_an_upload() {
        let machine = Machine::new();
        let [api, local, ..] = free_ports::<7>();
        let [make, status, broken, good, rollback] = steps("docs/start/demo.md", &[(8000, api)]);
        let _server = machine.make_run(&make.script, api, local);
        machine.run("grapevine status --service site --user demo --wait 1m");
        machine.follow(&status, 0);
        machine.follow(&broken, 1);
        machine.follow(&good, 0);
        machine.follow(&rollback, 0);

        let [upload] = steps("docs/start/uploads.md", &[(8000, api)]);
        machine.follow(&upload, 0);
    }

    #[tokio::test]
    async fn export_mirrors_a_file() {
        let machine = Machine::new();
        let [api, local, ..] = free_ports::<7>();
        let [peer, push] = steps("docs/guides/export.md", &[(9001, local), (9202, 0)]);
        let _server = machine.serve_by_default(api, local).await;
        let _peer = machine.start(&peer.script, "[Status] reporting");
        machine.wait_for_machines(6).await;
        machine.follow(&push, 0);
    }

    #[test]
    fn api_examples_run_in_order() {
        require(&["jq"]);
        let machine = Machine::new();
        let [api] = free_ports();
        let _server = machine.serve(api, 0);
        machine.run(&format!("GRAPEVINE_URL=http://127.0.0.1:{api}"));
        let guide = steps::<6>("docs/guides/curl.md", &[(8000, api)]);
        for step in &guide {
            machine.follow(step, 0);
        }
        assert!(machine.run(r#"command curl -s $API/files/$FILE -H "$AUTH""#).contains("404"));

        // The reference continues from the guide's upload.
        machine.follow(&guide[1], 0);
        for block in examples::<5>("docs/reference/api.md", &[]) {
            machine.run(&block);
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn readme_aborts_a_broken_release_and_leads_through_the_overlay() {
        let readme = Readme::make_run();
        readme.push();
        readme.upload();
        let _peers = readme.start_peers().await;
        readme.run_lab();
    }
}

//! Runs the examples in the README and the user guides, and checks the links in all Markdown files.
//!
//! Examples run as written, except for addresses and ports. Each test destructures all of a page's blocks, so a new
//! block fails the test until it is covered. `make` is a dry run, `cargo` only parses its arguments, and the suite's
//! own RabbitMQ replaces the Docker container.

use std::collections::BTreeSet;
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

use crate::support::app::App;

mod incidents;
mod rollouts;
mod secrets;
mod shop;

/// Runs before each block. Makes HTTP errors fatal and carries shell variables over from the previous block.
const PRELUDE: &str = r#"
curl() { command curl --fail-with-body --show-error "$@"; }
make() { command make --dry-run -C "$ROOT" "$@"; }
cargo() { "$CARGO" "$@" --help; }
if [ -e .variables ]; then . ./.variables; fi
trap 'export -p > .variables' EXIT
set -aeuo pipefail
"#;

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().to_owned()
}

fn loopback(port: u16) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], port))
}

/// Returns all `sh` and `toml` blocks of `page`, with loopback addresses and each `(documented, actual)` port replaced.
fn examples<const N: usize>(page: &str, ports: &[(u16, u16)]) -> [String; N] {
    let text = fs::read_to_string(root().join(page)).unwrap();
    let text = text.replace("10.0.0.1", "127.0.0.1").replace("0.0.0.0", "127.0.0.1");
    let fenced = text.split("```").skip(1).step_by(2).map(|block| block.split_once('\n').unwrap());
    let blocks: Vec<String> = fenced
        .filter(|(language, _)| ["sh", "toml"].contains(language))
        .map(|(_, block)| replace_ports(block, ports))
        .collect();
    assert_eq!(blocks.len(), N, "every example in {page} needs a test");
    blocks.try_into().unwrap()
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

    /// Starts a long-running command and waits until it logs `ready`.
    fn start(&self, command: &str, ready: &str) -> Process {
        let process = Process::start_via(self.bash(), &[&format!("exec {command}")]);
        process.wait_for_log(ready);
        process
    }

    fn serve(&self, port: u16, peer_port: u16) -> Process {
        self.start(&format!("grapevine serve --peers 1 --port {port} --peer-port {peer_port}"), READY)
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
        let [make, pushes, upload, peers, lab] = examples("README.md", &ports);
        let recipe = machine.run(&make);
        let flags = recipe.lines().find_map(|line| line.strip_prefix("\"target/debug/grapevine\" serve ")).unwrap();
        machine.run(&format!(r#"cp -r "$ROOT/demo" . && GRAPEVINE_URL=http://127.0.0.1:{api}"#));
        let server = machine.start(&format!("grapevine serve {flags} --port {api} --peer-port {local}"), READY);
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
fn concepts_page_has_no_untested_examples() {
    let [] = examples("docs/start/uploads.md", &[]);
}

#[test]
fn install_commands_are_valid() {
    let machine = Machine::new();
    let [_tested_with_the_package, blocks @ ..] = examples::<5>("docs/reference/installation.md", &[]);
    assert!(blocks[0].contains(concat!("--git URL ", env!("CARGO_PKG_NAME"), "\n")));
    for block in blocks {
        machine.run(&block);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn publishing_and_deployment_examples_run() {
    require(&["python3"]);
    let machine = Machine::new();
    let [api, local, _origin] = free_ports();
    let [commands, model] = examples("docs/reference/publishing.md", &[]);
    let [peer, config, _unit, stateful, push_stateful, _service, once] =
        examples("docs/reference/deployments.md", &[(9001, local), (9201, 0)]);
    let _server = machine.serve(api, local);
    machine.run(&format!("GRAPEVINE_URL=http://127.0.0.1:{api}\n{commands}"));
    assert_eq!(machine.read("copy/index.html"), "one\n");
    let cache = ".cache/huggingface/hub/models--org--model";
    machine.run(&format!(
        "mkdir -p {cache} && cd {cache} && mkdir -p blobs refs snapshots/5e && printf 5e >refs/main && \
         echo weights >blobs/1f && ln -s ../../blobs/1f snapshots/5e/model.bin && cd ~"
    ));
    machine.run(&model);
    machine.run("grapevine pull models/chat");
    assert_eq!(machine.read("chat/model.bin"), "weights\n");
    machine.run(&once);
    assert_eq!(machine.read("site-live/index.html"), "one\n");
    let _peer = machine.start(&peer, LISTENING);
    machine.wait_for_file("live/index.html", "one\n").await;

    machine.run("mkdir -p shop/data && cd shop && touch shop.py data/local.db && python3 -m venv --without-pip .venv");
    let stateful = stateful.replace("/srv/", "srv/").replace("systemctl", "true").replace("group =", "# group =");
    fs::write(machine.path("shop.toml"), stateful).unwrap();
    let command = format!("grapevine peer --port 0 --peer 127.0.0.1:{local} --data-dir shop-peer --config shop.toml");
    let shop = machine.start(&command, LISTENING);
    shop.wait_for_log("[Status] reporting");
    machine.run(&push_stateful);
    let imports = machine.run("cd srv/shop/live && .venv/bin/python -v -c 'import shop' 2>&1 && cd ~");
    assert!(imports.lines().any(|line| line.contains(".pyc matches") && line.ends_with("/shop.py")), "{imports}");
    machine.run("cmp shop/__pycache__/shop.*.pyc srv/shop/live/__pycache__/shop.*.pyc");
    assert_eq!(
        machine.run("ls -A srv/shop/.live.shared/data && readlink srv/shop/live/data"),
        "../../.live.shared/data\n"
    );

    let config = config.replace("/usr/local/bin/check-nginx", "true").replace("systemctl", "true");
    fs::write(machine.path("grapevine.toml"), config.replace("www-data", "root")).unwrap();
    let args = ["grapevine".into(), "peer".into(), "--config".into(), machine.path("grapevine.toml").into()];
    let settings = server::config::read(args, |_variable| None).unwrap();
    let server::cli::Command::Peer(peer) = settings.cli.command else { panic!("expected the peer command") };
    assert_eq!(peer.deploy[0].reload.as_ref().unwrap().args, ["reload", "nginx"]);
}

/// The package tests run these keys under systemd.
#[test]
fn unit_example_is_a_valid_fleet_configuration() {
    let machine = Machine::new();
    let [_, _, unit, ..] = examples::<7>("docs/reference/deployments.md", &[]);
    fs::create_dir(machine.path("fleet")).unwrap();
    fs::write(machine.path("fleet/shop.toml"), unit).unwrap();
    machine.run("ln -s /bin/true target/debug/systemctl && grapevine config check ./fleet");
}

#[tokio::test(flavor = "multi_thread")]
async fn rabbitmq_walkthrough_reaches_every_peer() {
    let (machine, rabbit) = (Machine::new(), Rabbit::start().await);
    let [api, origin, first, second, third] = free_ports();
    let ports = [(8000, api), (9000, origin), (9001, first), (9002, second), (9003, third)];
    let [lab, docker, serve, peers, bridge, upload, legacy] = examples::<7>("docs/reference/rabbitmq.md", &ports)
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

/// Finds Markdown files recursively, skipping hidden directories, build output and the README's export directory.
pub(crate) fn markdown_files(dir: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        if name.starts_with('.') || ["target", "grapevine-data", "machine-files"].contains(&name.as_str()) {
            continue;
        }
        if path.is_dir() {
            files.extend(markdown_files(&path));
        } else if path.extension().is_some_and(|extension| extension == "md") {
            files.push(path);
        }
    }
    files
}

/// Reads a Markdown file without its fenced code blocks.
fn prose(page: &Path) -> String {
    fs::read_to_string(page).unwrap().split("```").step_by(2).collect()
}

/// Returns the anchors that GitHub generates for a page's headings.
fn anchors(page: &Path) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    for heading in prose(page).lines().filter(|line| line.starts_with('#')) {
        let mut slug = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        slug.retain(|c| c.is_alphanumeric() || c == '-' || c == '_');
        let (mut anchor, mut repeats) = (slug.clone(), 0);
        while !anchors.insert(anchor) {
            repeats += 1;
            anchor = format!("{slug}-{repeats}");
        }
    }
    anchors
}

#[test]
fn relative_links_and_anchors_resolve() {
    let (mut checked, mut broken) = (0, Vec::new());
    for page in markdown_files(&root()) {
        let without_code: String = prose(&page).split('`').step_by(2).collect();
        let links = without_code.split("](").skip(1).map(|rest| rest.split([')', ' ']).next().unwrap());
        for link in links.filter(|link| !link.contains(':')) {
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = if file.is_empty() { page.clone() } else { page.parent().unwrap().join(file) };
            let resolves = target.exists() && (anchor.is_empty() || anchors(&target).contains(anchor));
            if !resolves {
                broken.push(format!("{}: {link}", page.display()));
            }
            checked += 1;
        }
    }
    assert!(checked > 0, "found no links to check");
    assert!(broken.is_empty(), "broken links:\n{}", broken.join("\n"));
}

#[tokio::test]
async fn troubleshooting_covers_every_condition() {
    let app = App::start().await;
    let api: serde_json::Value = app.get("alice", "/openapi.json").await.json().await.unwrap();
    let codes = api["components"]["schemas"]["Condition"]["enum"].as_array().unwrap();
    assert!(!codes.is_empty());
    let page = fs::read_to_string(root().join("docs/operate/troubleshooting.md")).unwrap();
    for code in codes.iter().map(|code| code.as_str().unwrap()) {
        assert!(page.contains(&format!("# `{code}`\n")), "operate/troubleshooting.md has no section for {code}");
    }
}

mod slow {
    use super::*;

    #[tokio::test]
    async fn fleet_examples_check_and_forget_a_machine() {
        let (machine, [api, local, _origin]) = (Machine::new(), free_ports());
        let [status, .., list, forget] = examples::<16>("docs/reference/rollouts.md", &[]);
        let _server = machine.serve(api, local);
        let peer = format!("grapevine peer --port 0 --peer 127.0.0.1:{local} --machine-name web-2");
        let peer = machine.start(&peer, "[Status] reporting");
        machine.run(&format!("GRAPEVINE_URL=http://127.0.0.1:{api}"));
        machine.run("curl -s $GRAPEVINE_URL/files -H 'X-User-Id: alice' -F 'uploaded=@README.md;filename=app.conf'");
        assert!(machine.run(&status).contains("2 of 2 machines done"));
        assert!(peer.terminate().success());
        let is_stopped = |line: &str| line.contains("web-2") && line.contains("stopped");
        eventually("the peer is listed as stopped", async || machine.run(&list).lines().any(is_stopped)).await;
        machine.run(&forget);
        assert!(!machine.run(&list).contains("web-2"));
    }

    #[test]
    fn api_examples_run_in_order() {
        let machine = Machine::new();
        let [api] = free_ports();
        let _server = machine.serve(api, 0);
        machine.run(&format!("GRAPEVINE_URL=http://127.0.0.1:{api}"));
        for block in examples::<9>("docs/reference/api.md", &[(8000, api)]) {
            machine.run(&block);
        }
        assert_eq!(machine.read("first.txt"), "first draft\n");
        assert_eq!(machine.read("latest.txt"), "second draft\n");
        assert_eq!(machine.run(r#"curl -s $API/files -H "$AUTH""#), "[]");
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

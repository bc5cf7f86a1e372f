//! Confidential names, on peers that are separate processes in a cluster.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use grapevine_testbed::client::Workspace;
use grapevine_testbed::deployment::{Deployment, SHORT_TIMEOUT};
use grapevine_testbed::fleet::{Fleet, cluster_command, form, states};
use grapevine_testbed::node::Node;
use grapevine_testbed::wait::eventually;
use reqwest::Method;
use shared::ids::ContentHash;
use shared::wire::fleet::RolloutState;
use shared::wire::rest::FileOut;

use crate::content::random_bytes;

mod labels;
mod publishing;
mod requests;
mod restore;

/// Begins the content of every confidential version.
const MARKER: &str = "correct horse battery staple";

/// The user's side of a cluster in which `alice/tls` is for machines with the label `role=db`.
struct Teams {
    workspace: Workspace,
}

impl Teams {
    fn new(fleet: &Fleet) -> Self {
        Self { workspace: Workspace::new(fleet) }
    }

    /// Starts a machine that exports everything to `NAME/export` in the workspace.
    async fn machine(&self, fleet: &Fleet, name: &str, labels: &str) -> Node {
        let export = self.workspace.path(&format!("{name}/export"));
        fleet.new_machine(name).labels(labels).flags(&["--export", export.to_str().unwrap()]).start().await
    }

    /// Starts a machine that deploys the name at `NAME/live` in the workspace, and refuses a bad key.
    async fn deployer(&self, fleet: &Fleet, name: &str, labels: &str) -> Node {
        let deployment = Deployment::new("alice/tls", self.workspace.path(name).join("live"))
            .shell("health", "! grep -q bad key")
            .with("timeout", SHORT_TIMEOUT);
        fleet.new_machine(name).labels(labels).deploy(&deployment).start().await
    }

    fn write(&self, key: &str) {
        self.workspace.write("tls/key", format!("{MARKER} {key}"));
    }

    #[track_caller]
    fn push(&self, key: &str, flags: &str) -> FileOut {
        self.write(key);
        self.workspace.json(&format!("push tls{flags}"))
    }

    /// Waits until a file in `directory`, which may be an archive, has the key.
    async fn wait_for_key(&self, directory: &str, key: &str) {
        let has_key = |path: &PathBuf| {
            String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).contains(&format!("{MARKER} {key}"))
        };
        let is_found = async || traces(&self.workspace.path(directory), &[]).iter().any(has_key);
        eventually(&format!("{directory} has the key {key}"), is_found).await;
    }

    /// Returns the files of a machine that have the marker or the content hash of one of `versions`.
    fn traces(&self, name: &str, machine: &Node, versions: &[FileOut]) -> Vec<PathBuf> {
        [traces(machine.dir(), versions), traces(&self.workspace.path(name), versions)].concat()
    }
}

fn traces(path: &Path, versions: &[FileOut]) -> Vec<PathBuf> {
    if let Ok(entries) = fs::read_dir(path) {
        return entries.flatten().flat_map(|entry| traces(&entry.path(), versions)).collect();
    }
    let bytes = [path.as_os_str().as_encoded_bytes(), &fs::read(path).unwrap_or_default()].concat();
    let has = |needle: &[u8]| memchr::memmem::find(&bytes, needle).is_some();
    let has_hash = |hex: &str| has(hex.as_bytes()) || has(&hex.parse::<ContentHash>().unwrap().0);
    let is_trace = has(MARKER.as_bytes()) || versions.iter().any(|version| has_hash(&version.content_hash));
    Vec::from_iter(is_trace.then(|| path.to_owned()))
}

#[track_caller]
fn assert_none(traces: &[PathBuf]) {
    assert!(traces.is_empty(), "a machine that is not a reader has {traces:#?}");
}

/// Pushes, a good and a bad staged rollout, a rollback, a replacement by ID, and a push after a deletion.
pub(crate) async fn only_readers_get_a_name_through_its_whole_life(fleet: &Fleet) {
    let teams = Teams::new(fleet);
    let _db = teams.deployer(fleet, "db-1", "role=db,env=prod").await;
    let mirror = teams.machine(fleet, "db-2", "role=db,env=prod").await;
    let web = teams.machine(fleet, "web", "role=web,env=prod").await;
    let mut versions = vec![teams.push("1", " --readers Role=DB,env=prod --wait 1m")];
    let rollout = fleet.rollout(&versions[0]).await;
    let expected = [("db-1", RolloutState::Done), ("db-2", RolloutState::Done), ("web", RolloutState::Skipped)];
    assert!(expected.iter().all(|state| states(&rollout).contains(state)), "{rollout:#?}");
    teams.wait_for_key("db-2/export", "1").await;
    let copies = traces(&teams.workspace.path("db-2"), &[]);
    for path in copies.into_iter().chain(["db-1/live/key", "db-1/live/"].map(|path| teams.workspace.path(path))) {
        let mode = fs::metadata(&path).unwrap().permissions().mode();
        assert_eq!(mode & 0o007, 0, "{} has the mode {mode:o}", path.display());
    }
    assert_eq!(fs::metadata(mirror.dir().join("contents")).unwrap().permissions().mode() & 0o007, 0);
    assert!(!traces(mirror.dir(), &[]).is_empty(), "the search misses a stored blob");

    versions.push(teams.push("2", " --wait 1m"));
    teams.workspace.run("policy tls --stages 1,100% --soak 0");
    assert!(teams.workspace.run("policy tls").contains("env=prod,role=db"));
    teams.write("3");
    teams.workspace.run("push tls --wait 1m");
    versions.push(fleet.get(&format!("/files/{}/meta", versions[0].id)).await);
    teams.write("bad");
    teams.workspace.expect(1, "push tls --wait 1m");
    teams.wait_for_key("db-1/live", "3").await;
    teams.workspace.run("rollback tls --to 2 --wait 1m");
    teams.wait_for_key("db-1/live", "2").await;
    teams.workspace.run("policy tls --clear");
    teams.workspace.run("rm tls --force");
    versions.push(teams.push("4", " --wait 1m"));
    teams.wait_for_key("db-1/live", "4").await;

    teams.workspace.write("password", MARKER);
    let password: FileOut = teams.workspace.json("push password --readers role=db");
    let replaced = fleet.put(&password.id, password.version, "password", format!("{MARKER} 2").as_bytes()).await;
    fleet.wait_for_rollout(&replaced, |rollout| rollout.complete).await;
    assert_eq!(teams.workspace.read("db-2/export/alice/password"), format!("{MARKER} 2"));
    versions.extend([password, replaced]);

    let public = fleet.upload("public", b"for everyone").await;
    web.wait_for_file(&public, b"for everyone");
    for (file, name) in [(versions.last().unwrap(), "other"), (&public, "password")] {
        let rename = fleet.request(Method::PUT, &format!("/files/{}", file.id)).header("if-match", "*");
        assert_eq!(rename.multipart(form(name, MARKER.as_bytes())).send().await.unwrap().status(), 409);
    }
    assert_none(&teams.traces("web", &web, &versions));
    assert_none(&traces(&fleet.server.dir().join("peers/1"), &versions));
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn only_readers_get_a_name() {
        let fleet = Fleet::cluster(1, &[]);
        only_readers_get_a_name_through_its_whole_life(&fleet).await;
        assert!(fleet.server.dir().join("peers/1/contents").exists(), "the search misses the local peer");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn deployer_without_the_label_fails_and_gets_the_name_with_it() {
        let fleet = Fleet::cluster(0, &[]);
        let teams = Teams::new(&fleet);
        let _db = teams.deployer(&fleet, "db", "role=db,env=prod").await;
        let mut late = teams.deployer(&fleet, "late", "env=prod").await;
        teams.write("1");
        let output = teams.workspace.expect(1, "push tls --readers role=db,env=prod --wait 1m").stdout;
        assert!(output.lines().any(|line| line.contains("late") && line.contains("label role=db")), "{output}");
        assert_none(&teams.traces("late", &late, &[]));

        cluster_command(fleet.server.dir(), &["label", "late", "role=db"]);
        late.stop();
        late.restart();
        teams.wait_for_key("late/live", "1").await;
        teams.push("2", " --wait 1m");
        teams.wait_for_key("late/live", "2").await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn readers_get_deltas_and_serve_each_other_without_the_server() {
        let mut fleet = Fleet::cluster(0, &[]);
        let teams = Teams::new(&fleet);
        let mut db = teams.machine(&fleet, "db-1", "role=db").await;
        let web = teams.machine(&fleet, "web", "role=web").await;
        let mut dump = [MARKER.as_bytes(), &random_bytes(1, 4 << 20)].concat();
        teams.workspace.write("dump", &dump);
        db.wait_for_file(&teams.workspace.json("push dump --readers role=db"), &dump);
        dump.extend(b"one more row");
        teams.workspace.write("dump", &dump);
        let file: FileOut = teams.workspace.json("push dump --wait 1m");
        let fetched_bytes = db.wait_for_file(&file, &dump);
        assert!(fetched_bytes < dump.len() / 4, "fetched {fetched_bytes} bytes");

        let newcomer = fleet.enrol(&["--label", "role=db"]);
        fleet.server.kill();
        db.stop();
        db.restart_with(&["--peer", &web.addr]);
        Node::peer(newcomer, "db-2", &["--peer", &web.addr]).wait_for_file(&file, &dump);
        assert_none(&teams.traces("web", &web, &[file]));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn narrowing_removes_the_copies_of_former_readers() {
        let fleet = Fleet::cluster(0, &[]);
        let teams = Teams::new(&fleet);
        let _prod = teams.deployer(&fleet, "prod", "role=db,env=prod").await;
        let test = teams.machine(&fleet, "test", "role=db,env=test").await;
        let mut away = teams.machine(&fleet, "away", "role=db,env=test").await;
        teams.push("1", " --readers role=db --wait 1m");
        away.stop();
        let narrowed = teams.workspace.expect(0, "push tls --readers role=db,env=prod --detach");
        assert!(narrowed.stderr.contains("rotate the secret"), "{narrowed:#?}");
        away.restart();
        for (name, machine) in [("test", &test), ("away", &away)] {
            eventually(&format!("{name} has deleted its copies"), async || teams.traces(name, machine, &[]).is_empty())
                .await;
        }
        teams.push("2", " --wait 1m");
        teams.wait_for_key("prod/live", "2").await;
        assert_none(&teams.traces("test", &test, &[]));

        let moved = teams.workspace.expect(0, "push tls --readers env=test --detach");
        assert!(moved.stderr.contains("rotate the secret"), "{moved:#?}");
        teams.wait_for_key("test/export", "2").await;
        let is_excluded = async || teams.workspace.expect(1, "status tls").stdout.contains("lacks the label env=test");
        eventually("the former reader is reported as excluded", is_excluded).await;
        teams.wait_for_key("prod/live", "2").await;
    }
}

//! Random pushes, trials, aborts, rollbacks and kills on a small disk, while commands and the service damage files.
//! `GRAPEVINE_SEED` selects another sequence, and `GRAPEVINE_PUSHES` a longer one.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use futures_util::FutureExt as _;
use grapevine_testbed::client::Workspace;
use grapevine_testbed::deployment::Deployment;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::node::Node;
use grapevine_testbed::wait::eventually;
use shared::rng::Rng;
use shared::wire::fleet::MachineState;
use shared::wire::rest::FileOut;

use crate::content::random_bytes;
use crate::small_changes::serving::serves;
use crate::small_changes::{archive, edit_in_place, files_in};
use crate::support::disk::small_disk;

/// Has room for the blob, two releases and a spare, but not for the next release as well.
const DISK_MIB: u32 = 46;
const LARGE: &str = "large";
const LARGE_BYTES: usize = 8 << 20;
const SMALL_FILES: u64 = 8;
const OTHER_RELEASE_CHANGED: &str = "another release has changed";

/// The mode and the hash of each file, by its path in a tree.
type Tree = BTreeMap<PathBuf, (u32, blake3::Hash)>;

#[derive(Debug, Clone, Copy)]
enum Operation {
    Push,
    FailCheck,
    FailReload,
    Abort,
    Rollback,
    Write,
}

struct Run {
    rng: Rng,
    fleet: Fleet,
    workspace: Workspace,
    peer: Node,
    disk: PathBuf,
    /// The versions that have been live. Each has a copy of its source in `good/VERSION`.
    good: Vec<String>,
    /// The archive of the latest version.
    latest: Vec<u8>,
    /// The files that the service has changed in the live release.
    edited: BTreeSet<PathBuf>,
    /// The files that the service has written to, and the hash that each has had since.
    writes: Vec<(PathBuf, blake3::Hash)>,
    /// The log of the peer's earlier runs.
    log: Vec<String>,
}

fn read_tree(root: &Path) -> Tree {
    let describe = |(path, _): (PathBuf, u64)| {
        let state = (path.metadata().ok()?.mode(), blake3::hash(&fs::read(&path).ok()?));
        Some((path.strip_prefix(root).unwrap().to_owned(), state))
    };
    files_in(root).into_values().filter_map(describe).collect()
}

fn shell(dir: &Path, script: &str) {
    assert!(Command::new("sh").args(["-c", script]).current_dir(dir).status().unwrap().success(), "{script}");
}

impl Run {
    async fn new(disk: PathBuf, has_hard_links: bool) -> Self {
        let fleet = Fleet::cluster(0, &["--keep-versions", "1000"]);
        let workspace = Workspace::new(&fleet);
        let deployment = Deployment::new("alice/site", disk.join("live")).with("hard-links", has_hard_links);
        let deployment = deployment.shell("check", "sh ./check").shell("reload", "sh ./reload").with("policy", false);
        let peer = fleet.new_machine("web").inside(&disk).deploy(&deployment).flags(&["--keep-free=0"]).start().await;
        workspace.write(&format!("site/{LARGE}"), random_bytes(0, LARGE_BYTES));
        for number in 0..SMALL_FILES {
            workspace.write(&format!("site/dir/f{number}"), random_bytes(number + 1, 20_000));
        }
        let rng = Rng::from_seed(std::env::var("GRAPEVINE_SEED").map_or(1, |seed| seed.parse().unwrap()));
        let (good, latest, edited, writes, log) = Default::default();
        Self { rng, fleet, workspace, peer, disk, good, latest, edited, writes, log }
    }

    fn pick_file(&mut self) -> String {
        if self.rng.chance(1, 2) { LARGE.to_owned() } else { format!("dir/f{}", self.rng.below(SMALL_FILES)) }
    }

    /// Returns a command that writes to, truncates, changes the mode of or deletes `file`.
    fn vandalism(&mut self, file: &str) -> String {
        match self.rng.below(4) {
            0 => format!("printf {} | dd of={file} bs=1 seek=9000 conv=notrunc 2>/dev/null", self.rng.any()),
            1 => format!("echo {} >{file}", self.rng.any()),
            2 => format!("chmod 600 {file} 2>/dev/null"),
            _ => format!("rm -f {file}"),
        }
    }

    /// Makes the source a small change of the last good version, whose `step` damages files and ends with `ending`.
    fn edit_source(&mut self, step: &str, ending: Option<&str>) {
        self.restore_source(self.good.last().cloned());
        let file = self.pick_file();
        let bytes = self.rng.any().to_be_bytes();
        edit_in_place(
            &self.workspace.path("site").join(if self.rng.chance(1, 2) { &file } else { "dir/f0" }),
            &bytes,
            50,
        );
        self.workspace.write("site/check", "");
        self.workspace.write("site/reload", "");
        if let Some(ending) = ending {
            let commands = [(); 3].map(|()| {
                let file = self.pick_file();
                self.vandalism(&file)
            });
            self.workspace.write(&format!("site/{step}"), format!("{}\n{ending}\n", commands.join("\n")));
        }
    }

    fn restore_source(&self, version: Option<String>) {
        if let Some(version) = version {
            shell(&self.workspace.path(""), &format!("rm -r site && cp -a good/{version} site"));
        }
    }

    /// Runs a command that publishes the source, perhaps kills the peer, and waits for the result.
    async fn publish(&mut self, command: &str, status: i32) {
        self.workspace.run(&format!("{command} --detach"));
        self.latest = archive(&self.workspace.path("site"));
        self.perhaps_kill().await;
        let has_ended = async || self.workspace.command("status site").output().unwrap().status.code() == Some(status);
        eventually("the machine has a result", has_ended).await;
        if status == 0 {
            let version = self.fleet.get::<Vec<FileOut>>("/names?name=site").await.remove(0).version.to_string();
            shell(&self.workspace.path(""), &format!("mkdir -p good && cp -aT site good/{version}"));
            self.good.push(version);
            self.edited.clear();
        }
    }

    async fn perhaps_kill(&mut self) {
        let pause = self.rng.duration(Duration::ZERO, Duration::from_millis(150));
        if self.rng.chance(1, 3) {
            tokio::time::sleep(pause).await;
            self.log.extend(self.peer.process().lines());
            self.peer.kill();
            self.peer.restart();
            self.fleet.wait_for_machine("web", MachineState::Online).await;
        }
    }

    async fn operate(&mut self, operation: Operation) {
        match operation {
            Operation::Push => {
                self.edit_source("", None);
                self.publish("push site", 0).await;
            }
            Operation::FailCheck | Operation::FailReload => {
                self.edit_source(
                    if matches!(operation, Operation::FailCheck) { "check" } else { "reload" },
                    Some("false"),
                );
                self.publish("push site", 1).await;
            }
            Operation::Abort => {
                let tried = self.workspace.path(&format!("tried-{}", self.rng.any()));
                self.edit_source("reload", Some(&format!("touch {}", tried.display())));
                self.workspace.run("policy site --soak 1h");
                self.workspace.run("push site --detach");
                eventually("the candidate has run", async || tried.exists()).await;
                self.workspace.run("rollout abort site");
                self.perhaps_kill().await;
                self.workspace.run("policy site --clear");
            }
            Operation::Rollback => {
                let version = self.good.iter().rev().nth(1).unwrap_or(&self.good[0]).clone();
                self.restore_source(Some(version.clone()));
                self.publish(&format!("rollback site --to {version}"), 0).await;
            }
            Operation::Write => {
                let file = self.pick_file();
                let path = self.disk.join("live").join(&file);
                let before = fs::read(&path).ok();
                shell(&self.disk.join("live"), &format!("{}; true", self.vandalism(&file)));
                if let Some(after) = fs::read(&path).ok().filter(|after| Some(after) != before.as_ref()) {
                    self.writes.retain(|(_, hash)| Some(*hash) != before.as_deref().map(blake3::hash));
                    self.writes.push((file.clone().into(), blake3::hash(&after)));
                } else if !path.exists() {
                    self.writes.retain(|(_, hash)| Some(*hash) != before.as_deref().map(blake3::hash));
                }
                self.edited.insert(file.into());
            }
        }
    }

    /// Returns the live release and its predecessor.
    fn releases(&self) -> BTreeMap<PathBuf, Tree> {
        let dir = self.disk.join(".live.releases");
        let state: serde_json::Value = serde_json::from_slice(&fs::read(dir.join("state.json")).unwrap()).unwrap();
        let paths = ["live", "previous"].into_iter().filter_map(|slot| Some(dir.join(state[slot]["dir"].as_str()?)));
        paths.filter(|path| path.exists()).map(|path| (path.clone(), read_tree(&path))).collect()
    }

    /// Waits until the live release is the last good version, apart from the service's own changes.
    async fn wait_until_exact(&self) {
        let unedited = |mut tree: Tree| {
            tree.retain(|path, _| !self.edited.contains(path));
            tree
        };
        let expected = unedited(read_tree(&self.workspace.path(&format!("good/{}", self.good.last().unwrap()))));
        let is_exact = async || unedited(read_tree(&self.disk.join("live/"))) == expected;
        eventually("the live release is exact", is_exact).await;
    }

    /// Each write of the service is still on the disk, or the log has said what became of it.
    async fn check_writes(&mut self) {
        let is_noticed = |file: &Path| {
            let lines = self.log.iter().cloned().chain(self.peer.process().lines());
            let mut notices = lines.filter(|line| line.contains("added or modified") || line.contains("] restored"));
            notices.any(|line| line.contains(file.to_str().unwrap()) || line.contains(" files in "))
        };
        let are_accounted_for = async || {
            let present = read_tree(&self.disk.join(".live.releases"));
            self.writes.iter().all(|(file, hash)| present.values().any(|(_, it)| it == hash) || is_noticed(file))
        };
        eventually("no write has vanished without notice", are_accounted_for).await;
    }
}

async fn run(disk: PathBuf, has_hard_links: bool, must_be_isolated: bool) {
    use Operation::{Abort, FailCheck, FailReload, Push, Rollback, Write};
    let mut run = Run::new(disk, has_hard_links).await;
    run.operate(Push).await;
    let kinds = [Push, Push, FailCheck, FailReload, Abort, Rollback, Write, Write];
    let mut operations =
        kinds.repeat(std::env::var("GRAPEVINE_PUSHES").map_or(2, |it| it.parse::<usize>().unwrap() / 6));
    operations.sort_by_cached_key(|_| run.rng.any());
    for operation in operations {
        println!("{operation:?}");
        let live = run.disk.join("live").canonicalize().unwrap();
        let before = run.releases();
        run.operate(operation).await;
        if must_be_isolated {
            let after = run.releases();
            let is_written = |path: &PathBuf| matches!(operation, Write) && *path == live;
            for (path, tree) in before.iter().filter(|(path, _)| !is_written(path)) {
                // A release may be deleted at any time to make room.
                let is_same =
                    |now: &Tree| now == tree || (*path != live && now.iter().all(|(at, it)| tree.get(at) == Some(it)));
                assert!(after.get(path).is_none_or(is_same), "{OTHER_RELEASE_CHANGED} {}", path.display());
            }
            eventually("the peer serves the latest version", async || serves(&run.fleet, &run.peer, &run.latest).await)
                .await;
            assert_eq!(run.peer.process().count("downloading it again"), 0, "{OTHER_RELEASE_CHANGED} the blob");
        }
        run.wait_until_exact().await;
        run.check_writes().await;
    }
    run.operate(Push).await;
    run.wait_until_exact().await;
    run.check_writes().await;
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn nothing_done_to_one_release_changes_another() {
        let Some(disk) = small_disk(DISK_MIB) else { return };
        run(disk, false, true).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn releases_with_hard_links_become_exact_again() {
        let Some(disk) = small_disk(DISK_MIB) else { return };
        run(disk, true, false).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn releases_with_hard_links_fail_the_checks_of_the_default() {
        let Some(disk) = small_disk(DISK_MIB) else { return };
        let panic = AssertUnwindSafe(run(disk, true, true)).catch_unwind().await.unwrap_err();
        assert!(panic.downcast_ref::<String>().unwrap().contains(OTHER_RELEASE_CHANGED));
    }
}

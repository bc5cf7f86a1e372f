//! Requiring signatures replaces the forged versions that a cluster accepted earlier, even though they are higher.

use std::fs;

use grapevine_base::shutdown::Tasks;
use grapevine_net::pki::Cluster;
use grapevine_p2p::peer::observer::Observers;
use grapevine_p2p::peer::status::StatusConfig;
use grapevine_p2p::peer::{self, PeerConfig};
use grapevine_testbed::fleet::{Fleet, cluster_command, states};
use grapevine_testbed::node::Node;
use grapevine_testbed::process::write_script;
use grapevine_testbed::wait::eventually;
use reqwest::Method;
use shared::ids::{PeerId, Version};
use shared::wire::fleet::{MachineState, RolloutState};
use shared::wire::rest::FileOut;
use shared::wire::update::FileUpdate;
use tempfile::TempDir;
use tokio::net::TcpListener;

/// An export directory with a hook that logs the name of each file.
struct Export {
    dir: TempDir,
    hook: String,
}

impl Export {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let hook = format!("{}/hook", dir.path().display());
        write_script(&hook, "#!/bin/sh\nbasename \"$GRAPEVINE_PATH\" >> \"$0.log\"\n");
        Self { dir, hook }
    }

    fn flags(&self) -> [&str; 4] {
        ["--export", self.dir.path().to_str().unwrap(), "--on-held", &self.hook]
    }

    /// Returns `NAME=CONTENT` for each file, sorted by name.
    fn files(&self) -> String {
        let describe = |entry: fs::DirEntry| {
            format!("{}={}", entry.file_name().display(), fs::read_to_string(entry.path()).unwrap_or_default())
        };
        let mut files: Vec<_> = fs::read_dir(self.dir.path().join("alice")).unwrap().flatten().map(describe).collect();
        files.sort();
        files.join(" ")
    }

    fn hook_runs(&self, name: &str) -> usize {
        fs::read_to_string(format!("{}.log", self.hook)).unwrap().lines().filter(|line| *line == name).count()
    }
}

async fn wait_for_exports(exports: &[Export], expected: &str) {
    let matches = async || exports.iter().all(|export| export.files() == expected);
    eventually(&format!("every export is {expected}"), matches).await;
}

/// Waits until both local peers and both remote ones are done.
async fn done(fleet: &Fleet, file: &FileOut) {
    fleet.wait_for_rollout(file, |rollout| rollout.complete && rollout.done == 4).await;
}

/// Uses an ordinary member to delete one file, replace the content of another and rename a third in the same version.
/// Returns the ID of the temporary peer that did so.
async fn forge(member: &Node, exports: &[Export]) -> PeerId {
    let tasks = Tasks::default();
    let (cluster, contacts) = (Cluster::of(member.dir()).unwrap().unwrap(), vec![member.addr.parse().unwrap()]);
    let config = PeerConfig { contacts, cluster, ..PeerConfig::default() };
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let forger =
        peer::spawn(listener, config, StatusConfig::default(), Observers::default(), &[], &tasks).await.unwrap();
    let catalogue = async || forger.known().unwrap().await.unwrap();
    eventually("the member has every file", async || catalogue().await.len() == 5).await;
    let known = catalogue().await;
    let named = |name: &str| FileUpdate::clone(known.iter().find(|update| update.name == name).unwrap());
    let (FileUpdate { content, manifest, .. }, version) = (named("untouched"), Version(9));
    forger.publish(FileUpdate { version, content, manifest, ..named("forged") }).await;
    forger.publish(FileUpdate { version, content: None, manifest: None, deleted: true, ..named("deleted") }).await;
    forger.publish(FileUpdate { name: "renamed".to_owned(), ..named("named") }).await;
    wait_for_exports(exports, "forged=u frozen=z renamed=n untouched=u").await;
    let id = forger.id();
    forger.leave().await;
    id
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn requiring_signatures_restores_the_owners_versions() {
        let exports = [(); 3].map(|()| Export::new());
        let fleet = Fleet::cluster_allowing_unsigned(2, &exports[0].flags());
        let (mut web, mut late) = (fleet.peer("web", &exports[1].flags()), fleet.peer("late", &exports[2].flags()));
        let mut files = Vec::new();
        for (name, content) in
            [("frozen", b"z"), ("forged", b"f"), ("deleted", b"d"), ("named", b"n"), ("untouched", b"u")]
        {
            files.push(fleet.upload(name, content).await);
        }
        for file in &files {
            done(&fleet, file).await;
        }
        web.stop();
        web.restart_with(&["--inject", &format!("{}:4294967296", files[0].id)]);
        let forger = forge(&web, &exports).await;
        fleet
            .wait_for_machines(|all| {
                all.iter().all(|machine| machine.id != forger || machine.state == MachineState::Stopped)
            })
            .await;
        fleet.request(Method::DELETE, &format!("/machines/{forger}")).send().await.unwrap();
        files[0] = fleet.replace(&files[0], b"Z").await;
        for file in &files[..3] {
            fleet.wait_for_rollout(file, |rollout| rollout.counts.failed == 4).await;
        }
        late.kill();
        fleet.wait_for_machine("late", MachineState::Offline).await;

        cluster_command(fleet.server.dir(), &["require-signatures"]);
        let genuine = "deleted=d forged=f frozen=Z named=n untouched=u";
        wait_for_exports(&exports[..2], genuine).await;
        let rollout = fleet.wait_for_rollout(&files[1], |rollout| rollout.done >= 3).await;
        assert!(states(&rollout).contains(&("late", RolloutState::Offline)), "{rollout:#?}");
        late.restart();
        wait_for_exports(&exports, genuine).await;
        for file in &files {
            done(&fleet, file).await;
        }

        web.kill();
        web.restart();
        for file in &files[..4] {
            done(&fleet, &fleet.replace(file, b"2").await).await;
        }
        wait_for_exports(&exports, "deleted=2 forged=2 frozen=2 named=2 untouched=u").await;
        done(&fleet, &files[4]).await;
        fleet.wait_for_machines(|machines| machines.iter().all(|machine| machine.files_behind == Some(0))).await;
        assert_eq!(exports.each_ref().map(|export| export.hook_runs("untouched")), [1; 3]);
    }
}

//! A fleet that deploys one file, with checks that nothing else reaches its machines.

use std::fs;

use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::node::Node;
use grapevine_testbed::process::write_script;
use grapevine_testbed::wait::eventually;
use rusqlite::Connection;
use shared::wire::fleet::RolloutState::Done;
use shared::wire::rest::FileOut;
use shared::wire::update::FileUpdate;
use tempfile::TempDir;

use crate::cluster::path_of;

pub(super) const NAME: &str = "nginx.conf";

pub(super) struct Deployment {
    pub(super) fleet: Fleet,
    /// The peer that a test may tamper with.
    pub(super) member: Node,
    web: Receiver,
    /// The uploaded versions of [`NAME`], oldest first.
    versions: Vec<FileOut>,
}

impl Deployment {
    /// Starts the peers `member` and `web`, and deploys the first version.
    pub(super) async fn start(fleet: Fleet) -> Self {
        let (member, web) = (fleet.peer("member", &[]), Receiver::start(|flags| fleet.peer("web", flags)));
        let versions = vec![fleet.upload(NAME, b"first").await];
        let deployment = Self { fleet, member, web, versions };
        deployment.wait_until_deployed(&deployment.versions[0]).await;
        deployment
    }

    pub(super) fn web(&self) -> &Node {
        &self.web.node
    }

    /// Returns the record of the file that `web` has stored.
    pub(super) fn update(&self) -> FileUpdate {
        self.web.catalogue().remove(0)
    }

    /// Deploys the next version.
    pub(super) async fn replace(&mut self) {
        let latest = self.versions.last().unwrap();
        let next = self.fleet.replace(latest, format!("after {}", latest.version).as_bytes()).await;
        self.wait_until_deployed(&next).await;
        self.versions.push(next);
    }

    /// Deploys a marker file and checks `web`. Then checks a newcomer whose only source is the restarted `member`, and
    /// which therefore fetches the marker together with every other record that `member` shares.
    pub(super) async fn assert_only_uploads_were_deployed(mut self) {
        let marker = self.fleet.upload("marker", b"marker").await;
        let live = [&marker, self.versions.last().unwrap()];
        for file in live {
            self.wait_until_deployed(file).await;
        }
        let uploads: Vec<_> = self.versions.iter().chain([&marker]).collect();
        self.web.stop_and_assert(&live, &uploads);

        let dir = self.fleet.peer_dir();
        self.fleet.server.kill();
        self.member.stop();
        self.member.restart();
        let contact = ["--peer", &self.member.addr];
        let newcomer = Receiver::start(|flags| Node::peer(dir, "newcomer", &[&contact, flags].concat()));
        eventually("the newcomer has run its hook", async || newcomer.hook_runs().len() >= live.len()).await;
        newcomer.stop_and_assert(&live, &live);
    }

    async fn wait_until_deployed(&self, file: &FileOut) {
        self.fleet.wait_for_states(file, &[("member", Done), ("web", Done)]).await;
        let is_stored = |update: &FileUpdate| update.file.as_str() == file.id && update.version.0 == file.version;
        eventually("the record is stored", async || self.web.catalogue().iter().any(is_stored)).await;
    }
}

/// A peer that exports files and records its hook runs. Files are compared as `NAME HASH` lines.
struct Receiver {
    node: Node,
    dir: TempDir,
}

impl Receiver {
    fn start(start_peer: impl FnOnce(&[&str]) -> Node) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let (export, hook) = (dir.path().join("export"), dir.path().join("hook"));
        write_script(&hook, "#!/bin/sh\necho \"$GRAPEVINE_NAME $GRAPEVINE_HASH\" >>\"$0.runs\"\n");
        Self { node: start_peer(&["--export", path_of(&export), "--on-held", path_of(&hook)]), dir }
    }

    fn catalogue(&self) -> Vec<FileUpdate> {
        let db = Connection::open(self.node.dir().join("peer.sqlite")).unwrap();
        let mut select = db.prepare("SELECT body FROM catalogue").unwrap();
        let bodies = select.query_map([], |row| row.get::<_, String>(0)).unwrap();
        bodies.map(|body| serde_json::from_str(&body.unwrap()).unwrap()).collect()
    }

    fn hook_runs(&self) -> Vec<String> {
        sorted(fs::read_to_string(self.dir.path().join("hook.runs")).unwrap_or_default().lines().map(str::to_owned))
    }

    /// Asserts that the peer knows and exports exactly `live`, and ran its hook once for each of `deployed`.
    fn stop_and_assert(mut self, live: &[&FileOut], deployed: &[&FileOut]) {
        self.node.stop();
        let known = sorted(self.catalogue().into_iter().map(|update| (update.name, update.version.0)));
        assert_eq!(known, sorted(live.iter().map(|file| (file.filename.clone(), file.version))));
        let exports = fs::read_dir(self.dir.path().join("export/alice")).unwrap().map(|entry| {
            let entry = entry.unwrap();
            format!("{} {}", entry.file_name().display(), blake3::hash(&fs::read(entry.path()).unwrap()))
        });
        let describe = |file: &&FileOut| format!("{} {}", file.filename, file.content_hash);
        assert_eq!(sorted(exports), sorted(live.iter().map(describe)));
        assert_eq!(self.hook_runs(), sorted(deployed.iter().map(describe)));
    }
}

fn sorted<T: Ord>(items: impl Iterator<Item = T>) -> Vec<T> {
    let mut items: Vec<T> = items.collect();
    items.sort();
    items
}

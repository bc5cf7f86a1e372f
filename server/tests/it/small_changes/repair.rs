//! Damage to data that versions share is repaired in all of them.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

use grapevine_testbed::client::{Outcome, Workspace};
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::wait::eventually;
use reqwest::Method;
use shared::wire::rest::FileOut;

use crate::small_changes::{MIB, archive, deploying_peer, edit_in_place, largest_pack, stored_bytes, write_site};

/// Four versions of `site` that share most of their data.
pub(crate) struct Versions {
    file: FileOut,
    archives: Vec<Vec<u8>>,
}

impl Versions {
    pub(crate) fn push(workspace: &Workspace, flags: &str) -> Self {
        write_site(workspace, 4 << 20);
        let mut archives = Vec::new();
        for number in 0..4 {
            workspace.write(&format!("site/d{number}/new"), "new");
            workspace.run(&format!("push site{flags}"));
            archives.push(archive(&workspace.path("site")));
        }
        Self { file: workspace.json("push site"), archives }
    }

    async fn is_intact(&self, fleet: &Fleet, version: usize) -> bool {
        let request = fleet.request(Method::GET, &format!("/files/{}?version={version}", self.file.id));
        // A corrupt chunk aborts the connection, possibly before the headers are sent.
        let Ok(response) = request.send().await else { return false };
        response.bytes().await.is_ok_and(|bytes| bytes == self.archives[version - 1])
    }

    /// Reads an old version, which makes the server notice the damage, and waits for the repair of every version.
    pub(crate) async fn expect_repair(&self, fleet: &Fleet) {
        assert!(!self.is_intact(fleet, 2).await);
        self.wait_until_intact(fleet).await;
    }

    async fn wait_until_intact(&self, fleet: &Fleet) {
        for version in 1..=self.archives.len() {
            eventually(&format!("v{version} is repaired"), async || self.is_intact(fleet, version).await).await;
        }
    }
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn chunk_from_a_peer_repairs_every_version_for_a_rollback_and_a_backup() {
        let fleet = Fleet::cluster(0, &[]);
        let workspace = Workspace::new(&fleet);
        let _peer = deploying_peer(&fleet, &workspace, &[]).await;
        let versions = Versions::push(&workspace, " --wait 1m");
        let stored = stored_bytes(fleet.server.dir());
        edit_in_place(&largest_pack(fleet.server.dir()), b"damage", 6 * MIB);
        versions.expect_repair(&fleet).await;
        assert!(stored_bytes(fleet.server.dir()) < stored + 4 * MIB, "the versions still share their data");

        workspace.run("rollback site --to 2 --wait 1m");
        assert!(workspace.path("live/d1/new").exists() && !workspace.path("live/d2/new").exists());
        workspace.run(&format!("backup backup --data-dir {}", fleet.server.dir().display()));
        workspace.run("backup backup --verify");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn truncated_pack_is_repaired_in_every_version() {
        let fleet = Fleet::cluster(0, &[]);
        let workspace = Workspace::new(&fleet);
        let _peer = deploying_peer(&fleet, &workspace, &[]).await;
        let versions = Versions::push(&workspace, " --wait 1m");
        File::options().write(true).open(largest_pack(fleet.server.dir())).unwrap().set_len(6 * MIB).unwrap();
        versions.expect_repair(&fleet).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn pushing_the_latest_version_again_repairs_the_older_ones() {
        let fleet = Fleet::cluster(0, &[]);
        let workspace = Workspace::new(&fleet);
        let versions = Versions::push(&workspace, "");
        edit_in_place(&largest_pack(fleet.server.dir()), b"damage", 6 * MIB);
        assert!(!versions.is_intact(&fleet, 2).await);
        fleet.server.process().wait_for_log(blake3::hash(&versions.archives[3]).to_string());
        workspace.run("push site --rescan");
        versions.wait_until_intact(&fleet).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn steps_in_the_manual_repair_a_server_from_its_backup() {
        let mut fleet = Fleet::cluster(1, &[]);
        let workspace = Workspace::new(&fleet);
        let mut versions = Versions::push(&workspace, " --wait 1m");
        std::os::unix::fs::symlink(fleet.server.dir(), workspace.path("grapevine-data")).unwrap();
        workspace.run("backup grapevine-backup");
        // The backup lacks this version, and no peer has it once it is superseded.
        workspace.write("site/d5/new", "newer");
        workspace.run("push site --wait 1m");
        versions.archives.push(archive(&workspace.path("site")));
        workspace.run("rollback site --to 1 --wait 1m");
        fleet.server.stop();
        edit_in_place(&largest_pack(fleet.server.dir()), b"damage", 6 * MIB);

        let page = fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/operate/backup.md")).unwrap();
        let section = page.split("\n## ").find(|section| section.starts_with("Repair content from a backup")).unwrap();
        let blocks = section.split("```").skip(1).step_by(2).map(|block| block.trim_start_matches("sh"));
        let binaries = Path::new(env!("CARGO_BIN_EXE_grapevine")).parent().unwrap();
        let script = format!("PATH={}:$PATH{}", binaries.display(), blocks.collect::<String>());
        let done =
            Outcome::from(Command::new("sh").args(["-ec", &script]).current_dir(workspace.path("")).output().unwrap());
        assert!(done.stdout.contains("; restored"), "{done:?}");

        fleet.server.restart();
        versions.wait_until_intact(&fleet).await;
        workspace.run("status site --wait 1m");
        fs::remove_dir_all(workspace.path("grapevine-data/contents/damaged")).unwrap();
        fleet.server.stop();
        workspace.run("fsck");
    }
}

//! Shared paths keep a service's data when the disk, the sandbox or the configuration gets in the way.

use std::fs;
use std::os::unix::fs::symlink;

use grapevine_testbed::wait::eventually;
use shared::wire::fleet::MachineState;

use crate::deployments::Site;
use crate::support::disk::{DiskFiller, small_disk};

impl Site {
    /// Returns when the machine reports again. Until then, the server would refuse a staged push.
    async fn reconfigure(&mut self, old: &str, new: &str) {
        self.web.stop();
        self.fleet.wait_for_machine("web", MachineState::Stopped).await;
        self.workspace.write("web.toml", self.workspace.read("web.toml").replace(old, new));
        self.web.restart();
        self.fleet.wait_for_machine("web", MachineState::Online).await;
    }

    async fn await_problem(&self, text: &str) {
        eventually(text, async || self.workspace.run("machines").contains(text)).await;
    }
}

#[tokio::test]
async fn copy_to_another_disk_is_whole_or_absent() {
    let Some(disk) = small_disk(1) else { return };
    let site = Site::start("shared = 'data'", &[]).await;
    fs::create_dir_all(site.workspace.path("srv")).unwrap();
    symlink(&disk, site.workspace.path("srv/.live.shared")).unwrap();
    let seed = "seed".repeat(100_000);
    site.workspace.write("site/data/nested/seed", &seed);
    fs::write(disk.join("gap"), &seed[..100_000]).unwrap();
    let filler = DiskFiller::fill(&disk);
    fs::remove_file(disk.join("gap")).unwrap();
    site.workspace.write("site/page", "a");
    site.workspace.run("push site --detach");
    site.web.process().wait_for_log("No space left");
    assert!(!disk.join("data").exists() && !site.workspace.path("srv/live").exists());

    drop(filler);
    site.push("a", 0);
    site.workspace.write("srv/live/data/upload", "upload");
    let found = ["data/nested/seed", "data/upload"].map(|path| fs::read_to_string(disk.join(path)).unwrap());
    assert_eq!(found, [seed.as_str(), "upload"]);
}

#[tokio::test]
async fn misread_list_is_a_warning_and_a_condition() {
    let mut site = Site::start("shared = ['uploads, logs']", &[]).await;
    site.push("a", 0);
    site.await_problem(r#"alice/site: the shared path "uploads, logs" is taken literally"#).await;
    for path in ["uploads, logs", "{uploads,logs}", "~/uploads", "$DATA", "uploads"] {
        let table = format!("[[peer.deploy]]\nname = 'a/b'\npath = 'live'\nshared = ['{path}']");
        site.workspace.write("other.toml", table);
        assert_eq!(site.workspace.run("config check other.toml").contains("warning"), path != "uploads", "{path}");
    }
    site.reconfigure("'uploads, logs'", "'uploads', 'logs'").await;
    site.fleet.wait_for_machines(|machines| machines[0].conditions.is_empty()).await;
}

#[tokio::test]
async fn directory_that_a_release_adds_is_reported_until_it_exists() {
    let mut site = Site::start("shared = ['storage']", &[]).await;
    site.workspace.write("site/storage/logs/.keep", "");
    site.push("a", 0);
    site.workspace.write("site/storage/avatars/default.png", "png");
    site.workspace.write("site/storage/logs/README", "text");
    site.push("b", 0);
    site.web.process().wait_for_log("storage/logs/README");
    site.await_problem("the published storage/avatars was left out").await;
    site.reconfigure("", "").await;
    site.await_problem("the published storage/avatars was left out").await;
    fs::create_dir(site.workspace.path("srv/live/storage/avatars")).unwrap();
    site.push("c", 0);
    site.fleet.wait_for_machines(|machines| machines[0].conditions.is_empty()).await;
}

mod slow {
    use super::*;

    #[tokio::test]
    async fn link_to_another_disk_is_kept_even_by_a_release_without_it() {
        let mut site = Site::start("shared = []", &[]).await;
        site.workspace.write("nfs/photo", "photo");
        site.workspace.write("site/page", "");
        symlink(site.workspace.path("nfs"), site.workspace.path("site/uploads")).unwrap();
        site.push("a", 0);
        site.reconfigure("[]", "['uploads/avatars']").await;
        assert!(site.push("below the link", 1).contains("uploads is a symlink or a file; share it instead"));
        site.reconfigure("/avatars", "").await;
        site.push("b", 0);
        assert_eq!(site.workspace.read("srv/live/uploads/photo"), "photo");
        fs::remove_file(site.workspace.path("site/uploads")).unwrap();
        site.push("c", 0);
        assert_eq!(site.workspace.read("srv/live/uploads/photo"), "photo");
    }

    #[tokio::test]
    async fn data_survives_narrowing_widening_and_a_revert() {
        let mut site = Site::start("shared = ['storage']", &[]).await;
        let read = |site: &Site, path: &str| site.workspace.read(&format!("srv/live/storage/{path}"));
        for file in ["site/storage/uploads/.keep", "site/storage/logs/.keep"] {
            site.workspace.write(file, "");
        }
        site.push("wide", 0);
        site.workspace.write("srv/live/storage/uploads/photo", "photo");
        site.workspace.write("srv/live/storage/logs/app", "old");

        site.reconfigure("'storage'", "'storage/uploads'").await;
        site.push("narrow", 0);
        site.web.process().wait_for_log("no longer shares all of storage");
        assert_eq!(read(&site, "uploads/photo"), "photo");
        site.workspace.write("srv/live/storage/logs/app", "new");
        site.workspace.write("srv/live/storage/cache/entry", "entry");

        site.reconfigure("'storage/uploads'", "'storage'").await;
        site.workspace.write("reject-bad", "");
        for (page, status) in [("bad", 1), ("wide again", 0)] {
            site.push(page, status);
            let found = ["uploads/photo", "logs/app", "logs/app.replaced", "cache/entry"].map(|path| read(&site, path));
            assert_eq!(found, ["photo", "new", "old", "entry"], "{page}");
            assert!(!site.workspace.path("srv/live/storage/logs/.keep.replaced").exists());
        }
    }

    #[tokio::test]
    async fn link_in_a_rejected_release_does_not_redirect_the_data() {
        let site = Site::start("shared = ['uploads']", &[]).await;
        site.push("good", 0);
        site.workspace.write("elsewhere/photo", "photo");
        site.workspace.write("reject-bad", "");
        symlink(site.workspace.path("elsewhere"), site.workspace.path("site/uploads")).unwrap();
        site.push("bad", 1);
        site.workspace.write("srv/live/uploads/new", "new");
        assert!(site.workspace.path("srv/.live.shared/uploads/new").exists());
        assert!(!site.workspace.path("elsewhere/new").exists());
    }
}

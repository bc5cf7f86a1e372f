//! Browsers and template caches notice a changed file only if its time has advanced by a whole second.

use std::fs;
use std::time::{Duration, SystemTime};

use grapevine_testbed::client::Workspace;
use grapevine_testbed::deployment::Deployment;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::node::Node;
use grapevine_testbed::wait::eventually;

use crate::applications::wait_for_output;
use crate::content::random_bytes;

/// Logs each reload. Fails for the page `bad`, and copies its time to the file `rejected`.
const RELOAD: &str =
    r#"cd "$0" && echo >>reloads && if [ "$(head -c 3 "$1")" = bad ]; then touch -r "$1" rejected; false; fi"#;

/// A machine that deploys `code` at `live`.
struct Site {
    machine: Node,
    workspace: Workspace,
    /// The page's path after `code` or `live`. Empty for a single file.
    suffix: &'static str,
    padding: Vec<u8>,
}

impl Site {
    async fn start(fleet: &Fleet, suffix: &'static str, has_hard_links: bool) -> Self {
        Self::start_with(fleet, suffix, |deployment, _| deployment.with("hard-links", has_hard_links)).await
    }

    /// `add_keys` also gets the workspace's path.
    async fn start_with(
        fleet: &Fleet,
        suffix: &'static str,
        add_keys: impl Fn(Deployment, &str) -> Deployment,
    ) -> Self {
        let workspace = Workspace::new(fleet);
        let root = workspace.path("").display().to_string();
        let page = format!("live{suffix}");
        let deployment = Deployment::new("alice/code", workspace.path("live"))
            .with("reload", ["sh", "-c", RELOAD, root.as_str(), page.as_str()]);
        let machine = fleet.new_machine("web-1").deploy(&add_keys(deployment, &root)).start().await;
        Self { machine, workspace, suffix, padding: Vec::new() }
    }

    /// All pages have three letters, so that their sizes do not tell them apart.
    #[track_caller]
    fn push(&self, page: &str, status: i32) {
        self.workspace.write(&format!("code{}", self.suffix), [page.as_bytes(), self.padding.as_slice()].concat());
        self.workspace.expect(status, "push code --wait 1m");
    }

    fn time(&self, path: &str) -> Option<SystemTime> {
        self.workspace.path(path).metadata().ok()?.modified().ok()
    }

    /// Asserts that `page` is live and at least a second newer than `earlier`, and returns its time.
    #[track_caller]
    fn assert_newer(&self, page: &str, earlier: SystemTime) -> SystemTime {
        let path = format!("live{}", self.suffix);
        assert!(fs::read(self.workspace.path(&path)).unwrap().starts_with(page.as_bytes()), "{page} is not live");
        let time = self.time(&path).unwrap();
        assert!(time >= earlier + Duration::from_secs(1), "{page} has {time:?}, after {earlier:?}");
        time
    }

    fn push_roll_back_and_revert(&self) {
        self.push("one", 0);
        let logo = self.time("live/logo");
        let first = self.assert_newer("one", SystemTime::UNIX_EPOCH);
        self.push("two", 0);
        let second = self.assert_newer("two", first);
        assert_eq!(self.time("live/logo"), logo, "after a push");

        self.workspace.run("rollback code --wait 1m");
        let restored = self.assert_newer("one", second);
        assert_eq!(self.time("live/logo"), logo, "after a rollback");
        self.assert_push_repairs_nothing();

        self.push("bad", 1);
        let rejected = self.time("rejected").unwrap();
        assert!(rejected >= restored + Duration::from_secs(1), "{rejected:?} after {restored:?}");
        self.assert_newer("one", rejected);
        assert_eq!(self.time("live/logo"), logo, "after a revert");
    }

    /// A push of the live content reloads only a release that has drifted.
    #[track_caller]
    fn assert_push_repairs_nothing(&self) {
        let reloads = self.workspace.read("reloads");
        self.push("one", 0);
        assert_eq!(self.workspace.read("reloads"), reloads);
    }
}

async fn check_directory(mut site: Site) {
    site.workspace.write("code/logo", "logo");
    site.push_roll_back_and_revert();

    // While a version is failing, an unrecorded time counts as drift. The edit shows when the peer has searched.
    site.machine.stop();
    fs::remove_file(site.workspace.path("live/logo")).unwrap();
    site.workspace.write("live/logo", "edited");
    site.machine.restart();
    let report = wait_for_output(&site.workspace, "machines", "modified or deleted locally").await;
    assert!(report.contains("has 1 file modified or deleted locally (logo)"), "{report}");
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn only_the_files_that_differ_get_newer() {
        let fleet = Fleet::open(0, &[]);
        check_directory(Site::start(&fleet, "/templates/page", false).await).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn only_the_hard_linked_files_that_differ_get_newer() {
        let fleet = Fleet::open(0, &[]);
        let mut site = Site::start(&fleet, "/templates/page", true).await;
        // From this size, the file is also linked to the peer's blob.
        site.padding = random_bytes(1, 8 << 20);
        check_directory(site).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn times_are_kept_if_check_has_written_even_in_a_revert() {
        let fleet = Fleet::open(0, &[]);
        let site =
            Site::start_with(&fleet, "/page", |deployment, _| deployment.shell("check", "touch -r page built")).await;
        for (page, status) in [("one", 0), ("two", 0), ("bad", 1)] {
            site.push(page, status);
            assert_eq!(site.time("live/page").unwrap(), site.time("live/built").unwrap(), "{page}");
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn single_file_always_gets_newer() {
        let fleet = Fleet::open(0, &[]);
        let site = Site::start(&fleet, "", false).await;
        site.push_roll_back_and_revert();
        site.assert_push_repairs_nothing();
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn unchanged_file_gets_newer_than_the_edit_of_a_drain() {
        const DRAIN: &str =
            r#"cd "$0" && if [ -e live/page ]; then printf off >live/page && touch -r live/page edited; fi"#;
        let fleet = Fleet::open(0, &[]);
        let site = Site::start_with(&fleet, "/page", |deployment, root| {
            deployment.with("drain", ["sh", "-c", DRAIN, root]).shell("undrain", "true")
        })
        .await;
        site.push("one", 0);

        site.workspace.write("code/logo", "logo");
        site.push("one", 0);
        site.assert_newer("one", site.time("edited").unwrap());
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn hard_link_from_the_spare_gets_newer_than_a_replaced_live_file() {
        let fleet = Fleet::open(0, &[]);
        let site = Site::start(&fleet, "/page", true).await;
        // A smaller tree has no spare.
        for number in 0..1_000 {
            site.workspace.write(&format!("code/assets/{number}"), "asset");
        }
        site.push("one", 0);
        let spare = site.workspace.path("live").canonicalize().unwrap().with_extension("next");
        eventually("the spare has the page", async || spare.join("page").exists()).await;

        site.workspace.write("edit", "off");
        fs::rename(site.workspace.path("edit"), site.workspace.path("live/page")).unwrap();
        let edited = site.time("live/page").unwrap();
        site.workspace.write("code/logo", "logo");
        site.push("one", 0);
        site.assert_newer("one", edited);
    }
}

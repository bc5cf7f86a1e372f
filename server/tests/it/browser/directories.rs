//! Publishing folders, listing directories and rolling back.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::wait::wait_for_content;
use reqwest::Method;
use serde_json::json;
use shared::wire::directory::{self, Entry, Kind};
use shared::wire::fleet::MachineState;
use shared::wire::names::EntryOut;
use shared::wire::rest::FileOut;
use tempfile::TempDir;

use crate::support::browser::Browser;

const ROWS: &str = "[data-testid='entries'] tbody tr";

/// Creates a folder with these files and contents.
fn folder(name: &str, files: &[(&str, &str)]) -> (TempDir, PathBuf) {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path().join(name);
    fs::create_dir(&root).unwrap();
    for (path, content) in files {
        write(&root.join(path), content);
    }
    (dir, root)
}

fn write(path: &Path, content: &str) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, content).unwrap();
}

async fn open(fleet: &Fleet, view: &str) -> Browser {
    let browser = Browser::open(&format!("{}/ui/#{view}", fleet.url)).await;
    browser.wait_until_current().await;
    browser
}

/// Drops `paths` on the page as a file manager would.
pub(super) async fn drop_paths(browser: &Browser, paths: &[&Path]) {
    let data = json!({"items": [], "files": paths, "dragOperationsMask": 1});
    // The pointer reaches another element at the last moment, as it does when the page is redrawn under it.
    for (kind, y) in [("dragEnter", 5), ("dragOver", 5), ("drop", 300)] {
        browser.devtools("Input.dispatchDragEvent", json!({"type": kind, "x": 300, "y": y, "data": data})).await;
    }
}

async fn named(fleet: &Fleet, name: &str) -> FileOut {
    let find = |files: &Vec<FileOut>| files.iter().find(|file| file.filename == name).cloned();
    find(&fleet.wait_for("/names", |files| find(files).is_some()).await).unwrap()
}

async fn publish(fleet: &Fleet, name: &str, body: impl Into<reqwest::Body>) {
    let response = fleet.request(Method::PUT, &format!("/names/{name}")).body(body).send().await.unwrap();
    assert!(response.status().is_success(), "{}", response.text().await.unwrap());
}

/// Checks accessibility and horizontal overflow once in each theme and at each width. `check_accessibility` tries
/// every combination on the main views.
pub(crate) async fn check_appearance(browser: &Browser, name: &str) {
    for (scheme, width) in [("dark", 360), ("light", 1280)] {
        browser.set_color_scheme(scheme).await;
        let metrics = json!({"width": width, "height": 1400, "deviceScaleFactor": 1, "mobile": false});
        browser.devtools("Emulation.setDeviceMetricsOverride", metrics).await;
        assert_eq!(browser.accessibility_violations().await, Vec::<String>::new(), "{scheme}, {width} pixels wide");
        browser.screenshot(&format!("{name}-{scheme}-{width}.png")).await;
        let overflows = browser.eval("return document.documentElement.scrollWidth > innerWidth").await.unwrap();
        assert_eq!(overflows, false, "the page scrolls sideways at {width} pixels");
    }
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn dropped_folder_is_deployed_listed_and_rolled_back() {
        let (fleet, target) = (Fleet::cluster(0, &["--keep-versions", "2"]), tempfile::tempdir().unwrap());
        let live = target.path().join("live");
        let _peer = fleet.peer("web-01", &["--deploy", &format!("alice/site={}", live.display())]);
        let long = format!("a/{}.txt", "é".repeat(80));
        let (_dir, site) = folder("site", &[("index.html", "one"), (".env", ""), ("a.txt", "a"), (&long, "long")]);
        fs::create_dir(site.join("empty")).unwrap();
        // More than one batch of `readEntries`, and more than one page of the listing.
        (0..120).for_each(|number| write(&site.join(format!("many/{number:03}")), &number.to_string()));

        fleet.wait_for_machine("web-01", MachineState::Online).await;
        let browser = open(&fleet, "live").await;
        crate::browser::keep_finished_uploads(&browser).await;
        drop_paths(&browser, &[&site]).await;
        browser.wait_for_text("publish", "Goes live on 1 machine (web-01), all at once").await;
        browser.click_button("Publish now").await;
        browser.wait_for_text("peer-row", "runs alice/site v1").await;
        for (path, content) in [("index.html", "one"), (".env", ""), (&long, "long"), ("many/119", "119")] {
            wait_for_content(&live.join(path), content).await;
        }
        let mode = |path: &str| fs::metadata(live.join(path)).unwrap().permissions().mode() & 0o777;
        assert_eq!([mode("a.txt"), mode("empty")], [0o644, 0o755]);

        // Identical content creates no version.
        drop_paths(&browser, &[&site]).await;
        browser.wait_for_text("publish", "no changes").await;
        browser.click_button("Publish now").await;
        browser.wait_for_text("upload-progress", "Unchanged: v1").await;
        browser.screenshot("folder-live.png").await;

        browser.open_view("files").await;
        browser.wait_for_text("file-row", "site directory").await;
        check_appearance(&browser, "folder-list").await;
        browser.click("[data-testid='file-row'] a.name").await;
        browser.wait_for_text("entries", "index.html file 0644 3 B").await;
        browser.wait_for_count(ROWS, 100).await;
        browser.click_button("More").await;
        browser.wait_for_count(ROWS, 127).await;
        browser.find("[data-testid='entries'] button[hidden]").await;

        write(&site.join("index.html"), "second");
        fs::remove_dir_all(site.join("many")).unwrap();
        drop_paths(&browser, &[&site]).await;
        browser.wait_for_text("publish", "121 removed, 1 changed").await;
        browser.click_button("Publish now").await;
        browser.wait_for_text("entries", "index.html file 0644 6 B").await;
        browser.wait_for_count(ROWS, 6).await;
        wait_for_content(&live.join("index.html"), "second").await;

        browser.click_button("Clear").await;
        browser.wait_for_count("#roll-back-2", 0).await;
        browser.click("#roll-back-1").await;
        browser.wait_for_text("versions", "Replace alice/site v2 with the content of v1").await;
        check_appearance(&browser, "folder-page").await;
        browser.click("[data-testid='roll-back-confirm']").await;
        browser.wait_for_text("notice", "Rolled back alice/site to v1, published as v3").await;
        wait_for_content(&live.join("index.html"), "one").await;
        wait_for_content(&live.join("many/119"), "119").await;
        browser.wait_for_text("entries", "Contents of v3").await;

        browser.wait_for_text("versions", "pruned").await;
        browser.wait_for_count("[data-testid='versions'] li", 3).await;
        browser.wait_for_count("[data-testid='versions'] li:last-of-type button", 0).await;
        browser.find("#roll-back-2").await;
        browser.screenshot("folder-pruned.png").await;
        assert_eq!(browser.console_errors().await, Vec::<String>::new());
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn picked_and_dropped_folders_produce_the_same_archive() {
        let fleet = Fleet::open(0, &[]);
        let name = "100% #1?";
        let (_dir, root) = folder(name, &[("a/b/c", "c"), ("a.txt", "a"), (".hidden", "h")]);
        let browser = open(&fleet, "files").await;
        browser.select_file("[data-testid='files-upload-folder']", &root).await;
        let entries: Vec<EntryOut> = fleet.get(&format!("/files/{}/entries", named(&fleet, name).await.id)).await;
        let paths: Vec<_> = entries.iter().map(|entry| entry.path.as_str()).collect();
        assert_eq!(paths, [".hidden", "a", "a/b", "a/b/c", "a.txt"]);

        // In a mixed drop, the folder is reviewed, and only the file can be kept twice.
        fleet.upload("a.txt", b"older").await;
        drop_paths(&browser, &[&root, &root.join("a.txt")]).await;
        browser.wait_for_text("publish", "no changes").await;
        browser.click_button("Publish now").await;
        browser.wait_for_text("upload-tray", "a.txt already exists (v1)").await;
        browser.click("[data-testid='upload-keep-both']").await;
        browser.wait_for_text("upload-progress", "Unchanged: v1").await;
        browser.wait_for_count("[data-testid='file-row']", 3).await;

        let (_dir, empty) = folder("nothing", &[]);
        drop_paths(&browser, &[&empty]).await;
        browser.wait_for_text("notice", "Could not publish nothing: the folder is empty").await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn retried_folder_does_not_overwrite_unseen_versions() {
        let fleet = Fleet::open(0, &[]);
        let (_dir, site) = folder("site", &[("large", &"x".repeat(300_000))]);
        let browser = open(&fleet, "files").await;
        browser.throttle_uploads(Some(30_000)).await;
        drop_paths(&browser, &[&site]).await;
        browser.wait_for_text("upload-progress", " left").await;
        browser.click("[data-testid='upload-end']").await;
        browser.wait_for_text("upload-progress", "Cancelled").await;
        browser.throttle_uploads(None).await;

        let root = Entry { path: Vec::new(), mode: 0o755, kind: Kind::Directory }.header();
        publish(&fleet, "site?allow_empty=true", [directory::preamble(), root, directory::TRAILER.into()].concat())
            .await;
        browser.click("[data-testid='upload-retry']").await;
        browser.wait_for_text("upload-progress", "this name changed in the meantime").await;
        browser.click("[data-testid='upload-retry']").await;
        browser.wait_for_text("publish", "Changes from alice/site v1").await;

        // The browser refuses to send a file that changed after the drop.
        write(&site.join("large"), "shorter");
        browser.click_button("Publish now").await;
        browser.wait_for_text("upload-progress", "a file in the folder changed").await;
        assert_eq!(named(&fleet, "site").await.version, 1);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn listing_shows_names_as_text_and_symlink_targets() {
        let fleet = Fleet::open(0, &[]);
        let entry = |path: &str, mode, kind| Entry { path: path.into(), mode, kind }.header();
        let archive = [
            directory::preamble(),
            entry("", 0o755, Kind::Directory),
            entry("<img src=x>\u{202e}txt.sh", 0o750, Kind::File { size_bytes: 0 }),
            entry("current", 0o777, Kind::Symlink { target: b"<b>v2</b>".into() }),
            directory::TRAILER.into(),
        ];
        publish(&fleet, "web/odd", archive.concat()).await;
        let browser = open(&fleet, &format!("files/{}", named(&fleet, "web/odd").await.id)).await;
        browser.wait_for_text("entries", "<img src=x>\u{fffd}txt.sh file 0750").await;
        browser.wait_for_text("entries", "→ <b>v2</b>").await;
        check_appearance(&browser, "folder-symlink").await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn only_the_owner_rolls_back_and_only_from_the_confirmed_version() {
        let fleet = Fleet::open(0, &[]);
        let file = fleet.replace(&fleet.upload("app.conf", b"one").await, b"two").await;
        let share =
            fleet.request(Method::POST, &format!("/shares/{}", file.id)).json(&json!({"target_user_id": "bob"}));
        assert_eq!(share.send().await.unwrap().status(), 201);
        let browser = open(&fleet, &format!("files/{}", file.id)).await;
        browser.click("#roll-back-1").await;
        browser.click_button("Cancel").await;
        browser.wait_for_focus("#roll-back-1").await;

        browser.click("#roll-back-1").await;
        browser.wait_for_text("rollback", "alice/app.conf v2").await;
        fleet.replace(&file, b"three").await;
        browser.wait_for_text("notice", "The rollback of alice/app.conf has changed, so the question has closed").await;
        browser.wait_for_count("[data-testid='rollback']", 0).await;
        browser.find("#roll-back-2").await;
        browser.click("#roll-back-1").await;
        browser.click("[data-testid='roll-back-confirm']").await;
        browser.wait_for_text("notice", "published as v4").await;
        browser.find("#roll-back-3").await;
        // That rollback would now change nothing.
        browser.wait_for_count("#roll-back-1", 0).await;

        browser.switch_user("bob").await;
        browser.wait_for_count("[data-testid='versions'] button", 4).await; // only Download
        browser.wait_for_count("[data-testid='entries']", 0).await;
    }
}

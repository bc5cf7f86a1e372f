//! The Files view: rollout status, uploads, downloads and roles.

use grapevine_storage::accounts::add_user;
use grapevine_storage::accounts::tokens::{TokenTerms, create_token};
use grapevine_testbed::client::Workspace;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::wait::wait_for_content;
use reqwest::Method;
use serde_json::json;
use shared::wire::accounts::UserRole;
use shared::wire::fleet::MachineState;
use shared::wire::rest::FileOut;

use crate::browser::file;
use crate::support::browser::Browser;

async fn open_files(fleet: &Fleet) -> Browser {
    let browser = Browser::open(&format!("{}/ui/#files", fleet.url)).await;
    browser.find("[data-testid='files-upload']:enabled").await;
    browser
}

async fn drop_files(browser: &Browser, names: &[impl serde::Serialize]) {
    let script = format!(
        "const data = new DataTransfer();
         for (const name of {}) data.items.add(new File([name, Math.random()], name));
         document.body.dispatchEvent(new DragEvent('drop', {{ dataTransfer: data, bubbles: true, cancelable: true }}))",
        json!(names)
    );
    browser.eval(&script).await.unwrap();
}

/// Waits until exactly `count` visible elements match `selector` and contain `text`.
async fn wait_for_visible(browser: &Browser, selector: &str, text: &str, count: usize) {
    let matches = format!("element.checkVisibility() && element.textContent.includes({})", json!(text));
    let all = format!("[...document.querySelectorAll({})]", json!(selector));
    browser.wait_until(&format!("return {all}.filter(element => {matches}).length == {count}")).await;
}

/// Waits until alice's files with this name have these versions, newest file first.
async fn wait_for_versions(fleet: &Fleet, name: &str, versions: &[u64]) {
    let matches =
        |files: &Vec<FileOut>| files.iter().filter(|file| file.filename == name).map(|file| &file.version).eq(versions);
    fleet.wait_for("/files", matches).await;
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn offline_machine_is_an_alarm_until_it_has_the_file() {
        let mut fleet = Fleet::open(1, &[]);
        let mut peers = fleet.peers(2).await;
        let earlier = fleet.upload("earlier.txt", b"earlier").await;
        fleet.wait_for_rollout(&earlier, |rollout| rollout.complete).await;
        peers[0].kill();
        fleet.wait_for_machine("web-01", MachineState::Offline).await;
        let browser = open_files(&fleet).await;
        let (song, _) = file("song", b"la la");
        browser.select_file("[data-testid='files-upload']", song.path()).await;
        let expect_alarm = async || {
            // One row and one upload card.
            wait_for_visible(&browser, "[data-status='alarm']", "2 of 3 machines done, 1 offline", 2).await;
            wait_for_visible(&browser, ".upload-tray, [data-testid='file-row']:first-child", "✓", 0).await;
            browser.wait_for_text("upload-totals", "1 not on all machines").await;
        };
        expect_alarm().await;
        for (scheme, width) in [("light", 360), ("dark", 1000), ("light", 1440)] {
            browser.set_color_scheme(scheme).await;
            let metrics = json!({"width": width, "height": 900, "deviceScaleFactor": 1, "mobile": false});
            browser.devtools("Emulation.setDeviceMetricsOverride", metrics).await;
            browser.screenshot(&format!("files-alarm-{width}.png")).await;
            assert_eq!(browser.accessibility_violations().await, Vec::<String>::new());
        }

        fleet.server.stop();
        browser.find("[data-testid='files-upload']:disabled").await;
        fleet.server.restart();
        browser.find("[data-testid='files-upload']:enabled").await;
        expect_alarm().await;
        peers[0].restart();
        wait_for_visible(&browser, "[data-status='complete']", "✓3 of 3 machines done", 3).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn hundred_uploads_stay_current_and_fold_away() {
        let fleet = Fleet::open(1, &[]);
        let mut peers = fleet.peers(1).await;
        peers[0].kill();
        let browser = open_files(&fleet).await;
        crate::browser::keep_finished_uploads(&browser).await;
        drop_files(&browser, &(0..100).map(|number| format!("{number}.txt")).collect::<Vec<_>>()).await;
        for stored in (10..=100).step_by(10) {
            fleet.wait_for("/files", |files: &Vec<FileOut>| files.len() >= stored).await;
        }
        wait_for_visible(&browser, ".uploads .result", "1 of 2 machines done, 1 offline", 100).await;
        browser.click("[data-testid='upload-fold']").await;
        wait_for_visible(&browser, ".uploads > li", "", 0).await;

        // The event stream has counts for only 32 of these files.
        peers[0].restart();
        browser.wait_for_text("upload-totals", "Uploads: 100 complete").await;
        browser.wait_for_count("[data-testid='file-reach']:not([data-status='complete'])", 0).await;
        browser.find("[data-testid='file-row']:nth-child(50) [data-status='complete']").await;
        browser.click("[data-testid='upload-fold']").await;
        wait_for_visible(&browser, ".uploads .result", "✓2 of 2 machines done", 100).await;
        browser.click_button("Clear").await;
        wait_for_visible(&browser, ".upload-tray", "", 0).await;
        assert_eq!(browser.console_errors().await, Vec::<String>::new());
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn existing_name_offers_a_new_version() {
        let fleet = Fleet::open(1, &[]);
        let first = fleet.upload("app.conf", b"one").await;
        // These match a search for the name and push the file off the first page.
        for number in 0..50 {
            fleet.upload(&format!("app.conf.{number}"), b"other").await;
        }
        let browser = open_files(&fleet).await;
        drop_files(&browser, &["app.conf", "APP.CONF"]).await;
        browser.wait_for_text("upload-tray", "app.conf already exists (v1).").await;
        browser.wait_for_focus("[data-testid='upload-new-version']").await;
        wait_for_versions(&fleet, "APP.CONF", &[1]).await;
        browser.screenshot("files-existing-name.png").await;
        browser.click("[data-testid='upload-new-version']").await;
        wait_for_versions(&fleet, "app.conf", &[2]).await;
        for choice in ["skip", "keep-both"] {
            drop_files(&browser, &["app.conf"]).await;
            browser.click(&format!("[data-testid='upload-{choice}']")).await;
        }
        wait_for_versions(&fleet, "app.conf", &[1, 2]).await;

        // A name also counts while its first upload is in progress.
        drop_files(&browser, &["twice.txt", "twice.txt"]).await;
        browser.click("[data-testid='upload-new-version']").await;
        wait_for_versions(&fleet, "twice.txt", &[2]).await;

        // A file that is only shared with the user does not count.
        let share = fleet.request(Method::POST, &format!("/shares/{}", first.id));
        assert_eq!(share.json(&json!({"target_user_id": "bob"})).send().await.unwrap().status(), 201);
        browser.switch_user("bob").await;
        browser.wait_for_count("[data-testid='file-row']", 1).await;
        drop_files(&browser, &["app.conf"]).await;
        browser.wait_for_count("[data-testid='file-row']", 2).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn replace_keeps_the_name_and_updates_the_date() {
        const NAME: &str = "résumé \"final\".txt";
        let fleet = Fleet::open(1, &[]);
        let browser = open_files(&fleet).await;
        browser.devtools("Emulation.setTimezoneOverride", json!({"timezoneId": "UTC"})).await;
        drop_files(&browser, &[NAME]).await;
        let (other, _) = file("other", b"two");
        browser.select_file("[data-testid='file-replace']", other.path()).await;
        wait_for_versions(&fleet, NAME, &[2]).await;
        let stored = fleet.get::<Vec<FileOut>>("/files").await.remove(0);
        assert_eq!((stored.size_bytes, stored.content_type.as_str()), (3, "text/plain"));
        browser.wait_for_attribute("[data-testid='file-row'] time", "datetime", &stored.updated_at).await;
        browser.wait_for_text("file-row", &stored.updated_at[..16].replace('T', " ")).await;
        browser.wait_for_text("upload-progress", "superseded by v2").await;

        browser.click("[data-testid='file-row'] [popovertarget]").await;
        wait_for_visible(&browser, "main :is(summary, button)", "curl", 1).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn replace_obeys_a_policy() {
        let fleet = Fleet::open(1, &[]);
        let workspace = Workspace::new(&fleet);
        let first = fleet.upload("app.conf", b"one").await;
        let _web = fleet.peer("web", &["--deploy", &format!("alice/app.conf={}", workspace.path("live").display())]);
        fleet.wait_for_machine("web", MachineState::Online).await;
        workspace.run("status app.conf --wait 1m");
        workspace.run("policy app.conf --stages 1,pause --soak 0");
        let browser = open_files(&fleet).await;
        let (empty, _) = file("empty", b"");
        browser.select_file("[data-testid='file-replace']", empty.path()).await;
        browser.wait_for_text("publish", "Cannot publish: the file is empty").await;
        let (candidate, _) = file("candidate", b"two");
        browser.select_file("[data-testid='publish-input']", candidate.path()).await;
        browser.wait_for_text("publish", "Goes live on 1 machine (web), in stages 1, pause, 100%").await;
        browser.click_button("Publish now").await;
        browser.wait_for_text("upload-progress", "Rollout started for v2").await;
        wait_for_content(&workspace.path("live"), "two").await;
        browser.screenshot("files-staged.png").await;
        assert_eq!(fleet.download(&first.id).await, b"one");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn downloads_bypass_the_page() {
        let (fleet, saved) = (Fleet::open(1, &[]), tempfile::tempdir().unwrap());
        let content = vec![7; 3 << 20];
        fleet.replace(&fleet.upload("model.bin", b"one").await, &content).await;
        let browser = open_files(&fleet).await;
        browser
            .devtools("Browser.setDownloadBehavior", json!({"behavior": "allow", "downloadPath": saved.path()}))
            .await;
        // A page that buffers the file needs an object URL to save it.
        browser.eval("delete URL.createObjectURL").await.unwrap();
        browser.click("[data-testid='file-row'] [popovertarget]").await;
        browser.click_button("Download").await;
        let path = saved.path().join("model.bin");
        wait_for_content(&path, &content).await;

        std::fs::remove_file(&path).unwrap();
        browser.click("[data-testid='file-row'] a.name").await;
        browser.click("[data-testid='versions'] li:nth-of-type(2) button").await;
        wait_for_content(&path, b"one").await;
        assert_eq!(browser.console_errors().await, Vec::<String>::new());
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn read_only_token_can_only_download() {
        let (fleet, saved) = (Fleet::open(1, &[]), tempfile::tempdir().unwrap());
        fleet.upload("song.txt", b"la la").await;
        let alice = "alice".parse().unwrap();
        add_user(fleet.server.dir(), &alice, UserRole::Admin, false).unwrap();
        let token =
            create_token(fleet.server.dir(), &alice, TokenTerms { reads_only: true, ..TokenTerms::default() }).unwrap();
        let browser = Browser::open(&format!("{}/signin", fleet.url)).await;
        browser.find("input").await.send_keys(format!("{token}\n")).await.unwrap();
        browser.wait_until_current().await;
        wait_for_visible(&browser, ".upload-button", "", 0).await;
        browser.open_view("files").await;
        browser.click("[data-testid='file-row'] [popovertarget]").await;
        wait_for_visible(&browser, ".upload-button, .menu :is(button, label)", "", 1).await;
        browser
            .devtools("Browser.setDownloadBehavior", json!({"behavior": "allow", "downloadPath": saved.path()}))
            .await;
        browser.click_button("Download").await;
        wait_for_content(&saved.path().join("song.txt"), b"la la").await;
        drop_files(&browser, &["other.txt"]).await;
        browser.wait_for_text("notice", "read-only access").await;
    }
}

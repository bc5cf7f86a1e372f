//! A file's propagation trace and detail page.

use grapevine_testbed::fleet::{FailingHook, Fleet};
use grapevine_testbed::process::grapevine;
use grapevine_testbed::wait::wait_for_content;
use reqwest::Method;
use reqwest::multipart::{Form, Part};
use serde_json::json;
use shared::wire::rest::FileOut;

use crate::browser::{file, files};
use crate::support::browser::Browser;

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn propagation_trace_has_a_permalink() {
        let fleet = Fleet::open(5, &[]);
        let browser = Browser::open(&format!("{}/ui/", fleet.url)).await;
        browser.wait_for_text("headline", "5 of 5 machines online").await;
        let (song, name) = file("song", b"la la");
        browser.select_file("[data-testid='upload-input']", song.path()).await;
        browser.wait_for_text("file-way", &name).await;
        browser.wait_for_text("file-way", "content: 5 of 5 machines").await;
        browser.click_canvas_until("document.activeElement.matches(`[data-testid='peer-row'] input`)").await;
        browser.click("[data-testid='ripple']").await;
        browser.wait_for_attribute("[data-testid='ripple']", "aria-current", "true").await;
        // Only the entry peer got the update from the bridge, so the rest arrived over peer links.
        browser.wait_until("return document.querySelector('.topology').dataset.links >= 3").await;
        // The trace follows the newest file unless one is selected.
        let (other, other_name) = file("other", b"lala");
        browser.select_file("[data-testid='upload-input']", other.path()).await;
        browser.wait_for_text("file-way", &other_name).await;
        browser.wait_for_attribute("[data-testid='ripple']", "aria-current", "true").await;
        let files: Vec<FileOut> = fleet.get("/files").await;
        let chosen = &files.iter().find(|file| file.filename == name).unwrap().id;
        let another = Browser::open(&format!("{}/ui/#live/{chosen}", fleet.url)).await;
        another.wait_for_text("file-way", &name).await;
        another.wait_for_attribute("[data-testid='ripple']", "aria-current", "true").await;
        another.click("[data-testid='hops']").await;
        another.wait_for_attribute("[data-testid='hops']", "aria-current", "true").await;
        another.wait_until("return location.hash.startsWith('#hops/')").await;
        another.wait_for_text("file-way", &name).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn file_page_shows_versions_rollout_and_shares() {
        let fleet = Fleet::open(5, &[]);
        let form =
            |text: &'static str| Form::new().part("uploaded", Part::bytes(text.as_bytes()).file_name("song.txt"));
        let stored = fleet.request(Method::POST, "/files").multipart(form("one")).send().await.unwrap();
        let stored: FileOut = stored.json().await.unwrap();
        let path = format!("/files/{}", stored.id);
        let replaced = fleet.request(Method::PUT, &path).header("if-match", "\"1\"").multipart(form("two, longer"));
        assert_eq!(replaced.send().await.unwrap().status(), 200);
        let share = fleet.request(Method::POST, &format!("/shares/{}", stored.id));
        assert_eq!(share.json(&json!({ "target_user_id": "bob" })).send().await.unwrap().status(), 201);

        let browser = Browser::open(&format!("{}/ui/#files", fleet.url)).await;
        browser.wait_for_text("file-row", "song.txt").await;
        browser.click("[data-testid='file-row'] a.name").await;
        browser.wait_for_text("versions", "v2 · 11 B").await;
        browser.wait_for_text("versions", "v1 · 3 B").await;
        browser.wait_for_text("file-page", "5 of 5 machines done").await;
        let url = fleet.url.clone();
        for file in ["song.txt", &stored.id] {
            let (code, stdout, stderr) = grapevine(&["way", file, &url, "--user", "alice"]);
            assert!(code == 0 && stdout.starts_with("song.txt v2: known to 5 of 5 peers, "), "{stdout}{stderr}");
            assert!(stdout.lines().any(|line| line.starts_with("metadata ") && line.ends_with('█')), "{stdout}");
        }
        let (code, stdout, stderr) = grapevine(&["way", &stored.id, &url]);
        assert!(code == 0 && stdout.starts_with("song.txt v2: "), "an ID needs no user: {stdout}{stderr}");
        browser.wait_for_count("table.rollout tr[data-state='done']", 5).await;
        let saved = tempfile::tempdir().unwrap();
        browser
            .devtools("Browser.setDownloadBehavior", json!({"behavior": "allow", "downloadPath": saved.path()}))
            .await;
        browser.click("[aria-label='Machine to download from'] option:nth-of-type(2)").await;
        browser.click_button("Download from machine").await;
        wait_for_content(&saved.path().join("song.txt"), b"two, longer").await;
        browser.wait_for_text("shares", "bob").await;
        let bobs = Browser::open(&format!("{}/ui/#files/{}", fleet.url, stored.id)).await;
        bobs.switch_user("bob").await;
        bobs.wait_for_text("versions", "v2 · 11 B").await;
        browser.click_button("Revoke").await;
        browser.wait_for_count("[data-testid='shares'] li", 0).await;
        // Revoking the share updates the recipient's open tab.
        bobs.wait_for_count("[data-testid='versions'] li", 0).await;
        assert_eq!(files("bob", &fleet).await, []);
        // The detail page offers the same actions as the list.
        let (third, _) = file("third", b"three");
        browser.select_file("[data-testid='deeds'] [data-testid='file-replace']", third.path()).await;
        browser.wait_for_text("versions", "v3 · 5 B").await;
        browser.click("[data-testid='file-page'] a[href='#files']").await;
        browser.wait_for_text("file-row", "v3").await;
        browser.click("[data-testid='file-row'] a.name").await;
        browser.click("[data-testid='deeds'] button[aria-expanded]:nth-of-type(3)").await;
        browser.wait_for_text("file-delete-prompt", "Machines that deploy it keep their live release").await;
        browser.click("[data-testid='file-page'] [data-testid='file-delete-confirm']").await;
        browser.wait_for_text("file-page", "This file was deleted").await;
        assert_eq!(browser.console_errors().await, Vec::<String>::new());
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn file_page_follows_the_rollout() {
        let fleet = Fleet::open(1, &[]);
        let stored = fleet.upload("app.conf", b"one").await;
        let browser = Browser::open(&format!("{}/ui/#files/{}", fleet.url, stored.id)).await;
        browser.wait_for_count("table.rollout tr[data-state='done']", 1).await;

        let hook = FailingHook::new("syntax error in line 3");
        let mut peer = fleet.peer("web-01", &hook.flags());
        browser.find("table.rollout tbody tr:first-child[data-state='failed']").await;
        browser.wait_for_text("file-page", "1 of 2 machines done, 1 failed").await;
        browser.screenshot("file-page.png").await;
        assert_eq!(browser.accessibility_violations().await, Vec::<String>::new());

        peer.stop();
        hook.repair();
        peer.restart();
        browser.wait_for_count("table.rollout tr[data-state='done']", 2).await;
    }
}

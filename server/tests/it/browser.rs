//! End-to-end tests of the dashboard in a real browser.

mod broker;
mod clicks;
mod cross_origin;
mod demo;
pub(crate) mod directories;
mod faults;
mod file_list;
mod file_page;
mod gone;
mod guards;
mod laptop;
mod lessons;
mod live;
mod machines;
mod manual;
mod map;
mod optimised;
mod outage;
mod peer_dashboard;
mod phone;
mod playback;
mod production;
mod publishing;
mod readme;
mod releases;
mod search;
mod sentences;
mod services;
mod sessions;
mod teams;

use std::io::Write;

use grapevine_testbed::fleet::Fleet;
use reqwest::multipart::{Form, Part};
use reqwest::{Client, Method};
use shared::wire::condition::Condition;
use shared::wire::rest::FileOut;
use tempfile::NamedTempFile;

use crate::support::app::App;
use crate::support::browser::Browser;

async fn files(user: &str, fleet: &Fleet) -> Vec<FileOut> {
    let request = Client::new().get(format!("{}/files", fleet.url)).header("x-user-id", user);
    request.send().await.unwrap().json().await.unwrap()
}

/// Creates a temporary file to upload and returns it with its name.
pub(crate) fn file(prefix: &str, bytes: &[u8]) -> (NamedTempFile, String) {
    let mut file = tempfile::Builder::new().prefix(prefix).suffix(".txt").tempfile().unwrap();
    file.write_all(bytes).unwrap();
    let name = file.path().file_name().unwrap().to_str().unwrap().to_owned();
    (file, name)
}

/// Stops the timer that removes finished uploads from the tray, for a test that returns to them after any time.
async fn keep_finished_uploads(browser: &Browser) {
    let script = "const set = setTimeout; setTimeout = (run, ms, ...rest) => ms === 8000 ? 0 : set(run, ms, ...rest)";
    browser.eval(script).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn upload_propagates_while_peers_join_and_leave() {
    let mut fleet = Fleet::open(5, &[]);
    let browser = Browser::open_animated(&format!("{}/", fleet.url)).await;
    browser.wait_until_current().await;
    browser.wait_for_count("[data-testid='peer-row'][data-state='up']", 5).await;
    // The graph also shows the origin peer.
    browser.wait_for_attribute("[data-testid='topology']", "data-peers", "6").await;

    let (song, name) = file("song", b"heard it through the grapevine");
    browser.select_file("[data-testid='upload-input']", song.path()).await;
    browser.wait_for_text("file-way", "5 of 5 machines done").await;
    browser.wait_for_text("file-way", "after it was stored").await;
    browser.wait_for_text("upload-inspector", "at most").await;
    let time = async || browser.eval("return document.querySelector('.holds').innerText.split(', ')[1]").await.unwrap();
    let first_time = time().await;
    let repeats = "const shown = selector => [...document.querySelectorAll(selector)].filter(it => it.checkVisibility());
                   return [document.body.innerText.split('machines done').length - 1, shown('.lane').length, shown('.curl').length]";
    assert_eq!(browser.eval(repeats).await, Ok(serde_json::json!([1, 1, 1])));
    directories::check_appearance(&browser, "first-upload").await;
    browser.wait_in_files_view("file-row", &name).await;
    browser.wait_in_files_view("file-reach", "5 of 5 machines done").await;

    browser.click("[data-testid='peer-start']").await;
    browser.wait_for_count("[data-testid='peer-row'][data-state='up']", 6).await;
    browser.wait_in_files_view("file-reach", "6 of 6 machines done").await;
    browser.wait_for_attribute("[data-testid='topology']", "data-peers", "7").await;
    browser.wait_for_text("file-way", "6 of 6 machines done").await;

    assert_eq!(time().await, first_time, "a later peer must not change the time of the delivery");
    browser.wait_for_text("file-way", "after it was stored, apart from 1 that joined later").await;

    // When a button disappears, its replacement gets the focus.
    browser.click("[data-testid='peer-row'][data-state='up'] [data-testid='peer-leave']").await;
    browser.wait_for_count("[data-testid='peer-row'][data-state='left']", 1).await;
    browser.wait_for_focus("[data-state='left'] [data-testid='peer-rejoin']").await;
    browser.wait_for_text("headline", "5 of 6 machines online").await;
    browser.click("[data-testid='peer-row'][data-state='up'] [data-testid='peer-kill']").await;
    browser.wait_for_count("[data-testid='peer-row'][data-state='killed']", 1).await;
    browser.wait_for_focus("[data-state='killed'] [data-testid='peer-rejoin']").await;
    browser.wait_for_text("headline", "4 of 6 machines online").await;
    // Machines that had finished stay done.
    browser.wait_in_files_view("file-reach", "6 of 6 machines done").await;
    browser.click("[data-testid='peer-row'][data-state='killed'] [data-testid='peer-rejoin']").await;
    browser.wait_for_count("[data-testid='peer-row'][data-state='up']", 5).await;
    browser.wait_for_focus("[data-state='up'] [data-testid='peer-leave']").await;
    browser.wait_for_text("headline", "5 of 6 machines online").await;
    browser.wait_for_text("file-way", "6 of 6 machines done").await;
    assert_eq!(browser.console_errors().await, Vec::<String>::new());
    fleet.server.kill();
}

/// Replaces v4 of a file after another client has uploaded v5, and resolves the conflict by keeping both.
async fn keeps_both(browser: &Browser, fleet: &Fleet, id: &str) {
    let (own, own_name) = file("own", b"own");
    let replace = format!("[data-file-id='{id}'] [data-testid='file-replace']");
    browser.open_view("files").await;
    browser.eval(&format!("document.querySelector(`{replace}`).dispatchEvent(new MouseEvent('click'))")).await.unwrap();
    fleet.put(id, 4, "theirs.txt", b"again").await;
    browser.wait_for_text("file-row", "v5").await;
    browser.select_file(&replace, own.path()).await;
    browser.open_view("live").await;
    browser.find(&format!("[data-testid='upload-item'] a[href='#files/{id}']")).await;
    browser.click("[data-testid='upload-keep']").await;
    browser.wait_in_files_view("file-row", &own_name).await;
}

/// Shares a file and checks that focus moves to the input and back to the menu button.
async fn shares_without_the_mouse(browser: &Browser, row: &str) {
    browser.open_view("files").await;
    browser.click(&format!("{row} [popovertarget]")).await;
    browser.click(&format!("{row} .menu button[aria-expanded]")).await;
    browser.wait_for_focus("[data-testid='share-with']").await;
    browser.find("[data-testid='share-with']").await.send_keys("bob\n").await.unwrap();
    browser.wait_for_text("notice", "bob can now see").await;
    browser.wait_for_focus(&format!("{row} [popovertarget]")).await;
    // The recipient sees the file.
    browser.switch_user("bob").await;
    browser.wait_for_count("[data-testid='file-row']", 1).await;
    browser.wait_for_text("file-row", "alice").await;
}

/// Checks the copy button without the Clipboard API, as on plain HTTP.
async fn copies_a_line_without_a_clipboard(browser: &Browser) {
    browser.eval("Object.defineProperty(navigator, 'clipboard', { value: undefined }); return null").await.unwrap();
    browser.open_view("live").await;
    browser.click(".curl summary").await;
    browser.click(".curl[open] .commands button").await;
    browser
        .wait_until("return /Copied|Selected/.test(document.querySelector('.curl[open] .commands button').innerText)")
        .await;
}

/// A hanging server adds a banner and dims the page, which one width in each theme covers.
async fn check_accessibility(scheme: &str, hanging_width: u32) {
    let fleet = Fleet::open(5, &[]);
    let browser = Browser::open(&format!("{}/ui/", fleet.url)).await;
    browser.wait_until_current().await;
    let (song, _) = file("song", b"la la");
    browser.select_file("[data-testid='upload-input']", song.path()).await;
    browser.wait_for_text("file-way", "after it was stored").await;
    browser.click("[data-testid='peer-kill']").await;
    browser.wait_for_count("[data-testid='peer-row'][data-state='killed']", 1).await;
    browser.open_view("lab").await;
    browser.click("[data-testid='lab-run']").await;
    browser.find("[data-testid='lab-race'] tbody tr").await;
    browser.open_view("files").await;
    browser.click("[data-testid='file-row'] [popovertarget]").await;
    browser.click("[data-testid='file-row'] .menu button[aria-expanded]").await;
    browser.find("[data-testid='share-with']").await;
    let width = |width: u32| {
        browser.devtools(
            "Emulation.setDeviceMetricsOverride",
            serde_json::json!({"width": width, "height": 1200, "deviceScaleFactor": 1, "mobile": false}),
        )
    };
    let check = async |when: &str, widths: &[u32]| {
        browser.set_color_scheme(scheme).await;
        for &pixels in widths {
            width(pixels).await;
            for view in ["live", "machines", "files", "time", "lab", "simulator"] {
                browser.open_view(view).await;
                let faults = browser.accessibility_violations().await;
                assert_eq!(faults, Vec::<String>::new(), "{view}, {scheme}, {pixels} pixels wide, {when}");
                if when == "connected" || view == "live" {
                    browser.screenshot(&format!("{view}-{scheme}-{pixels}-{when}.png")).await;
                }
                let is_wide = "return document.documentElement.scrollWidth > innerWidth";
                assert_eq!(browser.eval(is_wide).await.unwrap(), false, "{view} scrolls sideways at {pixels} pixels");
            }
        }
    };
    check("connected", &[360, 1280]).await;
    fleet.server.process().freeze();
    browser.wait_for_text("stale", "ago").await;
    check("while the server hangs", &[hanging_width]).await;
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn replace_drop_cancel_retry_and_share() {
        let fleet = Fleet::open(5, &[]);
        // Unknown paths under `/ui/` lead to the dashboard.
        let browser = Browser::open(&format!("{}/ui/a/b", fleet.url)).await;
        keep_finished_uploads(&browser).await;
        browser.wait_until_current().await;
        let (one, name) = file("one", b"one");
        browser.select_file("[data-testid='upload-input']", one.path()).await;
        browser.wait_in_files_view("file-row", &name).await;
        browser.click("[data-testid='upload-end']").await; // dismissed

        // Replacing a file updates the row that started the upload.
        let (two, _) = file("two", b"two");
        browser.open_view("files").await;
        browser.select_file("[data-testid='file-replace']", two.path()).await;
        browser.wait_for_text("file-row", "v2").await;
        browser.open_view("live").await;
        browser.wait_for_text("file-way", "5 of 5 machines done").await;
        browser.click("[data-testid='upload-end']").await;

        // Files dropped outside the drop zone are uploaded without navigating away.
        let drop = "const data = new DataTransfer();
        for (const name of ['one.txt', 'another.txt', 'dropped.txt']) data.items.add(new File([name], name));
        const happen = kind => document.querySelector('h1').dispatchEvent(
            new DragEvent(kind, { dataTransfer: data, bubbles: true, cancelable: true }));
        return [happen('dragover'), happen('drop')];";
        assert_eq!(
            browser.eval(drop).await.unwrap(),
            serde_json::json!([false, false]),
            "both events must have their default prevented"
        );
        for name in ["one.txt", "another.txt", "dropped.txt"] {
            browser.wait_in_files_view("file-row", name).await;
            browser.click("[data-testid='upload-end']").await;
        }

        // Cancel an upload in progress, then retry it.
        let (large, large_name) = file("large", &vec![b'x'; 300_000]);
        browser.throttle_uploads(Some(30_000)).await;
        browser.select_file("[data-testid='upload-input']", large.path()).await;
        browser.wait_for_text("upload-progress", " left").await;
        browser.click("[data-testid='upload-end']").await;
        browser.wait_for_text("upload-progress", "Cancelled").await;
        browser.throttle_uploads(None).await;
        browser.click("[data-testid='upload-retry']").await;
        browser.wait_in_files_view("file-row", &large_name).await;
        browser.click("[data-testid='upload-end']").await;

        // A retry does not overwrite another client's newer version until the user confirms.
        let third = files("alice", &fleet).await.into_iter().find(|file| file.filename == name).unwrap();
        let row = format!("[data-file-id='{}']", third.id);
        browser.throttle_uploads(Some(30_000)).await;
        browser.open_view("files").await;
        browser.select_file(&format!("{row} [data-testid='file-replace']"), large.path()).await;
        browser.open_view("live").await;
        browser.wait_for_text("upload-progress", " left").await;
        browser.click("[data-testid='upload-end']").await;
        browser.wait_for_text("upload-progress", "Cancelled").await;
        let body = Form::new().part("uploaded", Part::bytes(b"theirs".as_slice()).file_name("theirs.txt"));
        let theirs =
            fleet.request(Method::PUT, &format!("/files/{}", third.id)).header("if-match", "\"2\"").multipart(body);
        assert_eq!(theirs.send().await.unwrap().status(), 200);
        browser.wait_for_text("file-way", "theirs.txt v3").await;
        browser.throttle_uploads(None).await;
        browser.click("[data-testid='upload-retry']").await;
        browser.wait_for_text("upload-progress", "uploaded v3").await;
        browser.wait_for_text("upload-retry", "Replace the newer version").await;
        browser.click("[data-testid='upload-retry']").await;
        browser.wait_in_files_view("file-row", "v4").await;
        browser.click("[data-testid='upload-end']").await;

        keeps_both(&browser, &fleet, &third.id).await;

        shares_without_the_mouse(&browser, &row).await;
        copies_a_line_without_a_clipboard(&browser).await;
        let errors = browser.console_errors().await;
        let unexpected: Vec<_> = errors.iter().filter(|error| !error.contains("412")).collect();
        assert!(unexpected.is_empty(), "{errors:?}");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn dashboard_reports_server_hang_crash_and_recovery() {
        let mut fleet = Fleet::open(5, &[]);
        let browser = Browser::open(&format!("{}/ui/", fleet.url)).await;
        keep_finished_uploads(&browser).await;
        browser.wait_until_current().await;
        browser.wait_for_text("age", "updated").await;
        let (song, name) = file("song", b"la la");
        browser.select_file("[data-testid='upload-input']", song.path()).await;
        browser.wait_for_text("file-way", "5 of 5 machines done").await;
        browser.open_view("lab").await;
        browser.find("[data-testid='lab-run']").await;
        browser.open_view("live").await;

        fleet.server.process().freeze();
        browser.wait_for_text("stale", "ago").await;
        browser.wait_for_attribute("[data-testid='page']", "class", "page old").await;
        for action in ["peer-start", "peer-kill", "lab-run"] {
            browser.wait_for_attribute(&format!("[data-testid='{action}']"), "aria-disabled", "true").await;
        }
        browser.click("[data-testid='peer-kill']").await;
        browser.wait_for_text("notice", "The request was not sent").await;
        fleet.server.process().thaw();
        browser.wait_until_current().await;
        browser.wait_for_count("[data-testid='stale']", 0).await;
        browser.wait_for_count("[data-testid='peer-row'][data-state='up']", 5).await;

        fleet.server.kill();
        browser.wait_for_text("connection", "Disconnected").await;
        browser.wait_for_text("stale", "ago").await;
        browser.open_view("time").await;
        fleet.server.restart();
        browser.wait_until_current().await;
        browser.wait_for_text("event-row", "started").await;
        browser.open_view("live").await;
        browser.wait_for_count("[data-testid='peer-row'][data-state='up']", 5).await;
        // Earlier results survive the reconnect.
        browser.wait_in_files_view("file-row", &name).await;
        browser.wait_in_files_view("file-reach", "5 of 5 machines done").await;
        browser.wait_for_text("upload-progress", "5 of 5 machines done").await;
        browser.wait_for_count("[data-testid='upload-progress'] [data-step='open']", 0).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn light_dashboard_is_accessible() {
        Box::pin(check_accessibility("light", 1280)).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn dark_dashboard_is_accessible() {
        Box::pin(check_accessibility("dark", 360)).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn conditions_are_shown_and_cleared_under_a_base_path() {
        let app = App::start_under("/vine").await;
        app.state.hub.raise(Condition::DamagedPeerState, "the state of peer 2 was quarantined");
        let browser = Browser::open(&app.url("/vine/ui/")).await;
        browser.open_view("time").await;
        browser.wait_for_text("event-row", "condition").await;
        browser.click("[data-testid='problems-link']").await;
        browser.wait_for_text("problem", "the state of peer 2 was quarantined").await;
        browser.set_color_scheme("dark").await;
        assert_eq!(browser.accessibility_violations().await, Vec::<String>::new());
        let link = browser.eval("return document.querySelector('[data-testid=problem] a').href").await.unwrap();
        assert_eq!(link, app.url("/vine/docs/troubleshooting#damaged_peer_state"));
        let ready: serde_json::Value = app.get("alice", "/vine/ready").await.json().await.unwrap();
        assert_eq!(link, app.url(ready["conditions"][0]["docs"].as_str().unwrap()));
        app.state.hub.clear(Condition::DamagedPeerState);
        browser.wait_for_count("[data-testid='problem']", 0).await;

        // Every request stays under the base path.
        browser.open_view("live").await;
        let (song, name) = file("song", b"la la");
        browser.select_file("[data-testid='upload-input']", song.path()).await;
        browser.wait_in_files_view("file-row", &name).await;
        let paths = "return performance.getEntriesByType('resource').map(entry => new URL(entry.name).pathname)";
        let paths: Vec<String> = serde_json::from_value(browser.eval(paths).await.unwrap()).unwrap();
        assert!(paths.iter().any(|path| path == "/vine/files"), "{paths:?}");
        assert!(paths.iter().all(|path| path.starts_with("/vine/")), "{paths:?}");
        browser.open_view("live").await;
        browser.click(".curl summary").await;
        browser.wait_until("return !!document.querySelector('.curl code')?.textContent.includes('/vine/files')").await;
    }
}

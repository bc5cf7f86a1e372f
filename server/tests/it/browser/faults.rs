//! Fault injection, guided lessons and the concurrency lab.

use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::wait::eventually;
use reqwest::Method;
use serde_json::json;
use shared::wire::rest::PeerOut;

use crate::browser::{file, files};
use crate::support::browser::Browser;

/// Selects the first `count` running peers in the list.
async fn select_peers(browser: &Browser, count: usize) {
    let boxes = "[...document.querySelectorAll(`[data-testid='peer-row'][data-state='up'] input`)]";
    browser.eval(&format!("{boxes}.slice(0, {count}).forEach(box => box.click())")).await.unwrap();
    browser.wait_for_count("[data-testid='peer-row'] input:checked", count).await;
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn partitioned_peers_catch_up_after_healing() {
        let fleet = Fleet::open(5, &[]);
        let browser = Browser::open(&format!("{}/ui/", fleet.url)).await;
        browser.wait_for_count("[data-testid='peer-row'][data-state='up']", 5).await;
        select_peers(&browser, 2).await;
        let links = "Number(document.querySelector('canvas').dataset.links)";
        let before = browser.eval(&format!("return {links}")).await.unwrap();
        browser.click("[data-testid='fault-form'] > summary").await;
        browser.click_button("Isolate").await;
        browser.wait_for_text("faults", "partitioned from all others").await;
        browser.wait_for_text("headline", "1 fault injected").await;

        let (song, _) = file("song", &vec![b'x'; 300_000]);
        browser.select_file("[data-testid='upload-input']", song.path()).await;
        browser.wait_in_files_view("file-reach", "3 of 5 machines done").await;
        let stored = files("alice", &fleet).await.remove(0);
        assert_eq!((stored.peers_reached, stored.peers_holding), (Some(3), Some(3)));
        // The graph drops the links across the partition.
        browser.wait_until(&format!("return {links} < {before}")).await;
        browser.click_button("Heal").await;
        eventually("all peers hold the file", async || files("alice", &fleet).await[0].peers_holding == Some(5)).await;
        browser.wait_for_text("headline", "5 of 5 machines online").await;

        // Arrow keys select a peer, and all actions apply to the selection.
        let press = async |key: &str, chosen| {
            let press = format!(
                "document.querySelector('canvas').dispatchEvent(new KeyboardEvent('keydown', {{ key: '{key}' }}))"
            );
            browser.eval(&press).await.unwrap();
            browser.wait_for_count("[data-testid='peer-row'] input:checked", chosen).await;
        };
        press("ArrowRight", 1).await;
        // Skip the origin peer, which cannot be killed.
        let is_server = "return document.querySelector(`[data-testid='peer-row']:has(input:checked)`).textContent.includes('this server')";
        if browser.eval(is_server).await.unwrap() == true {
            press("ArrowRight", 1).await;
        }
        let panel = "[...document.querySelectorAll('.deeds button')].find(button => button.checkVisibility() && button.ariaBusy !== 'true' && button.textContent ===";
        for (action, up) in [("Kill", 4), ("Rejoin", 5)] {
            browser
                .wait_until(&format!("const button = {panel} '{action}'); button?.click(); return Boolean(button)"))
                .await;
            browser.wait_for_count("[data-testid='peer-row'][data-state='up']", up).await;
        }
        press("Enter", 1).await;
        browser.wait_for_focus("[data-testid='peer-row']:has(input:checked) input").await;
        press("Escape", 0).await;
        // On a phone, the actions appear in a dismissible sheet.
        press("ArrowRight", 1).await;
        let phone = serde_json::json!({ "width": 360, "height": 740, "deviceScaleFactor": 1, "mobile": false });
        browser.devtools("Emulation.setDeviceMetricsOverride", phone).await;
        browser.click(".tray .fold").await;
        browser.wait_for_count("[data-testid='peer-row'] input:checked", 0).await;

        // A tab opened later also shows the propagation tree.
        let late = Browser::open(&format!("{}/ui/#hops", fleet.url)).await;
        late.wait_until("return Number(document.querySelector('canvas').dataset.links) >= 3").await;
        late.wait_until("return !document.querySelector('.modes').textContent.includes('Showing the map')").await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn single_link_can_be_cut_and_components_show_status() {
        let fleet = Fleet::open(5, &[]);
        let browser = Browser::open(&format!("{}/ui/", fleet.url)).await;
        browser.wait_for_count("[data-testid='peer-row'][data-state='up']", 5).await;
        // Load the inspector first, because the search for a link does not yield to the browser.
        select_peers(&browser, 1).await;
        browser.find("[data-testid='inspector']").await;
        browser
            .click_canvas_until("document.querySelector(`[data-testid='inspector'] h2`)?.textContent.includes(' – ')")
            .await;
        browser.wait_for_count("[data-testid='peer-links'] tr", 1).await;
        browser.click("[data-testid='fault-form'] > summary").await;
        browser.click_button("Isolate").await;
        browser.wait_for_text("faults", "partitioned from each other").await;
        browser.click_button("Heal").await;

        let panel = "document.querySelector(`[data-testid='server-part']`)";
        browser.click_canvas_until(&format!("{panel}?.textContent.includes('Keeps changes on disk')")).await;
        browser.wait_for_count("[data-testid='peer-row'] input:checked", 0).await;
        // Arrow keys move on to the next component.
        for (key, expected) in
            [("ArrowRight", "outbox to the bridge"), ("ArrowRight", "waits until it has stored them")]
        {
            let press = format!(
                "document.querySelector('canvas').dispatchEvent(new KeyboardEvent('keydown', {{ key: '{key}' }}))"
            );
            browser.eval(&press).await.unwrap();
            browser.wait_for_text("server-part", expected).await;
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn uploads_propagate_whichever_peer_is_partitioned() {
        let fleet = Fleet::open(5, &[]);
        let peers: Vec<PeerOut> = fleet.get("/peers").await;
        for (peer, alive) in peers.iter().zip([4, 3, 2, 1]) {
            let fault = json!({ "kind": "cut", "peers": [peer.id] });
            assert_eq!(fleet.request(Method::POST, "/faults").json(&fault).send().await.unwrap().status(), 201);
            fleet.upload("song.txt", peer.id.as_bytes()).await;
            eventually("the remaining peers hold the file", async || {
                files("alice", &fleet).await[0].peers_holding == Some(alive)
            })
            .await;
            let actions = format!("/peers/{}/actions", peer.id);
            let killed = fleet.request(Method::POST, &actions).json(&json!({ "action": "kill" })).send().await.unwrap();
            assert_eq!(killed.status(), 200);
            assert_eq!(fleet.request(Method::DELETE, "/faults").send().await.unwrap().status(), 204);
            assert_eq!(files("alice", &fleet).await[0].peers_holding, Some(alive));
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn frozen_peer_catches_up_and_lesson_tracks_progress() {
        let fleet = Fleet::open(5, &[]);
        let browser = Browser::open(&format!("{}/ui/", fleet.url)).await;
        browser.wait_for_count("[data-testid='peer-row'][data-state='up']", 5).await;
        browser.click("[data-testid='learn']").await;
        browser.wait_for_text("lesson", "Upload a file").await;
        select_peers(&browser, 1).await;
        browser.find("[data-testid='peer-links'] tr").await;
        browser
            .eval("document.querySelectorAll(`[data-testid='inspector'] details`).forEach(part => part.open = true)")
            .await
            .unwrap();
        browser.wait_for_text("peer-log", "connected to").await;
        let (early, name) = file("early", b"la");
        browser.select_file("[data-testid='upload-input']", early.path()).await;
        browser.wait_for_text("peer-files", &format!("{name} v1: complete")).await;
        browser.click_button("Freeze").await;
        browser.wait_for_text("inspector", "No details available").await;
        browser.wait_for_count("[data-testid='peer-row'][data-state='frozen']", 1).await;
        let (song, _) = file("song", b"la la");
        browser.select_file("[data-testid='upload-input']", song.path()).await;
        browser.wait_in_files_view("file-reach", "4 of 5 machines done").await;
        browser.wait_for_attribute("[data-testid='lesson']", "data-done", "1").await;
        browser.click_button("Heal all").await;
        browser.wait_in_files_view("file-reach", "5 of 5 machines done").await;
        browser.wait_for_text("peer-counters", "applied").await;
        browser.click("[data-testid='ripple']").await;
        browser.wait_for_text("lesson-done", "Lesson complete").await;
        crate::browser::lessons::choose(&browser, "A race condition and its fixes").await;
        browser.wait_for_attribute("[data-testid='lesson']", "data-done", "0").await;
        browser.click_button("Close").await;
        assert_eq!(browser.console_errors().await, Vec::<String>::new());
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn lab_shows_starvation_deadlock_and_lost_updates() {
        let fleet = Fleet::open(5, &[]);
        let browser = Browser::open(&format!("{}/ui/#lab", fleet.url)).await;
        browser.wait_until_current().await;
        browser.find("[data-testid='lab-run']").await;
        let packets = "[...document.querySelectorAll('.fields label')].find(label => /Items per producer/.test(label.textContent))";
        let change = format!(
            "const field = {packets}.querySelector('input'); field.value = 1; field.dispatchEvent(new Event('input'))"
        );
        // A run with one item could finish before the click that stops it.
        browser.click("[data-testid='lab-run']").await;
        browser.click_button("Stop").await;
        browser.wait_for_text("lab-section", "The run was stopped").await;
        browser.eval(&change).await.unwrap();
        browser.click("[data-testid='lab-run']").await;
        browser.wait_for_text("lab-turns", "FIFO").await;
        browser.wait_for_text("lab-deadlocks", "Deadlock: thread").await;
        browser.wait_for_text("lab-deadlocks", "No deadlock").await;
        browser.wait_for_count("[data-testid='lab-log'] li", 6).await;
        browser.click_button("Step thread 1").await;
        browser.click_button("Step thread 2").await;
        browser.wait_for_count("[data-testid='interleavings'] [data-possible='true']", 2).await;
        browser.wait_for_count("[data-testid='interleavings'] [data-possible='true'][data-lost='true']", 2).await;
        browser.click_button("Reset").await;
        browser.wait_for_count("[data-testid='interleavings'] [data-possible='true']", 6).await;
    }
}

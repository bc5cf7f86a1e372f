//! Fault injection, guided lessons and the concurrency lab.

use reqwest::Method;
use reqwest::multipart::{Form, Part};
use serde_json::json;
use shared::wire::rest::PeerOut;

use crate::browser::{by_alice, file, files, serve};
use crate::support::app::eventually;
use crate::support::browser::Browser;
use crate::support::ports::free_ports;

/// Selects the first `count` running peers in the list.
async fn choose(browser: &Browser, count: usize) {
    let boxes = "[...document.querySelectorAll(`[data-testid='peer-row'][data-state='up'] input`)]";
    browser.runs(&format!("{boxes}.slice(0, {count}).forEach(box => box.click())")).await.unwrap();
    browser.counts("[data-testid='peer-row'] input:checked", count).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn partitioned_peers_catch_up_after_healing() {
    let (dir, [port]) = (tempfile::tempdir().unwrap(), free_ports());
    let _server = serve(port, dir.path());
    let browser = Browser::open(&format!("http://127.0.0.1:{port}/ui/")).await;
    browser.counts("[data-testid='peer-row'][data-state='up']", 5).await;
    choose(&browser, 2).await;
    let links = "Number(document.querySelector('canvas').dataset.links)";
    let before = browser.runs(&format!("return {links}")).await.unwrap();
    browser.presses("Cut off").await;
    browser.sees("faults", "cut off from all others").await;
    browser.sees("headline", "1 fault made by hand").await;

    let (song, _) = file("song", &vec![b'x'; 300_000]);
    browser.chooses("[data-testid='upload-input']", song.path()).await;
    browser.knows("file-reach", "3 of 5 peers").await;
    let stored = files("alice", port).await.remove(0);
    assert_eq!((stored.peers_reached, stored.peers_holding), (Some(3), Some(3)));
    // The graph drops the links across the partition.
    browser.is_so(&format!("return {links} < {before}")).await;
    browser.presses("Heal").await;
    eventually("all peers hold the file", async || files("alice", port).await[0].peers_holding == Some(5)).await;
    browser.sees("headline", "5 of 5 peers up").await;

    // Arrow keys select a peer, and all actions apply to the selection.
    let press = async |key: &str, chosen| {
        let press =
            format!("document.querySelector('canvas').dispatchEvent(new KeyboardEvent('keydown', {{ key: '{key}' }}))");
        browser.runs(&press).await.unwrap();
        browser.counts("[data-testid='peer-row'] input:checked", chosen).await;
    };
    press("ArrowRight", 1).await;
    // Skip the origin peer, which cannot be killed.
    let is_server = "return document.querySelector(`[data-testid='peer-row']:has(input:checked)`).textContent.includes('this server')";
    if browser.runs(is_server).await.unwrap() == true {
        press("ArrowRight", 1).await;
    }
    let panel = "[...document.querySelectorAll('.deeds button')].find(button => button.checkVisibility() && button.textContent ===";
    for (deed, up) in [("Kill", 4), ("Rejoin", 5)] {
        browser.is_so(&format!("const button = {panel} '{deed}'); button?.click(); return Boolean(button)")).await;
        browser.counts("[data-testid='peer-row'][data-state='up']", up).await;
    }
    press("Enter", 1).await;
    browser.has_focus("[data-testid='peer-row']:has(input:checked) input").await;
    press("Escape", 0).await;
    // On a phone, the actions appear in a dismissible sheet.
    press("ArrowRight", 1).await;
    let phone = serde_json::json!({ "width": 360, "height": 740, "deviceScaleFactor": 1, "mobile": false });
    browser.commands("Emulation.setDeviceMetricsOverride", phone).await;
    browser.clicks(".tray .fold").await;
    browser.counts("[data-testid='peer-row'] input:checked", 0).await;

    // A tab opened later also shows the propagation tree.
    let late = Browser::open(&format!("http://127.0.0.1:{port}/ui/#hops")).await;
    late.is_so("return Number(document.querySelector('canvas').dataset.links) >= 3").await;
    late.is_so("return !document.querySelector('.modes').textContent.includes('this is the map')").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn single_link_can_be_cut_and_components_show_status() {
    let (dir, [port]) = (tempfile::tempdir().unwrap(), free_ports());
    let _server = serve(port, dir.path());
    let browser = Browser::open(&format!("http://127.0.0.1:{port}/ui/")).await;
    browser.counts("[data-testid='peer-row'][data-state='up']", 5).await;
    browser.points_at("document.querySelector(`[data-testid='inspector'] h2`)?.textContent.includes(' – ')").await;
    browser.counts("[data-testid='peer-links'] tr", 1).await;
    browser.presses("Cut off").await;
    browser.sees("faults", "cut off from each other").await;
    browser.presses("Heal").await;

    let panel = "document.querySelector(`[data-testid='server-part']`)";
    browser.points_at(&format!("{panel}?.textContent.includes('Keeps what changed')")).await;
    browser.counts("[data-testid='peer-row'] input:checked", 0).await;
    // Arrow keys move on to the next component.
    for (key, says) in [("ArrowRight", "outbox to the bridge"), ("ArrowRight", "hears when that has them")] {
        let press =
            format!("document.querySelector('canvas').dispatchEvent(new KeyboardEvent('keydown', {{ key: '{key}' }}))");
        browser.runs(&press).await.unwrap();
        browser.sees("server-part", says).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn uploads_propagate_whichever_peer_is_partitioned() {
    let (dir, [port]) = (tempfile::tempdir().unwrap(), free_ports());
    let _server = serve(port, dir.path());
    let peers: Vec<PeerOut> = by_alice(Method::GET, port, "/peers").send().await.unwrap().json().await.unwrap();
    for (peer, alive) in peers.iter().zip([4, 3, 2, 1]) {
        let fault = json!({ "kind": "cut", "peers": [peer.id] });
        assert_eq!(by_alice(Method::POST, port, "/faults").json(&fault).send().await.unwrap().status(), 201);
        let form = Form::new().part("uploaded", Part::bytes(peer.id.clone().into_bytes()).file_name("song.txt"));
        assert_eq!(by_alice(Method::POST, port, "/files").multipart(form).send().await.unwrap().status(), 201);
        eventually("the remaining peers hold the file", async || {
            files("alice", port).await[0].peers_holding == Some(alive)
        })
        .await;
        let actions = format!("/peers/{}/actions", peer.id);
        let killed = by_alice(Method::POST, port, &actions).json(&json!({ "action": "kill" })).send().await.unwrap();
        assert_eq!(killed.status(), 200);
        assert_eq!(by_alice(Method::DELETE, port, "/faults").send().await.unwrap().status(), 204);
        assert_eq!(files("alice", port).await[0].peers_holding, Some(alive));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn frozen_peer_catches_up_and_lesson_tracks_progress() {
    let (dir, [port]) = (tempfile::tempdir().unwrap(), free_ports());
    let _server = serve(port, dir.path());
    let browser = Browser::open(&format!("http://127.0.0.1:{port}/ui/")).await;
    browser.counts("[data-testid='peer-row'][data-state='up']", 5).await;
    browser.clicks("[data-testid='learn']").await;
    browser.sees("lesson", "Upload a file").await;
    choose(&browser, 1).await;
    browser.finds("[data-testid='peer-links'] tr").await;
    browser
        .runs("document.querySelectorAll(`[data-testid='inspector'] details`).forEach(part => part.open = true)")
        .await
        .unwrap();
    browser.sees("peer-log", "linked with").await;
    let (early, name) = file("early", b"la");
    browser.chooses("[data-testid='upload-input']", early.path()).await;
    browser.sees("peer-files", &format!("{name} v1: has it")).await;
    browser.presses("Freeze").await;
    browser.sees("inspector", "It says nothing of itself now").await;
    browser.counts("[data-testid='peer-row'][data-state='frozen']", 1).await;
    let (song, _) = file("song", b"la la");
    browser.chooses("[data-testid='upload-input']", song.path()).await;
    browser.knows("file-reach", "4 of 5 peers").await;
    browser.has("[data-testid='lesson']", "data-done", "1").await;
    browser.presses("Heal all").await;
    browser.knows("file-reach", "5 of 5 peers").await;
    browser.sees("peer-counters", "applied").await;
    browser.clicks("[data-testid='ripple']").await;
    browser.sees("lesson-done", "Done").await;
    browser.presses("A race and its cure").await;
    browser.has("[data-testid='lesson']", "data-done", "0").await;
    browser.presses("Close").await;
    assert_eq!(browser.console_errors().await, Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread")]
async fn lab_shows_starvation_deadlock_and_lost_updates() {
    let (dir, [port]) = (tempfile::tempdir().unwrap(), free_ports());
    let _server = serve(port, dir.path());
    let browser = Browser::open(&format!("http://127.0.0.1:{port}/ui/#lab")).await;
    browser.finds("[data-testid='lab-run']").await;
    let packets = "[...document.querySelectorAll('.fields label')].find(label => /Packets/.test(label.textContent))";
    let change = format!(
        "const field = {packets}.querySelector('input'); field.value = 1; field.dispatchEvent(new Event('change'))"
    );
    browser.runs(&change).await.unwrap();
    browser.clicks("[data-testid='lab-run']").await;
    browser.clicks("[data-testid='lab-stop']").await;
    browser.sees("lab-section", "The run is over").await;
    browser.clicks("[data-testid='lab-run']").await;
    browser.sees("lab-turns", "who asked first").await;
    browser.sees("lab-deadlocks", "A cycle: thread").await;
    browser.sees("lab-deadlocks", "No deadlock").await;
    browser.counts("[data-testid='lab-log'] li", 6).await;
    browser.presses("Thread 1 goes on").await;
    browser.presses("Thread 2 goes on").await;
    browser.counts("[data-testid='interleavings'] [data-possible='true']", 2).await;
    browser.counts("[data-testid='interleavings'] [data-possible='true'][data-lost='true']", 2).await;
    browser.presses("Begin anew").await;
    browser.counts("[data-testid='interleavings'] [data-possible='true']", 6).await;
}

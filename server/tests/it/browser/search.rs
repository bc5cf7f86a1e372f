//! Searching, filtering, selection and presentation mode.

use grapevine_base::log_lines::Line;
use grapevine_testbed::fleet::{Fleet, form};
use grapevine_testbed::ports::free_ports;
use grapevine_testbed::process::Process;
use reqwest::Client;
use serde_json::json;

use crate::support::browser::Browser;

/// Sets the value of the input or select with the given `data-testid` or ARIA label.
async fn set_field(browser: &Browser, name: &str, value: &str) {
    let field = format!("document.querySelector(`[data-testid='{name}'], select[aria-label='{name}']`)");
    let set = format!(
        "{field}.value = {}; {field}.dispatchEvent(new Event({field}.tagName == 'INPUT' ? 'input' : 'change', {{ bubbles: true }}))",
        json!(value)
    );
    browser.eval(&set).await.unwrap();
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn files_can_be_searched_and_sorted() {
        let fleet = Fleet::open(5, &[]);
        for (name, size) in [("notes.txt", 9), ("song.ogg", 900), ("Notes of old", 90)] {
            fleet.upload(name, &vec![b'x'; size]).await;
        }
        let browser = Browser::open(&format!("{}/ui/#files", fleet.url)).await;
        let expect_rows = async |names: &[&str]| {
            let shown =
                "[...document.querySelectorAll(`[data-testid='file-row'] .name`)].map(name => name.textContent)";
            browser.wait_until(&format!("return JSON.stringify({shown}) == {}", json!(json!(names).to_string()))).await;
        };
        expect_rows(&["Notes of old", "song.ogg", "notes.txt"]).await;
        set_field(&browser, "order", "largest").await;
        expect_rows(&["song.ogg", "Notes of old", "notes.txt"]).await;
        set_field(&browser, "find", "notes").await;
        expect_rows(&["Notes of old", "notes.txt"]).await;
        set_field(&browser, "find", "nothing").await;
        browser.wait_until("return document.body.innerText.includes('No file names contain “nothing”.')").await;
        set_field(&browser, "find", "").await;
        set_field(&browser, "order", "name").await;
        expect_rows(&["Notes of old", "notes.txt", "song.ogg"]).await;

        // A file's page lists only its own events.
        browser.click("[data-testid='file-row'] .name").await;
        browser.wait_for_text("event-row", "Notes of old uploaded as v1").await;
        browser
            .wait_until("return !document.querySelector(`[data-testid='file-events']`).textContent.includes('song')")
            .await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn events_can_be_filtered_paused_and_linked() {
        let fleet = Fleet::open(5, &[]);
        fleet.upload("song.ogg", &[b'x'; 9]).await;
        fleet.upload("other.ogg", &[b'x'; 9]).await;
        let browser = Browser::open(&format!("{}/ui/#time", fleet.url)).await;
        browser.wait_for_text("event-row", "song.ogg").await;
        set_field(&browser, "Topic", "peer").await;
        let all = |what: &str| {
            format!(
                "const rows = [...document.querySelectorAll(`[data-testid='event-row']`)]; return rows.length > 0 && rows.every(row => {what})"
            )
        };
        browser.wait_until(&all("row.dataset.topic == 'peer'")).await;
        set_field(&browser, "Topic", "gossip").await;
        browser.wait_until(&all("row.dataset.topic == 'gossip'")).await;
        let choose = async |what: &str, index: u8| {
            let list = format!("document.querySelector(`select[aria-label='{what}']`)");
            browser
                .eval(&format!("{list}.selectedIndex = {index}; {list}.dispatchEvent(new Event('change'))"))
                .await
                .unwrap();
            list
        };
        let peer = choose("Peer", 2).await;
        browser.wait_until(&all(&format!("row.textContent.includes({peer}.selectedOptions[0].textContent)"))).await;
        for what in ["Topic", "Peer"] {
            choose(what, 0).await;
        }
        // Filtering by file also shows its propagation trace.
        choose("File", 2).await;
        browser.wait_until(&all("row.textContent.includes('song.ogg')")).await;
        browser.wait_for_text("shown-way", "song.ogg").await;
        choose("File", 0).await;
        browser.wait_for_text("shown-way", "other.ogg").await;

        browser.click_button("Pause").await;
        let rows = "return document.querySelector('ol.events').textContent";
        let before = browser.eval(rows).await.unwrap();
        fleet.upload("later.ogg", &[b'x'; 9]).await;
        browser.wait_for_text("live", " new").await;
        assert_eq!(browser.eval(rows).await.unwrap(), before);
        // Playback catches up and goes live.
        browser.click_button("Play").await;
        browser.wait_for_attribute("[data-testid='live']", "aria-current", "true").await;
        browser.wait_for_text("event-row", "later.ogg").await;
        browser.click_button("Pause").await;
        browser.click("[data-testid='live']").await;
        browser.wait_for_attribute("[data-testid='live']", "aria-current", "true").await;

        // An event's link selects both its time and its file.
        browser.click("[data-testid='event-row'][data-topic='content'] a").await;
        browser.wait_for_attribute("[data-testid='live']", "aria-current", "false").await;
        browser.wait_until("return /^#time\\/\\d+\\/[-\\w]+$/.test(location.hash)").await;
        browser.wait_until(&all("row.textContent.includes('later.ogg')")).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn long_peer_list_is_paginated() {
        let dir = tempfile::tempdir().unwrap();
        let [port] = free_ports();
        let arguments = format!("serve --port {port} --peer-port 0 --max-peers 50 --peers 50 --data-dir");
        let arguments: Vec<_> = arguments.split(' ').chain(dir.path().to_str()).collect();
        let server = Process::start(&arguments);
        server.wait_for_log(Line::Ready(None));

        // With the origin peer, the list is one longer than a page.
        let browser = Browser::open(&format!("http://127.0.0.1:{port}/ui/")).await;
        browser.wait_for_attribute("[data-testid='topology']", "data-peers", "51").await;
        browser.wait_for_count("[data-testid='peer-row']", 50).await;
        browser.click_button("More").await;
        browser.wait_for_count("[data-testid='peer-row']", 51).await;
        browser.wait_for_count("[data-testid='more-peers']", 0).await;
        let request = Client::new().post(format!("http://127.0.0.1:{port}/files")).header("x-user-id", "alice");
        assert_eq!(request.multipart(form("everywhere.txt", b"xxxxxxxxx")).send().await.unwrap().status(), 201);
        browser.wait_for_text("file-way", "content: 50 of 50 machines").await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn lasso_selects_peers_and_shortcut_toggles_presentation_mode() {
        let fleet = Fleet::open(5, &[]);
        let browser = Browser::open(&format!("{}/ui/", fleet.url)).await;
        browser.wait_for_count("[data-testid='peer-row'][data-state='up']", 5).await;
        let around = "const canvas = document.querySelector(`[data-testid='topology']`), box = canvas.getBoundingClientRect();
        const at = (type, x, y) => canvas.dispatchEvent(new MouseEvent(type,
            { buttons: type == 'click' ? 0 : 1, clientX: box.x + 1 + x * (box.width - 2), clientY: box.y + 1 + y * (box.height - 2), bubbles: true }));
        for (const [x, y] of [[0, 0], [.5, 0], [1, 0], [1, .5], [1, 1], [.5, 1], [0, 1], [0, .5]]) at('mousemove', x, y);
        at('click', 0, 0)";
        browser.eval(around).await.unwrap();
        // The selection includes the origin peer.
        browser.wait_for_count("[data-testid='peer-row'] input:checked", 6).await;
        browser.click("[data-testid='fault-form'] > summary").await;
        browser.click_button("Isolate").await;
        browser.wait_for_text("faults", "partitioned from").await;
        browser.click_button("Heal").await;

        // The headline is smaller beside a count of problems, which the partition may still cause. Measure it in that state.
        let size = "const count = document.querySelector('.problem-count'), was = count.hidden;
            count.hidden = false;
            const size = parseFloat(getComputedStyle(document.querySelector('h1')).fontSize);
            count.hidden = was;
            return size";
        let before = browser.eval(size).await.unwrap().as_f64().unwrap();
        let press = "document.dispatchEvent(new KeyboardEvent('keydown', { key: 'p', bubbles: true }))";
        // The shortcut is ignored while an input has the focus.
        browser.eval(&format!("document.querySelector('.user input').focus(); {press}")).await.unwrap();
        assert_eq!(browser.eval(size).await.unwrap().as_f64(), Some(before));
        browser.eval(&format!("document.activeElement.blur(); {press}")).await.unwrap();
        browser.wait_until(&format!("{} == {}", size, before * 1.5)).await;
        browser.click_button("Present").await;
        browser.wait_until(&format!("{size} == {before}")).await;
    }
}

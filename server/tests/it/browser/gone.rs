//! A machine that was forgotten, or that ended with its server, is gone from every view.

use std::time::Duration;

use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::ports::free_ports;
use grapevine_testbed::wait::eventually;
use shared::wire::rest::{PeerOut, TopologyOut};
use tokio::time::sleep;

use crate::support::browser::Browser;

/// Longer than a server needs to fetch a neighbour's census, and to announce a machine that it has found there.
const DISCOVERY_TIME: Duration = Duration::from_secs(5);

async fn kill_and_open_the_machine(browser: &Browser) {
    browser.open_view("live").await;
    browser.click("[data-testid='peer-row']:has([aria-label='Select web-2']) [data-testid='peer-kill']").await;
    browser.wait_for_text("headline", "web-2 is offline").await;
    browser.click("[data-testid='problems-link']").await;
    browser.click("[data-testid='problem'] a[href^='#machines/']").await;
    browser.wait_for_text("machine-details", "web-2").await;
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn killed_local_peer_is_forgotten_or_rejoins_from_its_panel() {
        let (fleet, _) = crate::demo::start(3).await;
        let browser = Browser::open(&format!("{}/ui/", fleet.url)).await;
        kill_and_open_the_machine(&browser).await;
        browser.click_button("Forget").await;
        browser.click_button("Forget machine").await;
        browser.wait_for_text("headline", "2 of 2 machines online").await;
        browser.wait_for_attribute("[data-testid='problem-count']", "hidden", "true").await;
        assert_eq!(fleet.get::<Vec<PeerOut>>("/peers").await.len(), 2);

        // The next peer takes over its name and data.
        browser.open_view("live").await;
        browser.click_button("Start a peer").await;
        browser.wait_for_text("map-release", "Healthy on 3 of 3").await;
        kill_and_open_the_machine(&browser).await;
        browser.click_button("Rejoin").await;
        browser.wait_for_text("headline", "3 of 3 machines online").await;

        // Its content was on its disk.
        browser.open_view("time").await;
        browser.wait_for_text("past-events", "web-2 has the content of").await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn restart_leaves_no_phantom_and_keeps_the_ripple() {
        let mut fleet = Fleet::open(1, &[]);
        let [port] = free_ports();
        let _terminal = fleet.peer("web-1", &["--ui-listen", &format!("127.0.0.1:{port}")]);
        let browser = Browser::open(&format!("{}/ui/", fleet.url)).await;
        browser.wait_for_text("headline", "2 of 2 machines online").await;
        let temporary: PeerOut = fleet.post("/peers").await.json().await.unwrap();
        fleet.upload("app.conf", b"one").await;
        browser.wait_for_text("file-way", "3 of 3 machines done").await;
        eventually("the census of web-1 has the temporary peer", async || {
            let response = reqwest::get(format!("http://127.0.0.1:{port}/topology")).await.unwrap();
            let TopologyOut { peers, .. } = response.json().await.unwrap();
            peers.iter().any(|peer| peer.id == temporary.id && peer.files.is_some())
        })
        .await;

        fleet.server.kill();
        browser.find("[data-testid='stale']").await;
        fleet.server.restart();
        browser.wait_until_current().await;
        browser.wait_for_count("[data-testid='peer-row'][data-state='online']", 1).await;
        sleep(DISCOVERY_TIME).await;

        let machines = fleet.machines().await.len();
        let peers = fleet.get::<TopologyOut>("/topology").await.peers.len();
        assert_eq!((machines, peers), (2, 3));
        browser.wait_for_attribute("[data-testid='ripple']", "aria-current", "true").await;
        fleet.upload("next.conf", b"two").await;
        browser.wait_for_text("file-way", "2 of 2 machines done").await;
    }
}

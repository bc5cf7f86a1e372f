//! The read-only dashboard of a standalone peer.

use grapevine_base::log_lines::Line;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::ports::free_ports;
use grapevine_testbed::process::Process;
use reqwest::Client;
use shared::wire::rest::{FileOut, PeerOut};

use crate::support::browser::Browser;

#[tokio::test(flavor = "multi_thread")]
async fn peer_dashboard_shows_overlay_and_files_read_only() {
    let own = tempfile::tempdir().unwrap();
    let [page] = free_ports();
    let fleet = Fleet::open(5, &[]);
    let peers: Vec<PeerOut> = fleet.get("/peers").await;
    let (address, contact) = (format!("127.0.0.1:{page}"), peers[0].addr.to_string());
    let flags = ["peer", "--port", "0", "--peer", &contact, "--ui-listen", &address, "--data-dir"];
    let peer = Process::start(&[&flags[..], &[own.path().to_str().unwrap()]].concat());
    peer.wait_for_log(Line::Ready(None));

    let browser = Browser::open(&format!("http://{address}/")).await;
    // The remote peers include the origin peer.
    browser.wait_for_text("headline", "1 of 1 peer up, 6 remote").await;
    browser.open_view("files").await;
    browser.wait_until("return document.body.innerText.includes('None yet.')").await;
    fleet.upload("song.ogg", b"la la").await;
    browser.wait_for_text("file-row", "song.ogg").await;
    browser.wait_for_text("file-reach", "1 of 1 peer").await;
    browser.wait_for_text("file-row", "song.ogg").await;
    // Files that the peer holds can be downloaded from it.
    browser.click("[data-testid='file-row'] [popovertarget]").await;
    let offered = "return [...document.querySelectorAll('.menu:popover-open button, .menu:popover-open label')].filter(button => button.checkVisibility()).map(button => button.innerText)";
    assert_eq!(browser.eval(offered).await.unwrap(), serde_json::json!(["Download"]));
    browser.click_button("Download").await;
    browser.wait_for_text("notice", "Downloading song.ogg").await;
    let listed: Vec<FileOut> =
        Client::new().get(format!("http://{address}/files")).send().await.unwrap().json().await.unwrap();
    let url = format!("http://{address}/files/{}", listed[0].id);
    let response = Client::new().get(&url).header("range", "bytes=3-4").send().await.unwrap();
    assert_eq!((response.status().as_u16(), response.text().await.unwrap().as_str()), (206, "la"));
    browser.click("[data-testid='file-row'] .name").await;
    browser.wait_for_text("event-row", "downloaded song.ogg v1").await;
    browser.wait_for_text("deeds", "Download").await;
    browser.open_view("live").await;
    let acts = "return [...document.querySelectorAll(`[data-testid='peer-kill'], [data-testid='upload-input'], [data-testid='peer-start']`)].some(button => button.checkVisibility())";
    assert_eq!(browser.eval(acts).await.unwrap(), false);
    assert_eq!(browser.accessibility_violations().await, Vec::<String>::new());
    let refused = Client::new().post(format!("http://{address}/files")).header("x-user-id", "alice").send().await;
    assert_eq!(refused.unwrap().status(), 405);
    assert_eq!(browser.console_errors().await, Vec::<String>::new());
}

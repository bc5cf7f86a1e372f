//! The read-only dashboard of a standalone peer.

use reqwest::multipart::{Form, Part};
use reqwest::{Client, Method};
use server::log_lines::Line;
use shared::wire::rest::{FileOut, PeerOut};

use crate::browser::{by_alice, serve};
use crate::support::browser::Browser;
use crate::support::ports::free_ports;
use crate::support::process::Process;

#[tokio::test(flavor = "multi_thread")]
async fn peer_dashboard_shows_overlay_and_files_read_only() {
    let (dir, own, [port, page]) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap(), free_ports());
    let _server = serve(port, dir.path());
    let peers: Vec<PeerOut> = by_alice(Method::GET, port, "/peers").send().await.unwrap().json().await.unwrap();
    let (address, contact) = (format!("127.0.0.1:{page}"), peers[0].addr.to_string());
    let flags = ["peer", "--port", "0", "--peer", &contact, "--ui-listen", &address, "--data-dir"];
    let peer = Process::start(&[&flags[..], &[own.path().to_str().unwrap()]].concat());
    peer.says(Line::Ready(None));

    let browser = Browser::open(&format!("http://{address}/")).await;
    // The remote peers include the origin peer.
    browser.sees("headline", "1 of 1 peer up, 6 elsewhere").await;
    browser.goes_to("files").await;
    browser.is_so("return document.body.innerText.includes('None yet.')").await;
    let form = Form::new().part("uploaded", Part::bytes(b"la la".to_vec()).file_name("song.ogg"));
    assert_eq!(by_alice(Method::POST, port, "/files").multipart(form).send().await.unwrap().status(), 201);
    browser.sees("file-row", "song.ogg").await;
    browser.sees("file-reach", "1 of 1 peer").await;
    browser.sees("file-row", "song.ogg").await;
    // Files that the peer holds can be downloaded from it.
    browser.clicks("[data-testid='file-row'] [popovertarget]").await;
    let offered = "return [...document.querySelectorAll('.menu:popover-open button, .menu:popover-open label')].filter(button => button.checkVisibility()).map(button => button.innerText)";
    assert_eq!(browser.runs(offered).await.unwrap(), serde_json::json!(["Download"]));
    browser.presses("Download").await;
    browser.sees("notice", "Downloaded song.ogg").await;
    let listed: Vec<FileOut> =
        Client::new().get(format!("http://{address}/files")).send().await.unwrap().json().await.unwrap();
    let url = format!("http://{address}/files/{}", listed[0].id);
    let answer = Client::new().get(&url).header("range", "bytes=3-4").send().await.unwrap();
    assert_eq!((answer.status().as_u16(), answer.text().await.unwrap().as_str()), (206, "la"));
    browser.clicks("[data-testid='file-row'] .name").await;
    browser.sees("event-row", "holds song.ogg v1").await;
    browser.sees("deeds", "Download").await;
    browser.goes_to("live").await;
    let acts = "return [...document.querySelectorAll(`[data-testid='peer-kill'], [data-testid='upload-input'], [data-testid='peer-start']`)].some(button => button.checkVisibility())";
    assert_eq!(browser.runs(acts).await.unwrap(), false);
    assert_eq!(browser.accessibility_faults().await, Vec::<String>::new());
    let refused = Client::new().post(format!("http://{address}/files")).header("x-user-id", "alice").send().await;
    assert_eq!(refused.unwrap().status(), 405);
    assert_eq!(browser.console_errors().await, Vec::<String>::new());
}

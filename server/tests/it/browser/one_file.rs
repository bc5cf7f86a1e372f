//! A file's propagation trace and detail page.

use reqwest::Method;
use reqwest::multipart::{Form, Part};
use shared::wire::rest::FileOut;

use crate::browser::{by_alice, file, files, serve};
use crate::data::grapevine;
use crate::support::browser::Browser;
use crate::support::ports::free_ports;

#[tokio::test(flavor = "multi_thread")]
async fn propagation_trace_has_a_permalink() {
    let (dir, [port]) = (tempfile::tempdir().unwrap(), free_ports());
    let _server = serve(port, dir.path());
    let browser = Browser::open(&format!("http://127.0.0.1:{port}/ui/")).await;
    browser.sees("headline", "5 of 5 peers up").await;
    let (song, name) = file("song", b"la la");
    browser.chooses("[data-testid='upload-input']", song.path()).await;
    browser.sees("file-way", &name).await;
    browser.sees("file-way", "bytes: 5 of 5 peers").await;
    browser.points_at("document.activeElement.matches(`[data-testid='peer-row'] input`)").await;
    browser.clicks("[data-testid='ripple']").await;
    browser.has("[data-testid='ripple']", "aria-current", "true").await;
    // Only the entry peer got the update from the bridge, so the rest arrived over peer links.
    browser.is_so("return document.querySelector('.topology').dataset.links >= 3").await;
    // The trace follows the newest file unless one is selected.
    let (other, other_name) = file("other", b"lala");
    browser.chooses("[data-testid='upload-input']", other.path()).await;
    browser.sees("file-way", &other_name).await;
    browser.has("[data-testid='ripple']", "aria-current", "true").await;
    let files: Vec<FileOut> = by_alice(Method::GET, port, "/files").send().await.unwrap().json().await.unwrap();
    let chosen = &files.iter().find(|file| file.filename == name).unwrap().id;
    let another = Browser::open(&format!("http://127.0.0.1:{port}/ui/#live/{chosen}")).await;
    another.sees("file-way", &name).await;
    another.has("[data-testid='ripple']", "aria-current", "true").await;
    another.clicks("[data-testid='hops']").await;
    another.has("[data-testid='hops']", "aria-current", "true").await;
    another.is_so("return location.hash.startsWith('#hops/')").await;
    another.sees("file-way", &name).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn file_page_shows_versions_holders_and_shares() {
    let (dir, [port]) = (tempfile::tempdir().unwrap(), free_ports());
    let _server = serve(port, dir.path());
    let form = |text: &'static str| Form::new().part("uploaded", Part::bytes(text.as_bytes()).file_name("song.txt"));
    let stored = by_alice(Method::POST, port, "/files").multipart(form("one")).send().await.unwrap();
    let stored: FileOut = stored.json().await.unwrap();
    let path = format!("/files/{}", stored.id);
    let replaced = by_alice(Method::PUT, port, &path).header("if-match", "\"1\"").multipart(form("two, longer"));
    assert_eq!(replaced.send().await.unwrap().status(), 200);
    let share = by_alice(Method::POST, port, &format!("/shares/{}", stored.id));
    assert_eq!(share.json(&serde_json::json!({ "target_user_id": "bob" })).send().await.unwrap().status(), 201);

    let browser = Browser::open(&format!("http://127.0.0.1:{port}/ui/#files")).await;
    browser.sees("file-row", "song.txt").await;
    browser.clicks("[data-testid='file-row'] a.name").await;
    browser.sees("versions", "v2 · 11 B").await;
    browser.sees("versions", "v1 · 3 B").await;
    browser.sees("file-page", "5 of 5 peers").await;
    let url = format!("http://127.0.0.1:{port}");
    for file in ["song.txt", &stored.id] {
        let (code, told, wrong) = grapevine(&["way", file, &url, "--user", "alice"]);
        assert!(code == 0 && told.starts_with("song.txt v2: known to 5 of 5 peers, "), "{told}{wrong}");
        assert!(told.lines().any(|line| line.starts_with("know ") && line.ends_with('█')), "{told}");
    }
    let (code, _, wrong) = grapevine(&["way", &stored.id, &url]);
    assert!(code == 1 && wrong.contains("the server wants to know who is asking"), "{wrong}");
    // The origin peer is also a holder.
    browser.counts("[data-testid='holders'] li", 6).await;
    browser.presses("Download from it").await;
    browser.sees("notice", "Downloaded song.txt").await;
    browser.sees("shares", "bob").await;
    let bobs = Browser::open(&format!("http://127.0.0.1:{port}/ui/#files/{}", stored.id)).await;
    bobs.becomes("bob").await;
    bobs.sees("versions", "v2 · 11 B").await;
    browser.presses("End").await;
    browser.counts("[data-testid='shares'] li", 0).await;
    // Revoking the share updates the recipient's open tab.
    bobs.counts("[data-testid='versions'] li", 0).await;
    assert_eq!(files("bob", port).await, []);
    // The detail page offers the same actions as the list.
    let (third, _) = file("third", b"three");
    browser.chooses("[data-testid='deeds'] [data-testid='file-replace']", third.path()).await;
    browser.sees("versions", "v3 · 5 B").await;
    browser.clicks("[data-testid='file-page'] a[href='#files']").await;
    browser.sees("file-row", "v3").await;
    browser.clicks("[data-testid='file-row'] a.name").await;
    browser.clicks("[data-testid='deeds'] button[aria-expanded]:nth-of-type(3)").await;
    browser.clicks("[data-testid='file-page'] [data-testid='file-delete-confirm']").await;
    browser.sees("file-page", "It was deleted").await;
    assert_eq!(browser.console_errors().await, Vec::<String>::new());
}

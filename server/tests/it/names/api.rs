//! The `/names` routes, rollback and directory listings.

use std::collections::BTreeSet;
use std::process::Command;

use futures_util::future::join_all;
use grapevine_control::wire::publication::PublishOut;
use grapevine_testbed::client::Workspace;
use grapevine_testbed::fleet::Fleet;
use reqwest::{Method, RequestBuilder};
use shared::wire::directory::{self, Entry, Kind, MEDIA_TYPE};
use shared::wire::names::EntryOut;
use shared::wire::rest::FileOut;

fn put(fleet: &Fleet, name: &str, content: impl Into<reqwest::Body>) -> RequestBuilder {
    fleet.request(Method::PUT, &format!("/names/{name}")).body(content)
}

async fn status(request: RequestBuilder) -> u16 {
    request.send().await.unwrap().status().as_u16()
}

async fn published(request: RequestBuilder) -> (u16, PublishOut) {
    let response = request.send().await.unwrap().error_for_status().unwrap();
    (response.status().as_u16(), response.json().await.unwrap())
}

async fn text(fleet: &Fleet, path: &str) -> String {
    fleet.request(Method::GET, path).send().await.unwrap().text().await.unwrap()
}

#[tokio::test]
async fn name_gains_a_version_only_when_its_content_changes() {
    let fleet = Fleet::cluster(0, &[]);
    for (content, expected) in [("a", (201, 1, true)), ("a", (200, 1, false)), ("b", (200, 2, true))] {
        let (status, out) = published(put(&fleet, "web/app.conf", content)).await;
        assert_eq!((status, out.file.version, out.changed), expected);
    }
    assert_eq!(
        [text(&fleet, "/names/web/app.conf").await, text(&fleet, "/names/web/app.conf?version=1").await],
        ["b", "a"]
    );
    let as_bob = reqwest::Client::new().get(format!("{}/names/web/app.conf?user=bob", fleet.url));
    assert_eq!(status(as_bob).await, 404);

    let delete = || fleet.request(Method::DELETE, "/names/web/app.conf");
    assert_eq!(
        [status(delete().header("If-Match", "\"1\"")).await, status(delete()).await, status(delete()).await],
        [412, 204, 404]
    );
    let (status, again) = published(put(&fleet, "web/app.conf", "c")).await;
    assert_eq!((status, again.file.version), (201, 4), "an ETag must not be reused");
}

#[tokio::test]
async fn preconditions_are_optional_and_allow_a_retry() {
    let fleet = Fleet::open(0, &[]);
    for (header, value, content, expected) in [
        ("If-Match", "*", "a", 412),
        ("If-None-Match", "*", "a", 201),
        ("If-None-Match", "*", "b", 412),
        ("If-Match", "\"1\"", "b", 200),
        ("If-Match", "\"1\"", "b", 200),
        ("If-Match", "\"1\"", "c", 412),
    ] {
        assert_eq!(status(put(&fleet, "a", content).header(header, value)).await, expected, "{header}: {value}");
    }
    assert_eq!(fleet.get::<Vec<FileOut>>("/names").await[0].version, 2);
}

#[tokio::test]
async fn concurrent_first_pushes_create_one_file() {
    let fleet = Fleet::open(0, &[]);
    let results = join_all((0..16).map(|number| published(put(&fleet, "race", number.to_string())))).await;
    assert_eq!(results.iter().filter(|(status, _)| *status == 201).count(), 1);
    assert_eq!(results.iter().map(|(_, out)| out.file.version).collect::<BTreeSet<_>>(), (1..=16).collect());
    assert_eq!(fleet.get::<Vec<FileOut>>("/files").await.len(), 1);
}

#[tokio::test]
async fn duplicates_bind_to_the_oldest_file_and_block_deletion() {
    let fleet = Fleet::open(0, &[]);
    let (oldest, newer) = (fleet.upload("cafe\u{301}", b"a").await, fleet.upload("caf\u{e9}", b"b").await);
    assert_eq!(published(put(&fleet, "caf\u{e9}", "c")).await.1.file.id, oldest.id);
    let listed: Vec<FileOut> = fleet.get("/names").await;
    assert_eq!(listed.iter().map(|file| (&file.id, file.version)).collect::<Vec<_>>(), [(&oldest.id, 2)]);
    let refusal = fleet.request(Method::DELETE, "/names/caf\u{e9}").send().await.unwrap();
    assert_eq!(refusal.status(), 409);
    assert!(refusal.text().await.unwrap().contains(&newer.id));
}

#[tokio::test]
async fn listing_pages_through_a_prefix() {
    let fleet = Fleet::open(0, &[]);
    for name in ["a", "b/1", "b/2", "b/\u{e9}", "b0", "c"] {
        published(put(&fleet, name, "x")).await;
    }
    let (mut next, mut names) = (Some("/names?prefix=b/&limit=2".to_owned()), Vec::new());
    while let Some(path) = next {
        let response = fleet.request(Method::GET, &path).send().await.unwrap();
        next =
            response.headers().get("link").map(|link| link.to_str().unwrap().split(['<', '>']).nth(1).unwrap().into());
        names.extend(response.json::<Vec<FileOut>>().await.unwrap().into_iter().map(|file| file.filename));
    }
    assert_eq!(names, ["b/1", "b/2", "b/\u{e9}"]);
}

#[tokio::test]
async fn bad_uploads_store_nothing() {
    let fleet = Fleet::open(0, &["--max-upload-bytes", "10000"]);
    let escape = Entry { path: "../a".into(), mode: 0o644, kind: Kind::File { size_bytes: 0 } };
    let archive = |body: &[u8]| [&directory::preamble(), body, &directory::TRAILER].concat();
    for (request, expected) in [
        (put(&fleet, "a", ""), 422),
        (put(&fleet, "a", archive(&[])), 422),
        (put(&fleet, "a", archive(&escape.header())), 422),
        (put(&fleet, "a/", "x"), 422),
        (put(&fleet, "a%2F..%2Fb", "x"), 422),
        (put(&fleet, "a%0Ab", "x"), 422),
        (put(&fleet, "a%FF", "x"), 400),
        (put(&fleet, "a", vec![0; 10_001]), 413),
        (put(&fleet, "a", "x").header("Content-Type", "multipart/form-data; boundary=x"), 415),
        (put(&fleet, "a", "x").header("Content-Range", "bytes 0-0/2"), 400),
        (put(&fleet, "a", "x").header("Repr-Digest", format!("sha-256=:{}=:", "A".repeat(43))), 400),
    ] {
        let description = format!("{request:?}");
        assert_eq!(status(request).await, expected, "{description}");
    }
    assert_eq!(fleet.get::<Vec<FileOut>>("/files").await, []);
    assert_eq!(status(put(&fleet, "a?allow_empty=true", "")).await, 201);
}

#[tokio::test]
async fn rollback_needs_retained_content_and_is_repeatable() {
    let fleet = Fleet::open(0, &["--keep-versions", "3"]);
    let mut id = String::new();
    for content in ["a", "b", "c", "d"] {
        id = published(put(&fleet, "app", content)).await.1.file.id;
    }
    let roll_back = |version: u64| {
        fleet.request(Method::POST, &format!("/files/{id}/rollback")).json(&serde_json::json!({ "version": version }))
    };
    assert_eq!([status(roll_back(1)).await, status(roll_back(9)).await], [409, 404]);
    assert_eq!(status(roll_back(2).header("If-Match", "\"2\"")).await, 412);
    for changed in [true, false] {
        let (_, out) = published(roll_back(3).header("If-Match", "\"4\"")).await;
        assert_eq!((out.file.version, out.changed), (5, changed));
    }
    assert_eq!(text(&fleet, "/names/app").await, "c");
    let history: Vec<FileOut> = fleet.get(&format!("/files/{id}/history")).await;
    assert_eq!(history.iter().map(|version| version.pruned).collect::<Vec<_>>(), [false, false, false, true, true]);
}

#[tokio::test]
async fn archive_from_gnu_tar_is_a_directory_with_paged_entries() {
    let fleet = Fleet::open(0, &[]);
    let workspace = Workspace::new(&fleet);
    for name in ["tree/a/b", "tree/a.txt", &format!("tree/{}", "n".repeat(150))] {
        workspace.write(name, "text");
    }
    let protocol = include_str!("../../../../docs/internals/protocol.md");
    let command = protocol.split('`').find(|code| code.starts_with("tar -c")).unwrap().replace("DIR", "tree");
    let archive = Command::new("sh").args(["-c", &command]).current_dir(workspace.path("")).output().unwrap().stdout;
    let file = published(put(&fleet, "tree", archive)).await.1.file;
    assert_eq!(file.content_type, MEDIA_TYPE);
    let page: Vec<EntryOut> = fleet.get(&format!("/files/{}/entries?offset=1&limit=2", file.id)).await;
    assert_eq!(
        page.iter().map(|entry| (&*entry.path, entry.size_bytes)).collect::<Vec<_>>(),
        [("a/b", 4), ("a.txt", 4)]
    );
    let plain = fleet.upload("plain", b"text").await;
    assert_eq!(status(fleet.request(Method::GET, &format!("/files/{}/entries", plain.id))).await, 422);
}

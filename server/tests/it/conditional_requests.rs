//! Conditional requests and ranges (RFC 9110, sections 13 and 14), caching (RFC 9111) and compression. Header parsing
//! and precedence have unit tests.

use std::collections::BTreeSet;

use grapevine_testbed::fleet::Fleet;
use reqwest::multipart::{Form, Part};
use reqwest::{Method, Response};
use shared::wire::rest::FileOut;

use crate::support::app::App;

async fn call(app: &App, method: &Method, path: &str, headers: &[(&str, &str)]) -> Response {
    let call = app.request_as("alice", method.clone(), path);
    headers.iter().fold(call, |call, (name, value)| call.header(*name, *value)).send().await.unwrap()
}

fn header<'a>(response: &'a Response, name: &str) -> &'a str {
    response.headers().get(name).map_or("", |value| value.to_str().unwrap())
}

/// Methods, request headers and the expected status.
type Row<'a> = (&'a [Method], &'a [(&'a str, &'a str)], u16);

#[tokio::test]
async fn preconditions_follow_rfc_9110() {
    const GET: Method = Method::GET;
    const HEAD: Method = Method::HEAD;
    const PUT: Method = Method::PUT;
    const DELETE: Method = Method::DELETE;
    const PAST: &str = "Sun, 06 Nov 1994 08:49:37 GMT";
    const FUTURE: &str = "Fri, 06 Nov 2893 08:49:37 GMT";
    let app = App::start().await;
    let file = app.upload("alice", "a", "0123456789").await;
    let path = format!("/files/{}", file.id);
    let table: &[Row<'_>] = &[
        (&[GET, HEAD], &[("if-match", "\"1\"")], 200),
        (&[GET, HEAD, PUT, DELETE], &[("if-match", "\"2\"")], 412),
        (&[GET, HEAD, PUT, DELETE], &[("if-match", "\"x,*,y\"")], 412),
        (&[GET, HEAD, PUT, DELETE], &[("if-match", "W/\"1\"")], 412),
        (&[GET, HEAD], &[("if-none-match", "*")], 304),
        (&[PUT, DELETE], &[("if-none-match", "*")], 412),
        (&[PUT, DELETE], &[("if-match", "*"), ("if-none-match", "*")], 412),
        (&[PUT, DELETE], &[("if-match", "*"), ("if-none-match", "\"1\"")], 412),
        (&[PUT, DELETE], &[("if-none-match", "\"2\"")], 428),
        (&[GET, HEAD], &[("if-none-match", "W/\"1\"")], 304),
        (&[GET, HEAD], &[("if-modified-since", FUTURE)], 304),
        (&[GET, HEAD], &[("if-modified-since", PAST)], 200),
        (&[GET, HEAD, PUT, DELETE], &[("if-unmodified-since", PAST)], 412),
        (&[GET, HEAD], &[("if-unmodified-since", FUTURE)], 200),
        (&[PUT, DELETE], &[("if-unmodified-since", FUTURE)], 428),
        (&[GET], &[("range", "bytes=2-4")], 206),
        (&[GET], &[("range", "Bytes=2-4")], 206),
        (&[HEAD], &[("range", "bytes=2-4")], 200),
        (&[GET], &[("range", "bytes=0-1,4-5")], 200),
        (&[GET], &[("range", "bytes=10-")], 416),
        (&[HEAD], &[("range", "bytes=10-")], 200),
        (&[GET], &[("range", "bytes=2-4"), ("if-range", "\"1\"")], 206),
        (&[GET], &[("range", "bytes=2-4"), ("if-range", "\"2\"")], 200),
        (&[GET], &[("range", "bytes=2-4"), ("if-range", "W/\"1\"")], 200),
        (&[GET], &[("range", "bytes=2-4"), ("if-match", "\"2\"")], 412),
        (&[GET], &[("range", "bytes=2-4"), ("if-none-match", "\"1\"")], 304),
        (&[GET], &[("range", "bytes=10-"), ("if-none-match", "\"1\"")], 304),
    ];
    for (methods, headers, status) in table {
        for method in *methods {
            let response = call(&app, method, &path, headers).await;
            assert_eq!(response.status().as_u16(), *status, "{method} {headers:?}");
            if *status == 412 || *status == 304 {
                assert_eq!(header(&response, "etag"), "\"1\"", "{method} {headers:?}");
            }
        }
    }
    // Authorization is checked before preconditions.
    app.share("alice", &file.id, "bob").await;
    let put = app.request_as("bob", Method::DELETE, &path).header("if-match", "\"7\"").send().await.unwrap();
    assert_eq!(put.status(), 403);
    let put = app.put("alice", &file.id, "*", "new").header("if-none-match", "\"2\"").send().await.unwrap();
    assert_eq!(put.status(), 200);
}

#[tokio::test]
async fn date_shared_by_two_versions_validates_neither() {
    let app = App::start().await;
    let id = app.upload("alice", "a", "one").await.id;
    app.put("alice", &id, "*", "two").send().await.unwrap().error_for_status().unwrap();
    let catalogue = rusqlite::Connection::open(app.dir.join("grapevine.db")).unwrap();
    for (change, query, expected) in [
        ("UPDATE versions SET stored_ms = 5000 + version", "", [200, 412, 200]),
        ("", "?version=2", [304, 206, 200]),
        ("UPDATE versions SET stored_ms = 4999 WHERE version = 1", "", [304, 206, 200]),
        ("DELETE FROM versions WHERE version = 1", "", [200, 412, 200]),
    ] {
        catalogue.execute_batch(change).unwrap();
        let path = format!("/files/{id}{query}");
        let first = app.get("alice", &path).await;
        let (date, range) = (header(&first, "last-modified"), ("range", "bytes=1-"));
        let requests: [&[_]; 3] =
            [&[("if-modified-since", date)], &[("if-unmodified-since", date), range], &[("if-range", date), range]];
        for (headers, status) in requests.into_iter().zip(expected) {
            assert_eq!(call(&app, &Method::GET, &path, headers).await.status(), status, "{change} {headers:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn metadata_etag_tracks_the_rollout_and_works_in_if_match() {
    let fleet = Fleet::cluster(0, &[]);
    let file = fleet.upload("a", b"one").await;
    let request = |method, rest: &str| fleet.request(method, &format!("/files/{}{rest}", file.id));
    let tag = async || header(&request(Method::GET, "/meta").send().await.unwrap(), "etag").to_owned();
    let status = async |request: reqwest::RequestBuilder| request.send().await.unwrap().status();
    let first = tag().await;
    let _peers = fleet.peers(1).await;
    fleet.wait_for_rollout(&file, |rollout| rollout.complete).await;
    assert_eq!(status(request(Method::GET, "/meta").header("if-none-match", &first)).await, 200);
    assert_eq!(status(request(Method::GET, "/meta").header("if-match", &first)).await, 200);
    for (content, expected) in [("two", 200), ("three", 412)] {
        let form = Form::new().part("file", Part::text(content).file_name("a"));
        assert_eq!(status(request(Method::PUT, "").header("if-match", &first).multipart(form)).await, expected);
    }
    assert_eq!(status(request(Method::DELETE, "").header("if-match", tag().await)).await, 204);
}

#[tokio::test]
async fn range_of_empty_file_returns_whole_file() {
    let app = App::start().await;
    let path = format!("/files/{}", app.upload("alice", "empty", "").await.id);
    for range in ["bytes=0-", "bytes=0-0", "bytes=-5"] {
        let response = call(&app, &Method::GET, &path, &[("range", range)]).await;
        assert_eq!((response.status().as_u16(), header(&response, "content-length")), (200, "0"), "{range}");
    }
}

#[tokio::test]
async fn responses_set_cache_headers_and_revalidate() {
    let app = App::start().await;
    // Make the list large enough to be compressed.
    for _ in 0..5 {
        app.upload("alice", "a", "x").await;
    }
    let id = app.upload("alice", "a", "x").await.id;
    let (file, meta, history) = (format!("/files/{id}"), format!("/files/{id}/meta"), format!("/files/{id}/history"));
    let shares = format!("/shares/{id}");
    for (path, policy) in [
        ("/files", "private, no-cache"),
        (&file, "private, no-cache"),
        (&meta, "private, no-cache"),
        (&history, "private, no-cache"),
        (&shares, "private, no-cache"),
        ("/peers", "no-cache"),
        ("/topology", "no-cache"),
        ("/openapi.json", "no-cache"),
    ] {
        let first = call(&app, &Method::GET, path, &[]).await;
        assert_eq!((first.status().as_u16(), header(&first, "cache-control")), (200, policy), "{path}");
        let varies = first.headers().get_all("vary").iter().any(|vary| vary == "x-user-id");
        assert_eq!(varies, policy.starts_with("private"), "{path}");
        let tag = header(&first, "etag").to_owned();
        let again = call(&app, &Method::GET, path, &[("if-none-match", &tag)]).await;
        assert_eq!((again.status().as_u16(), header(&again, "etag")), (304, tag.as_str()), "{path}");
        assert_eq!(header(&again, "cache-control"), policy, "{path}");
        let vary = |response: &Response| response.headers().get_all("vary").iter().cloned().collect::<BTreeSet<_>>();
        assert_eq!(vary(&again), vary(&first), "{path}");
        for (headers, status) in [(&[][..], 200), (&[("if-none-match", tag.as_str())], 304)] {
            let head = call(&app, &Method::HEAD, path, headers).await;
            assert_eq!(
                (head.status().as_u16(), header(&head, "etag"), vary(&head)),
                (status, tag.as_str(), vary(&first))
            );
        }
        assert!(again.bytes().await.unwrap().is_empty());
        assert_eq!(call(&app, &Method::GET, path, &[("if-none-match", "\"other\"")]).await.status(), 200, "{path}");
        assert_eq!(call(&app, &Method::GET, path, &[("if-match", "\"other\"")]).await.status(), 412, "{path}");
    }
    for path in ["/health", "/ready"] {
        assert_eq!(header(&call(&app, &Method::GET, path, &[]).await, "cache-control"), "no-store");
    }
    let list = header(&call(&app, &Method::GET, "/files", &[]).await, "etag").to_owned();
    app.upload("alice", "b", "y").await;
    assert_eq!(
        call(&app, &Method::GET, "/files", &[("if-none-match", &list)]).await.status(),
        200,
        "the ETag must change with the list"
    );
}

#[tokio::test]
async fn json_is_compressed_but_file_content_is_not() {
    let app = App::start().await;
    let part = Part::bytes(vec![b'1'; 100_000]).file_name("a.json").mime_str("application/json").unwrap();
    let upload = app.request_as("alice", Method::POST, "/files").multipart(Form::new().part("file", part));
    let content: FileOut = upload.send().await.unwrap().json().await.unwrap();
    for n in 0..10 {
        app.upload("alice", &n.to_string(), "x").await;
    }
    let both = [("accept-encoding", "gzip, br")];
    let plain = call(&app, &Method::GET, "/files", &[]).await.bytes().await.unwrap();
    for (accepted, coding) in [("gzip", "gzip"), ("br", "br"), ("gzip;q=0, br", "br"), ("identity", ""), ("zstd", "")] {
        let list = call(&app, &Method::GET, "/files", &[("accept-encoding", accepted)]).await;
        assert_eq!(header(&list, "content-encoding"), coding, "{accepted}");
        let length = list.bytes().await.unwrap().len();
        assert!(
            if coding.is_empty() { length == plain.len() } else { length < plain.len() / 2 },
            "{accepted}: {length}"
        );
    }
    let list = call(&app, &Method::GET, "/files", &both).await;
    assert!(list.headers().get_all("vary").iter().any(|vary| vary == "accept-encoding"));
    let file = call(&app, &Method::GET, &format!("/files/{}", content.id), &both).await;
    assert_eq!((header(&file, "content-encoding"), header(&file, "content-length")), ("", "100000"));
    assert_eq!(
        header(&call(&app, &Method::GET, "/health", &both).await, "content-encoding"),
        "",
        "small bodies are not compressed"
    );
}

#[tokio::test]
async fn history_is_paginated_newest_first() {
    let app = App::start().await;
    let file = app.upload("alice", "a", "1").await;
    for version in 2..=5 {
        let put = app.put("alice", &file.id, "*", &version.to_string()).send().await.unwrap();
        assert_eq!(put.status(), 200);
    }
    let (mut path, mut seen) = (format!("/files/{}/history?limit=2", file.id), Vec::new());
    loop {
        let response = app.get("alice", &path).await;
        let next = header(&response, "link").strip_prefix('<').and_then(|link| link.split_once('>'));
        let next = next.map(|(next, _)| next.to_owned());
        let page: Vec<FileOut> = response.json().await.unwrap();
        assert!(page.len() <= 2);
        seen.extend(page.into_iter().map(|file| file.version));
        let Some(next) = next else { break };
        path = next;
    }
    assert_eq!(seen, [5, 4, 3, 2, 1]);
    for (query, status) in
        [("limit=0", 422), ("limit=501", 422), ("before=0", 422), ("after=1", 422), ("before=1", 200)]
    {
        let response = app.get("alice", &format!("/files/{}/history?{query}", file.id)).await;
        assert_eq!(response.status().as_u16(), status, "{query}");
    }
}

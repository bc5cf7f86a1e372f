//! Uploads that are partial, encoded or do not match their digest (RFC 9530) change nothing.

use aws_lc_rs::digest::{SHA256, SHA512, digest};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use grapevine_testbed::wait::eventually;
use reqwest::{Method, RequestBuilder, Response};

use crate::support::app::{App, assert_problem};

fn sha256(content: &str) -> String {
    format!("sha-256=:{}:", BASE64_STANDARD.encode(digest(&SHA256, content.as_bytes())))
}

fn sha512(content: &str) -> String {
    format!("sha-512=:{}:", BASE64_STANDARD.encode(digest(&SHA512, content.as_bytes())))
}

fn body(part_headers: &str, content: &str) -> String {
    format!("--b\r\ncontent-disposition: form-data; name=file; filename=a\r\n{part_headers}\r\n{content}\r\n--b--\r\n")
}

async fn send(request: RequestBuilder, body: String) -> Response {
    request.header("content-type", "multipart/form-data; boundary=b").body(body).send().await.unwrap()
}

#[tokio::test]
async fn partial_encoded_or_altered_upload_changes_nothing() {
    let app = App::start().await;
    let file = app.upload("alice", "a", "0123456789").await;
    let path = format!("/files/{}", file.id);
    for (name, value, status, problem) in [
        ("content-range", "bytes 2-3/10", 400, "bad-request"),
        ("content-encoding", "gzip", 415, "encoded-body"),
        ("content-transfer-encoding", "base64", 415, "unsupported-media-type"),
        ("content-digest", &sha256("other"), 400, "digest-mismatch"),
        ("repr-digest", &sha512("other"), 400, "digest-mismatch"),
        ("repr-digest", &format!("{}, {}", sha256("XX"), sha512("other")), 400, "digest-mismatch"),
        ("repr-digest", &format!("sha-256=:{}:", "0f".repeat(32)), 400, "bad-request"),
        ("repr-digest", &sha256("XX").replace(':', ""), 400, "bad-request"),
        ("content-digest", "md5=:AAAA:", 400, "bad-request"),
        ("trailer", "Content-Digest", 400, "bad-request"),
    ] {
        for (method, path) in [(Method::POST, "/files"), (Method::PUT, &path)] {
            let request = || app.request_as("alice", method.clone(), path).header("if-match", "*");
            assert_problem(send(request().header(name, value), body("", "XX")).await, status, problem).await;
            assert_problem(send(request(), body(&format!("{name}: {value}\r\n"), "XX")).await, status, problem).await;
        }
    }
    assert_eq!(app.get("alice", &path).await.text().await.unwrap(), "0123456789");
    eventually("only the first blob is left", async || app.contents() == (vec![file.content_hash.clone()], 0)).await;
}

#[tokio::test]
async fn digest_of_the_body_or_the_file_is_accepted() {
    let app = App::start().await;
    let content = "0123456789".repeat(60_000);
    let body =
        body(&format!("content-transfer-encoding: binary\r\ncontent-digest: {}\r\n", sha256(&content)), &content);
    for (of_content, of_representation) in
        [(sha256(&body), sha256(&content)), (format!("md5=:AAAA:, {}", sha512(&content)), sha512(&body))]
    {
        let request = app.request_as("alice", Method::POST, "/files").header("content-digest", of_content);
        assert_eq!(send(request.header("repr-digest", of_representation), body.clone()).await.status(), 201);
    }
}

#[tokio::test]
async fn json_body_must_match_its_digest() {
    let app = App::start().await;
    let path = format!("/shares/{}", app.upload("alice", "a", "x").await.id);
    let json = "\u{feff}{\"target_user_id\":\"bob\"}";
    for (hashed, status) in [("other", 400), (json, 201)] {
        let request = app.request_as("alice", Method::POST, &path).header("content-type", "application/json");
        assert_eq!(request.header("content-digest", sha256(hashed)).body(json).send().await.unwrap().status(), status);
    }
}

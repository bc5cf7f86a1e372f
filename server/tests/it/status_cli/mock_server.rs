//! Client commands against scripted responses, as from a proxy or a later server.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::sync::mpsc::{self, Receiver};

use serde_json::{Value, json};
use shared::wire::fleet::RolloutCounts;

use super::{assert_error, command, run};

/// Sends one response per connection. Returns the server's URL and the request heads that it receives.
fn serve(responses: Vec<String>) -> (String, Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let (sender, requests) = mpsc::channel();
    std::thread::spawn(move || {
        for response in responses {
            let (mut stream, _) = listener.accept().unwrap();
            let head = BufReader::new(&stream).lines().map(Result::unwrap).take_while(|line| !line.is_empty());
            drop(sender.send(head.collect::<Vec<_>>().join("\n")));
            stream.write_all(response.as_bytes()).unwrap();
        }
    });
    (url, requests)
}

/// `head` is the status, optionally followed by header lines.
fn response(head: &str, body: &str) -> String {
    format!("HTTP/1.1 {head}\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{body}", body.len())
}

fn ok(body: &Value) -> String {
    response("200 OK", &body.to_string())
}

fn problem(status: u16, kind: &str, detail: &str) -> String {
    let body =
        json!({"type": format!("urn:grapevine:problem:{kind}"), "title": "Error", "status": status, "detail": detail});
    response(&format!("{status} Error"), &body.to_string())
}

fn machine(name: &str, id: &str) -> Value {
    json!({"id": format!("{id:0<64}"), "name": name, "state": "offline", "local": false, "legacy": false,
        "ephemeral": false, "stores_content": true, "files_failed": 0, "neighbours": [], "conditions": []})
}

/// A rollout to one machine.
fn rollout(complete: bool) -> Value {
    let counts =
        RolloutCounts { expected: 1, done: complete.into(), pending: (!complete).into(), ..RolloutCounts::default() };
    json!({"id": "f", "filename": "a\u{1b}[2J", "owner_id": "alice", "version": 8, "size_bytes": 1, "expected": 1,
        "done": counts.done, "complete": complete, "superseded": false, "counts": counts, "machines": []})
}

#[test]
fn response_with_connection_close_is_accepted() {
    let (url, _) = serve(vec![ok(&json!({"versions": 3}))]);
    assert_eq!(run(&url, "republish", 0).0, "3 versions queued for republishing\n");
}

#[test]
fn token_goes_only_to_the_named_server() {
    let (other, diverted) = serve(vec![ok(&json!([]))]);
    let (url, _) = serve(vec![response(&format!("307 Temporary Redirect\r\nLocation: {other}"), "")]);
    assert_error(&url, "machines --token secret", 1, &format!("to {other} (redirects are not followed"));

    let link = format!("200 OK\r\nLink: <{other}/machines?after=a>; rel=\"next\"");
    let (url, requests) = serve(vec![response(&link, "[]"), ok(&json!([]))]);
    let mut machines = command(&format!("{url}/vine/ui/"), "machines --token secret");
    assert!(machines.env("http_proxy", &other).env("ALL_PROXY", &other).output().unwrap().status.success());
    let second = requests.try_iter().nth(1).unwrap();
    assert!(second.starts_with("GET /vine/machines?after=a ") && second.contains("Bearer secret"), "{second}");
    assert_eq!(diverted.try_iter().count(), 0);
}

#[test]
fn forget_searches_all_pages_and_needs_an_unambiguous_name() {
    let pages = || {
        let first = json!([machine("\x1b[2J", "abcd1")]).to_string();
        let first = response("200 OK\r\nLink: </machines?after=a>; rel=\"next\"", &first);
        vec![first, ok(&json!([machine("web-10", "abcd2")]))]
    };
    assert!(run(&serve(pages()).0, "machines", 0).0.starts_with("0 of 2 machines online, 2 offline\n"));
    assert_error(&serve(pages()).0, "machines forget abcd", 2, "2 machine IDs start with");
    assert_error(&serve(pages()).0, "machines forget web-1", 2, "did you mean web-10?");
    for name in ["web-10", "ABCD2", &format!("{:0<64}", "abcd2")] {
        let (url, requests) = serve([pages(), vec![response("204 No Content", "")]].concat());
        assert!(
            run(&url, &format!("machines --user ann forget {name} --token secret"), 0)
                .0
                .starts_with("Forgot machine web-10")
        );
        let last = requests.try_iter().last().unwrap();
        assert!(
            ["DELETE /machines/abcd20", "x-user-id: ann", "Bearer secret"].iter().all(|part| last.contains(part)),
            "{last}"
        );
    }
}

#[test]
fn only_a_request_that_is_safe_to_repeat_is_retried() {
    let unavailable = || response("503 Service Unavailable", "");
    let file = json!({"id": "f", "filename": "a", "owner_id": "alice", "version": 1, "size_bytes": 1,
        "content_type": "text/plain", "content_hash": "", "created_at": "", "updated_at": ""});

    let (url, requests) = serve(vec![unavailable(), ok(&json!([file])), unavailable(), unavailable()]);
    let stderr = run(&url, "rollout resume a --user alice", 1).1;
    assert_eq!(stderr.matches("retrying for up to 15s").count(), 1, "{stderr}");
    let methods: Vec<_> = requests.try_iter().map(|head| head.split(' ').next().unwrap().to_owned()).collect();
    assert_eq!(methods, ["GET", "GET", "POST"]);
}

#[test]
fn machines_lists_the_servers_own_rejections() {
    let ready = json!({"conditions": [{"name": "from_a_later_release", "detail": "unrelated"},
        {"name": "updates_rejected", "detail": "the server\nrejected 1 update"}]});
    let (url, _) = serve(vec![ok(&json!([])), ok(&ready)]);
    assert_eq!(run(&url, "machines", 0).0, "no machines in the roster\nthe server rejected 1 update\n");
}

mod slow {
    use super::*;

    #[test]
    fn unexpected_responses_give_a_clear_error() {
        for (sent, expected) in [
            (response("502 Bad Gateway", "<html>"), "502 Bad Gateway (a proxy cannot reach Grapevine"),
            (response("404 Not Found", "<html>"), "404 Not Found (not a Grapevine response"),
            (
                response("400 Bad Request", "The plain HTTP request was sent to HTTPS port"),
                "begin its URL with https://",
            ),
            ("SSH-2.0-OpenSSH\r\n".to_owned(), "check the port"),
            (response("200 OK", "<html>"), "check the server URL"),
            (problem(404, "no-such-page", ""), "upgrade the server"),
            (problem(401, "no-token", "\x1b[2J"), "the server requires"),
            (problem(500, "internal", "one\ntwo\x1b[2J"), "one two"),
        ] {
            for args in ["status a", "machines", "trace a", "republish", "watch"] {
                assert_error(&serve(vec![sent.clone()]).0, args, 1, expected);
            }
        }
        let truncated = ok(&json!([])).replace("[]", "[");
        assert_error(&serve(vec![truncated]).0, "machines", 1, "without a complete HTTP response");
    }

    #[test]
    fn long_wait_uses_short_polls_of_one_version() {
        let open = ok(&rollout(false));
        let unavailable = response("502 Bad Gateway", "");
        let not_found = problem(404, "not-found", "");
        let (url, requests) = serve(vec![
            ok(&json!({"user": null, "role": "admin", "reads_only": false, "authenticated": false})),
            ok(&json!([rollout(false)])),
            open.clone(),
            not_found.clone(),
            not_found,
            open,
            unavailable,
            ok(&rollout(true)),
        ]);
        run(&url, "status a --wait 1m --accept-legacy", 0);
        let is_poll = |request: &String| request.contains("/rollout?accept_legacy=true&version=8&wait=30000ms ");
        assert_eq!(requests.try_iter().filter(is_poll).count(), 3);
    }
}

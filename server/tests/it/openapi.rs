//! The OpenAPI document and the self-contained pages served with it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use grapevine_testbed::client::Workspace;
use grapevine_testbed::deployment::SHORT_TIMEOUT;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::prerequisites::missing;
use reqwest::Method;
use reqwest::redirect::Policy;
use serde_json::Value;
use tokio::process::Command;

use crate::staged::Web;
use crate::support::app::App;

#[tokio::test]
async fn operations_match_snapshot() {
    let app = App::start().await;
    let api: Value = app.request(Method::GET, "/openapi.json").send().await.unwrap().json().await.unwrap();
    assert!(api["openapi"].as_str().unwrap().starts_with("3.1"));
    let calls: BTreeMap<&String, Vec<String>> = api["paths"]
        .as_object()
        .unwrap()
        .iter()
        .map(|(path, item)| {
            let describe = |(method, call): (&String, &Value)| {
                let statuses: Vec<&str> = call["responses"].as_object().unwrap().keys().map(String::as_str).collect();
                format!("{method} {}", statuses.join(" "))
            };
            (path, item.as_object().unwrap().iter().map(describe).collect())
        })
        .collect();
    insta::assert_json_snapshot!(calls);
}

#[tokio::test]
async fn references_resolve_and_errors_have_schemas() {
    let app = App::start().await;
    let api: Value = app.request(Method::GET, "/openapi.json").send().await.unwrap().json().await.unwrap();
    let calls = api["paths"].as_object().unwrap().values().flat_map(|item| item.as_object().unwrap().values());
    for response in calls.clone().flat_map(|call| call["responses"].as_object().unwrap()) {
        let (status, response) = response;
        assert!(response["description"].is_string());
        let is_problem = response["content"]["application/problem+json"]["schema"].is_object();
        // A 503 from `/ready` has its own JSON body.
        let has_own = response["content"]["application/json"].is_object();
        assert_eq!(is_problem, status.as_str() >= "400" && !has_own, "{status} {response}");
    }
    let ids: Vec<&str> = calls.map(|call| call["operationId"].as_str().unwrap()).collect();
    let text = api.to_string();
    for reference in text.split("\"$ref\":\"#").skip(1).filter_map(|rest| rest.split('"').next()) {
        assert!(api.pointer(reference).is_some(), "unresolved reference {reference}");
    }
    let distinct: BTreeSet<_> = ids.iter().collect();
    assert_eq!(distinct.len(), ids.len(), "{ids:?}");
}

#[tokio::test]
async fn every_documented_operation_is_routed() {
    let app = App::start().await;
    let api: Value = app.request(Method::GET, "/openapi.json").send().await.unwrap().json().await.unwrap();
    for (path, item) in api["paths"].as_object().unwrap() {
        let path = path.replace("{id}", "x").replace("{user}", "y");
        for method in item.as_object().unwrap().keys() {
            let method: Method = method.to_uppercase().parse().unwrap();
            let text = app.request(method.clone(), &path).send().await.unwrap().text().await.unwrap();
            assert!(!text.contains("no-such-page") && !text.contains("method-not-allowed"), "{method} {path}: {text}");
        }
    }
}

/// Sends right and wrong requests to each operation. Returns those whose status the document omits.
async fn undocumented_statuses(fleet: &Fleet, file: &str, token: &str) -> BTreeSet<String> {
    let api: Value = fleet.get("/openapi.json").await;
    let paths = api["paths"].as_object().unwrap().iter();
    let operations = paths.flat_map(|(path, item)| item.as_object().unwrap().iter().map(move |it| (path, it)));
    let mut operations: Vec<_> = operations.collect();
    // The other requests need the file.
    operations.sort_by_key(|(_, (method, _))| *method == "delete");

    let client = reqwest::Client::builder().redirect(Policy::none()).build().unwrap();
    let bearer = format!("Bearer {token}");
    let mut omitted = BTreeSet::new();
    for (path, (method, operation)) in operations {
        let url = |id: &str, other: &str| {
            let part = |part: &'_ str| match part {
                "{id}" => id.to_owned(),
                _ if part.starts_with('{') => other.to_owned(),
                _ => part.to_owned(),
            };
            format!("{}{}", fleet.url, path.split('/').map(part).collect::<Vec<_>>().join("/"))
        };
        let anonymous = |url: String| client.request(method.to_uppercase().parse().unwrap(), url);
        let signed = |url| anonymous(url).header("authorization", &bearer);
        let request = |url| signed(url).header("x-user-id", "alice");
        let valid = || url(file, "notes");
        let json = |body: &'static str| request(valid()).header("content-type", "application/json").body(body);

        let requests = [
            anonymous(valid()),
            anonymous(valid()).header("authorization", "Basic YTpi").header("x-user-id", "bob"),
            signed(valid()).header("x-user-id", "x".repeat(200)),
            request(url("absent", "absent")),
            request(url("%FF", "%FF")),
            request(url("%00", "%00")),
            request(valid() + "?limit=x&version=x&now=x&after=%00"),
            request(valid()).header("host", "other.example"),
            request(valid()).header("origin", "https://other.example"),
            request(valid()).header("if-match", "\"9\""),
            request(valid()).header("if-match", "unquoted"),
            request(valid()).header("if-none-match", "*"),
            request(valid()).header("range", "bytes=99-"),
            request(valid()).header("content-encoding", "gzip").body("x"),
            json("{"),
            json("[1]"),
            json("{}"),
            request(url(file, "abort")),
            request(valid()),
        ];
        for (number, request) in requests.into_iter().enumerate() {
            let status = request.send().await.unwrap().status();
            if operation["responses"][status.as_str()].is_null() {
                omitted.insert(format!("{method} {path}: {} for request {number}", status.as_str()));
            }
        }
    }
    omitted
}

#[tokio::test(flavor = "multi_thread")]
async fn every_status_that_a_route_returns_is_documented() {
    for has_accounts in [false, true] {
        let fleet = Fleet::open(1, &["--downloads", "."]);
        let file = fleet.upload("notes", b"text").await;
        let mut token = String::new();
        if has_accounts {
            let data_dir = fleet.server.dir().display();
            Workspace::offline().run(&format!("user add alice --role admin --data-dir {data_dir}"));
            token = Workspace::offline().run(&format!("token create alice --data-dir {data_dir}"));
        }

        let omitted = undocumented_statuses(&fleet, &file.id, token.trim()).await;
        assert!(omitted.is_empty(), "{omitted:#?}");
    }
}

#[tokio::test]
async fn html_pages_are_self_contained() {
    let app = App::start().await;
    let root = app.request(Method::GET, "/").send().await.unwrap();
    assert_eq!((root.status().as_u16(), root.headers()["location"].to_str().unwrap()), (307, "/ui/"));
    for page in ["/ui/", "/docs/"] {
        let reply = app.request(Method::GET, page).send().await.unwrap();
        assert_eq!(reply.status(), 200, "{page}");
        assert!(reply.headers()["content-type"].to_str().unwrap().starts_with("text/html"), "{page}");
        let text = reply.text().await.unwrap();
        assert!(!text.contains("src=\"http") && !text.contains("href=\"http"), "{page} loads an external resource");
    }
}

#[tokio::test]
async fn stages_downloads_and_release_files_are_described_as_they_are() {
    let api: Value = Fleet::open(0, &["--downloads", "."]).get("/openapi.json").await;
    let schemas = &api["components"]["schemas"];
    let stage = schemas["Policy"]["properties"]["stages"]["items"]["oneOf"].as_array().unwrap();
    assert_eq!(stage.iter().map(|it| &it["type"]).collect::<Vec<_>>(), ["integer", "string"]);
    assert_eq!([&schemas["Binary"]["type"], &schemas["Binary"]["format"]], ["string", "binary"]);
    for (path, media_type) in
        [("/files/{id}", "*/*"), ("/names/{name}", "*/*"), ("/install/{name}", "application/octet-stream")]
    {
        let content = &api["paths"][path]["get"]["responses"]["200"]["content"];
        assert_eq!(content[media_type]["schema"]["$ref"], "#/components/schemas/Binary", "{path}");
    }
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn generated_python_client_uploads_reads_a_status_and_downloads() {
        let environment = Path::new(env!("CARGO_TARGET_TMPDIR")).join("openapi-python-client");
        if !environment.join("installed.txt").exists() {
            missing("openapi-python-client");
        }
        let dir = tempfile::tempdir().unwrap();
        let python = async |arguments: Vec<&str>| {
            let mut command = Command::new(environment.join("bin/python"));
            let output = command.current_dir(&dir).env("no_proxy", "*").args(arguments).output().await.unwrap();
            let errors = String::from_utf8_lossy(&output.stderr).into_owned();
            assert!(output.status.success(), "{errors}");
            errors
        };

        let fleet = Fleet::cluster(0, &["--downloads", "."]);
        let document = fleet.get_response("/openapi.json").await.text().await.unwrap();
        fs::write(dir.path().join("api.json"), document).unwrap();
        // The hooks only format the code.
        fs::write(dir.path().join("config.yml"), "post_hooks: []").unwrap();
        let generate = "-m openapi_python_client generate --path api.json --config config.yml --output-path generated";
        let warnings = python(generate.split(' ').chain(["--meta", "none"]).collect()).await;

        // The generator omits what it cannot handle, and succeeds. It may omit only the other media types of an upload.
        let is_heading = |line: &&str| line.starts_with("WARNING") || line.starts_with("Unable to");
        assert_eq!(warnings.lines().filter(is_heading).count(), 2, "{warnings}");
        for media_type in ["*/*", "application/vnd.grapevine.delta"] {
            assert!(warnings.contains(&format!("Unsupported content type {media_type}")), "{warnings}");
        }

        let _web = Web::start(&fleet, 1, SHORT_TIMEOUT, "--soak 10m").await;
        python(vec!["-c", include_str!("openapi/client.py"), fleet.url.as_str()]).await;
    }
}

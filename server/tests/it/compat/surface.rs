//! Checks that the released routes, JSON fields, codes and metrics still exist. Additions pass.

use grapevine_api::error::ApiError;
use grapevine_api::metrics::families::FAMILIES;
use grapevine_control::wire::notification::Notification;
use reqwest::{Method, StatusCode};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use shared::ids::Version;
use shared::wire::release_event::ReleaseFrame;
use shared::wire::stream::StreamFrame;

use super::installation::Installation;
use super::snapshot::{Snapshot, Surface, add};
use super::{PACKAGING, Release, V0_7, assert_contains, elements, fields};
use crate::support::app::App;

/// The OpenAPI entries that were removed on purpose. Each has its schema, a prefix of its items, and a quote from its upgrade step.
const REPLACED: [(&str, &str, &str); 5] = [
    ("OperationKind", "$=rollout", "replace `rollout` and `update`"),
    ("OperationKind", "$=update", "replace `rollout` and `update`"),
    ("RestartState", "$", "the schema `RestartState`"),
    ("ServiceMachine", "$.restart>RestartState", "the schema `RestartState`"),
    ("RollbackPlan", "$.withdrawn_by", "`withdrawn_by`"),
];

/// Lists `path` and the types (`path:type`), fields (`path.field`), enum values (`path=value`) and references
/// (`path>Name`) of a schema.
fn schema_items(path: &str, schema: &Value) -> Vec<String> {
    let mut items = vec![path.to_owned()];
    items.extend(elements(&schema["enum"]).filter_map(Value::as_str).map(|value| format!("{path}={value}")));
    items.extend(
        elements(&schema["type"])
            .chain([&schema["type"]])
            .filter_map(Value::as_str)
            .map(|kind| format!("{path}:{kind}")),
    );
    items.extend(schema["$ref"].as_str().map(|target| format!("{path}>{}", target.rsplit('/').next().unwrap())));
    for (name, field) in fields(&schema["properties"]) {
        items.extend(schema_items(&format!("{path}.{name}"), field));
    }
    for part in elements(&schema["oneOf"]).chain(elements(&schema["allOf"])).chain(schema.get("items")) {
        items.extend(schema_items(path, part));
    }
    items
}

/// Lists the fields of a body too, whether they are written in place or in the schema that it refers to.
fn body_items(path: &str, schema: &Value, document: &Value) -> Vec<String> {
    let element = schema.get("items").unwrap_or(schema);
    let named = element["$ref"].as_str().and_then(|target| document.pointer(target.strip_prefix('#')?));
    [schema].into_iter().chain(named).flat_map(|schema| schema_items(path, schema)).collect()
}

fn operation_items(operation: &Value, document: &Value) -> Vec<String> {
    let mut items = vec![format!("id={}", operation["operationId"].as_str().unwrap())];
    for parameter in elements(&operation["parameters"]) {
        let name = format!("{}:{}", parameter["in"].as_str().unwrap(), parameter["name"].as_str().unwrap());
        items.extend(schema_items(&name, &parameter["schema"]));
    }
    let responses = fields(&operation["responses"]).map(|(status, response)| (status.as_str(), response));
    for (name, body) in responses.chain(operation.get("requestBody").map(|body| ("body", body))) {
        items.push(name.to_owned());
        items.extend(fields(&body["content"]).flat_map(|(_, media)| body_items(name, &media["schema"], document)));
    }
    items
}

#[tokio::test]
async fn openapi_operations_and_schemas_remain() {
    let mut installation = Installation::of(V0_7);
    installation.set("GRAPEVINE_DOWNLOADS", PACKAGING);
    let server = installation.serve();
    let document = server.json("admin", "/openapi.json").await;
    let mut current = Surface::new();
    for (path, operations) in fields(&document["paths"]) {
        for (method, operation) in fields(operations) {
            add(&mut current, &format!("{path} {method}"), operation_items(operation, &document));
        }
    }
    for (name, schema) in fields(&document["components"]["schemas"]) {
        add(&mut current, name, schema_items("$", schema));
    }

    let mut released = Snapshot::of("openapi.txt");
    let upgrades = std::fs::read_to_string(crate::manual::root().join("docs/operate/upgrades.md")).unwrap();
    for (subject, prefix, step) in REPLACED {
        assert!(upgrades.contains(step), "{subject} {prefix} has no upgrade step");
        released.entries.retain(|(own, item)| own != subject || !item.starts_with(prefix));
    }
    released.assert_nothing_removed(&current);
}

#[tokio::test]
async fn routes_outside_openapi_remain() {
    let app = App::start().await;
    for (method, path) in Snapshot::of("routes.txt").entries {
        let status = app.request(method.parse().unwrap(), &path).send().await.unwrap().status();
        assert!(!matches!(status.as_u16(), 404 | 405), "{method} {path}: {status}");
    }
}

#[test]
fn problem_types_keep_their_status_codes() {
    let errors = [
        ApiError::MissingUser,
        ApiError::NoToken,
        ApiError::WrongToken,
        ApiError::TooManyAttempts,
        ApiError::SomebodyElse("alice".parse().unwrap()),
        ApiError::NoAccount("alice".parse().unwrap()),
        ApiError::NotAllowed(String::new()),
        ApiError::ForeignCaller(String::new()),
        ApiError::NotOwner,
        ApiError::NotFound,
        ApiError::NoSuchPage,
        ApiError::MethodNotAllowed,
        ApiError::PreconditionRequired,
        ApiError::VersionMismatch(Version(1)),
        ApiError::PreconditionFailed,
        ApiError::BadRequest(String::new()),
        ApiError::TooLarge(0),
        ApiError::UnsupportedMediaType(String::new()),
        ApiError::EncodedBody,
        ApiError::BrokenBody(String::new()),
        ApiError::TooSlow,
        ApiError::KeyAtWork,
        ApiError::KeyReused,
        ApiError::KeySpent,
        ApiError::Crowded,
        ApiError::Rejected(StatusCode::BAD_REQUEST, String::new()),
        ApiError::RangeNotSatisfiable(0),
        ApiError::Invalid(String::new()),
        ApiError::Conflict(String::new()),
        ApiError::NotAWebSocket,
        ApiError::DiskFull,
        ApiError::PeerSilent(String::new()),
        ApiError::BrokerAway(String::new()),
        ApiError::BadContent(String::new()),
        ApiError::Displaced,
        ApiError::DigestMismatch(""),
        ApiError::CommitFailed,
        ApiError::NoExperiments,
        ApiError::Restoring,
        ApiError::StorageUnavailable,
        ApiError::Internal("test".into()),
    ];
    let problems = errors.iter().map(ApiError::problem);
    let current: Surface = problems.map(|problem| (problem.kind, problem.status.to_string())).collect();
    Snapshot::of("problems.txt").assert_nothing_removed(&current);
}

/// The troubleshooting page has a section for each code. `listeners.txt` lists their series in `/metrics`.
#[tokio::test]
async fn condition_codes_keep_their_links() {
    let app = App::start().await;
    let page = app.request(Method::GET, "/docs/troubleshooting").send().await.unwrap().text().await.unwrap();
    let anchors = page.split(" id=\"").skip(1).filter_map(|rest| Some(rest.split_once('"')?.0.to_owned()));
    let mut current = Surface::new();
    add(&mut current, "condition", anchors);
    Snapshot::of("conditions.txt").assert_nothing_removed(&current);
}

/// Reads each line of `fixture` as the type that the server sends, and checks that writing it loses no field.
fn assert_round_trips<T: Serialize + DeserializeOwned>(fixture: &str) {
    for release in Release::having(fixture) {
        for (number, line) in (1..).zip(release.read(fixture).lines()) {
            let location = format!("{}/{fixture}:{number}", release.0);
            let message: T = serde_json::from_str(line).expect(&location);
            let recorded: Value = serde_json::from_str(line).unwrap();
            assert_contains(&serde_json::to_value(message).unwrap(), &recorded, &location);
        }
    }
}

#[test]
fn stream_frames_round_trip_without_losing_fields() {
    assert_round_trips::<StreamFrame>("stream.jsonl");
    assert_round_trips::<ReleaseFrame>("release-events.jsonl");
}

#[test]
fn notifications_round_trip_without_losing_fields() {
    assert_round_trips::<Notification>("notifications.jsonl");
}

#[test]
fn metrics_keep_their_types_labels_and_commands() {
    let mut current = Surface::new();
    for family in FAMILIES {
        add(&mut current, family.name, [family.kind().as_str().to_owned()]);
        add(&mut current, family.name, family.labels.iter().map(|label| format!("{{{label}}}")));
        add(&mut current, family.name, family.commands.iter().map(|command| format!("@{command}")));
    }
    Snapshot::of("metrics.txt").assert_nothing_removed(&current);
}

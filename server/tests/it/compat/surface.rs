//! Checks that the names and JSON fields of release 0.1.0 still exist. Additions pass.

use std::collections::BTreeSet;
use std::ffi::OsString;

use clap::{Command, CommandFactory as _};
use grapevine_api::error::ApiError;
use reqwest::{Method, StatusCode};
use serde_json::Value;
use server::cli::Cli;
use server::config::{self, ConfigError};
use shared::ids::Version;
use shared::wire::accounts::UserRole;
use shared::wire::condition::Condition;
use shared::wire::stream::StreamFrame;

use super::{assert_contains, read_fixture};
use crate::support::app::App;

/// Pairs of a subject, such as a command or route, and one of its items, such as a flag or parameter.
type Surface = BTreeSet<(String, String)>;

/// Parses a fixture whose lines have the form `subject: item item ...`.
fn released(fixture: &str) -> Surface {
    let mut surface = Surface::new();
    for line in read_fixture(fixture).lines() {
        let (subject, items) = line.split_once(": ").unwrap();
        add(&mut surface, subject, items.split(' ').map(str::to_owned));
    }
    assert!(!surface.is_empty(), "{fixture} is empty");
    surface
}

fn add(surface: &mut Surface, subject: &str, items: impl IntoIterator<Item = String>) {
    surface.extend(items.into_iter().map(|item| (subject.to_owned(), item)));
}

fn assert_nothing_removed(fixture: &str, current: &Surface) {
    let released = released(fixture);
    let removed: Vec<_> = released.difference(current).collect();
    assert!(removed.is_empty(), "entries of {fixture} no longer exist: {removed:#?}");
}

fn add_command(surface: &mut Surface, path: &str, command: &Command) {
    for arg in command.get_arguments() {
        let longs = arg.get_all_aliases().into_iter().flatten().chain(arg.get_long());
        let shorts = arg.get_all_short_aliases().into_iter().flatten().chain(arg.get_short());
        let names = longs.map(|long| format!("--{long}")).chain(shorts.map(|short| format!("-{short}")));
        for name in names.chain(arg.get_index().map(|index| format!("#{index}"))) {
            add(surface, path, arg.get_env().map(|variable| format!("{name}${}", variable.display())));
            for value in arg.get_possible_values() {
                add(surface, path, value.get_name_and_aliases().map(|value| format!("{name}={value}")));
            }
            add(surface, path, [name]);
        }
    }
    for subcommand in command.get_subcommands() {
        for name in subcommand.get_all_aliases().chain([subcommand.get_name()]) {
            add_command(surface, &format!("{path} {name}"), subcommand);
        }
    }
}

#[test]
fn commands_flags_and_variables_remain() {
    let mut command = Cli::command();
    command.build();
    let mut current = Surface::new();
    add_command(&mut current, "grapevine", &command);
    assert_nothing_removed("cli.txt", &current);
}

#[test]
fn toml_keys_remain() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let read = |table: &str, key: &str| {
        let header = if table == "[]" { "" } else { table };
        std::fs::write(file.path(), format!("{header}\n{key} = '1'\n")).unwrap();
        // Keys are checked in every table, values only in the table of the chosen command.
        let args = ["grapevine", "--config", file.path().to_str().unwrap(), "fsck"];
        config::read(args.map(OsString::from), |_| None).err()
    };
    assert!(matches!(read("[serve]", "no-such-key"), Some(ConfigError::UnknownKey { .. })));
    for (table, key) in released("toml.txt") {
        let error = read(&table, &key);
        assert!(matches!(error, None | Some(ConfigError::Flags(_))), "{table} {key}: {error:?}");
    }
}

fn fields(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

fn elements(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

/// Lists `path` and the fields (`path.field`), enum values (`path=value`) and references (`path>Name`) of a schema.
fn schema_items(path: &str, schema: &Value) -> Vec<String> {
    let mut items = vec![path.to_owned()];
    items.extend(elements(&schema["enum"]).filter_map(Value::as_str).map(|value| format!("{path}={value}")));
    items.extend(schema["$ref"].as_str().map(|target| format!("{path}>{}", target.rsplit('/').next().unwrap())));
    for (name, field) in fields(&schema["properties"]) {
        items.extend(schema_items(&format!("{path}.{name}"), field));
    }
    for part in elements(&schema["oneOf"]).chain(elements(&schema["allOf"])).chain(schema.get("items")) {
        items.extend(schema_items(path, part));
    }
    items
}

fn operation_items(operation: &Value) -> Vec<String> {
    let mut items = vec![format!("id={}", operation["operationId"].as_str().unwrap())];
    for parameter in elements(&operation["parameters"]) {
        let name = format!("{}:{}", parameter["in"].as_str().unwrap(), parameter["name"].as_str().unwrap());
        items.extend(schema_items(&name, &parameter["schema"]));
    }
    let responses = fields(&operation["responses"]).map(|(status, response)| (status.as_str(), response));
    for (name, body) in responses.chain(operation.get("requestBody").map(|body| ("body", body))) {
        items.push(name.to_owned());
        items.extend(fields(&body["content"]).flat_map(|(_, media)| schema_items(name, &media["schema"])));
    }
    items
}

#[tokio::test]
async fn openapi_operations_and_schemas_remain() {
    let app = App::start().await;
    let document: Value = app.request(Method::GET, "/openapi.json").send().await.unwrap().json().await.unwrap();
    let mut current = Surface::new();
    for (path, operations) in fields(&document["paths"]) {
        for (method, operation) in fields(operations) {
            add(&mut current, &format!("{path} {method}"), operation_items(operation));
        }
    }
    for (name, schema) in fields(&document["components"]["schemas"]) {
        add(&mut current, name, schema_items("$", schema));
    }
    assert_nothing_removed("openapi.txt", &current);
}

#[tokio::test]
async fn routes_outside_openapi_remain() {
    let app = App::start().await;
    for (method, path) in released("routes.txt") {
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
        ApiError::NotAllowed(UserRole::User),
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
        ApiError::Internal("test".into()),
    ];
    let problems = errors.iter().map(ApiError::problem);
    let current: Surface = problems.map(|problem| (problem.kind, problem.status.to_string())).collect();
    assert_nothing_removed("problems.txt", &current);
}

#[test]
fn condition_codes_remain() {
    for code in read_fixture("conditions.txt").lines() {
        let condition: Condition = serde_json::from_value(Value::from(code)).unwrap();
        assert_eq!(serde_json::to_value(condition).unwrap(), code);
    }
}

#[test]
fn stream_frames_round_trip_without_losing_fields() {
    for (number, line) in (1..).zip(read_fixture("stream.jsonl").lines()) {
        let location = format!("stream.jsonl:{number}");
        let frame: StreamFrame = serde_json::from_str(line).expect(&location);
        let recorded: Value = serde_json::from_str(line).unwrap();
        assert_contains(&serde_json::to_value(frame).unwrap(), &recorded, &location);
    }
}

//! Checks that the released commands, flags and TOML keys still exist. Additions pass.
//!
//! The tests ask the binary. A released flag must stay in the help, at least as a visible alias. The commands come from
//! the snapshot, so the help may list them in any form.

use std::process::{Command, Output};

use super::snapshot::{Snapshot, Surface, add};

const DEPLOY_TABLE: &str = "[[peer.deploy]]";
const SERVICE_TABLES: [&str; 3] = ["[[peer.service]]", "[peer.service.policy]", "[[peer.service.deploy]]"];
const DRAIN_TABLE: &str = "[peer.service.drain]";
const HEALTH_TABLE: &str = "[peer.service.health]";
/// The deployment that `after` names.
const AWAITED_TABLE: &str = "[[peer.deploy]]\nname = 'ci/base'\npath = '/srv/base'";

fn grapevine<'a>(args: impl IntoIterator<Item = &'a str>) -> Output {
    Command::new(env!("CARGO_BIN_EXE_grapevine")).env_clear().args(args).output().unwrap()
}

/// Splits the help into one line per argument. Wrapped descriptions are indented further than any argument.
fn arguments(help: &str) -> Vec<String> {
    let mut arguments: Vec<String> = Vec::new();
    for line in help.lines() {
        if ["  -", "      --", "  <", "  ["].iter().any(|start| line.starts_with(start)) {
            arguments.push(line.trim().to_owned());
        } else if let Some(last) = arguments.last_mut().filter(|_| line.starts_with("       ")) {
            last.extend([" ", line.trim()]);
        }
    }
    arguments
}

/// Returns the values of an annotation such as `[possible values: human, json]`.
fn annotation<'a>(argument: &'a str, label: &str) -> impl Iterator<Item = &'a str> {
    let list = argument.split_once(&format!("[{label}: ")).and_then(|(_, rest)| rest.split_once(']'));
    list.into_iter().flat_map(|(list, _)| list.split(", "))
}

/// Returns an argument's possible values, which form a list if they have descriptions.
fn possible_values(argument: &str) -> impl Iterator<Item = &str> {
    let list = argument.split_once("Possible values:").into_iter().flat_map(|(_, list)| list.split(" - ").skip(1));
    list.filter_map(|item| item.split([':', ' ']).next()).chain(annotation(argument, "possible values"))
}

/// Lists the flags, positional arguments (`#1`), variables (`$NAME`) and possible values (`=value`) of a command.
fn help_items(help: &str) -> Vec<String> {
    let mut items = Vec::new();
    let mut position = 0;
    for argument in arguments(help) {
        let flags = argument.split_whitespace().take_while(|word| word.starts_with('-'));
        // A flag may be followed by `,`, `...` or an optional value such as `[=<BOOL>]`.
        let mut names: Vec<_> =
            flags.filter_map(|flag| flag.split([',', '.', '[']).next()).map(str::to_owned).collect();
        if names.is_empty() {
            position += 1;
            names.push(format!("#{position}"));
        }
        names.extend(annotation(&argument, "alias").chain(annotation(&argument, "aliases")).map(str::to_owned));
        for name in names {
            items.extend(annotation(&argument, "env").map(|env| format!("{name}${}", env.trim_end_matches('='))));
            items.extend(possible_values(&argument).map(|value| format!("{name}={value}")));
            items.push(name);
        }
    }
    items
}

#[test]
fn commands_flags_and_variables_remain() {
    let snapshot = Snapshot::of("cli.txt");
    let mut current = Surface::new();
    for command in snapshot.subjects() {
        let help = grapevine(command.split(' ').skip(1).chain(["--help"]));
        assert!(help.status.success(), "{command}: {help:?}");
        add(&mut current, command, help_items(&String::from_utf8(help.stdout).unwrap()));
    }
    snapshot.assert_nothing_removed(&current);
}

/// Runs a command with a configuration file, and returns its error message if it fails.
fn with_config(toml: &str, command: [&str; 2]) -> Result<(), String> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), toml).unwrap();
    let output = grapevine(command.into_iter().chain(["--config", file.path().to_str().unwrap()]));
    if output.status.success() { Ok(()) } else { Err(String::from_utf8(output.stderr).unwrap()) }
}

#[test]
fn toml_keys_remain() {
    // Keys are checked in every table, values only at the top level and in the table of the chosen command.
    let read = |toml: &str| with_config(toml, ["completions", "bash"]);
    assert!(read("[serve]\nno-such-key = 'json'").unwrap_err().contains("unknown key"));
    let snapshot = Snapshot::of("toml.txt");
    let mut lines = Vec::new();
    for table in snapshot.subjects().into_iter().filter(|table| !table.contains("[peer.")) {
        lines.extend((table != "[]").then(|| table.to_owned()));
        let value = if table == "[completions]" { "bash" } else { "json" };
        lines.extend(snapshot.items(table).iter().map(|key| format!("{key} = '{value}'")));
    }
    assert_eq!(read(&lines.join("\n")), Ok(()));
}

/// Gives each key of a deployment, service or policy a valid value.
fn assignments<'a>(keys: impl IntoIterator<Item = &'a str>) -> String {
    let mut lines = Vec::new();
    for key in keys {
        let value = match key {
            "after" => "['ci/base']",
            "canary" | "delay" | "hard-links" | "one-zone-at-a-time" => "true",
            "check" | "drain" | "health" | "ready" | "reload" | "stop" | "undrain" => "['sh', '-c', 'true']",
            "headers" => "{ Host = 'shop.example' }",
            "labels" => "'role=web'",
            "max-failures" | "max-parallel" | "stages" => "'50%'",
            "owner" | "group" => "'root'",
            "mode" => "'0755'",
            "path" => "'/srv/site'",
            "port" => "8080",
            "removed" | "renew-times" | "verify" => "false",
            "shared" => "['uploads']",
            "soak" | "timeout" | "wait" => "'2m'",
            "unit" => "'shop'",
            "unit-file" => "'shop.service'",
            "url" => "'https://127.0.0.1:1/'",
            _ => "'ci/site'",
        };
        lines.push(format!("{key} = {value}"));
    }
    lines.join("\n")
}

/// Returns a table with `keys`, after the table that it waits for.
fn deployment_tables<'a>(keys: impl IntoIterator<Item = &'a str>) -> String {
    format!("{AWAITED_TABLE}\n{DEPLOY_TABLE}\n{}", assignments(keys))
}

fn assert_valid_fleet_configuration(toml: &str) {
    let fleet = tempfile::tempdir().unwrap();
    std::fs::write(fleet.path().join("site.toml"), toml).unwrap();
    let output = grapevine(["config", "check", fleet.path().to_str().unwrap(), "--label", "role=web"]);
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn service_keys_remain() {
    let snapshot = Snapshot::of("toml.txt");
    let tables = SERVICE_TABLES.map(|table| format!("{table}\n{}", assignments(snapshot.items(table)))).join("\n");
    let toml = format!("{AWAITED_TABLE}\n{tables}");
    assert_valid_fleet_configuration(&toml);
    assert_valid_fleet_configuration(&toml.replace(&assignments(["health"]), "health = 'http://127.0.0.1:1/healthz'"));
}

#[test]
fn port_drain_and_url_keys_remain() {
    let snapshot = Snapshot::of("toml.txt");
    let tables = [DRAIN_TABLE, HEALTH_TABLE].map(|table| format!("{table}\n{}", assignments(snapshot.items(table))));
    let service = "[[peer.service]]\nname = 'shop'\nunit = 'shop'\ndeploy = 'ci/site=/srv/site'";
    assert_valid_fleet_configuration(&format!("{service}\n{}", tables.join("\n")));
}

#[test]
fn deployment_keys_remain() {
    let snapshot = Snapshot::of("toml.txt");
    let mut keys = snapshot.items(DEPLOY_TABLE);
    assert_valid_fleet_configuration(&deployment_tables(keys.clone()));

    // Only a fleet configuration can have this key.
    keys.retain(|key| *key != "labels");
    let local = format!("[peer]\nport = 0\ndata-dir = 'data'\n{}", deployment_tables(keys));
    assert_eq!(with_config(&local, ["config", "check"]), Ok(()));
    assert!(
        with_config(&format!("{local}\nno-such-key = 1"), ["config", "check"]).unwrap_err().contains("unknown key")
    );
}

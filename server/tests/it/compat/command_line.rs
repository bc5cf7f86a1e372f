//! Checks that the released commands, flags and TOML keys still exist. Additions pass.
//!
//! The tests ask the binary, whose command line may differ from `server::cli::Cli`. A released flag must stay in the
//! help, at least as a visible alias. The commands come from the snapshots, so the help may list them in any form.

use std::collections::BTreeSet;
use std::process::{Command, Output};

use super::snapshot::{Snapshot, Surface, add};
use super::{RELEASES, V0_1, V0_5, V0_6};

const DEPLOY_TABLE: &str = "[[peer.deploy]]";
const SERVICE_TABLES: [&str; 3] = ["[[peer.service]]", "[peer.service.policy]", "[[peer.service.deploy]]"];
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
    let snapshots = Snapshot::all("cli.txt");
    let mut current = Surface::new();
    for command in snapshots.iter().flat_map(Snapshot::subjects).collect::<BTreeSet<_>>() {
        let help = grapevine(command.split(' ').skip(1).chain(["--help"]));
        assert!(help.status.success(), "{command}: {help:?}");
        add(&mut current, command, help_items(&String::from_utf8(help.stdout).unwrap()));
    }
    for snapshot in &snapshots {
        snapshot.assert_nothing_removed(&current);
    }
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
    for release in RELEASES {
        let snapshot = Snapshot::of(release, "toml.txt");
        let mut lines = Vec::new();
        let is_command = |table: &&str| *table != DEPLOY_TABLE && !SERVICE_TABLES.contains(table);
        for table in snapshot.subjects().into_iter().filter(is_command) {
            lines.extend((table != "[]").then(|| table.to_owned()));
            let value = if table == "[completions]" { "bash" } else { "json" };
            lines.extend(snapshot.items(table).iter().map(|key| format!("{key} = '{value}'")));
        }
        assert_eq!(read(&lines.join("\n")), Ok(()), "{release:?}");
    }
}

/// Gives each key of a deployment, service or policy a valid value.
fn assignments<'a>(keys: impl IntoIterator<Item = &'a str>) -> String {
    let mut lines = Vec::new();
    for key in keys {
        let value = match key {
            "after" => "['ci/base']",
            "canary" | "hard-links" | "one-zone-at-a-time" => "true",
            "check" | "drain" | "health" | "ready" | "reload" | "stop" | "undrain" => "['sh', '-c', 'true']",
            "labels" => "'role=web'",
            "max-failures" | "max-parallel" | "stages" => "'50%'",
            "owner" | "group" => "'root'",
            "mode" => "'0755'",
            "path" => "'/srv/site'",
            "removed" => "false",
            "shared" => "['uploads']",
            "soak" | "timeout" => "'2m'",
            "unit" => "'shop'",
            "unit-file" => "'shop.service'",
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
    let snapshot = Snapshot::of(V0_5, "toml.txt");
    let tables = SERVICE_TABLES.map(|table| format!("{table}\n{}", assignments(snapshot.items(table)))).join("\n");
    let toml = format!("{AWAITED_TABLE}\n{tables}");
    assert_valid_fleet_configuration(&toml);
    assert_valid_fleet_configuration(&toml.replace(&assignments(["health"]), "health = 'http://127.0.0.1:1/healthz'"));
}

#[test]
fn unit_port_drain_and_url_keys_remain() {
    let keys = assignments(Snapshot::of(V0_6, "toml.txt").items(SERVICE_TABLES[0]));
    let health = "health = { url = 'https://127.0.0.1:1/', headers = { Host = 'shop.example' }, verify = false }";
    let service = format!("[[peer.service]]\nname = 'shop'\ndeploy = 'ci/site=/srv/site'\n{keys}\n{health}");
    assert_valid_fleet_configuration(&format!("{service}\ndrain = {{ port = 8080 }}"));
    assert_valid_fleet_configuration(&format!("{service}\ndrain = {{ port = 8080, delay = true }}"));
}

#[test]
fn deployment_keys_remain() {
    // The first has no deployments, and the other added no key to them.
    let releases = RELEASES.into_iter().filter(|release| ![V0_1, V0_6].contains(release));
    let snapshots: Vec<_> = releases.map(|release| Snapshot::of(release, "toml.txt")).collect();
    let mut keys: BTreeSet<_> = snapshots.iter().flat_map(|snapshot| snapshot.items(DEPLOY_TABLE)).collect();
    assert_valid_fleet_configuration(&deployment_tables(keys.clone()));

    // Only a fleet configuration can have this key.
    keys.remove("labels");
    let local = format!("[peer]\nport = 0\ndata-dir = 'data'\n{}", deployment_tables(keys));
    assert_eq!(with_config(&local, ["config", "check"]), Ok(()));
    assert!(
        with_config(&format!("{local}\nno-such-key = 1"), ["config", "check"]).unwrap_err().contains("unknown key")
    );
}

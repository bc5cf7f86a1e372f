//! Tests the three ways to write a service.

use std::collections::BTreeSet;
use std::time::Duration;

use grapevine_control::wire::policy::{Policy, Stage};
use grapevine_deploy::deploy::conflicts::admit;
use grapevine_deploy::deploy::service::{HealthCheck, UrlOptions};

use super::*;

fn target(text: &str) -> Result<Arc<Service>, String> {
    Form::Deploy.flag(text)
}

fn alone(keys: &str) -> Result<Arc<Service>, String> {
    target(&format!(r#"{{ name = "ci/a", path = "/a"{keys} }}"#))
}

fn service(keys: &str, deployment_keys: &str) -> Result<Arc<Service>, String> {
    let deployments = format!(r#"["ci/code=/code", {{ name = "ci/env", path = "/env"{deployment_keys} }}]"#);
    Form::Service.flag(&format!(r#"{{ name = "shop", deploy = {deployments}{keys} }}"#))
}

#[test]
fn short_forms_are_a_service_of_one_artifact_without_a_name() {
    let short = target("ci/web/nginx=/etc/a=b/live/").unwrap();
    let Artifact { name, path, .. } = &*short.artifacts[0];
    assert_eq!((name.owner.as_str(), name.name.as_str()), ("ci", "web/nginx"));
    assert_eq!(path.as_os_str(), "/etc/a=b/live");
    assert_eq!(target(r#"{ Name = " ci/web/nginx ", path = " /etc/a=b/live " }"#), Ok(short));

    let keys = r#"reload = "true", health = "true", policy = { soak = 1 }"#;
    let named = Form::Service.flag(&format!(r#"{{ name = "shop", deploy = "ci/a=/a", {keys} }}"#)).unwrap();
    assert_eq!(*alone(&format!(", {keys}")).unwrap(), Service { name: None, ..Service::clone(&named) });
}

#[test]
fn table_resolves_programs_owners_and_units() {
    let keys = r#"check = ["sh", "-c", 1], reload = "true", timeout = "2m", owner = "root", group = 12, mode = "755""#;
    let full = target(&format!(r#"{{ name = "ci/a", path = "live", {keys} }}"#)).unwrap();
    let artifact = &full.artifacts[0];
    let check = artifact.check.as_ref().unwrap();
    assert!(
        artifact.path.is_absolute() && check.path.is_absolute() && full.reload.as_ref().unwrap().path.is_absolute()
    );
    assert_eq!(check.args, ["-c", "1"]);
    assert_eq!(full.timeout, Some(Duration::from_mins(2)));
    assert_eq!(artifact.attributes, Attributes { uid: Some(0), gid: Some(12), mode: Some(0o755) });
}

#[test]
fn artifact_may_have_its_own_reload() {
    let shop = service(r#", reload = "true", health = " HTTP://Host:80 ""#, r#", reload = "false""#).unwrap();
    let reloads: Vec<_> = shop.reloads().map(|it| it.path.file_name().unwrap()).collect();
    assert_eq!(reloads, ["true", "false"]);
    assert_eq!(shop.health, Some(HealthCheck::Url("http://host/".to_owned(), UrlOptions::default())));
}

#[test]
fn service_that_can_be_seen_to_fail_is_staged_and_soaks_if_it_has_a_check() {
    let soaking = Some(Policy::of_service());
    let prompt = Some(Policy { soak_ms: 0, ..Policy::of_service() });
    for (keys, expected) in [
        ("", &None),
        (r#", health = "true""#, &soaking),
        (r#", ready = "true""#, &soaking),
        (r#", reload = "true""#, &prompt),
        (", policy = {}", &prompt),
        (r#", reload = "true", health = "true", policy = false"#, &None),
    ] {
        assert_eq!([&alone(keys).unwrap().policy, &service(keys, "").unwrap().policy], [expected; 2], "{keys}");
    }
    assert_eq!(service("", r#", reload = "true""#).unwrap().policy, prompt);
    assert_eq!(Service::config_from("ci/fleet".parse().unwrap(), "/data".as_ref()).policy, soaking);
}

#[test]
fn policy_changes_single_settings() {
    let shop = service(r#", health = "true", policy = { Stages = [2, "50%"], max_parallel = 3 }"#, "").unwrap();
    let policy = shop.policy.as_ref().unwrap();
    assert_eq!(policy.stages, [Stage::Machines(2), Stage::Percent(50), Stage::ALL]);
    assert_eq!((policy.parallel(100), policy.soak_ms), (3, 10_000));
}

#[test]
fn removed_service_without_releases_needs_no_programs_or_users() {
    let keys = r#", stop = "/uninstalled""#;
    let owner = r#", owner = "deleted-user""#;
    assert!(service(keys, owner).is_err());
    assert!(service(&format!("{keys}, removed = true"), owner).is_ok());
}

/// Returns the keys that the error for an unknown one lists.
fn offered(result: Result<Arc<Service>, String>, prefix: &str) -> BTreeSet<String> {
    let error = result.unwrap_err();
    error.split_once("the keys are ").unwrap().1.split(", ").map(|key| format!("{prefix}{key}")).collect()
}

#[test]
fn table_in_the_manual_has_every_key() {
    let page = include_str!("../../../../docs/reference/service-keys.md");
    let rows = page.lines().filter_map(|line| line.strip_prefix("| `")?.split_once('`'));
    let documented: BTreeSet<_> = rows.map(|(key, _)| key.to_owned()).collect();

    let mut known = offered(service(", x = 1", ""), "");
    known.extend(offered(service("", ", x = 1"), "deploy."));
    for table in ["health", "drain", "policy"] {
        known.extend(offered(service(&format!(", {table} = {{ x = 1 }}"), ""), &format!("{table}.")));
    }
    assert_eq!(documented, known);

    let flat =
        known.iter().map(|key| key.trim_start_matches("deploy.")).filter(|key| !key.contains('.') && *key != "deploy");
    assert_eq!(offered(alone(", x = 1"), ""), flat.map(str::to_owned).collect());
}

#[test]
fn errors_of_the_short_form_name_the_key_and_the_remedy() {
    for (keys, expected) in [
        (r#"relaod = ["true"]"#, r#"unknown key "relaod""#),
        (r#"reload = ["true"], Reload = ["false"]"#, "reload: the table has this key twice"),
        (r#"reload = "systemctl reload nginx""#, "reload: write the command as a list"),
        (r#"drain = ["true"]"#, "a service needs both drain and undrain"),
        (r#"health = "ftp://host/""#, "health: expected one http:// or https:// URL"),
        (r#"health = "http://host:x/""#, "health: invalid URL"),
        ("drain = 8080", "drain: write a port as `drain = { port = 8080 }`"),
        (r#"drain = ":80""#, "drain: write a port as `drain = { port = 80 }`"),
        (r#"ready = "localhost:8080/ready""#, "ready: write a whole URL, such as"),
        (r#"ready = "[::1]/ready""#, "ready: write a whole URL, such as"),
        (r#"health = "localhost/up""#, "health: write a whole URL, such as"),
        ("health = 8080", "health: write a whole URL, such as"),
        (r#"health = "bin/check""#, "health: /"),
        (
            r#"health = { url = "http://a", headers = { Host = "bü.example" } }"#,
            "health: headers: host: use only ASCII",
        ),
        ("check = []", "check: expected a command"),
        (r#"check = ["/absent"]"#, "check: /absent: program not found"),
        (r#"group = "absent-group""#, "group: \"absent-group\" does not exist"),
        (r#"shared = "uploads, logs""#, "shared: write several paths as a list"),
        (r#"shared = ["var", "var/log"]"#, "shared: var and var/log overlap"),
        (r#"shared = ["/var/uploads"]"#, "shared: \"/var/uploads\" must be a path inside the release"),
        ("timeout = 0", "timeout: must be greater than 0"),
        (r#"labels = "role=web""#, "labels: a selector works only in the fleet configuration"),
        (r#"after = ["unit"]"#, "after: expected OWNER/NAME"),
        ("mode = 644", "mode: expected octal"),
        (r#"mode = "4755""#, "mode: expected octal"),
    ] {
        let error = alone(&format!(", {keys}")).unwrap_err();
        assert!(error.starts_with(expected), "{error}");
    }
    for invalid in ["ci/a", "a=/a", "ci/a=", "ci/a=/", "ci/a=.", "ci/a=/a/..", "{", r#"{ name = "ci/a" }"#] {
        assert!(target(invalid).is_err(), "{invalid}");
    }
}

#[test]
fn errors_name_the_key_and_the_remedy() {
    for (keys, deployment_keys, expected) in [
        (r#", path = "/a""#, "", r#"unknown key "path""#),
        ("", r#", health = "true""#, r#"deploy.1: unknown key "health""#),
        (r#", drain = "true""#, "", "a service needs both drain and undrain"),
        (r#", reload = "true", removed = true"#, "", "removed: the service needs a stop command"),
        (", removed = true", r#", reload = "true""#, "removed: the service needs a stop command"),
        (r#", policy = { stages = "2,1" }"#, "", "policy: stages are cumulative"),
        (r#", unit = "--all""#, "", r#"unit: "--all" is not the name"#),
        (r#", unit = "shop*""#, "", r#"unit: "shop*" is not the name"#),
        (r#", unit = "worker@""#, "", "unit: worker@.service is a template"),
        (r#", unit = "grapevine-peer""#, "", "unit: the peer cannot manage its own unit"),
        (r#", unit-file = "a.service""#, "", "unit-file: also set `unit`"),
        (r#", unit = "a", unit-file = "../a.service""#, "", "unit-file: expected a path inside"),
        (r#", drain = { port = "80; flush ruleset" }"#, "", "drain: port: expected one number"),
        (", drain = { port = 0 }", "", "drain: port: expected one number"),
        (
            r#", drain = { port = 80 }, undrain = "true""#,
            "",
            "undrain: remove this key; the peer reopens the port itself",
        ),
        (", drain = { port = 80, delay = true }", "", "drain: a port drain needs `health`"),
        (r#", drain = { port = 80, delay = true }, health = "http://127.0.0.2""#, "", "health: the drain would"),
        (r#", health = { url = "http://a", headers = { A = "b\nc" } }"#, "", "health: headers: a: expected one"),
        (", ready = { verify = false }", "", "ready: the table needs a url"),
        (", policy = 1", "", "policy: expected true, false, or a table"),
        (", policy = { parallel = 1 }", "", r#"policy: unknown key "parallel""#),
    ] {
        let error = service(keys, deployment_keys).unwrap_err();
        assert!(error.starts_with(expected), "{error}");
    }
    assert!(Form::Service.flag("shop").is_err() && Form::Service.flag(r#"{ name = "shop" }"#).is_err());
}

#[test]
fn nested_paths_and_cycles_conflict() {
    let conflict = |texts: &[&str]| {
        let mut admitted = Vec::new();
        texts.iter().find_map(|text| admit(target(text).unwrap(), &mut admitted).err())
    };
    assert!(conflict(&["ci/a=/a/b", "ci/a=/a-b", "ci/a=/a"]).is_some() && conflict(&["ci/a=/a", "ci/a=/a/"]).is_some());
    assert_eq!(conflict(&["ci/a=/a", "ci/a=/a-b", "ci/a=/ab/c"]), None);

    let cycle =
        [r#"{ name = "ci/a", path = "/a", after = "ci/b" }"#, r#"{ name = "ci/b", path = "/b", after = "ci/a" }"#];
    assert!(conflict(&cycle).unwrap().starts_with("`after` forms a cycle"));
}

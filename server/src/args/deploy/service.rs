//! The values of `peer --service`: TOML tables from `[[peer.service]]`.

use grapevine_base::flag_values::duration;
use grapevine_control::wire::policy::{Limit, Policy, Stage};
use grapevine_deploy::deploy::target::{Removal, Service, Target};
use shared::gossip::runtime::millis;
use shared::wire::status::{MAX_DEPLOYMENTS, MAX_NAME_BYTES};
use toml::{Table, Value};

use super::{
    Commands, Existence, Fleet, Reader, boolean, field, flag_value, items, refuse_rest, string, systemd, table_of,
    text_of, tolerate,
};

const KEYS: &str = "name, labels, unit, unit-file, reload, health, ready, drain, undrain, stop, policy, canary, \
                    timeout, removed and deploy";
const DEPLOYMENT_KEYS: &str = "name, path, after, check, reload, shared, hard-links, renew-times, owner, group and mode; \
                               the others belong to the service";
const POLICY_KEYS: &str = "stages, max-parallel, max-failures, soak and one-zone-at-a-time";
/// Each deployment gets a copy of the keys of its service.
const MAX_COPIED_BYTES: usize = 256 << 10;

/// The deployments of one service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceTable(pub Vec<Target>);

pub(in crate::args) fn table(text: &str) -> Result<ServiceTable, String> {
    parse(&flag_value(text)?, None, Existence::Required).map(ServiceTable)
}

/// Like [`table`], but lets the service wait for what the machine lacks.
pub(crate) fn patient_table(text: &str) -> Result<ServiceTable, String> {
    tolerate(parse, &flag_value(text)?, None).map(ServiceTable)
}

/// The [`super::Parser`] of `[[peer.service]]`.
pub(crate) fn parse(value: &Value, fleet: Option<Fleet<'_>>, existence: Existence) -> Result<Vec<Target>, String> {
    let mut table =
        value.as_table().ok_or("expected a table; write it as [[peer.service]] in the configuration file")?.clone();
    let reader = Reader::new(&mut table, fleet, existence)?;
    let written = read(table.clone(), Reader { existence: Existence::Ignored, ..reader })?;
    // The programs and users of a service that has been removed need not exist any more.
    let is_gone =
        written.iter().all(|target| target.removal.is_some() && (reader.is_remote() || !target.has_releases()));
    match reader.existence {
        Existence::Ignored => Ok(Vec::new()),
        _ if is_gone => Ok(written),
        _ => read(table, reader),
    }
}

fn read(mut table: Table, reader: Reader<'_>) -> Result<Vec<Target>, String> {
    let deployments = field(&mut table, "deploy", |value| Ok(items(value).to_vec()))?.unwrap_or_default();
    if deployments.len() > MAX_DEPLOYMENTS {
        return Err(format!("a service can have at most {MAX_DEPLOYMENTS} deployments"));
    }
    if table.to_string().len() * deployments.len() > MAX_COPIED_BYTES {
        return Err("the service has too many deployments for such long commands; move those to scripts".to_owned());
    }
    let name = field(&mut table, "name", name)?;
    let mut systemd = systemd::read(&mut table)?;
    let mut commands = reader.commands(&mut table)?;
    let mut stop = field(&mut table, "stop", |value| reader.command(value))?;
    systemd::supply(&systemd, reader, &mut commands, &mut stop)?;

    let has_check = commands.health.is_some() || commands.ready.is_some() || !systemd.units.is_empty();
    let policy = field(&mut table, "policy", policy)?.or_else(|| has_check.then(Policy::of_service));
    let is_removed = field(&mut table, "removed", boolean)?.unwrap_or(false);
    refuse_rest(&table, KEYS)?;
    let name = name.ok_or("a service needs a name")?;
    if deployments.is_empty() {
        return Err(format!("the service {name} needs a [[peer.service.deploy]] table for each of its names"));
    }
    if commands.drain.is_some() != commands.undrain.is_some() {
        return Err("a service needs both drain and undrain, or neither".to_owned());
    }
    let service = Service { name, policy, reload: commands.reload.clone(), stop };
    let deployment = |value: &Value| {
        let mut table = table_of(value)?;
        let reload = field(&mut table, "reload", |value| reader.command(value))?.or(commands.reload.clone());
        let target = reader.deployment(table, Commands { reload, ..commands.clone() }, DEPLOYMENT_KEYS)?;
        Ok(Target { service: Some(service.clone()), removal: is_removed.then_some(Removal::Stopped), ..target })
    };
    let located = |(index, value)| deployment(value).map_err(|reason: String| format!("deploy.{index}: {reason}"));
    let targets: Vec<_> = deployments.iter().enumerate().map(located).collect::<Result<_, _>>()?;
    if is_removed && service.stop.is_none() && targets.iter().any(|target| target.deployment.reload.is_some()) {
        return Err(
            "removed: the service needs a stop command, or it would keep running without its releases".to_owned()
        );
    }

    if let Some(first) = targets.first() {
        let link = &first.deployment.path;
        for (_, path) in &mut systemd.unit_files {
            // The name may be the unit file itself.
            *path = if link.ends_with(&path) { link.clone() } else { link.join(&path) };
        }
    }
    Ok(targets.into_iter().map(|target| Target { systemd: systemd.clone(), ..target }).collect())
}

fn name(value: &Value) -> Result<String, String> {
    let name = string(value)?;
    let is_valid = !name.is_empty() && name.len() <= MAX_NAME_BYTES && !name.contains(char::is_control);
    if is_valid { Ok(name.to_owned()) } else { Err(format!("expected one line of 1 to {MAX_NAME_BYTES} bytes")) }
}

/// Changes the default by the keys that `grapevine policy` has as flags.
fn policy(value: &Value) -> Result<Policy, String> {
    let mut table = value.as_table().ok_or(r#"expected a table such as { max-parallel = 2, soak = "30s" }"#)?.clone();
    let limit = |value: &Value| text_of(value)?.parse::<Limit>().map_err(|error| error.to_string());
    let default = Policy::of_service();
    let parallel = field(&mut table, "max-parallel", limit)?.unwrap_or(default.parallel_limit());
    let failures = field(&mut table, "max-failures", limit)?.unwrap_or(default.failure_limit());
    let mut policy = default.with_limits(parallel, failures);
    policy.stages = field(&mut table, "stages", stages)?.unwrap_or(policy.stages);
    policy.soak_ms = field(&mut table, "soak", |value| duration(&text_of(value)?))?.map_or(policy.soak_ms, millis);
    policy.one_zone_at_a_time = field(&mut table, "one-zone-at-a-time", boolean)?.unwrap_or(false);
    refuse_rest(&table, POLICY_KEYS)?;
    policy.validated().map_err(|error| error.to_string())
}

fn stages(value: &Value) -> Result<Vec<Stage>, String> {
    let texts: Vec<_> = items(value).iter().map(text_of).collect::<Result<_, _>>()?;
    texts.join(",").split(',').map(|text| text.parse::<Stage>().map_err(|error| error.to_string())).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use grapevine_deploy::deploy::target::{HealthCheck, UrlOptions};

    use super::*;

    fn service(keys: &str, deployment_keys: &str) -> Result<Vec<Target>, String> {
        let deployments = format!(r#"["ci/code=/code", {{ name = "ci/env", path = "/env"{deployment_keys} }}]"#);
        table(&format!(r#"{{ name = "shop", deploy = {deployments}{keys} }}"#)).map(|table| table.0)
    }

    fn policy_of(keys: &str) -> Option<Policy> {
        service(keys, "").unwrap().remove(0).service.unwrap().policy
    }

    #[test]
    fn deployments_inherit_the_commands_and_may_have_their_own_reload() {
        let targets = service(r#", reload = "true", health = " HTTP://Host:80 ""#, r#", reload = "false""#).unwrap();
        let reloads: Vec<_> =
            targets.iter().map(|it| it.deployment.reload.as_ref().unwrap().path.file_name().unwrap()).collect();
        assert_eq!(reloads, ["true", "false"]);
        let url = HealthCheck::Url("http://host/".to_owned(), UrlOptions::default());
        assert!(targets.iter().all(|target| target.health.as_ref() == Some(&url)));
    }

    #[test]
    fn service_with_health_is_staged_by_default_and_its_policy_changes_single_settings() {
        assert_eq!(policy_of(""), None);
        assert_eq!(policy_of(r#", health = "true""#), Some(Policy::of_service()));
        let policy = policy_of(r#", policy = { Stages = [2, "50%"], max_parallel = 3 }"#).unwrap();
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
    fn offered(error: &str, prefix: &str) -> BTreeSet<String> {
        let list = error.split_once("the keys are ").unwrap().1.split(';').next().unwrap();
        list.replace(" and ", ", ").split(", ").map(|key| format!("{prefix}{key}")).collect()
    }

    #[test]
    fn table_in_the_manual_has_every_key() {
        let page = include_str!("../../../../docs/reference/service-keys.md");
        let rows: Vec<_> = page.lines().filter_map(|line| line.strip_prefix("| `")?.split_once('`')).collect();
        let documented: BTreeSet<_> = rows.iter().map(|(key, _)| (*key).to_owned()).collect();

        let mut known = offered(&service(", x = 1", "").unwrap_err(), "");
        known.extend(offered(&service("", ", x = 1").unwrap_err(), "deploy."));
        for table in ["health", "drain", "policy"] {
            let error = service(&format!(", {table} = {{ x = 1 }}"), "").unwrap_err();
            known.extend(offered(&error, &format!("{table}.")));
        }
        assert_eq!(documented, known);

        let alone = rows.iter().filter(|(key, rest)| rest.ends_with("| Yes |") && !key.starts_with("health."));
        let alone: BTreeSet<_> = alone.map(|(key, _)| key.trim_start_matches("deploy.").to_owned()).collect();
        assert_eq!(alone, offered(&format!("the keys are {}", super::super::KEYS), ""));

        // The errors' lists are written by hand, so compare them with what the parsers read.
        let parsers = [
            include_str!("../deploy.rs"),
            include_str!("service.rs"),
            include_str!("systemd.rs"),
            include_str!("url_check.rs"),
        ];
        let calls =
            parsers.iter().flat_map(|source| source.split("#[cfg(test)]").next().unwrap().split("table, \"").skip(1));
        for key in calls.map(|rest| rest.split('"').next().unwrap()).filter(|key| !key.contains(' ')) {
            assert!(known.iter().any(|dotted| dotted.rsplit('.').next() == Some(key)), "{key}");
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
            (", policy = { parallel = 1 }", "", r#"policy: unknown key "parallel""#),
        ] {
            let error = service(keys, deployment_keys).unwrap_err();
            assert!(error.starts_with(expected), "{error}");
        }
        assert!(table("shop").is_err() && table(r#"{ name = "shop" }"#).is_err());
    }
}

//! The values of `peer --deploy`: the short form `OWNER/NAME=PATH`, or a TOML table from `[[peer.deploy]]`.

use std::error::Error as _;
use std::ffi::OsStr;
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use clap::builder::TypedValueParser as _;
use grapevine_base::flag_values::{path, seconds};
use grapevine_base::names::QualifiedName;
use grapevine_deploy::deploy::shared_paths::SharedPath;
use grapevine_deploy::deploy::target::{Source, Target};
use grapevine_deploy::deploy::{Deployment, Program};
use grapevine_deploy::hook::executable;
use shared::wire::deployment::Attributes;
use shared::wire::labels::Labels;
use toml::{Table, Value};

use crate::args::system_users::{group_id, user_id};

const KEYS: &str =
    "name, path, labels, after, check, reload, health, drain, undrain, canary, timeout, shared, owner, group and mode";
const DEFAULT_TIMEOUT: Duration = Duration::from_mins(1);
const AS_LIST: &str = r#"write the command as a list, such as ["nginx", "-t"]"#;
const ONLY_IN_FLEET: &str = "a selector works only in the fleet configuration; see `config-from`";

/// The machine that reads a table of the fleet configuration.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Fleet<'a> {
    pub(crate) labels: &'a Labels,
    pub(crate) file: &'a str,
}

pub(super) fn target(text: &str) -> Result<Target, String> {
    let value = if text.trim_start().starts_with('{') {
        text.trim().parse::<Value>().map_err(|error| error.message().to_owned())?
    } else {
        text.into()
    };
    parse(&value, None)?.ok_or_else(|| ONLY_IN_FLEET.to_owned())
}

/// Returns `None` for a table that is for other machines, whose programs and users need not exist here.
pub(crate) fn parse(value: &Value, fleet: Option<Fleet<'_>>) -> Result<Option<Target>, String> {
    let mut table = match value {
        Value::Table(table) => table.clone(),
        value => {
            let (name, path) =
                value.as_str().and_then(|text| text.split_once('=')).ok_or("expected OWNER/NAME=PATH")?;
            Table::from_iter([("name", name), ("path", path)].map(|(key, value)| (key.to_owned(), value.trim().into())))
        }
    };
    let matches = |value: &Value| Ok(fleet.ok_or(ONLY_IN_FLEET)?.labels.has_all(&selector(value)?));
    let applies = field(&mut table, "labels", matches)?.unwrap_or(true);
    // The peer and `config check` have different working directories.
    let resolve = |text: &str| match fleet {
        Some(_) if !text.starts_with('/') => Err(format!("expected an absolute path, not {text:?}")),
        Some(_) | None => absolute(text),
    };
    let command = |value: &Value| {
        let written = program(value, resolve)?;
        if applies { locate(written) } else { Ok(written) }
    };
    let id_of = |value: &Value, look_up| if applies { id(value, look_up) } else { text_of(value).map(|_| 0) };
    let name = field(&mut table, "name", qualified_name)?;
    let path = field(&mut table, "path", |value| link_path(string(value)?).and_then(resolve))?;
    let after = field(&mut table, "after", |value| items(value).iter().map(qualified_name).collect())?;
    let check = field(&mut table, "check", command)?;
    let reload = field(&mut table, "reload", command)?;
    let health = field(&mut table, "health", command)?;
    let drain = field(&mut table, "drain", command)?;
    let undrain = field(&mut table, "undrain", command)?;
    let is_selector = |value: &Value| value.is_array() || value.as_str().is_some_and(|text| text.contains('='));
    let canary = |value: &Value| if is_selector(value) { matches(value) } else { boolean(value) };
    let is_canary = field(&mut table, "canary", canary)?.unwrap_or(false);
    let shared = field(&mut table, "shared", shared_paths)?.unwrap_or_default();
    let timeout = field(&mut table, "timeout", timeout)?.unwrap_or(DEFAULT_TIMEOUT);
    let attributes = Attributes {
        uid: field(&mut table, "owner", |value| id_of(value, user_id as fn(&str) -> _))?,
        gid: field(&mut table, "group", |value| id_of(value, group_id))?,
        mode: field(&mut table, "mode", mode)?,
    };
    if let Some(key) = table.keys().next() {
        return Err(format!("unknown key {key:?}; the keys are {KEYS}"));
    }
    let (name, path) = name.zip(path).ok_or("a deployment needs a name and a path")?;
    if drain.is_some() != undrain.is_some() {
        return Err("a deployment needs both drain and undrain, or neither".to_owned());
    }
    let deployment = Deployment { name, path, check, reload, timeout, attributes };
    let after = after.unwrap_or_default();
    let source = fleet.map_or(Source::Local, |fleet| Source::Fleet(fleet.file.to_owned()));
    Ok(applies.then_some(Target { deployment, shared, health, drain, undrain, is_canary, after, source }))
}

/// Returns an error message if the deployments cannot run together.
pub(super) fn conflict(deployments: &[Target]) -> Option<String> {
    (0..deployments.len()).find_map(|index| deployments.get(index)?.conflict(deployments.get(..index)?))
}

/// Returns an error message if `target` would wait for a name that none of `deployments` has.
pub(crate) fn endless_wait(target: &Target, deployments: &[Target]) -> Option<String> {
    let awaited = target.after.iter().find(|name| deployments.iter().all(|other| other.name() != *name))?;
    Some(format!("after: {} waits for {awaited}, which this machine does not deploy", target.name()))
}

/// A single value stands for a list of one.
fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
}

fn qualified_name(value: &Value) -> Result<QualifiedName, String> {
    string(value)?.parse().map_err(|error| format!("{error}"))
}

fn selector(value: &Value) -> Result<Labels, String> {
    let labels: Vec<_> = items(value).iter().map(string).collect::<Result<_, _>>()?;
    labels.join(",").parse().map_err(|error| format!("{error}"))
}

/// Describes two paths of which one contains the other.
fn overlap<'a>(paths: impl Iterator<Item = &'a Path>) -> Option<String> {
    let mut paths: Vec<_> = paths.collect();
    paths.sort();
    let (outer, inner) = paths.iter().zip(paths.iter().skip(1)).find(|(outer, inner)| inner.starts_with(outer))?;
    Some(format!("{} and {} overlap", outer.display(), inner.display()))
}

fn shared_paths(value: &Value) -> Result<Vec<SharedPath>, String> {
    if value.as_str().is_some_and(|text| text.contains(',')) {
        return Err(r#"write several paths as a list, such as ["uploads", "logs"]"#.to_owned());
    }
    let paths: Vec<SharedPath> = items(value).iter().map(|item| string(item)?.parse()).collect::<Result<_, _>>()?;
    overlap(paths.iter().map(AsRef::as_ref)).map_or(Ok(()), Err).map(|()| paths)
}

/// Removes and parses a key, ignoring its case.
fn field<T>(table: &mut Table, key: &str, parse: impl Fn(&Value) -> Result<T, String>) -> Result<Option<T>, String> {
    let spelling = table.keys().find(|known| known.eq_ignore_ascii_case(key)).cloned();
    let value = spelling.and_then(|spelling| table.remove(&spelling));
    value.map(|value| parse(&value).map_err(|reason| format!("{key}: {reason}"))).transpose()
}

fn string(value: &Value) -> Result<&str, String> {
    value.as_str().map(str::trim).ok_or_else(|| "expected text in quotes".to_owned())
}

fn text_of(value: &Value) -> Result<String, String> {
    if value.is_integer() || value.is_float() { Ok(value.to_string()) } else { string(value).map(str::to_owned) }
}

/// Keeps spaces, which may matter to the program.
fn argument(value: &Value) -> Result<String, String> {
    value.as_str().map_or_else(|| text_of(value), |text| Ok(text.to_owned()))
}

fn boolean(value: &Value) -> Result<bool, String> {
    let written = || string(value).ok()?.to_ascii_lowercase().parse().ok();
    value.as_bool().or_else(written).ok_or_else(|| "expected true or false".to_owned())
}

fn timeout(value: &Value) -> Result<Duration, String> {
    Some(seconds(&text_of(value)?)?).filter(|time| !time.is_zero()).ok_or_else(|| "must be greater than 0".to_owned())
}

/// Expands `~` as path flags do, and makes the path independent of a hook's working directory.
fn absolute(text: &str) -> Result<PathBuf, String> {
    let expanded = path().parse_ref(&clap::Command::default(), None, OsStr::new(text));
    let expanded = expanded
        .map_err(|invalid| invalid.source().map_or_else(|| "expected a path".to_owned(), ToString::to_string))?;
    Ok(std::path::absolute(expanded).map_err(|error| error.to_string())?.components().collect())
}

fn link_path(text: &str) -> Result<&str, String> {
    if !matches!(Path::new(text).components().next_back(), Some(Component::Normal(_))) {
        return Err("expected the path of a symlink to create, such as /etc/nginx/live".to_owned());
    }
    Ok(text)
}

fn program(value: &Value, resolve: impl Fn(&str) -> Result<PathBuf, String>) -> Result<Program, String> {
    let (first, args) = items(value).split_first().ok_or(r#"expected a command such as ["nginx", "-t"]"#)?;
    let first = text_of(first)?;
    let explain = |error| if first.contains(' ') { AS_LIST.to_owned() } else { error };
    let path = if first.contains('/') { resolve(&first).map_err(explain)? } else { first.as_str().into() };
    Ok(Program { path, args: args.iter().map(argument).collect::<Result<_, _>>()? })
}

fn locate(Program { path, args }: Program) -> Result<Program, String> {
    executable::check(&path).map_err(|error| match error {
        executable::ProgramError::HasArguments => AS_LIST.to_owned(),
        error => format!("{}: {error}", path.display()),
    })?;
    let path = std::path::absolute(executable::locate(&path).unwrap_or(path)).map_err(|error| error.to_string())?;
    Ok(Program { path, args })
}

fn id(value: &Value, look_up: impl Fn(&str) -> Option<u32>) -> Result<u32, String> {
    let text = text_of(value)?;
    // `chown` reads the highest ID as "unchanged".
    let found = look_up(&text).or_else(|| text.parse().ok()).filter(|id| *id != u32::MAX);
    found.ok_or_else(|| format!("{text:?} does not exist on this machine"))
}

/// Requires quotes, because TOML reads `644` as a decimal number.
fn mode(value: &Value) -> Result<u32, String> {
    let mode = string(value).ok().and_then(|text| u32::from_str_radix(text, 8).ok()).filter(|mode| *mode <= 0o777);
    mode.ok_or_else(|| r#"expected octal permissions in quotes, from "0000" to "0777""#.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_form_and_table_agree() {
        let short = target("ci/web/nginx=/etc/a=b/live/").unwrap().deployment;
        assert_eq!((short.name.owner.as_str(), short.name.name.as_str()), ("ci", "web/nginx"));
        assert_eq!(short.path.as_os_str(), "/etc/a=b/live");
        assert_eq!(target(r#"{ Name = " ci/web/nginx ", path = " /etc/a=b/live " }"#), Ok(short.into()));
    }

    #[test]
    fn table_resolves_programs_owners_and_units() {
        let keys =
            r#"check = ["sh", "-c", 1], reload = "true", timeout = "2m", owner = "root", group = 12, mode = "755""#;
        let full = target(&format!(r#"{{ name = "ci/a", path = "live", {keys} }}"#)).unwrap().deployment;
        let (check, reload) = (full.check.unwrap(), full.reload.unwrap());
        assert!(full.path.is_absolute() && check.path.is_absolute() && reload.path.is_absolute());
        assert_eq!((check.args, full.timeout), (vec!["-c".to_owned(), "1".to_owned()], Duration::from_mins(2)));
        assert_eq!(full.attributes, Attributes { uid: Some(0), gid: Some(12), mode: Some(0o755) });
    }

    #[test]
    fn errors_name_the_key_and_the_remedy() {
        for (keys, expected) in [
            (r#"relaod = ["true"]"#, r#"unknown key "relaod""#),
            (r#"reload = "systemctl reload nginx""#, "reload: write the command as a list"),
            (r#"drain = ["true"]"#, "a deployment needs both drain and undrain"),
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
            let error = target(&format!(r#"{{ name = "ci/a", path = "/a", {keys} }}"#)).unwrap_err();
            assert!(error.starts_with(expected), "{error}");
        }
        for invalid in ["ci/a", "a=/a", "ci/a=", "ci/a=/", "ci/a=.", "ci/a=/a/..", "{", r#"{ name = "ci/a" }"#] {
            assert!(target(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn nested_or_equal_paths_conflict() {
        let of = |paths: &[&str]| {
            conflict(&paths.iter().map(|path| target(&format!("ci/a={path}")).unwrap()).collect::<Vec<_>>())
        };
        assert!(of(&["/a/b", "/a-b", "/a"]).is_some() && of(&["/a", "/a/"]).is_some());
        assert_eq!(of(&["/a", "/a-b", "/ab/c"]), None);
    }
}

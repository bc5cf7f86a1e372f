//! The values of `peer --deploy`: the short form `OWNER/NAME=PATH`, or a TOML table from `[[peer.deploy]]`.

use std::error::Error as _;
use std::ffi::OsStr;
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use clap::builder::TypedValueParser as _;
use grapevine_base::flag_values::{path, seconds};
use grapevine_deploy::deploy::shared_paths::SharedPath;
use grapevine_deploy::deploy::{Deployment, Program, Target};
use grapevine_deploy::hook::executable;
use shared::wire::deployment::Attributes;
use shared::wire::status::MAX_DEPLOYMENTS;
use toml::{Table, Value};

use crate::args::system_users::{group_id, user_id};

const KEYS: &str = "name, path, check, reload, health, drain, undrain, canary, timeout, shared, owner, group and mode";
const DEFAULT_TIMEOUT: Duration = Duration::from_mins(1);

pub(super) fn target(text: &str) -> Result<Target, String> {
    let mut table = if text.trim_start().starts_with('{') {
        let value = text.trim().parse::<Value>().map_err(|error| error.message().to_owned())?;
        value.as_table().cloned().unwrap_or_default()
    } else {
        let (name, path) = text.split_once('=').ok_or("expected OWNER/NAME=PATH")?;
        Table::from_iter([("name", name), ("path", path)].map(|(key, value)| (key.to_owned(), value.trim().into())))
    };
    let name = field(&mut table, "name", |value| string(value)?.parse().map_err(|error| format!("{error}")))?;
    let path = field(&mut table, "path", |value| link_path(string(value)?))?;
    let check = field(&mut table, "check", program)?;
    let reload = field(&mut table, "reload", program)?;
    let health = field(&mut table, "health", program)?;
    let drain = field(&mut table, "drain", program)?;
    let undrain = field(&mut table, "undrain", program)?;
    let is_canary = field(&mut table, "canary", boolean)?.unwrap_or(false);
    let shared = field(&mut table, "shared", shared_paths)?.unwrap_or_default();
    let timeout = field(&mut table, "timeout", timeout)?.unwrap_or(DEFAULT_TIMEOUT);
    let attributes = Attributes {
        uid: field(&mut table, "owner", |value| id(value, user_id))?,
        gid: field(&mut table, "group", |value| id(value, group_id))?,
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
    Ok(Target { deployment, shared, health, drain, undrain, is_canary })
}

/// Returns an error message if the deployments cannot run together.
pub(super) fn conflict(deployments: &[Target]) -> Option<String> {
    if deployments.len() > MAX_DEPLOYMENTS {
        return Some(format!("a peer supports at most {MAX_DEPLOYMENTS} deployments"));
    }
    overlap(deployments.iter().map(|target| &*target.deployment.path))
        .map(|paths| format!("the deployment paths {paths}"))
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
    let items = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
    let paths: Vec<SharedPath> = items.iter().map(|item| string(item)?.parse()).collect::<Result<_, _>>()?;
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

fn link_path(text: &str) -> Result<PathBuf, String> {
    if !matches!(Path::new(text).components().next_back(), Some(Component::Normal(_))) {
        return Err("expected the path of a symlink to create, such as /etc/nginx/live".to_owned());
    }
    absolute(text)
}

fn program(value: &Value) -> Result<Program, String> {
    let words = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
    let (first, args) = words.split_first().ok_or(r#"expected a command such as ["nginx", "-t"]"#)?;
    let first = text_of(first)?;
    let given = if first.contains('/') { absolute(&first)? } else { first.as_str().into() };
    executable::check(&given).map_err(|error| match error {
        executable::ProgramError::HasArguments => r#"write the command as a list, such as ["nginx", "-t"]"#.to_owned(),
        error => format!("{first}: {error}"),
    })?;
    let path = std::path::absolute(executable::locate(&given).unwrap_or(given)).map_err(|error| error.to_string())?;
    Ok(Program { path, args: args.iter().map(argument).collect::<Result<_, _>>()? })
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

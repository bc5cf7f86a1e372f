//! Reads the values of a service's keys. An error says what was expected.

use std::error::Error as _;
use std::ffi::OsStr;
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use clap::builder::TypedValueParser as _;
use grapevine_base::flag_values::{path, seconds};
use grapevine_base::names::QualifiedName;
use grapevine_deploy::deploy::service::Program;
use grapevine_deploy::deploy::shared_paths::SharedPath;
use shared::wire::labels::Labels;
use toml::Value;

pub(super) const AS_LIST: &str = r#"write the command as a list, such as ["nginx", "-t"]"#;

/// A single value stands for a list of one.
pub(super) fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
}

pub(super) fn qualified_name(value: &Value) -> Result<QualifiedName, String> {
    string(value)?.parse().map_err(|error| format!("{error}"))
}

pub(super) fn selector(value: &Value) -> Result<Labels, String> {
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

pub(super) fn shared_paths(value: &Value) -> Result<Vec<SharedPath>, String> {
    if value.as_str().is_some_and(|text| text.contains(',')) {
        return Err(r#"write several paths as a list, such as ["uploads", "logs"]"#.to_owned());
    }
    let paths: Vec<SharedPath> = items(value).iter().map(|item| string(item)?.parse()).collect::<Result<_, _>>()?;
    overlap(paths.iter().map(AsRef::as_ref)).map_or(Ok(()), Err).map(|()| paths)
}

pub(super) fn string(value: &Value) -> Result<&str, String> {
    value.as_str().map(str::trim).ok_or_else(|| "expected text in quotes".to_owned())
}

pub(super) fn text_of(value: &Value) -> Result<String, String> {
    if value.is_integer() || value.is_float() { Ok(value.to_string()) } else { string(value).map(str::to_owned) }
}

/// Keeps spaces, which may matter to the program.
fn argument(value: &Value) -> Result<String, String> {
    value.as_str().map_or_else(|| text_of(value), |text| Ok(text.to_owned()))
}

pub(super) fn boolean(value: &Value) -> Result<bool, String> {
    let written = || string(value).ok()?.to_ascii_lowercase().parse().ok();
    value.as_bool().or_else(written).ok_or_else(|| "expected true or false".to_owned())
}

pub(super) fn timeout(value: &Value) -> Result<Duration, String> {
    Some(seconds(&text_of(value)?)?).filter(|time| !time.is_zero()).ok_or_else(|| "must be greater than 0".to_owned())
}

/// Expands `~` as path flags do, and makes the path independent of a hook's working directory.
pub(super) fn absolute(text: &str) -> Result<PathBuf, String> {
    let expanded = path().parse_ref(&clap::Command::default(), None, OsStr::new(text));
    let expanded = expanded
        .map_err(|invalid| invalid.source().map_or_else(|| "expected a path".to_owned(), ToString::to_string))?;
    Ok(std::path::absolute(expanded).map_err(|error| error.to_string())?.components().collect())
}

pub(super) fn link_path(text: &str) -> Result<&str, String> {
    if !matches!(Path::new(text).components().next_back(), Some(Component::Normal(_))) {
        return Err("expected the path of a symlink to create, such as /etc/nginx/live".to_owned());
    }
    Ok(text)
}

pub(super) fn program(value: &Value, resolve: impl Fn(&str) -> Result<PathBuf, String>) -> Result<Program, String> {
    let (first, args) = items(value).split_first().ok_or(r#"expected a command such as ["nginx", "-t"]"#)?;
    let first = text_of(first)?;
    let explain = |error| if first.contains(' ') { AS_LIST.to_owned() } else { error };
    let path = if first.contains('/') { resolve(&first).map_err(explain)? } else { first.as_str().into() };
    Ok(Program { path, args: args.iter().map(argument).collect::<Result<_, _>>()? })
}

pub(super) fn id(value: &Value, look_up: impl Fn(&str) -> Option<u32>) -> Result<u32, String> {
    let text = text_of(value)?;
    // `chown` reads the highest ID as "unchanged".
    let found = look_up(&text).or_else(|| text.parse().ok()).filter(|id| *id != u32::MAX);
    found.ok_or_else(|| format!("{text:?} does not exist on this machine"))
}

/// Stands for the ID of another machine's user or group, so that definitions can be compared.
pub(super) fn placeholder_id(name: &str) -> u32 {
    let [a, b, c, d, ..] = *blake3::hash(name.as_bytes()).as_bytes();
    u32::from_le_bytes([a, b, c, d])
}

/// Requires quotes, because TOML reads `644` as a decimal number.
pub(super) fn mode(value: &Value) -> Result<u32, String> {
    let mode = string(value).ok().and_then(|text| u32::from_str_radix(text, 8).ok()).filter(|mode| *mode <= 0o777);
    mode.ok_or_else(|| r#"expected octal permissions in quotes, from "0000" to "0777""#.to_owned())
}

//! The values of `peer --deploy`: the short form `OWNER/NAME=PATH`, or a TOML table from `[[peer.deploy]]`. A service
//! has the same keys.

use std::error::Error as _;
use std::ffi::OsStr;
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use clap::builder::TypedValueParser as _;
use grapevine_base::flag_values::{path, remote_path, seconds};
use grapevine_base::names::QualifiedName;
use grapevine_deploy::deploy::shared_paths::SharedPath;
use grapevine_deploy::deploy::target::{HealthCheck, Lack, Source, Target};
use grapevine_deploy::deploy::{Deployment, Program};
use grapevine_deploy::hook::executable::{self, ProgramError};
use shared::format::truncated;
use shared::wire::deployment::Attributes;
use shared::wire::labels::Labels;
use toml::{Table, Value};

pub(crate) mod service;
mod systemd;
mod url_check;

use crate::args::system_users::{group_id, user_id};

const KEYS: &str = "name, path, labels, after, check, reload, health, ready, drain, undrain, canary, timeout, shared, \
                    hard-links, renew-times, owner, group and mode";
const DEFAULT_TIMEOUT: Duration = Duration::from_mins(1);
const AS_LIST: &str = r#"write the command as a list, such as ["nginx", "-t"]"#;
const ONLY_IN_FLEET: &str = "a selector works only in the fleet configuration; see `config-from`";

/// The machine that reads a table of the fleet configuration.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Fleet<'a> {
    pub(crate) labels: &'a Labels,
    pub(crate) file: &'a str,
    /// Whether a server reads the table for the machine. The server's own files and users must then play no part.
    pub(crate) is_remote: bool,
}

/// Each deployment of a table gets a copy of the reason why it waits.
const MAX_REASON_BYTES: usize = 1024;

/// Whether the programs, users and groups of a table must exist.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Existence {
    Required,
    /// They may appear later. One that exists must be usable.
    Optional,
    /// The table is for other machines.
    Ignored,
}

/// Returns the deployments of a table, or none if it is for other machines.
pub(crate) type Parser = fn(&Value, Option<Fleet<'_>>, Existence) -> Result<Vec<Target>, String>;

/// Reads the keys of one table.
#[derive(Clone, Copy)]
struct Reader<'a> {
    fleet: Option<Fleet<'a>>,
    existence: Existence,
}

/// The keys that a service has for all its deployments.
#[derive(Clone)]
struct Commands {
    reload: Option<Program>,
    health: Option<HealthCheck>,
    ready: Option<HealthCheck>,
    drain: Option<Program>,
    undrain: Option<Program>,
    is_canary: bool,
    timeout: Duration,
}

pub(super) fn target(text: &str) -> Result<Target, String> {
    parse(&flag_value(text)?, None, Existence::Required)?.pop().ok_or_else(|| ONLY_IN_FLEET.to_owned())
}

/// Like [`target`], but lets the deployment wait for what the machine lacks.
pub(crate) fn patient_target(text: &str) -> Result<Target, String> {
    tolerate(parse, &flag_value(text)?, None)?.pop().ok_or_else(|| ONLY_IN_FLEET.to_owned())
}

fn flag_value(text: &str) -> Result<Value, String> {
    if text.trim_start().starts_with('{') {
        text.trim().replace("\r\n", "\n").parse::<Value>().map_err(|error| error.message().to_owned())
    } else {
        Ok(text.into())
    }
}

/// Accepts a table whose only fault is that the machine lacks a program, user or group, and notes that in its deployments.
pub(crate) fn tolerate(parse: Parser, value: &Value, fleet: Option<Fleet<'_>>) -> Result<Vec<Target>, String> {
    parse(value, fleet, Existence::Required).or_else(|reason| {
        let lack = Lack { reason: truncated(&reason, MAX_REASON_BYTES).to_owned(), table: value.to_string().into() };
        let targets = parse(value, fleet, Existence::Optional)?;
        Ok(targets.into_iter().map(|target| Target { lack: Some(lack.clone()), ..target }).collect())
    })
}

/// Reads a local deployment again, if the machine now has what it lacked. Blocking.
pub(crate) fn complete(target: &Target) -> Option<Target> {
    let parse: Parser = if target.service.is_some() { service::parse } else { parse };
    let table = parse(&target.lack.as_ref()?.table.parse().ok()?, None, Existence::Required).ok()?;
    table.into_iter().find(|it| it.deployment.path == target.deployment.path)
}

/// The [`Parser`] of `[[peer.deploy]]`.
pub(crate) fn parse(value: &Value, fleet: Option<Fleet<'_>>, existence: Existence) -> Result<Vec<Target>, String> {
    let mut table = table_of(value)?;
    let reader = Reader::new(&mut table, fleet, existence)?;
    systemd::refuse(&table)?;
    let commands = reader.commands(&mut table)?;
    let is_paired = commands.drain.is_some() == commands.undrain.is_some();
    let target = reader.deployment(table, commands, KEYS)?;
    if !is_paired {
        return Err("a deployment needs both drain and undrain, or neither".to_owned());
    }
    Ok(if reader.existence == Existence::Ignored { Vec::new() } else { vec![target] })
}

fn table_of(value: &Value) -> Result<Table, String> {
    if let Value::Table(table) = value {
        return Ok(table.clone());
    }
    let (name, path) = value.as_str().and_then(|text| text.split_once('=')).ok_or("expected OWNER/NAME=PATH")?;
    Ok(Table::from_iter([("name", name), ("path", path)].map(|(key, value)| (key.to_owned(), value.trim().into()))))
}

impl<'a> Reader<'a> {
    fn new(table: &mut Table, fleet: Option<Fleet<'a>>, existence: Existence) -> Result<Self, String> {
        let reader = Self { fleet, existence };
        let applies = field(table, "labels", |value| reader.matches(value))?.unwrap_or(true);
        Ok(if applies { reader } else { Self { fleet, existence: Existence::Ignored } })
    }

    fn is_remote(self) -> bool {
        self.fleet.is_some_and(|fleet| fleet.is_remote)
    }

    fn matches(self, value: &Value) -> Result<bool, String> {
        Ok(self.fleet.ok_or(ONLY_IN_FLEET)?.labels.has_all(&selector(value)?))
    }

    /// The peer and `config check` have different working directories.
    fn resolve(self, text: &str) -> Result<PathBuf, String> {
        match self.fleet {
            Some(_) if !text.starts_with('/') => Err(format!("expected an absolute path, not {text:?}")),
            Some(fleet) if fleet.is_remote => Ok(remote_path(text)?.components().collect()),
            Some(_) | None => absolute(text),
        }
    }

    fn command(self, value: &Value) -> Result<Program, String> {
        let Program { path, args } = program(value, |text| self.resolve(text))?;
        if self.existence == Existence::Ignored {
            return Ok(Program { path, args });
        }
        if self.is_remote() {
            // Only the machine can tell a path with a space from a command line, which is far more common.
            let has_arguments = path.to_string_lossy().contains(' ') && (path.is_relative() || !value.is_array());
            return if has_arguments { Err(AS_LIST.to_owned()) } else { Ok(Program { path, args }) };
        }

        let located = match executable::check(&path) {
            Ok(()) => std::path::absolute(executable::locate(&path).unwrap_or(path)).map_err(|it| it.to_string())?,
            Err(ProgramError::NotFound | ProgramError::Interpreter(_)) if self.existence == Existence::Optional => path,
            Err(ProgramError::HasArguments) => return Err(AS_LIST.to_owned()),
            Err(error @ ProgramError::NotFound) if path.components().count() == 1 => {
                let dirs = std::env::var("PATH").unwrap_or_default();
                return Err(format!("{}: {error} in the PATH {dirs}", path.display()));
            }
            Err(error) => return Err(format!("{}: {error}", path.display())),
        };
        Ok(Program { path: located, args })
    }

    fn health(self, value: &Value) -> Result<HealthCheck, String> {
        let first = items(value).first().and_then(|first| text_of(first).ok());
        let is_url = value.is_table() || first.is_some_and(|text| url_check::is_meant(&text));
        if is_url { url_check::parse(value) } else { self.command(value).map(HealthCheck::Command) }
    }

    fn drain(self, value: &Value) -> Result<Program, String> {
        let port = items(value).first().and_then(|first| text_of(first).ok()?.rsplit(':').next()?.parse::<u16>().ok());
        match port {
            Some(port) => Err(format!("write a port as `drain = {{ port = {port} }}`, in a [[peer.service]] table")),
            None => self.command(value),
        }
    }

    fn commands(self, table: &mut Table) -> Result<Commands, String> {
        let is_selector = |value: &Value| value.is_array() || value.as_str().is_some_and(|text| text.contains('='));
        let canary = |value: &Value| if is_selector(value) { self.matches(value) } else { boolean(value) };
        Ok(Commands {
            reload: field(table, "reload", |value| self.command(value))?,
            health: field(table, "health", |value| self.health(value))?,
            ready: field(table, "ready", |value| self.health(value))?,
            drain: field(table, "drain", |value| self.drain(value))?,
            undrain: field(table, "undrain", |value| self.command(value))?,
            is_canary: field(table, "canary", canary)?.unwrap_or(false),
            timeout: field(table, "timeout", timeout)?.unwrap_or(DEFAULT_TIMEOUT),
        })
    }

    /// Reads all remaining keys. `keys` lists the valid ones.
    fn deployment(self, mut table: Table, commands: Commands, keys: &str) -> Result<Target, String> {
        let id_of = |value: &Value, look_up| match self.existence {
            Existence::Required if self.is_remote() => text_of(value).map(|text| placeholder_id(&text)),
            Existence::Required => id(value, look_up),
            Existence::Optional | Existence::Ignored => text_of(value).map(|_| 0),
        };
        let name = field(&mut table, "name", qualified_name)?;
        let path = field(&mut table, "path", |value| self.resolve(link_path(string(value)?)?))?;
        let after = field(&mut table, "after", |value| items(value).iter().map(qualified_name).collect())?;
        let check = field(&mut table, "check", |value| self.command(value))?;
        let shared = field(&mut table, "shared", shared_paths)?.unwrap_or_default();
        let has_hard_links = field(&mut table, "hard-links", boolean)?.unwrap_or(false);
        let keeps_times = field(&mut table, "renew-times", boolean)? == Some(false);
        let attributes = Attributes {
            uid: field(&mut table, "owner", |value| id_of(value, user_id as fn(&str) -> _))?,
            gid: field(&mut table, "group", |value| id_of(value, group_id))?,
            mode: field(&mut table, "mode", mode)?,
        };
        refuse_rest(&table, keys)?;
        let (name, path) = name.zip(path).ok_or("a deployment needs a name and a path")?;
        let Commands { reload, health, ready, drain, undrain, is_canary, timeout } = commands;
        let deployment = Deployment { name, path, check, reload, timeout, attributes };
        let source = self.fleet.map_or(Source::Local, |fleet| Source::Fleet(fleet.file.to_owned()));
        Ok(Target {
            shared,
            has_hard_links,
            keeps_times,
            health,
            ready,
            drain,
            undrain,
            is_canary,
            after: after.unwrap_or_default(),
            source,
            ..deployment.into()
        })
    }
}

fn refuse_rest(table: &Table, keys: &str) -> Result<(), String> {
    table.keys().next().map_or(Ok(()), |key| Err(format!("unknown key {key:?}; the keys are {keys}")))
}

/// Adds the deployments of one table to `others`, unless they cannot run together.
pub(crate) fn admit(table: Vec<Target>, others: &mut Vec<Target>) -> Result<(), String> {
    if let Some(name) = table.first().and_then(Target::service_name)
        && let Some(other) = others.iter().find(|other| other.service_name() == Some(name))
    {
        return Err(format!("name: the machine already has a service {name} ({})", other.source));
    }
    let count = others.len();
    for target in table {
        if let Some(conflict) = target.conflict(others) {
            others.truncate(count);
            return Err(conflict);
        }
        others.push(target);
    }
    Ok(())
}

/// Returns an error message if the deployments of the tables cannot run together.
pub(super) fn conflict(tables: impl IntoIterator<Item = Vec<Target>>) -> Option<String> {
    let mut admitted = Vec::new();
    tables.into_iter().find_map(|table| admit(table, &mut admitted).err())
}

/// Returns an error message if `target` would wait for a name that none of `deployments` has.
pub(crate) fn endless_wait(target: &Target, deployments: &[Target]) -> Option<String> {
    endless_wait_among(target, deployments, |_| true)
}

/// Like [`endless_wait`], where `deployments` may lack the names that are not visible.
pub(crate) fn endless_wait_among(
    target: &Target,
    deployments: &[Target],
    is_visible: impl Fn(&QualifiedName) -> bool,
) -> Option<String> {
    let is_deployed =
        |name: &QualifiedName| deployments.iter().any(|other| other.name() == name && other.removal.is_none());
    let awaited =
        target.after.iter().find(|name| target.removal.is_none() && is_visible(name) && !is_deployed(name))?;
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

/// Returns a table's valid selectors: that of `labels`, and that of `canary`. No other key depends on a machine's labels.
pub(crate) fn selectors(value: &Value) -> [Option<Labels>; 2] {
    let mut table = table_of(value).unwrap_or_default();
    ["labels", "canary"].map(|key| field(&mut table, key, selector).ok().flatten())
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
    let spelling = table.keys().find(|known| known.replace('_', "-").eq_ignore_ascii_case(key)).cloned();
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

fn id(value: &Value, look_up: impl Fn(&str) -> Option<u32>) -> Result<u32, String> {
    let text = text_of(value)?;
    // `chown` reads the highest ID as "unchanged".
    let found = look_up(&text).or_else(|| text.parse().ok()).filter(|id| *id != u32::MAX);
    found.ok_or_else(|| format!("{text:?} does not exist on this machine"))
}

/// Stands for the ID of another machine's user or group, so that definitions can be compared.
fn placeholder_id(name: &str) -> u32 {
    let [a, b, c, d, ..] = *blake3::hash(name.as_bytes()).as_bytes();
    u32::from_le_bytes([a, b, c, d])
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
            let error = target(&format!(r#"{{ name = "ci/a", path = "/a", {keys} }}"#)).unwrap_err();
            assert!(error.starts_with(expected), "{error}");
        }
        for invalid in ["ci/a", "a=/a", "ci/a=", "ci/a=/", "ci/a=.", "ci/a=/a/..", "{", r#"{ name = "ci/a" }"#] {
            assert!(target(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn nested_or_equal_paths_conflict() {
        let of = |paths: &[&str]| conflict(paths.iter().map(|path| vec![target(&format!("ci/a={path}")).unwrap()]));
        assert!(of(&["/a/b", "/a-b", "/a"]).is_some() && of(&["/a", "/a/"]).is_some());
        assert_eq!(of(&["/a", "/a-b", "/ab/c"]), None);
    }
}

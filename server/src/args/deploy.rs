//! Reads a service from a `[[peer.service]]` table, or from one of its short forms: a `[[peer.deploy]]` table, and the text
//! `OWNER/NAME=PATH`. The flags `--service` and `--deploy` have the same values.

use std::sync::Arc;

use grapevine_deploy::deploy::service::{Artifact, Lack, Removal, Service, Source};
use shared::format::truncated;
use shared::wire::deployment::Attributes;
use shared::wire::labels::Labels;
use shared::wire::status::{MAX_DEPLOYMENTS, MAX_NAME_BYTES};
use toml::{Table, Value};

use crate::args::deploy::keys::Keys;
pub(crate) use crate::args::deploy::reader::Fleet;
use crate::args::deploy::reader::{Existence, ONLY_IN_FLEET, Reader};
use crate::args::deploy::values::{
    boolean, items, link_path, mode, qualified_name, selector, shared_paths, string, timeout,
};
use crate::args::system_users::{group_id, user_id};

mod keys;
mod policy;
mod reader;
mod systemd;
#[cfg(test)]
mod tests;
mod url_check;
mod values;

/// `deployments.json` has a copy of a service's keys, and of the reason why it waits, for each of its artifacts.
const MAX_COPIED_BYTES: usize = 256 << 10;
const MAX_REASON_BYTES: usize = 1024;

/// How a service is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Form {
    /// With a name, and a table for each artifact
    Service,
    /// Without a name, and with the keys of its one artifact among its own
    Deploy,
}

impl Form {
    /// Reads the value of a flag.
    pub(super) fn flag(self, text: &str) -> Result<Arc<Service>, String> {
        self.parse(&flag_value(text)?, None, Existence::Required)?.map(Arc::new).ok_or_else(|| ONLY_IN_FLEET.to_owned())
    }

    /// Like [`Self::flag`], but lets the service wait for what the machine lacks.
    pub(crate) fn patient_flag(self, text: &str) -> Result<Arc<Service>, String> {
        self.tolerate(&flag_value(text)?, None)?.ok_or_else(|| ONLY_IN_FLEET.to_owned())
    }

    /// Accepts a table whose only fault is that the machine lacks a program, user or group, and notes that in the service.
    /// Returns `None` if the table is for other machines.
    pub(crate) fn tolerate(self, value: &Value, fleet: Option<Fleet<'_>>) -> Result<Option<Arc<Service>>, String> {
        let service = self.parse(value, fleet, Existence::Required).or_else(|reason| {
            let lack =
                Lack { reason: truncated(&reason, MAX_REASON_BYTES).to_owned(), table: value.to_string().into() };
            let service = self.parse(value, fleet, Existence::Optional)?;
            Ok::<_, String>(service.map(|service| Service { lack: Some(lack), ..service }))
        });
        Ok(service?.map(Arc::new))
    }

    fn parse(self, value: &Value, fleet: Option<Fleet<'_>>, existence: Existence) -> Result<Option<Service>, String> {
        let reader = Reader { fleet, existence };
        let (applies, written) = self.read(value, Reader { existence: Existence::Ignored, ..reader })?;
        // The programs and users of a service that has been removed need not exist any more.
        let is_gone =
            written.removal.is_some() && (reader.is_remote() || !written.artifacts.iter().any(|it| it.has_releases()));
        let service = if is_gone || !applies { written } else { self.read(value, reader)?.1 };
        Ok(applies.then_some(service))
    }

    /// Also returns whether its `labels` match.
    fn read(self, value: &Value, reader: Reader<'_>) -> Result<(bool, Service), String> {
        let table = match self {
            Self::Service => value
                .as_table()
                .cloned()
                .ok_or("expected a table; write it as [[peer.service]] in the configuration file")?,
            Self::Deploy => table_of(value)?,
        };
        let mut keys = Keys::new(table);
        let applies = keys.take("labels", |value| reader.matches(value))?.unwrap_or(true);
        let mut service = commands(&mut keys, reader)?;
        let policy = keys.take("policy", |value| Ok(value.clone()))?;

        if self == Self::Deploy {
            service.artifacts.push(artifact(keys, reader)?);
        } else {
            let name = keys.take("name", name)?;
            let tables = keys.take("deploy", |value| Ok(items(value).to_vec()))?.unwrap_or_default();
            keys.finish()?;
            let name = service.name.insert(name.ok_or("a service needs a name")?);
            service.artifacts = artifacts(name, value, &tables, reader)?;
        }

        service.policy = match policy {
            Some(value) => {
                policy::parse(&value, service.default_policy()).map_err(|reason| format!("policy: {reason}"))?
            }
            None => service.implied_policy(),
        };
        systemd::locate_unit_files(&mut service);
        validate(&service)?;
        Ok((applies, service))
    }
}

/// Reads a local service again, if the machine now has what it lacked. Blocking.
pub(crate) fn complete(service: &Service) -> Option<Arc<Service>> {
    let form = if service.name.is_some() { Form::Service } else { Form::Deploy };
    form.parse(&service.lack.as_ref()?.table.parse().ok()?, None, Existence::Required).ok()?.map(Arc::new)
}

/// Returns a table's valid selectors: that of `labels`, and that of `canary`. No other key depends on a machine's labels.
pub(crate) fn selectors(value: &Value) -> [Option<Labels>; 2] {
    let mut keys = Keys::new(table_of(value).unwrap_or_default());
    ["labels", "canary"].map(|key| keys.take(key, selector).ok().flatten())
}

fn flag_value(text: &str) -> Result<Value, String> {
    if text.trim_start().starts_with('{') {
        text.trim().replace("\r\n", "\n").parse::<Value>().map_err(|error| error.message().to_owned())
    } else {
        Ok(text.into())
    }
}

fn table_of(value: &Value) -> Result<Table, String> {
    if let Value::Table(table) = value {
        return Ok(table.clone());
    }
    let (name, path) = value.as_str().and_then(|text| text.split_once('=')).ok_or("expected OWNER/NAME=PATH")?;
    Ok(Table::from_iter([("name", name), ("path", path)].map(|(key, value)| (key.to_owned(), value.trim().into()))))
}

/// Reads the keys that apply to all artifacts.
fn commands(keys: &mut Keys, reader: Reader<'_>) -> Result<Service, String> {
    let mut service = Service {
        source: reader.fleet.map_or(Source::Local, |fleet| Source::Fleet(fleet.file.to_owned())),
        systemd: systemd::read(keys)?,
        reload: keys.take("reload", |value| reader.command(value))?,
        reloads_in_place: keys.take("reloads-in-place", boolean)?.unwrap_or(false),
        stop: keys.take("stop", |value| reader.command(value))?,
        health: keys.take("health", |value| reader.health(value))?,
        ready: keys.take("ready", |value| reader.health(value))?,
        drain: keys.take("drain", |value| reader.drain(value))?,
        undrain: keys.take("undrain", |value| reader.command(value))?,
        timeout: keys.take("timeout", timeout)?,
        is_canary: keys.take("canary", |value| reader.is_canary(value))?.unwrap_or(false),
        removal: (keys.take("removed", boolean)? == Some(true)).then_some(Removal::Stopped),
        ..Service::default()
    };
    systemd::supply(&mut service, reader)?;
    Ok(service)
}

fn name(value: &Value) -> Result<String, String> {
    let name = string(value)?;
    let is_valid = !name.is_empty() && name.len() <= MAX_NAME_BYTES && !name.contains(char::is_control);
    if is_valid { Ok(name.to_owned()) } else { Err(format!("expected one line of 1 to {MAX_NAME_BYTES} bytes")) }
}

/// Reads the `deploy` tables of the service `name`, whose whole table is `service`.
fn artifacts(name: &str, service: &Value, tables: &[Value], reader: Reader<'_>) -> Result<Vec<Arc<Artifact>>, String> {
    if tables.is_empty() {
        return Err(format!("the service {name} needs a [[peer.service.deploy]] table for each of its names"));
    }
    if tables.len() > MAX_DEPLOYMENTS {
        return Err(format!("a service can have at most {MAX_DEPLOYMENTS} deployments"));
    }
    let own_bytes = service.to_string().len().saturating_sub(tables.iter().map(|it| it.to_string().len()).sum());
    if own_bytes * tables.len() > MAX_COPIED_BYTES {
        return Err("the service has too many deployments for such long commands; move those to scripts".to_owned());
    }

    let read = |value| artifact(Keys::new(table_of(value)?), reader);
    let located = |(index, value)| read(value).map_err(|reason| format!("deploy.{index}: {reason}"));
    tables.iter().enumerate().map(located).collect()
}

/// Reads all remaining keys.
fn artifact(mut keys: Keys, reader: Reader<'_>) -> Result<Arc<Artifact>, String> {
    let name = keys.take("name", qualified_name)?;
    let path = keys.take("path", |value| reader.resolve(link_path(string(value)?)?))?;
    let after = keys.take("after", |value| items(value).iter().map(qualified_name).collect())?.unwrap_or_default();
    let check = keys.take("check", |value| reader.command(value))?;
    let reload = keys.take("reload", |value| reader.command(value))?;
    let shared = keys.take("shared", shared_paths)?.unwrap_or_default();
    let has_hard_links = keys.take("hard-links", boolean)?.unwrap_or(false);
    let renews_times = keys.take("renew-times", boolean)?;
    let attributes = Attributes {
        uid: keys.take("owner", |value| reader.id(value, user_id))?,
        gid: keys.take("group", |value| reader.id(value, group_id))?,
        mode: keys.take("mode", mode)?,
    };
    keys.finish()?;

    let (name, path) = name.zip(path).ok_or("a deployment needs a name and a path")?;
    Ok(Arc::new(Artifact { name, path, after, check, reload, shared, has_hard_links, renews_times, attributes }))
}

fn validate(service: &Service) -> Result<(), String> {
    if service.drain.is_some() != service.undrain.is_some() {
        return Err("a service needs both drain and undrain, or neither".to_owned());
    }
    if service.removal.is_some() && service.stop.is_none() && service.reloads().next().is_some() {
        return Err(
            "removed: the service needs a stop command, or it would keep running without its releases".to_owned()
        );
    }
    Ok(())
}

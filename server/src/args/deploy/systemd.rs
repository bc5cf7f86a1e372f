//! A service's `unit`, `unit-file` and port drain, and the commands that they supply.

use std::net::IpAddr;
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use grapevine_base::flag_values::duration;
use grapevine_control::wire::systemd::{PortDrain, Systemd, Unit};
use grapevine_deploy::deploy::service::{HealthCheck, Program, Service, systemctl_arguments};
use toml::Value;
use url::Url;

use super::keys::Keys;
use super::reader::Reader;
use super::values::{boolean, items, string, text_of};

const MAX_UNITS: usize = 32;

/// The paths of the unit files are still relative.
pub(super) fn read(keys: &mut Keys) -> Result<Systemd, String> {
    let units = keys.take("unit", |value| list(value, unit))?.unwrap_or_default();
    let unit_files = keys.take("unit-file", |value| list(value, unit_file))?.unwrap_or_default();
    if units.is_empty() && !unit_files.is_empty() {
        return Err("unit-file: also set `unit`".to_owned());
    }

    let has_port = keys.peek("drain").is_some_and(|(_, value)| value.is_table());
    let (drain, drain_wait) = if has_port { keys.take("drain", port_drain)? } else { None }.unzip();
    Ok(Systemd { units, unit_files, drain, drain_wait: drain_wait.flatten(), ..Systemd::default() })
}

/// Makes the paths of the unit files lead through the symlink of the first artifact.
pub(super) fn locate_unit_files(Service { artifacts, systemd, .. }: &mut Service) {
    let Some(link) = artifacts.first().map(|first| &first.path) else { return };
    for (_, path) in &mut systemd.unit_files {
        // The artifact may be the unit file itself.
        *path = if link.ends_with(&path) { link.clone() } else { link.join(&path) };
    }
}

/// Adds the commands that the definition leaves to systemd.
pub(super) fn supply(service: &mut Service, reader: Reader<'_>) -> Result<(), String> {
    let systemd = &service.systemd;
    let systemctl = |key: &str, verb, units: &[Unit]| match reader.command(&"systemctl".into()) {
        Ok(Program { path, .. }) => Ok(Program { path, args: systemctl_arguments(verb, units) }),
        Err(reason) => {
            Err(format!("{key}: {reason}; on a machine without systemd, use commands for `reload` and `drain`"))
        }
    };

    if !systemd.units.is_empty() {
        service.reload.get_or_insert(systemctl("unit", "restart", &systemd.units)?);
        service.stop.get_or_insert(systemctl("unit", "stop", &systemd.units)?);
    }

    let Some(drain) = systemd.drain else { return Ok(()) };
    if service.undrain.is_some() {
        return Err("undrain: remove this key; the peer reopens the port itself".to_owned());
    }
    if service.health.as_ref().is_some_and(|health| is_blocked(health, drain)) {
        return Err("health: the drain would delay the check too; use 127.0.0.1, and set Host in `headers`".to_owned());
    }
    // A unit is active as soon as its process exists, which may be long before it listens.
    if service.health.is_none() {
        return Err(
            "drain: a port drain needs `health`, which shows when the service accepts connections again".to_owned()
        );
    }
    // Unlike a start, this restores the rule if a firewall's reload has deleted it.
    service.drain = Some(systemctl("drain", "reload-or-restart", &[drain.unit()])?);
    service.undrain = Some(systemctl("drain", "stop", &[drain.unit()])?);
    Ok(())
}

fn is_blocked(health: &HealthCheck, drain: PortDrain) -> bool {
    let HealthCheck::Url(url, _) = health else { return false };
    let Some(url) = Url::parse(url).ok().filter(|url| url.port_or_known_default() == Some(drain.port.get())) else {
        return false;
    };
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    drain.delays && host != "localhost" && !host.parse().is_ok_and(|ip: IpAddr| drain.admits(ip, ip))
}

fn list<T>(value: &Value, parse: fn(&str) -> Result<T, String>) -> Result<Vec<T>, String> {
    if !(1..=MAX_UNITS).contains(&items(value).len()) {
        return Err(format!("expected 1 to {MAX_UNITS} units"));
    }
    items(value).iter().map(|item| parse(string(item)?)).collect()
}

fn name(text: &str) -> Result<Unit, String> {
    let unit: Unit = text.parse()?;
    if unit.as_str() == "grapevine-peer.service" {
        return Err("the peer cannot manage its own unit".to_owned());
    }
    Ok(unit)
}

fn unit(text: &str) -> Result<Unit, String> {
    let unit = name(text)?;
    if unit.is_template() { Err(format!("{unit} is a template; list its instances")) } else { Ok(unit) }
}

fn unit_file(text: &str) -> Result<(Unit, PathBuf), String> {
    let path: PathBuf = Path::new(text).components().filter(|part| *part != Component::CurDir).collect();
    let unit = name(&path.file_name().unwrap_or_default().to_string_lossy())?;
    if !path.ends_with(unit.as_str()) || !path.components().all(|part| matches!(part, Component::Normal(_))) {
        return Err(format!("expected a path inside the release of the first name, such as \"deploy/{unit}\""));
    }
    Ok((unit, path))
}

fn port_drain(value: &Value) -> Result<(PortDrain, Option<Duration>), String> {
    let mut keys = Keys::new(value.as_table().cloned().unwrap_or_default());
    let number = |value: &Value| {
        text_of(value)
            .ok()
            .and_then(|text| text.parse().ok())
            .ok_or_else(|| "expected one number from 1 to 65535".to_owned())
    };
    let port = keys.take("port", number)?;
    let delays = keys.take("delay", boolean)?.unwrap_or(false);
    let wait = keys.take("wait", |value| duration(&text_of(value)?))?;
    keys.finish()?;
    Ok((PortDrain { port: port.ok_or("the table needs a port")?, delays }, wait))
}

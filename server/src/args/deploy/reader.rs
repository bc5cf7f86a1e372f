//! Reads the values that depend on the machine: its labels, paths, programs, users and groups.

use std::path::PathBuf;

use grapevine_base::flag_values::remote_path;
use grapevine_deploy::deploy::service::{HealthCheck, Program};
use grapevine_deploy::hook::executable::{self, ProgramError};
use shared::wire::labels::Labels;
use toml::Value;

use super::url_check;
use super::values::{AS_LIST, absolute, boolean, id, items, placeholder_id, program, selector, text_of};

pub(super) const ONLY_IN_FLEET: &str = "a selector works only in the fleet configuration; see `config-from`";

/// The machine that reads a table of the fleet configuration.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Fleet<'a> {
    pub(crate) labels: &'a Labels,
    pub(crate) file: &'a str,
    /// Whether a server reads the table for the machine. The server's own files and users must then play no part.
    pub(crate) is_remote: bool,
}

/// Whether the programs, users and groups of a table must exist.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Existence {
    Required,
    /// They may appear later. One that exists must be usable.
    Optional,
    /// The table is for other machines.
    Ignored,
}

#[derive(Clone, Copy)]
pub(super) struct Reader<'a> {
    pub(super) fleet: Option<Fleet<'a>>,
    pub(super) existence: Existence,
}

impl Reader<'_> {
    pub(super) fn is_remote(self) -> bool {
        self.fleet.is_some_and(|fleet| fleet.is_remote)
    }

    pub(super) fn matches(self, value: &Value) -> Result<bool, String> {
        Ok(self.fleet.ok_or(ONLY_IN_FLEET)?.labels.has_all(&selector(value)?))
    }

    /// The peer and `config check` have different working directories.
    pub(super) fn resolve(self, text: &str) -> Result<PathBuf, String> {
        match self.fleet {
            Some(_) if !text.starts_with('/') => Err(format!("expected an absolute path, not {text:?}")),
            Some(fleet) if fleet.is_remote => Ok(remote_path(text)?.components().collect()),
            Some(_) | None => absolute(text),
        }
    }

    pub(super) fn command(self, value: &Value) -> Result<Program, String> {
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

    pub(super) fn health(self, value: &Value) -> Result<HealthCheck, String> {
        let first = items(value).first().and_then(|first| text_of(first).ok());
        let is_url = value.is_table() || first.is_some_and(|text| url_check::is_meant(&text));
        if is_url { url_check::parse(value) } else { self.command(value).map(HealthCheck::Command) }
    }

    pub(super) fn drain(self, value: &Value) -> Result<Program, String> {
        let port = items(value).first().and_then(|first| text_of(first).ok()?.rsplit(':').next()?.parse::<u16>().ok());
        match port {
            Some(port) => Err(format!("write a port as `drain = {{ port = {port} }}`")),
            None => self.command(value),
        }
    }

    pub(super) fn is_canary(self, value: &Value) -> Result<bool, String> {
        let is_selector = value.is_array() || value.as_str().is_some_and(|text| text.contains('='));
        if is_selector { self.matches(value) } else { boolean(value) }
    }

    pub(super) fn id(self, value: &Value, look_up: fn(&str) -> Option<u32>) -> Result<u32, String> {
        match self.existence {
            Existence::Required if self.is_remote() => text_of(value).map(|text| placeholder_id(&text)),
            Existence::Required => id(value, look_up),
            Existence::Optional | Existence::Ignored => text_of(value).map(|_| 0),
        }
    }
}

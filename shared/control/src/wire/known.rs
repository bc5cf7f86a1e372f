//! The format of a peer's `deployments.json`, which lists the deployments that it runs.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use shared::wire::deployment::Attributes;

use crate::wire::deploy_report::CONFIG_FROM;
use crate::wire::policy::Policy;
use crate::wire::systemd::Systemd;

/// A program's absolute path, and its arguments.
pub type Command = (PathBuf, Vec<String>);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownDeployment {
    pub name: String,
    pub path: PathBuf,
    pub check: Option<Command>,
    pub reload: Option<Command>,
    pub health: Option<Command>,
    pub health_url: Option<String>,
    #[serde(default)]
    pub health_options: UrlOptions,
    pub ready: Option<Command>,
    pub ready_url: Option<String>,
    #[serde(default)]
    pub ready_options: UrlOptions,
    pub drain: Option<Command>,
    pub undrain: Option<Command>,
    pub timeout_ms: Option<u64>,
    pub attributes: Attributes,
    /// Each path, and whether it is created as a directory.
    pub shared: Vec<(PathBuf, bool)>,
    #[serde(default)]
    pub has_hard_links: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keeps_times: bool,
    pub is_canary: bool,
    pub after: Vec<String>,
    pub source: Source,
    pub service: Option<KnownService>,
    pub removal: Option<Removal>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lack: Option<Lack>,
    #[serde(default)]
    pub systemd: Systemd,
}

/// The further keys of a check that is a URL.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UrlOptions {
    /// The values may be secrets.
    pub headers: BTreeMap<String, String>,
    pub skips_verification: bool,
}

impl fmt::Debug for UrlOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("UrlOptions").field("headers", &self.headers.keys()).finish_non_exhaustive()
    }
}

/// A user, group or program of a table that the machine does not have yet, as when LDAP or a mount is late at boot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lack {
    pub reason: String,
    /// The table, as a TOML value.
    #[serde(skip)]
    pub table: Arc<str>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownService {
    pub name: Option<String>,
    pub policy: Option<Policy>,
    pub reload: Option<Command>,
    pub stop: Option<Command>,
}

/// Why a deployment is ending.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Removal {
    /// It is no longer defined. Its service keeps running.
    Omitted,
    /// Its name is deployed at another path instead.
    Moved,
    /// Another deployment waits for its path.
    Replaced,
    /// Its service has `removed = true`.
    Stopped,
    /// It was omitted, and has nothing left to do. Its service may still be running.
    Ended,
}

/// Where a service is defined.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Source {
    #[default]
    Local,
    /// It deploys the fleet configuration, with built-in steps.
    ConfigFrom,
    /// In this file of the fleet configuration.
    Fleet(String),
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Local => "local configuration",
            Self::ConfigFrom => CONFIG_FROM,
            Self::Fleet(file) => file,
        })
    }
}

//! The systemd units behind a service, as its definition names them and `deployments.json` stores them.

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;
use std::num::NonZeroU16;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

const KINDS: [&str; 7] = ["service", "socket", "target", "timer", "path", "mount", "slice"];
const MAX_NAME_BYTES: usize = 255;

/// The default is a deployment that does not use systemd.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Systemd {
    pub units: Vec<Unit>,
    /// Each path leads through the symlink of the service's first name.
    pub unit_files: Vec<(Unit, PathBuf)>,
    pub drain: Option<PortDrain>,
    /// How long that drain waits for open connections, if the definition says so.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drain_wait: Option<Duration>,
    /// The drains of earlier definitions, whose ports may still be closed.
    pub former_drains: BTreeSet<PortDrain>,
}

/// A unit's full name. It is no option, pattern or path.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct Unit(String);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PortDrain {
    pub port: NonZeroU16,
    /// Whether new connections wait instead of being refused.
    pub delays: bool,
}

impl Systemd {
    /// Returns whether a release has the file of `unit`, or its template.
    pub fn installs(&self, unit: &Unit) -> bool {
        let is_instance = |file: &Unit| {
            let parts = file.0.split_once('@').zip(unit.0.split_once('@'));
            file.is_template() && parts.is_some_and(|((name, kind), (own, rest))| name == own && rest.ends_with(kind))
        };
        self.unit_files.iter().any(|(file, _)| file == unit || is_instance(file))
    }
}

impl Unit {
    pub fn as_str(&self) -> &str {
        &self.0
    }

    pub fn is_service(&self) -> bool {
        self.kind() == "service"
    }

    pub fn is_socket(&self) -> bool {
        self.kind() == "socket"
    }

    fn kind(&self) -> &str {
        self.0.rsplit('.').next().unwrap_or_default()
    }

    pub fn is_template(&self) -> bool {
        self.0.contains("@.")
    }
}

impl FromStr for Unit {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let has_kind = text.rsplit_once('.').is_some_and(|(_, kind)| KINDS.contains(&kind));
        let name = if has_kind { text.to_owned() } else { format!("{text}.service") };

        let is_valid = name.starts_with(|first: char| first.is_ascii_alphanumeric() || first == '_')
            && name.chars().all(|it| it.is_ascii_alphanumeric() || ":_.@-\\".contains(it))
            && name.len() <= MAX_NAME_BYTES;
        if is_valid { Ok(Self(name)) } else { Err(format!("{text:?} is not the name of one systemd unit")) }
    }
}

impl TryFrom<String> for Unit {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl fmt::Display for Unit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl PortDrain {
    /// Returns the packaged unit that holds the rule.
    pub fn unit(self) -> Unit {
        Unit(format!("grapevine-{}@{}.service", if self.delays { "delay" } else { "drain" }, self.port))
    }

    /// Returns whether that rule lets `client` connect to the machine's address `local`.
    pub fn admits(self, client: IpAddr, local: IpAddr) -> bool {
        match local.to_canonical() {
            IpAddr::V4(local) if self.delays => local.octets() == [127, 0, 0, 1],
            IpAddr::V6(local) if self.delays => local.is_loopback(),
            local @ (IpAddr::V4(_) | IpAddr::V6(_)) => local.is_loopback() || client.to_canonical() == local,
        }
    }
}

//! The server's public host names and its base path behind a reverse proxy.
//!
//! Both come from flags. Headers such as `X-Forwarded-Host` are ignored because any client can forge them.

use std::net::Ipv6Addr;
use std::str::FromStr;
use std::sync::Arc;

use rustix::system::uname;

/// A host name that browsers may use to reach the server, optionally restricted to one port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AllowedHost {
    /// The host name as written in a `Host` header, with IPv6 addresses in brackets.
    name: String,
    port: Option<u16>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("expected HOST or HOST:PORT, without http:// and without a path")]
pub struct AllowedHostError;

impl AllowedHost {
    /// Returns this machine's host name with `port`, or `None` if the name is not valid in a URL.
    pub fn own(port: u16) -> Option<Self> {
        let name = uname().nodename().to_str().ok()?.parse().ok();
        name.map(|name: Self| Self { port: Some(port), ..name })
    }

    /// Returns the name as it appears in certificates, with IPv6 addresses unbracketed.
    pub fn name(&self) -> &str {
        self.name.trim_matches(['[', ']'])
    }

    /// Returns the host as it appears in a URL, with its port or else `default_port`.
    pub(crate) fn authority(&self, default_port: Option<u16>) -> String {
        self.port.or(default_port).map_or_else(|| self.name.clone(), |port| format!("{}:{port}", self.name))
    }

    /// Returns whether this entry matches `host` on any of `ports`. IPv6 addresses must be bracketed.
    pub(crate) fn covers(&self, host: &str, ports: &[u16]) -> bool {
        self.name.eq_ignore_ascii_case(host) && self.port.is_none_or(|port| ports.contains(&port))
    }
}

impl FromStr for AllowedHost {
    type Err = AllowedHostError;

    fn from_str(text: &str) -> Result<Self, AllowedHostError> {
        if let Ok(address) = text.parse::<Ipv6Addr>() {
            return Ok(Self { name: format!("[{address}]"), port: None });
        }
        let (name, port) = match text.rsplit_once(':') {
            Some((name, port)) if !port.ends_with(']') => {
                (name, Some(port.parse().map_err(|_no_port| AllowedHostError)?))
            }
            _ => (text, None),
        };
        let name = match name.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
            Some(address) => format!("[{}]", address.parse::<Ipv6Addr>().map_err(|_no_address| AllowedHostError)?),
            None if !name.is_empty() && name.bytes().all(is_hostname_byte) => name.to_owned(),
            None => return Err(AllowedHostError),
        };
        Ok(Self { name, port })
    }
}

fn is_hostname_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_')
}

/// The server's URL prefix behind a reverse proxy, such as `/grapevine`. Empty by default.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BasePath(
    /// Zero or more segments, each preceded by a slash.
    Arc<str>,
);

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("expected a path such as /grapevine, containing only letters, digits and - . _ ~")]
pub struct BasePathError;

impl BasePath {
    pub(crate) fn is_root(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether the route `path` has the same first segment as the base path, which would make URLs ambiguous.
    pub(crate) fn is_taken_by(&self, path: &str) -> bool {
        let first = |path: &str| path.split('/').nth(1).map(str::to_owned);
        !self.is_root() && first(&self.0) == first(path)
    }

    /// Prefixes `path` with the base path.
    pub(crate) fn join(&self, path: &str) -> String {
        format!("{}{path}", self.0)
    }

    /// Removes the base path from a path and query. Returns `None` if `path` is outside the base path.
    pub(crate) fn strip(&self, path: &str) -> Option<String> {
        let rest = path.strip_prefix(&*self.0)?;
        match rest.bytes().next() {
            Some(b'/') => Some(rest.to_owned()),
            Some(b'?') | None => Some(format!("/{rest}")),
            Some(_) => None,
        }
    }
}

impl Default for BasePath {
    fn default() -> Self {
        Self("".into())
    }
}

impl std::fmt::Display for BasePath {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(if self.is_root() { "/" } else { &self.0 })
    }
}

impl FromStr for BasePath {
    type Err = BasePathError;

    fn from_str(text: &str) -> Result<Self, BasePathError> {
        let path = text.strip_suffix('/').unwrap_or(text);
        if path.is_empty() {
            return Ok(Self::default());
        }
        let mut segments = path.strip_prefix('/').ok_or(BasePathError)?.split('/');
        if segments.all(is_plain) { Ok(Self(path.into())) } else { Err(BasePathError) }
    }
}

/// Returns whether `segment` is non-empty, needs no escaping and is not `.` or `..`.
fn is_plain(segment: &str) -> bool {
    !matches!(segment, "" | "." | "..") && segment.bytes().all(|byte| is_hostname_byte(byte) || byte == b'~')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_without_port_matches_every_port() {
        let covers =
            |allowed: &str, host: &str, ports: &[u16]| allowed.parse::<AllowedHost>().unwrap().covers(host, ports);
        assert!(covers("grape.example", "GRAPE.example", &[8443]));
        assert!(covers("grape.example:8443", "grape.example", &[8443]));
        assert!(!covers("grape.example:8443", "grape.example", &[80, 443]));
        assert!(covers("grape.example:443", "grape.example", &[80, 443]));
        assert!(!covers("grape.example", "x.grape.example", &[80]));
        for allowed in ["::1", "[::1]", "[0:0:0::1]"] {
            assert!(covers(allowed, "[::1]", &[80]), "{allowed}");
        }
        assert!(covers("[::1]:8000", "[::1]", &[8000]) && !covers("[::1]:8000", "[::1]", &[80]));
    }

    #[test]
    fn invalid_hosts_are_rejected() {
        for text in
            ["", "https://grape.example", "grape.example/x", "*.example", "a@b", "grape.example:", "a:70000", "[x]"]
        {
            assert_eq!(text.parse::<AllowedHost>(), Err(AllowedHostError), "{text}");
        }
    }

    #[test]
    fn base_path_accepts_only_plain_segments() {
        let written = |text: &str| text.parse::<BasePath>().map(|base| base.to_string());
        assert_eq!(written("/grapevine"), Ok("/grapevine".to_owned()));
        assert_eq!(written("/tools/grapevine/"), Ok("/tools/grapevine".to_owned()));
        assert_eq!((written("/"), written("")), (Ok("/".to_owned()), Ok("/".to_owned())));
        for text in ["grapevine", "//x", "/a//b", "/..", "/a/./b", "/a?b", "/a b", "/%67", "http://x/y"] {
            assert_eq!(written(text), Err(BasePathError), "{text}");
        }
    }

    #[test]
    fn strip_requires_the_base_path_prefix() {
        let base: BasePath = "/grapevine".parse().unwrap();
        let strip = |path| base.strip(path);
        assert_eq!(strip("/grapevine/files?limit=1").as_deref(), Some("/files?limit=1"));
        assert_eq!((strip("/grapevine").as_deref(), strip("/grapevine?x").as_deref()), (Some("/"), Some("/?x")));
        assert_eq!((strip("/grapevines/files"), strip("/files/grapevine/")), (None, None));
        assert_eq!(base.join("/ui/"), "/grapevine/ui/");
    }
}

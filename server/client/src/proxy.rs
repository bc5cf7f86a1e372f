//! Chooses between a direct connection and a forward proxy.

use std::ffi::OsString;
use std::str::FromStr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fmt, io};

use axum::http::Uri;
use grapevine_base::error_chain::root_cause;
use grapevine_base::text::unquote;
use grapevine_net::dial::HostPort;
use hyper::service::Service as _;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::proxy::matcher::Matcher;
use hyper_util::service::TowerToHyperService;
use tokio::net::TcpStream;
use url::Url;

use crate::address::{Address, AddressError};

/// An HTTP forward proxy. Its `Debug` output omits the password.
#[derive(Clone)]
pub struct Proxy(Address);

/// The message omits the URL, which may contain a password.
#[derive(Debug, Clone, Copy, thiserror::Error)]
#[error("{0}; expected http://HOST:PORT")]
pub struct InvalidProxy(AddressError);

/// How connections reach the server. Clones share the choice of a fallback.
#[derive(Debug, Clone, Default)]
pub(crate) enum Route {
    #[default]
    Direct,
    Proxied(Proxy),
    /// Starts direct, and changes sides whenever connecting fails.
    Fallback {
        proxy: Proxy,
        is_proxied: Arc<AtomicBool>,
    },
    /// `HTTPS_PROXY` is invalid, which matters only if a direct connection fails.
    InvalidFallback(InvalidProxy),
}

impl FromStr for Proxy {
    type Err = InvalidProxy;

    fn from_str(text: &str) -> Result<Self, InvalidProxy> {
        Address::parse(unquote(text), &["http"]).map(Self).map_err(InvalidProxy)
    }
}

impl fmt::Debug for Proxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Proxy({})", self.0.place)
    }
}

impl Proxy {
    pub(crate) fn url(&self) -> Url {
        self.0.url.clone()
    }

    /// Opens a tunnel with `CONNECT`. The caller sets the timeout.
    pub(crate) async fn tunnel(&self, to: &HostPort) -> io::Result<TcpStream> {
        let mut tunnel = Tunnel::new(uri(&self.0.place)?, HttpConnector::new());
        if let Some(credentials) = self.0.credentials() {
            tunnel = tunnel.with_auth(credentials);
        }
        let opened = TowerToHyperService::new(tunnel).call(uri(to)?).await;
        Ok(opened.map_err(|error| io::Error::other(root_cause(&error)))?.into_inner())
    }
}

impl Route {
    /// Reads `HTTPS_PROXY` and `NO_PROXY`. As in curl, the lower-case names take precedence.
    pub(crate) fn from_environment(server: &HostPort, variable: &dyn Fn(&str) -> Option<OsString>) -> Self {
        let read = |name: &str| {
            let values = [variable(&name.to_lowercase()), variable(name)].into_iter().flatten();
            values.map(|value| unquote(&value.to_string_lossy()).to_owned()).find(|value| !value.is_empty())
        };
        let is_exempt = read("NO_PROXY").is_some_and(|list| is_listed(server, &list));
        match read("HTTPS_PROXY").filter(|_| !is_exempt).map(|text| text.parse()) {
            Some(Ok(proxy)) => Self::Fallback { proxy, is_proxied: Arc::default() },
            Some(Err(error)) => Self::InvalidFallback(error),
            None => Self::Direct,
        }
    }

    /// Returns the proxy for the next connection.
    pub(crate) fn proxy(&self) -> Option<&Proxy> {
        match self {
            Self::Proxied(proxy) => Some(proxy),
            Self::Fallback { proxy, is_proxied } => is_proxied.load(Ordering::Relaxed).then_some(proxy),
            Self::Direct | Self::InvalidFallback(_) => None,
        }
    }

    /// Changes sides after a failure to connect, and returns whether it did.
    pub(crate) fn fall_back(&self, error: &io::Error) -> bool {
        match self {
            // A rejected TLS handshake is invalid data, and shows that this side reaches a server.
            Self::Fallback { is_proxied, .. } if error.kind() != io::ErrorKind::InvalidData => {
                is_proxied.fetch_not(Ordering::Relaxed);
                true
            }
            Self::Fallback { .. } | Self::Direct | Self::Proxied(_) | Self::InvalidFallback(_) => false,
        }
    }

    /// Reports the failure of both sides, and returns to the first.
    pub(crate) fn both_failed(&self, first: &io::Error, second: &io::Error) -> io::Error {
        self.fall_back(first);
        io::Error::new(first.kind(), format!("{first}; {second}"))
    }

    /// Adds the proxy's part to a failure to connect.
    pub(crate) fn explain(&self, error: io::Error) -> io::Error {
        let message = match (self, self.proxy()) {
            (_, Some(Proxy(address))) => format!("through the proxy {}: {error}", address.place),
            (Self::InvalidFallback(invalid), None) => format!("{error}; HTTPS_PROXY is not used: {invalid}"),
            (_, None) => return error,
        };
        io::Error::new(error.kind(), message)
    }
}

/// Returns whether a `NO_PROXY` list covers `server`.
fn is_listed(server: &HostPort, list: &str) -> bool {
    // The matcher needs some proxy to return, and applies `*` only to host names.
    let matcher = Matcher::builder().all("proxy.invalid").no(list).build_lossy();
    list.split(',').any(|entry| entry.trim() == "*") || uri(server).is_ok_and(|uri| matcher.intercept(&uri).is_none())
}

fn uri(place: &HostPort) -> io::Result<Uri> {
    format!("http://{place}").parse().map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_proxy_lists_domains_addresses_and_networks() {
        for (server, list, expected) in [
            ("a.example.com:443", "other, example.com", true),
            ("a.example.com:443", ".example.com", true),
            ("badexample.com:443", "example.com", false),
            ("10.1.2.3:443", "10.0.0.0/8", true),
            ("10.1.2.3:443", "10.1.2.4", false),
            ("10.1.2.3:443", "*", true),
            ("[::1]:443", "::1", true),
        ] {
            assert_eq!(is_listed(&server.parse().unwrap(), list), expected, "{server} in {list}");
        }
    }
}

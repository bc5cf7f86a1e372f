//! Parses the URLs of a server and of a forward proxy, and an API token.

use std::fmt;
use std::str::FromStr;

use grapevine_base::secret::{self, TOKEN_PREFIX};
use grapevine_base::text::unquote;
use grapevine_net::dial::HostPort;
use hyper_util::client::proxy::matcher::Matcher;
use reqwest::header::HeaderValue;
use url::Position;

use crate::address::{Address, AddressError};

/// A parsed server URL with an optional API token.
#[derive(Debug, Clone)]
pub struct Endpoint {
    /// Value of the HTTP `Host` header.
    pub authority: String,
    pub place: HostPort,
    /// Whether the URL scheme requires TLS.
    pub encrypted: bool,
    /// Path prefix behind a reverse proxy, or empty.
    pub base: String,
    /// Name that the server's certificate must match.
    pub(crate) host: String,
    /// The proxy of `--proxy`. Without it, an `https` URL uses the one in the environment.
    pub(crate) proxy: Option<Proxy>,
    token: Option<Token>,
    /// The URL's user name and password, for a reverse proxy that asks for them.
    credentials: Option<HeaderValue>,
}

/// An HTTP forward proxy. Its `Debug` output omits the password.
#[derive(Clone)]
pub struct Proxy(pub(crate) Address);

/// The message omits the URL, which may contain a password.
#[derive(Debug, Clone, Copy, thiserror::Error)]
#[error("{0}; expected http://HOST:PORT")]
pub struct InvalidProxy(AddressError);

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

/// An API bearer token. Its `Debug` output omits the secret.
#[derive(Clone, PartialEq, Eq)]
pub struct Token(HeaderValue);

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token")
    }
}

impl FromStr for Token {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let value = HeaderValue::try_from(match secret::extract(text, TOKEN_PREFIX) {
            Some(token) => format!("Bearer {TOKEN_PREFIX}{token}"),
            // An authenticating proxy may use another format.
            None => format!("Bearer {}", unquote(text)),
        });
        let mut value = value.map_err(|_secret| "the token contains invalid characters".to_owned())?;
        value.set_sensitive(true);
        Ok(Self(value))
    }
}

#[derive(Debug, thiserror::Error)]
#[error("expected an http, https, ws or wss URL: {url} ({reason})")]
pub struct InvalidEndpoint {
    url: String,
    reason: AddressError,
}

impl FromStr for Endpoint {
    type Err = InvalidEndpoint;

    /// Accepts the server's base URL, dashboard URL or WebSocket URL.
    fn from_str(text: &str) -> Result<Self, InvalidEndpoint> {
        let text = unquote(text);
        let address = Address::parse(text, &["http", "https", "ws", "wss"])
            .map_err(|reason| InvalidEndpoint { url: without_secrets(text), reason })?;
        let url = &address.url;
        // The path without a trailing `/ui` or `/ws` is the reverse proxy's prefix.
        let path = url.path().trim_end_matches('/');
        Ok(Self {
            authority: url[Position::BeforeHost..Position::AfterPort].to_owned(),
            encrypted: matches!(url.scheme(), "https" | "wss"),
            base: path.strip_suffix("/ui").or(path.strip_suffix("/ws")).unwrap_or(path).to_owned(),
            host: url.host_str().unwrap_or_default().to_owned(),
            proxy: None,
            token: None,
            credentials: url.password().and(address.credentials()),
            place: address.place,
        })
    }
}

/// An invalid URL may lack the scheme by which [`secret::redact`] finds a password.
fn without_secrets(url: &str) -> String {
    secret::redact(&url.rsplit_once('@').map_or_else(|| url.to_owned(), |(_, rest)| format!("…@{rest}")))
}

impl Endpoint {
    #[must_use]
    pub fn with(self, token: Option<Token>, proxy: Option<Proxy>) -> Self {
        Self { proxy, token, ..self }
    }

    /// Returns the `Authorization` header value: the token, or else the URL's user name and password.
    pub(crate) fn authorization(&self) -> Option<HeaderValue> {
        self.token.as_ref().map(|Token(value)| value).or(self.credentials.as_ref()).cloned()
    }

    /// Returns the server or proxy on another machine to which the token or password would travel in clear, if any.
    pub fn exposes_credentials_to(&self) -> Option<&HostPort> {
        if self.encrypted || self.authorization().is_none() {
            return None;
        }
        let is_local = |place: &HostPort| {
            let ip = place.addr().map(|address| address.ip().to_canonical());
            ip.map_or_else(|| place.is_localhost(), |ip| ip.is_loopback() || ip.is_unspecified())
        };
        let proxy = self.proxy.as_ref().map(|Proxy(address)| &address.place);
        [&self.place].into_iter().chain(proxy).find(|place| !is_local(place))
    }

    pub fn has_password(&self) -> bool {
        self.credentials.is_some()
    }

    /// Returns the host and port of the proxy that `reqwest` connects through, for an error message.
    pub(crate) fn proxy_place(&self) -> Option<String> {
        match &self.proxy {
            Some(Proxy(address)) => Some(address.place.to_string()),
            None if self.encrypted => {
                let proxy = Matcher::from_env().intercept(&format!("https://{}", self.place).parse().ok()?)?;
                proxy.uri().authority().map(ToString::to_string)
            }
            None => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_exposed_on_any_plain_hop_to_another_machine() {
        for (url, proxy, has_token, expected) in [
            ("http://h:8000", None, true, Some("h:8000")),
            ("ws://me:password@10.0.0.1", None, false, Some("10.0.0.1:80")),
            ("http://localhost", Some("http://p:3128"), true, Some("p:3128")),
            ("http://h:8000", Some("http://127.0.0.1:3128"), true, Some("h:8000")),
            ("http://h:8000", None, false, None),
            ("https://h", Some("http://p:3128"), true, None),
            ("http://LOCALHOST", None, true, None),
            ("http://127.0.0.2", None, true, None),
            ("http://0.0.0.0", None, true, None),
            ("http://[::1]", None, true, None),
        ] {
            let token = has_token.then(|| "gvt_a_b".parse().unwrap());
            let endpoint = url.parse::<Endpoint>().unwrap().with(token, proxy.map(|it| it.parse().unwrap()));
            assert_eq!(endpoint.exposes_credentials_to().map(ToString::to_string).as_deref(), expected, "{url}");
        }
    }

    #[test]
    fn parses_base_dashboard_and_websocket_urls() {
        let check = |url: &str| {
            let endpoint = url.parse::<Endpoint>().ok()?;
            Some((endpoint.authority, endpoint.place.to_string(), endpoint.encrypted, endpoint.base))
        };
        let at = |authority: &str, place: &str, encrypted, base: &str| {
            Some((authority.to_owned(), place.to_owned(), encrypted, base.to_owned()))
        };
        for url in ["http://h:8000", "h:8000", "http://h:8000/ui/", "http://h:8000/ui/#files", "ws://h:8000/ws"] {
            assert_eq!(check(url), at("h:8000", "h:8000", false, ""), "{url}");
        }
        for url in ["https://h/vine", "https://h/vine/ui/", "https://h/vine/ui/?a#b", "wss://h/vine/ws"] {
            assert_eq!(check(url), at("h", "h:443", true, "/vine"), "{url}");
        }
        assert_eq!(check("http://[::1]"), at("[::1]", "[::1]:80", false, ""));
        assert_eq!(check("'http://me:password@h'"), at("h", "h:80", false, ""));
        for invalid in ["gvt_0123456789ab_secret", "ftp://h", "http://", "http:///ui", ""] {
            assert_eq!(check(invalid), None, "{invalid}");
        }
    }
}

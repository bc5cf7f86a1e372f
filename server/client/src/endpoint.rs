//! Parses a server URL and connects to it over TCP or TLS.

use std::ffi::OsString;
use std::str::FromStr;
use std::time::Duration;
use std::{fmt, io};

use axum::http::HeaderValue;
use grapevine_base::secret::{self, TOKEN_PREFIX};
use grapevine_base::text::unquote;
use grapevine_net::dial::{self, HostPort, Resolver};
use grapevine_net::tls::{Stream, Trust};
use tokio::time::timeout;
use url::Position;

use crate::address::{Address, AddressError};
use crate::proxy::{Proxy, Route};

/// Timeout for connecting, including the TLS handshake.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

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
    pub(crate) route: Route,
    token: Option<Token>,
    /// The URL's user name and password, for a reverse proxy that asks for them.
    credentials: Option<HeaderValue>,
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
            route: Route::Direct,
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
    /// Sets the API token to send with requests.
    #[must_use]
    pub fn with(self, token: Option<Token>) -> Self {
        Self { token, ..self }
    }

    /// Returns the `Authorization` header value: the token, or else the URL's user name and password.
    pub fn authorization(&self) -> Option<HeaderValue> {
        self.token.as_ref().map(|Token(value)| value).or(self.credentials.as_ref()).cloned()
    }

    pub fn has_password(&self) -> bool {
        self.credentials.is_some()
    }

    /// Connects through `proxy`. Without one, a TLS URL falls back to the proxy in the environment, which cannot read
    /// the token.
    pub fn choose_proxy(&mut self, proxy: Option<Proxy>, variable: &dyn Fn(&str) -> Option<OsString>) {
        self.route = match proxy {
            Some(proxy) => Route::Proxied(proxy),
            None if self.encrypted => Route::from_environment(&self.place, variable),
            None => Route::Direct,
        };
    }

    /// Connects to the server. TLS URLs require `trust`.
    ///
    /// # Errors
    /// Fails if the connection or TLS handshake fails, or if they take more than 5 seconds.
    pub async fn connect(&self, trust: Option<&Trust>) -> io::Result<Stream> {
        match self.connect_once(trust).await {
            Err(first) if self.route.fall_back(&first) => {
                self.connect_once(trust).await.map_err(|second| self.route.both_failed(&first, &second))
            }
            connected => connected,
        }
    }

    async fn connect_once(&self, trust: Option<&Trust>) -> io::Result<Stream> {
        let connecting = async {
            let stream = match self.route.proxy() {
                Some(proxy) => proxy.tunnel(&self.place).await?,
                None => dial::connect(&self.place, &Resolver::System, CONNECT_TIMEOUT).await?.0,
            };
            match (self.encrypted, trust) {
                (false, _) => Ok(Stream::Plain(stream)),
                (true, Some(trust)) => trust.encrypt(&self.host, stream).await,
                (true, None) => Err(no_trust()),
            }
        };
        let connected = timeout(CONNECT_TIMEOUT, connecting).await.unwrap_or_else(|_elapsed| Err(connect_timed_out()));
        connected.map_err(|error| self.route.explain(error))
    }
}

pub(crate) fn connect_timed_out() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, format!("connection timed out after {CONNECT_TIMEOUT:?}"))
}

pub(crate) fn no_trust() -> io::Error {
    io::Error::other("cannot use TLS: no trusted CA certificates are configured")
}

#[cfg(test)]
mod tests {
    use super::*;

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

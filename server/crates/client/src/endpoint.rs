//! Parses a server URL and connects to it over TCP or TLS.

use std::str::FromStr;
use std::time::Duration;
use std::{fmt, io};

use axum::http::{HeaderValue, Uri};
use grapevine_base::secret::{self, TOKEN_PREFIX};
use grapevine_base::text::unquote;
use grapevine_net::dial::{self, HostPort, Resolver};
use grapevine_net::tls::{self, Stream, Trust};
use tokio::time::timeout;

/// Timeout for connecting, including the TLS handshake.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// A parsed server URL with an optional API token.
#[derive(Debug, Clone)]
pub struct Endpoint {
    /// Value of the HTTP `Host` header.
    pub authority: String,
    /// Host and port to connect to.
    pub place: HostPort,
    /// Whether the URL scheme requires TLS.
    pub encrypted: bool,
    /// Path prefix behind a reverse proxy, or empty.
    pub base: String,
    /// Name that the server's certificate must match.
    pub(crate) host: String,
    token: Option<Token>,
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
#[error("expected an http, https, ws or wss URL: {0}")]
pub struct InvalidEndpoint(String);

impl FromStr for Endpoint {
    type Err = InvalidEndpoint;

    /// Accepts the server's base URL, dashboard URL or WebSocket URL.
    fn from_str(url: &str) -> Result<Self, InvalidEndpoint> {
        let url = unquote(url);
        let invalid = || InvalidEndpoint(secret::redact(url));
        // A misplaced token would otherwise be sent to the resolver as a host name.
        if url.starts_with(TOKEN_PREFIX) && secret::redact(url) != url {
            return Err(invalid());
        }
        let with_scheme = if url.contains("://") { url.to_owned() } else { format!("http://{url}") };
        let uri: Uri = with_scheme.parse().map_err(|_invalid| invalid())?;
        let (encrypted, default_port) = match uri.scheme_str() {
            Some("http" | "ws") => (false, 80),
            Some("https" | "wss") => (true, 443),
            Some(_) | None => return Err(invalid()),
        };
        let authority = uri.authority().ok_or_else(invalid)?;
        let host = authority.host().to_owned();
        let port = authority.port_u16().unwrap_or(default_port);
        let place = HostPort::new(tls::strip_brackets(&host), port).map_err(|_no_host| invalid())?;
        // The path without a trailing `/ui` or `/ws` is the reverse proxy's prefix.
        let path = uri.path().trim_end_matches('/');
        let base = path.strip_suffix("/ui").or(path.strip_suffix("/ws")).unwrap_or(path).to_owned();
        // A user name and password in the URL are not used, and must not reach messages.
        let authority = authority.as_str().rsplit('@').next().unwrap_or_default().to_owned();
        Ok(Self { authority, place, encrypted, base, host, token: None })
    }
}

impl Endpoint {
    /// Sets the API token to send with requests.
    #[must_use]
    pub fn with(self, token: Option<Token>) -> Self {
        Self { token, ..self }
    }

    /// Returns the `Authorization` header value, if a token is set.
    pub fn authorization(&self) -> Option<HeaderValue> {
        self.token.as_ref().map(|Token(value)| value.clone())
    }

    /// Connects to the server. TLS URLs require `trust`.
    ///
    /// # Errors
    /// Fails if the connection or TLS handshake fails, or if they take more than 5 seconds.
    pub async fn connect(&self, trust: Option<&Trust>) -> io::Result<Stream> {
        let connecting = async {
            let (stream, _addr) = dial::connect(&self.place, &Resolver::System, CONNECT_TIMEOUT).await?;
            match (self.encrypted, trust) {
                (false, _) => Ok(Stream::Plain(stream)),
                (true, Some(trust)) => trust.encrypt(&self.host, stream).await,
                (true, None) => Err(no_trust()),
            }
        };
        timeout(CONNECT_TIMEOUT, connecting).await.unwrap_or_else(|_elapsed| Err(connect_timed_out()))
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

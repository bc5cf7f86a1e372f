//! Parses the URL of a server or proxy, and refuses typing errors that would lead to another host or port.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use grapevine_base::secret::{self, TOKEN_PREFIX};
use grapevine_net::dial::HostPort;
use grapevine_net::tls::strip_brackets;
use percent_encoding::percent_decode_str;
use reqwest::header::HeaderValue;
use url::{Host, ParseError, Url};

/// A URL with a valid host and port.
#[derive(Clone)]
pub(crate) struct Address {
    pub(crate) url: Url,
    pub(crate) place: HostPort,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum AddressError {
    #[error("the scheme is not supported")]
    Scheme,
    #[error("the host is missing or invalid")]
    Host,
    #[error("the port must be a number from 1 to 65535")]
    Port,
    #[error("spaces and backslashes must be percent-encoded")]
    Character,
}

impl Address {
    /// The scheme defaults to `http`, and must be one of `schemes`.
    pub(crate) fn parse(text: &str, schemes: &[&str]) -> Result<Self, AddressError> {
        // A misplaced token would otherwise be sent to the resolver as a host name.
        if text.starts_with(TOKEN_PREFIX) && secret::redact(text) != text {
            return Err(AddressError::Host);
        }
        if text.contains(|character: char| character.is_whitespace() || character == '\\') {
            return Err(AddressError::Character);
        }
        let (scheme, rest) = text.split_once("://").unwrap_or(("http", text));
        if !schemes.iter().any(|known| known.eq_ignore_ascii_case(scheme)) {
            return Err(AddressError::Scheme);
        }
        let url = Url::parse(&format!("{scheme}://{rest}"))
            .map_err(|error| if error == ParseError::InvalidPort { AddressError::Port } else { AddressError::Host })?;
        // Like a browser, the parser reads `http:///ui` as the host `ui`, `10.0.1` as 10.0.0.1 and `host:` as port 80.
        let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
        let typed = authority.rsplit('@').next().unwrap_or_default();
        if typed.is_empty() || matches!(url.host(), Some(Host::Ipv4(ip)) if !typed.starts_with(&ip.to_string())) {
            return Err(AddressError::Host);
        }
        let port = url.port_or_known_default().filter(|port| *port != 0 && !typed.ends_with(':'));
        let host = strip_brackets(url.host_str().unwrap_or_default());
        let place = HostPort::new(host, port.ok_or(AddressError::Port)?).map_err(|_invalid| AddressError::Host)?;
        Ok(Self { url, place })
    }

    /// Returns the user name and password as a header value for Basic authentication (RFC 7617).
    pub(crate) fn credentials(&self) -> Option<HeaderValue> {
        let pair = format!("{}:{}", self.url.username(), self.url.password().unwrap_or_default());
        let decoded: Vec<u8> = percent_decode_str(&pair).collect();
        let mut value = HeaderValue::try_from(format!("Basic {}", BASE64_STANDARD.encode(decoded))).ok()?;
        value.set_sensitive(true);
        (pair != ":").then_some(value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn typing_errors_do_not_select_another_host_or_port() {
        for (error, texts) in [
            (
                AddressError::Port,
                &["http://h:80000", "h:8O00", "h:-1", "h:0", "h:", "h:/ui", "[::1]:65536", "h:1:2"][..],
            ),
            (
                AddressError::Host,
                &["8000", ":8000", "10.0.1", "010.0.0.1", "0x7f.0.0.1", "1.2.3.256", "http:///ui", ""],
            ),
            (AddressError::Character, &["h:80\t00", "h\\x:8000", "h /ui"]),
            (AddressError::Scheme, &["ftp://h", "://h"]),
        ] {
            for text in texts {
                assert_eq!(Address::parse(text, &["http"]).err(), Some(error), "{text}");
            }
        }
    }

    #[test]
    fn credentials_are_percent_decoded() {
        let credentials = |text| Address::parse(text, &["http"]).unwrap().credentials();
        assert_eq!(credentials("HTTP://ci:p%2Fw@h").unwrap(), "Basic Y2k6cC93");
        assert_eq!(credentials("h"), None);
    }
}

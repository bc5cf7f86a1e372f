//! Reads the client address and user from headers set by trusted reverse proxies.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use axum::extract::ConnectInfo;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, header};
use ipnet::IpNet;
use shared::ids::UserId;

use crate::error::ApiError;
use crate::headers::single_value::single;

/// De facto standard header to which each proxy appends its client's address.
const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
const REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");

/// The trusted reverse proxies.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Proxies {
    trusted: Arc<[IpNet]>,
    /// The header that carries the authenticated user, if the proxies authenticate.
    user_header: Option<HeaderName>,
}

impl Proxies {
    pub fn new(trusted: Vec<IpNet>, user_header: Option<HeaderName>) -> Self {
        Self { trusted: trusted.into(), user_header }
    }

    pub(crate) fn is_configured(&self) -> bool {
        !self.trusted.is_empty()
    }

    pub(crate) fn authenticates_users(&self) -> bool {
        self.user_header.is_some()
    }

    pub(crate) fn user_header(&self) -> Option<&HeaderName> {
        self.user_header.as_ref()
    }

    fn trusts(&self, from: IpAddr) -> bool {
        self.trusted.iter().any(|net| net.contains(&from.to_canonical()))
    }

    /// Returns the client address: the nearest hop that is not a trusted proxy.
    pub(crate) fn address(&self, parts: &Parts) -> Option<IpAddr> {
        let lines = parts.headers.get_all(FORWARDED_FOR).iter();
        let entries: Vec<&[u8]> = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b',')).collect();
        // A trusted proxy writes only valid addresses, so ignore everything left of an invalid entry.
        let read = |text: &&[u8]| parse_hop(std::str::from_utf8(text).ok()?.trim());
        let hops: Vec<IpAddr> = remote_ip(parts).into_iter().chain(entries.iter().rev().map_while(read)).collect();
        hops.iter().find(|address| !self.trusts(**address)).or(hops.last()).copied()
    }

    /// Returns whether the request comes through a trusted proxy, or through one on this machine that has received it over
    /// HTTPS.
    pub(crate) fn terminates_tls(&self, parts: &Parts) -> bool {
        let is_https =
            parts.headers.get(FORWARDED_PROTO).is_some_and(|it| it.as_bytes().eq_ignore_ascii_case(b"https"));
        remote_ip(parts).is_some_and(|direct| self.trusts(direct) || (is_loopback(direct) && is_https))
    }

    /// Returns the user authenticated by the proxy. Fails if the header is invalid or comes from an untrusted address.
    pub(crate) fn user(&self, parts: &Parts) -> Result<Option<UserId>, ApiError> {
        let Some(header) = &self.user_header else { return Ok(None) };
        let Some(name) = header_text(&parts.headers, header)? else { return Ok(None) };
        if !remote_ip(parts).is_some_and(|direct| self.trusts(direct)) {
            return Err(ApiError::BadRequest(format!(
                "the {header} header is accepted only from trusted proxies (--trusted-proxy)"
            )));
        }
        Ok(Some(name.parse()?))
    }
}

/// Returns whether the request comes from another machine, directly or through any proxy. The headers need no trust,
/// because a client that forges one only locks itself out. An address that a proxy withholds counts as remote.
pub(crate) fn is_remote(parts: &Parts) -> bool {
    let lines = |name| parts.headers.get_all(name).into_iter().map(|line| line.to_str().unwrap_or("unknown"));
    let listed = lines(FORWARDED_FOR).chain(lines(REAL_IP)).flat_map(|line| line.split(','));
    let pairs =
        lines(header::FORWARDED).flat_map(|line| line.split([',', ';'])).filter_map(|pair| pair.split_once('='));
    let named = pairs.filter(|(key, _)| key.trim().eq_ignore_ascii_case("for")).map(|(_, value)| value);

    let mut hops = listed.chain(named).map(|hop| hop.trim().trim_matches('"')).filter(|hop| !hop.is_empty());
    remote_ip(parts).is_some_and(|direct| !is_loopback(direct))
        || hops.any(|hop| !parse_hop(hop).is_some_and(is_loopback))
}

fn is_loopback(address: IpAddr) -> bool {
    address.to_canonical().is_loopback()
}

/// Parses an `X-Forwarded-For` entry. Some proxies append the client's port or put an IPv6 address in brackets.
fn parse_hop(entry: &str) -> Option<IpAddr> {
    let bare = entry.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(entry);
    bare.parse().or_else(|_has_port| entry.parse().map(|address: SocketAddr| address.ip())).ok()
}

/// Returns the remote address of the TCP connection.
fn remote_ip(parts: &Parts) -> Option<IpAddr> {
    parts.extensions.get::<ConnectInfo<SocketAddr>>().map(|ConnectInfo(from)| from.ip())
}

/// Returns the trimmed value of a single-valued user header, or `None` if it is absent or empty.
pub(crate) fn header_text<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Result<Option<&'a str>, ApiError> {
    let Some(value) = single(headers, name)? else { return Ok(None) };
    let text = std::str::from_utf8(value.as_bytes());
    let text = text.map_err(|_not_utf8| ApiError::Invalid("the user ID must be valid UTF-8".to_owned()))?.trim();
    Ok(Some(text).filter(|text| !text.is_empty()))
}

#[cfg(test)]
mod tests {
    use axum::http::Request;

    use super::*;

    fn request_parts(from: &str, forwarded: &[&str], user: Option<&str>) -> Parts {
        let mut request = Request::builder();
        for line in forwarded {
            request = request.header(FORWARDED_FOR, line.as_bytes());
        }
        if let Some(user) = user {
            request = request.header("remote-user", user);
        }
        let (mut parts, ()) = request.body(()).unwrap().into_parts();
        parts.extensions.insert(ConnectInfo(SocketAddr::new(from.parse().unwrap(), 1)));
        parts
    }

    #[test]
    fn request_is_remote_if_any_hop_is() {
        for (from, name, value, expected) in [
            ("::ffff:127.0.0.1", "accept", "*/*", false),
            ("127.0.0.1", "x-forwarded-for", "127.0.0.1, [::1]:80", false),
            ("127.0.0.1", "forwarded", r#"for="[::1]:4711";host=grape.example;by=10.0.0.1"#, false),
            ("192.0.2.7", "x-forwarded-for", "127.0.0.1", true),
            ("127.0.0.1", "x-forwarded-for", "192.0.2.7, 127.0.0.1", true),
            ("127.0.0.1", "x-forwarded-for", "127.0.0.1, 192.0.2.7", true),
            ("127.0.0.1", "x-real-ip", "192.0.2.7", true),
            ("127.0.0.1", "forwarded", r#"for=127.0.0.1, proto=https; For="[2001:db8::7]""#, true),
            ("127.0.0.1", "forwarded", "for=_hidden", true),
        ] {
            let mut parts = request_parts(from, &[], None);
            parts.headers.insert(name, value.parse().unwrap());
            assert_eq!(is_remote(&parts), expected, "{from} {name}: {value}");
        }
    }

    #[test]
    fn forwarded_headers_are_trusted_only_from_proxies() {
        let nets = ["10.0.0.0/8", "::1/128"].map(|net| net.parse().unwrap()).to_vec();
        let proxies = Proxies::new(nets, Some(HeaderName::from_static("remote-user")));
        for (from, forwarded, address) in [
            ("10.0.0.1", &["203.0.113.7"][..], "203.0.113.7"),
            ("::ffff:10.0.0.1", &["203.0.113.7"], "203.0.113.7"),
            ("10.0.0.1", &["203.0.113.7:4711, 10.0.0.2:80"], "203.0.113.7"),
            ("10.0.0.1", &["[2001:db8::7]:4711, [::1]"], "2001:db8::7"),
            ("10.0.0.1", &["2001:db8::7:80"], "2001:db8::7:80"),
            ("10.0.0.1", &["1.1.1.1, 203.0.113.7:x"], "10.0.0.1"),
            // The client forged the first entry.
            ("10.0.0.1", &["1.1.1.1, 203.0.113.7, 10.0.0.2"], "203.0.113.7"),
            ("10.0.0.1", &["1.1.1.1", "203.0.113.7"], "203.0.113.7"),
            ("10.0.0.1", &["203.0.113.7, unknown, 10.0.0.2"], "10.0.0.2"),
            ("10.0.0.1", &["\u{e9}, 203.0.113.7"], "203.0.113.7"),
            ("10.0.0.1", &[], "10.0.0.1"),
            ("203.0.113.7", &["1.1.1.1"], "203.0.113.7"),
        ] {
            assert_eq!(
                proxies.address(&request_parts(from, forwarded, None)),
                address.parse().ok(),
                "{from} {forwarded:?}"
            );
        }
        assert_eq!(proxies.user(&request_parts("10.0.0.1", &[], Some("ann"))).unwrap(), "ann".parse().ok());
        assert_eq!(proxies.user(&request_parts("203.0.113.7", &[], None)).unwrap(), None);
        assert!(matches!(proxies.user(&request_parts("203.0.113.7", &[], Some("ann"))), Err(ApiError::BadRequest(_))));
        assert_eq!(Proxies::default().user(&request_parts("203.0.113.7", &[], Some("ann"))).unwrap(), None);
    }
}

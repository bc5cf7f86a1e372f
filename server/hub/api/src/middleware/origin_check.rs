//! Protects against DNS rebinding and cross-site requests.
//!
//! A loopback server accepts only known `Host` names. Mutating requests and WebSocket handshakes must not come from a
//! foreign `Origin`, unless that is allowed. Such a request loses the credentials that a browser adds by itself.

use std::net::IpAddr;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderValue, Method, Response, Uri, Version, header};
use axum::middleware::Next;
use axum::response::IntoResponse;

use crate::HttpConfig;
use crate::error::ApiError;
use crate::headers::single_value::single;

const HTTP_PORT: u16 = 80;
const HTTPS_PORT: u16 = 443;

/// Middleware that responds with 403 to a foreign `Host` or `Origin`, and with 400 to an ambiguous one.
pub async fn check(State(config): State<HttpConfig>, mut request: Request, next: Next) -> Response<Body> {
    let mut response = match admit(&config, &mut request) {
        Ok(()) => next.run(request).await,
        Err(error) => error.into_response(),
    };
    let headers = response.headers_mut();
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.entry(header::CONTENT_SECURITY_POLICY).or_insert(HeaderValue::from_static("frame-ancestors 'none'"));
    response
}

fn admit(config: &HttpConfig, request: &mut Request) -> Result<(), ApiError> {
    let Some(host) = host(request.headers(), request.uri(), request.version())? else {
        return if is_health_check(request) {
            Ok(())
        } else {
            Err(ApiError::ForeignCaller("the Host header is required except for /health and /ready".to_owned()))
        };
    };
    if config.local_only {
        check_host(config, &host)?;
    }

    // A form needs no preflight, and a page on a sibling host can send one with the user's cookies. A proxy would then vouch too.
    let is_guest = |origin: &HeaderValue| {
        let is_own =
            origin.to_str().is_ok_and(|it| it.split_once("://").is_some_and(|(_, authority)| host == authority));
        config.allowed_origins.iter().any(|it| it.is(origin)) && !is_own
    };
    if request.headers().get(header::ORIGIN).is_some_and(is_guest) {
        for name in [&header::COOKIE].into_iter().chain(config.proxies.user_header()) {
            request.headers_mut().remove(name);
        }
        return Ok(());
    }

    let is_safe = matches!(*request.method(), Method::GET | Method::HEAD | Method::OPTIONS);
    if is_safe && request.uri().path() != "/ws" {
        return Ok(());
    }
    match single(request.headers(), &header::ORIGIN)? {
        None => Ok(()),
        Some(origin) if is_trusted_origin(config, origin, &host) => Ok(()),
        Some(origin) => Err(ApiError::ForeignCaller(format!(
            "origin {origin:?} is not allowed; for another site's page, see serve --allowed-origin, and for the name of a \
             proxy, serve --allowed-host"
        ))),
    }
}

/// Applies the check of a loopback server to any other.
pub(super) fn require_known_host(config: &HttpConfig, request: &Parts) -> Result<(), ApiError> {
    host(&request.headers, &request.uri, request.version)?.map_or(Ok(()), |host| check_host(config, &host))
}

fn check_host(config: &HttpConfig, host: &Authority) -> Result<(), ApiError> {
    if is_local(host) || is_allowed(config, host, &[HTTP_PORT, HTTPS_PORT]) {
        return Ok(());
    }
    Err(ApiError::ForeignCaller(format!("host {host} is not allowed; see serve --allowed-host")))
}

/// Matches the routes that need no `Host`. Some load balancers check health over HTTP/1.0, which browsers never use.
fn is_health_check(request: &Request) -> bool {
    matches!(request.uri().path(), "/health" | "/ready")
}

/// Returns the authority of the request target, or else the `Host` header (RFC 9112, section 3.2). HTTP/1.0 requests
/// may have neither.
fn host(headers: &HeaderMap, uri: &Uri, version: Version) -> Result<Option<Authority>, ApiError> {
    let header = match single(headers, &header::HOST)? {
        Some(host) => Some(host.to_str().ok().and_then(|host| host.parse().ok()).ok_or_else(bad_host)?),
        None if version > Version::HTTP_10 => return Err(bad_host()),
        None => None,
    };
    Ok(uri.authority().cloned().or(header))
}

fn bad_host() -> ApiError {
    ApiError::BadRequest("the Host header is missing or invalid".to_owned())
}

fn is_local(host: &Authority) -> bool {
    let name = host.host();
    let address = name.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>();
    name.eq_ignore_ascii_case("localhost")
        || address.is_ok_and(|address| address.is_loopback() || address.is_unspecified())
}

/// Returns whether `host` is in the allow list, assuming the given default ports if it has none.
fn is_allowed(config: &HttpConfig, host: &Authority, default_ports: &[u16]) -> bool {
    let ports = ports(host, default_ports);
    config.allowed_hosts.iter().any(|allowed| allowed.covers(host.host(), &ports))
}

/// Returns the ports that `host` may mean. An invalid port is none of them.
fn ports(host: &Authority, default_ports: &[u16]) -> Vec<u16> {
    if host.as_str().ends_with(host.host()) { default_ports.to_vec() } else { host.port_u16().into_iter().collect() }
}

fn is_trusted_origin(config: &HttpConfig, origin: &HeaderValue, host: &Authority) -> bool {
    let (authority, port) = match origin.to_str().unwrap_or_default().split_once("://") {
        Some(("http", authority)) => (authority, HTTP_PORT),
        Some(("https", authority)) => (authority, HTTPS_PORT),
        _ => return false,
    };
    authority.parse().is_ok_and(|authority| authority == *host || is_allowed(config, &authority, &[port]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_port_is_not_the_default() {
        for (host, expected) in [("h", &[80][..]), ("[::1]", &[80]), ("h:8000", &[8000]), ("h:80000", &[])] {
            assert_eq!(ports(&host.parse().unwrap(), &[HTTP_PORT]), expected, "{host}");
        }
    }
}

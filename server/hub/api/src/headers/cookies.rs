//! The sign-in cookies (RFC 6265).
//!
//! Cookies are shared by all ports of a host, so each origin uses its own cookie name. `Path` is left to default to the
//! directory of `/signin`, which is the server's prefix as the client sees it through any proxy.

use axum::http::{HeaderMap, HeaderName, HeaderValue, header};
use grapevine_storage::accounts::sessions::ID_PREFIX;

/// The cookie with a fixed name. Scripts may read a session ID from it, or put a token in it.
const NAME: &str = "grapevine";
/// Hides a cookie from scripts and restricts it to same-site requests.
const ATTRIBUTES: &str = "HttpOnly; SameSite=Strict";

/// Returns the name and session ID of each sign-in cookie, including those of other servers on the same host.
pub(crate) fn sessions(headers: &HeaderMap) -> impl Iterator<Item = (&str, &str)> {
    pairs(headers).filter(|(name, value)| name.starts_with(NAME) && value.starts_with(ID_PREFIX))
}

/// Returns an API token sent as a cookie.
pub(crate) fn token(headers: &HeaderMap) -> Option<&str> {
    pairs(headers).find(|(name, value)| *name == NAME && !value.starts_with(ID_PREFIX)).map(|(_, token)| token)
}

/// Decodes each cookie separately, because other applications' cookies may contain any bytes.
fn pairs(headers: &HeaderMap) -> impl Iterator<Item = (&str, &str)> {
    let cookies = headers.get_all(header::COOKIE).iter().flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    cookies.filter_map(|cookie| std::str::from_utf8(cookie).ok()?.trim().split_once('='))
}

/// Returns the response headers that store the session ID `id`.
pub(crate) fn set(request: &HeaderMap, id: &str, uses_tls: bool) -> Vec<(HeaderName, String)> {
    let origin = request.get(header::ORIGIN).or(request.get(header::HOST)).map_or(&b""[..], HeaderValue::as_bytes);
    let secure = if uses_tls || origin.starts_with(b"https:") { "; Secure" } else { "" };
    let own_name = format!("{NAME}-{:.8}", blake3::hash(origin).to_hex().as_str());
    let cookies = [NAME, &own_name].map(|name| (header::SET_COOKIE, format!("{name}={id}; {ATTRIBUTES}{secure}")));
    clear_token(request).into_iter().chain(cookies).collect()
}

/// Returns the response headers that delete the named session cookies and any token cookie.
pub(crate) fn clear(request: &HeaderMap, names: &[&str]) -> Vec<(HeaderName, String)> {
    let cookies = names.iter().map(|name| (header::SET_COOKIE, format!("{name}=; Max-Age=0; {ATTRIBUTES}")));
    cookies.chain(clear_token(request)).collect()
}

/// Deletes the token that release 0.1.0 stored for the whole host.
fn clear_token(request: &HeaderMap) -> Option<(HeaderName, String)> {
    token(request).map(|_| (header::SET_COOKIE, format!("{NAME}=; Max-Age=0; {ATTRIBUTES}; Path=/")))
}

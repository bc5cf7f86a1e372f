//! Serves the embedded dashboard under `/ui/`. Assets are compressed at build time.

use axum::Router;
use axum::body::Bytes;
use axum::extract::Path;
use axum::http::header::{
    ACCEPT_ENCODING, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_TYPE, ETAG, HeaderName, HeaderValue, IF_NONE_MATCH,
    LOCATION, VARY,
};
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::get;

use crate::error::ApiError;
use crate::etag::Tags;
use crate::headers::csp;

/// Number of hex digits in the content hash that `scripts/web-build.sh` adds to file names.
const HASH_DIGITS: usize = 16;
/// `Cache-Control` for assets with a content hash in their name.
const CACHE_IMMUTABLE: &str = "public, max-age=31536000, immutable";
/// `Cache-Control` for other assets. Revalidation prevents a stale dashboard after an upgrade.
const CACHE_REVALIDATE: &str = "no-cache";
const INDEX: &str = "index.html";

/// A dashboard asset. `brotli` and `gzip` are empty if that encoding was not built.
#[derive(Debug)]
pub struct Asset {
    pub name: &'static str,
    pub plain: &'static [u8],
    pub brotli: &'static [u8],
    pub gzip: &'static [u8],
}

/// Returns the dashboard routes. Unknown page paths redirect to the single-page app.
pub fn pages<S: Clone + Send + Sync + 'static>(assets: &'static [Asset]) -> Router<S> {
    let files = Router::new()
        .route("/", get(async move |headers: HeaderMap, uri: Uri| respond(assets, INDEX, &headers, &uri)))
        .route(
            "/{*path}",
            get(async move |Path(path): Path<String>, headers: HeaderMap, uri: Uri| {
                respond(assets, &path, &headers, &uri)
            }),
        );
    Router::new()
        .route("/ui", get(async || Redirect::temporary("/ui/")))
        .nest("/ui/", csp::apply(csp::dashboard(), files))
}

fn respond(assets: &[Asset], name: &str, headers: &HeaderMap, uri: &Uri) -> Response {
    match assets.iter().find(|file| file.name == name) {
        Some(file) => file.respond(headers),
        None => fallback(uri),
    }
}

impl Asset {
    pub(crate) fn respond(&self, headers: &HeaderMap) -> Response {
        let (coding, bytes) = self.negotiate(headers);
        let cache_control = if is_hashed(self.name) { CACHE_IMMUTABLE } else { CACHE_REVALIDATE };
        let tag = format!("\"{}\"", blake3::hash(bytes).to_hex().get(..32).unwrap_or_default());
        let is_cached = Tags::read(headers, &IF_NONE_MATCH).is_some_and(|tags| tags.have(&tag));
        let cache_headers = [(CACHE_CONTROL, cache_control), (VARY, "accept-encoding"), (ETAG, tag.as_str())];
        if is_cached {
            return (StatusCode::NOT_MODIFIED, cache_headers).into_response();
        }
        let coding = coding.map(|coding| [(CONTENT_ENCODING, HeaderValue::from_static(coding))]);
        let kind: [(HeaderName, &str); 1] = [(CONTENT_TYPE, content_type(self.name))];
        let body = Bytes::from_static(bytes);
        match coding {
            Some(coding) => (cache_headers, kind, coding, body).into_response(),
            None => (cache_headers, kind, body).into_response(),
        }
    }

    /// Returns the name and bytes of the smallest encoding that the client accepts.
    fn negotiate(&self, headers: &HeaderMap) -> (Option<&'static str>, &'static [u8]) {
        let encodings = [("br", self.brotli), ("gzip", self.gzip)];
        let chosen = encodings.into_iter().find(|(coding, bytes)| !bytes.is_empty() && accepts(headers, coding));
        chosen.map_or((None, self.plain), |(coding, bytes)| (Some(coding), bytes))
    }
}

/// Returns whether `Accept-Encoding` lists `coding` with a non-zero weight (RFC 9110, section 12.5.3).
fn accepts(headers: &HeaderMap, coding: &str) -> bool {
    let lines = headers.get_all(ACCEPT_ENCODING).iter().filter_map(|line| line.to_str().ok());
    lines.flat_map(|line| line.split(',')).any(|item| {
        let (name, weight) = item.split_once(';').unwrap_or((item, ""));
        let is_zero = weight.split_once('=').is_some_and(|(_q, weight)| weight.trim().parse() == Ok(0.0));
        name.trim().eq_ignore_ascii_case(coding) && !is_zero
    })
}

fn content_type(name: &str) -> &'static str {
    match name.rsplit_once('.').map_or("", |(_stem, extension)| extension) {
        "html" => "text/html; charset=utf-8",
        "css" => "text/css; charset=utf-8",
        "js" => "text/javascript; charset=utf-8",
        "png" => "image/png",
        "webp" => "image/webp",
        "svg" => "image/svg+xml",
        "wasm" => "application/wasm",
        _ => "application/octet-stream",
    }
}

/// Whether a name ends in `-`, a hash and an extension.
fn is_hashed(path: &str) -> bool {
    let stem = path.rsplit_once('.').map_or("", |(stem, _extension)| stem);
    let hash = stem.rsplit_once('-').map_or("", |(_name, hash)| hash);
    hash.len() == HASH_DIGITS && hash.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Redirects an unknown path to the dashboard. Paths with a file extension yield 404, because the client does not
/// expect HTML.
fn fallback(uri: &Uri) -> Response {
    let path = uri.path().trim_start_matches('/');
    if path.rsplit('/').next().is_some_and(|name| name.contains('.')) {
        return ApiError::NoSuchPage.into_response();
    }
    let up = path.matches('/').count();
    if up == 0 { redirect("./") } else { redirect(&"../".repeat(up)) }
}

/// Redirects to a relative URL, which works under any proxy prefix.
fn redirect(to: &str) -> Response {
    let location = HeaderValue::from_bytes(to.as_bytes()).unwrap_or(HeaderValue::from_static("/ui/"));
    (
        StatusCode::TEMPORARY_REDIRECT,
        [(LOCATION, location), (CACHE_CONTROL, HeaderValue::from_static(CACHE_REVALIDATE))],
    )
        .into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recognises_hashed_file_names() {
        assert!(is_hashed("web_bg-0123456789abcdef.wasm"));
        for path in ["web.js", "web-abc.js", "index.html", "", "a-0123456789abcdeg.js", "0123456789abcdef.js"] {
            assert!(!is_hashed(path), "{path}");
        }
    }

    #[test]
    fn only_accepted_encodings_are_sent() {
        let file = Asset { name: "a.js", plain: b"plain", brotli: b"br", gzip: b"gzip" };
        let sent = |accepted: &'static str| {
            file.negotiate(&HeaderMap::from_iter([(ACCEPT_ENCODING, HeaderValue::from_static(accepted))])).1
        };
        for (accepted, bytes) in [
            ("gzip, deflate, br, zstd", b"br".as_slice()),
            ("br;q=0.5, GZIP", b"br"),
            ("gzip, br;q=0", b"gzip"),
            ("br; q=0.000 , gzip;q=0", b"plain"),
            ("identity", b"plain"),
            ("", b"plain"),
        ] {
            assert_eq!(sent(accepted), bytes, "{accepted}");
        }
        assert_eq!(file.negotiate(&HeaderMap::new()).1, b"plain");
    }
}

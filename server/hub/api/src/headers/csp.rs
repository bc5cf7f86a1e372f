//! `Content-Security-Policy` values, the second line of defence against markup in untrusted text and uploads.

use std::fmt::Write as _;
use std::future::ready;

use axum::Router;
use axum::http::header::CONTENT_SECURITY_POLICY;
use axum::middleware::map_response;
use axum::response::Response;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use sha2::{Digest as _, Sha256};

/// Policy for uploaded content. A browser that renders it runs no script and gives it an opaque origin.
pub(crate) const DOWNLOAD: &str = "sandbox; default-src 'none'";

/// Policy for the manual's pictures, of which an SVG file has a style sheet.
pub(crate) const PICTURE: &str = "default-src 'none'; style-src 'unsafe-inline'";

/// Denies everything that a page does not allow explicitly. `default-src` does not cover the other directives.
const BASE: &str = "default-src 'none'; base-uri 'none'; form-action 'self'; frame-ancestors 'none'";

/// Sets `policy` on every response of `routes`, including a 304, whose headers replace the cached ones.
pub(crate) fn apply<S: Clone + Send + Sync + 'static>(policy: String, routes: Router<S>) -> Router<S> {
    routes.route_layer(map_response(move |response: Response| {
        ready(([(CONTENT_SECURITY_POLICY, policy.clone())], response))
    }))
}

pub(crate) fn dashboard() -> String {
    format!(
        "{BASE}; script-src 'self' 'wasm-unsafe-eval'; style-src 'self'; style-src-attr 'unsafe-inline'; \
         img-src 'self' data:; connect-src 'self'"
    )
}

/// Returns the policy for Swagger UI, which uses inline styles and shows binary responses as blobs.
pub(crate) fn api_docs() -> String {
    format!(
        "{BASE}; script-src 'self'; style-src 'self' 'unsafe-inline'; img-src 'self' data: blob:; connect-src 'self'"
    )
}

/// Returns the policy for pages that load nothing. Pass their templates, before any input is inserted.
pub(crate) fn self_contained(templates: &str) -> String {
    format!("{BASE}; script-src{}; style-src{}", inline_hashes(templates, "script"), inline_hashes(templates, "style"))
}

/// Returns a space and a hash source for each `tag` element with content. Suitable only for the server's own pages.
fn inline_hashes(html: &str, tag: &str) -> String {
    let (open, close) = (format!("<{tag}"), format!("</{tag}>"));
    let contents = html.split(&open).skip(1).filter_map(|rest| Some(rest.split_once('>')?.1.split_once(&close)?.0));
    contents.filter(|content| !content.is_empty()).fold(String::new(), |mut sources, content| {
        let _infallible = write!(sources, " 'sha256-{}'", STANDARD.encode(Sha256::digest(content)));
        sources
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_inline_content_is_hashed() {
        let html = r#"<script src="a.js"></script><script type="module">abc</script>"#;
        assert_eq!(inline_hashes(html, "script"), " 'sha256-ungWv48Bz+pBQUDeXa4iI7ADYaOWF3qctBD/YfIAFa0='");
        assert_eq!(inline_hashes(html, "style"), "");
    }
}

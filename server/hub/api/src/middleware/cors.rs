//! Lets the pages of other origins use the API with a token (CORS).

use std::str::FromStr;
use std::time::Duration;

use axum::http::HeaderValue;
use tower_http::cors::{AllowHeaders, AllowMethods, AllowOrigin, Any, CorsLayer};
use url::Url;

const PREFLIGHT_LIFETIME: Duration = Duration::from_mins(10);

/// An origin as browsers send it, such as `https://shop.example`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AllowedOrigin(HeaderValue);

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("expected one origin, such as https://shop.example or http://localhost:3000, without a path or a wildcard")]
pub struct AllowedOriginError;

impl AllowedOrigin {
    pub(crate) fn is(&self, origin: &HeaderValue) -> bool {
        self.0 == origin
    }
}

impl FromStr for AllowedOrigin {
    type Err = AllowedOriginError;

    fn from_str(text: &str) -> Result<Self, AllowedOriginError> {
        let url = Url::parse(text).map_err(|_invalid| AllowedOriginError)?;
        let origin = url.origin().ascii_serialization();
        let is_bare = url.as_str().strip_suffix('/') == Some(&origin);
        if !is_bare || !["http", "https"].contains(&url.scheme()) || origin.contains('*') {
            return Err(AllowedOriginError);
        }
        origin.parse().map(Self).map_err(|_invalid| AllowedOriginError)
    }
}

/// Answers every OPTIONS request as a preflight. It allows no credentials, so a page cannot read a response to cookies.
pub(crate) fn layer(origins: &[AllowedOrigin]) -> CorsLayer {
    CorsLayer::new()
        .allow_origin(AllowOrigin::list(origins.iter().map(|origin| origin.0.clone())))
        .allow_methods(AllowMethods::mirror_request())
        .allow_headers(AllowHeaders::mirror_request())
        .expose_headers(Any)
        .max_age(PREFLIGHT_LIFETIME)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origin_is_exact_and_written_as_browsers_send_it() {
        for (text, expected) in [
            (" HTTPS://Shop.Example:443/", Some("https://shop.example")),
            ("http://[::1]:3000", Some("http://[::1]:3000")),
            ("https://bücher.example", Some("https://xn--bcher-kva.example")),
            ("*", None),
            ("null", None),
            ("localhost:3000", None),
            ("ws://shop.example", None),
            ("https://*.example", None),
            ("https://shop.example/app", None),
            ("https://user@shop.example", None),
        ] {
            let origin = text.parse::<AllowedOrigin>().ok();
            assert_eq!(origin.as_ref().map(|it| it.0.to_str().unwrap()), expected, "{text}");
        }
    }
}

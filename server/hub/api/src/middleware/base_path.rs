//! Middleware for serving under a base path behind a reverse proxy.
//!
//! It strips the prefix from requests and adds it to URLs in response headers, so it works whether or not the proxy
//! strips the prefix itself.

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::uri::{PathAndQuery, Uri};
use axum::http::{HeaderMap, HeaderValue, Response, header};
use axum::middleware::{self, Next};

use crate::public_url::BasePath;

/// Serves `routes` both with and without the `base` prefix.
pub(crate) fn serve_under(base: BasePath, routes: Router) -> Router {
    if base.is_root() {
        return routes;
    }
    // Layers run after routing, so rewriting the URI needs an outer router.
    Router::new().fallback_service(routes).layer(middleware::from_fn_with_state(base, translate))
}

async fn translate(State(base): State<BasePath>, mut request: Request, next: Next) -> Response<Body> {
    if let Some(uri) = strip_base(&base, request.uri()) {
        *request.uri_mut() = uri;
    }
    let mut response = next.run(request).await;
    for name in [header::LOCATION, header::CONTENT_LOCATION] {
        rewrite(response.headers_mut(), &name, |path| path.starts_with('/').then(|| base.join(path)));
    }
    let linked = format!("<{}", base.join("/"));
    rewrite(response.headers_mut(), &header::LINK, |links| Some(links.replace("</", &linked)));
    response
}

/// Returns `uri` without the base path, or `None` if it lacks that prefix.
fn strip_base(base: &BasePath, uri: &Uri) -> Option<Uri> {
    let path: PathAndQuery = base.strip(uri.path_and_query()?.as_str())?.parse().ok()?;
    let mut parts = uri.clone().into_parts();
    parts.path_and_query = Some(path);
    Uri::from_parts(parts).ok()
}

fn rewrite(headers: &mut HeaderMap, name: &header::HeaderName, change: impl FnOnce(&str) -> Option<String>) {
    let changed = headers.get(name).and_then(|value| change(value.to_str().ok()?));
    if let Some(value) = changed.and_then(|value| HeaderValue::try_from(value).ok()) {
        headers.insert(name, value);
    }
}

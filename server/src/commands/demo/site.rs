//! The web server of one machine in the demonstration.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use axum::body::Body;
use axum::http::StatusCode;
use axum::http::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE};
use axum::middleware::from_fn_with_state;
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use axum::{Router, extract};
use grapevine_api::HttpConfig;
use grapevine_api::middleware::origin_check;
use grapevine_api::public_url::AllowedHost;
use tokio::fs::{File, canonicalize};
use tokio_util::io::ReaderStream;

/// Anyone on this machine can publish the site, so its pages get no scripts.
const POLICY: &str = "default-src 'none'; style-src 'self' 'unsafe-inline'; img-src 'self'; form-action 'none'";

/// Serves the files of the release to which the symlink `live` leads.
pub(super) fn router(live: PathBuf, allowed_hosts: Vec<AllowedHost>) -> Router {
    let respond = async move |path: Option<extract::Path<String>>| {
        send(&live, path.as_deref().map_or("", String::as_str)).await.ok_or((StatusCode::NOT_FOUND, "not found\n"))
    };
    let pages: Router = Router::new().route("/", get(respond.clone())).route("/{*path}", get(respond));
    // Otherwise any web page could read the site through DNS rebinding.
    let loopback = HttpConfig::new(0, Ipv4Addr::LOCALHOST.into(), allowed_hosts);
    pages.layer(from_fn_with_state(loopback, origin_check::check))
}

async fn send(live: &Path, path: &str) -> Option<Response> {
    let index = if path.is_empty() || path.ends_with('/') { "index.html" } else { "" };
    let release = canonicalize(live).await.ok()?;
    let path = canonicalize(release.join(format!("./{path}{index}"))).await.ok()?;
    // A published symlink may lead anywhere.
    let path = Some(path).filter(|path| path.starts_with(&release) && path.is_file())?;
    let content_type = match path.extension().and_then(|extension| extension.to_str()) {
        Some("html") => "text/html; charset=utf-8",
        Some("css") => "text/css",
        Some("svg") => "image/svg+xml",
        _ => "text/plain; charset=utf-8",
    };
    let headers = [(CONTENT_TYPE, content_type), (CONTENT_SECURITY_POLICY, POLICY), (CACHE_CONTROL, "no-store")];
    Some((headers, Body::from_stream(ReaderStream::new(File::open(path).await.ok()?))).into_response())
}

//! Serves the manual at `/manual/`, so that it works offline and matches this release. Every link is relative, and
//! therefore works behind any path prefix.

mod files;
mod markdown;
mod page;
mod search;
mod vocabulary;

use axum::extract::{Path, RawQuery};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{Html, IntoResponse as _, Redirect, Response};
use axum::routing::get;
use axum::{Extension, Router};
use shared::wire::condition::TROUBLESHOOTING_PATH;
use url::form_urlencoded;

use self::files::File;
use self::page::Frame;
use crate::headers::csp;
use crate::middleware::cache::ErrorPage;
use crate::routes::ui::Asset;

/// Returns the manual's routes, which need no authentication. `has_dashboard` says whether the listener serves `/ui/`.
pub(crate) fn routes<S: Clone + Send + Sync + 'static>(has_dashboard: bool) -> Router<S> {
    let index = async move |headers: HeaderMap| respond("", Frame { root: "./", has_dashboard }, &headers);
    let file = async move |Path(address): Path<String>, headers: HeaderMap| {
        let root = format!("./{}", "../".repeat(address.matches('/').count()));
        let address = address.trim_end_matches('/');
        if File::pages().any(|page| page.address().split_once('/').is_some_and(|(folder, _)| folder == address)) {
            return Redirect::temporary(&format!("{root}#{address}")).into_response();
        }
        // Messages name a page by its file.
        respond(address.strip_suffix(".md").unwrap_or(address), Frame { root: &root, has_dashboard }, &headers)
    };
    let search = async move |RawQuery(query): RawQuery| {
        let query = query.unwrap_or_default();
        let words = form_urlencoded::parse(query.as_bytes()).find(|(name, _)| name == "q").unwrap_or_default().1;
        Html(Frame { root: "./", has_dashboard }.results(&words))
    };
    // Conditions and alerts link to this path.
    let troubleshooting = async move |headers: HeaderMap| {
        respond("operate/troubleshooting", Frame { root: "../manual/", has_dashboard }, &headers)
    };

    let routes = Router::new()
        .route("/manual", get(async || Redirect::temporary("manual/")))
        .route("/manual/", get(index))
        .route("/manual/search", get(search))
        .route("/manual/{*address}", get(file))
        .route(TROUBLESHOOTING_PATH, get(troubleshooting));
    csp::apply(format!("{}; img-src 'self'", csp::self_contained(page::TEMPLATE)), routes)
}

fn respond(address: &str, frame: Frame<'_>, headers: &HeaderMap) -> Response {
    let Some(file) = File::at(address) else {
        return (StatusCode::NOT_FOUND, Extension(ErrorPage), Html(frame.not_found(address))).into_response();
    };
    match file.markdown() {
        Some(_) => Html(frame.page(file)).into_response(),
        None => Asset { name: file.source, plain: file.bytes, brotli: &[], gzip: &[] }.respond(headers),
    }
}

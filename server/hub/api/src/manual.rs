//! Serves the manual at `/manual/`, so that it works offline and matches this release. Every link is relative, and
//! therefore works behind any path prefix.

mod files;
mod markdown;
mod page;
mod renderer;
mod search;
mod vocabulary;

use axum::Router;
use axum::extract::{Path, RawQuery, State};
use axum::http::HeaderMap;
use axum::response::{IntoResponse as _, Redirect, Response};
use axum::routing::get;
use shared::wire::condition::TROUBLESHOOTING_PATH;
use url::form_urlencoded;

use self::files::File;
use self::renderer::Renderer;
use crate::error::ApiError;
use crate::headers::csp;
use crate::routes::ui::Asset;

/// Returns the manual's routes, which need no authentication. `has_dashboard` says whether the listener serves `/ui/`.
pub(crate) fn routes<S: Clone + Send + Sync + 'static>(has_dashboard: bool) -> Router<S> {
    // Conditions and alerts link to this path.
    let troubleshooting =
        async |State(renderer): State<Renderer>| renderer.page("operate/troubleshooting", "../manual/").await;
    let pages = Router::new()
        .route("/manual", get(async || Redirect::temporary("manual/")))
        .route("/manual/", get(async |State(renderer): State<Renderer>| renderer.page("", "./").await))
        .route("/manual/search", get(search))
        .route("/manual/{*address}", get(page))
        .route(TROUBLESHOOTING_PATH, get(troubleshooting));
    let pictures = Router::new().route("/manual/pictures/{name}", get(picture));

    // A table's alignment is a style attribute.
    let policy = format!("{}; style-src-attr 'unsafe-inline'; img-src 'self'", csp::self_contained(page::TEMPLATE));
    csp::apply(policy, pages)
        .merge(csp::apply(csp::PICTURE.to_owned(), pictures))
        .with_state(Renderer::new(has_dashboard))
}

async fn page(State(renderer): State<Renderer>, Path(address): Path<String>) -> Result<Response, ApiError> {
    let root = format!("./{}", "../".repeat(address.matches('/').count()));
    let address = address.strip_suffix('/').unwrap_or(&address);
    if File::pages().any(|page| page.address().split_once('/').is_some_and(|(folder, _)| folder == address)) {
        return Ok(Redirect::temporary(&format!("{root}#{address}")).into_response());
    }
    // Messages name a page by its file.
    renderer.page(address.strip_suffix(".md").unwrap_or(address), &root).await
}

async fn search(State(renderer): State<Renderer>, RawQuery(query): RawQuery) -> Result<Response, ApiError> {
    let query = query.unwrap_or_default();
    let words = form_urlencoded::parse(query.as_bytes()).find(|(name, _)| name == "q").unwrap_or_default().1;
    renderer.results(words.into_owned()).await
}

async fn picture(Path(name): Path<String>, headers: HeaderMap) -> Result<Response, ApiError> {
    let file = File::at(&format!("pictures/{name}")).ok_or(ApiError::NoSuchPage)?;
    Ok(Asset { name: file.source, plain: file.bytes, brotli: &[], gzip: &[] }.respond(&headers))
}

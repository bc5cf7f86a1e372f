//! Renders each page of the manual once. Anyone can request them, so rendering takes at most one thread, and none of the API's.

use std::collections::HashMap;
use std::sync::Arc;

use axum::Extension;
use axum::body::Bytes;
use axum::http::StatusCode;
use axum::response::{Html, IntoResponse as _, Response};
use grapevine_base::blocking::spawn_blocking;
use parking_lot::Mutex;

use super::files::File;
use super::page::Frame;
use crate::error::ApiError;
use crate::middleware::cache::ErrorPage;

/// A page's address, and the relative URL of the index. No page is served at more than three depths.
type Key = (&'static str, String);

/// Clones share state.
#[derive(Debug, Clone)]
pub(super) struct Renderer {
    has_dashboard: bool,
    pages: Arc<Mutex<HashMap<Key, Bytes>>>,
    turn: Arc<tokio::sync::Mutex<()>>,
}

impl Renderer {
    pub(super) fn new(has_dashboard: bool) -> Self {
        Self { has_dashboard, pages: Arc::default(), turn: Arc::default() }
    }

    pub(super) async fn page(&self, address: &str, root: &str) -> Result<Response, ApiError> {
        let Some(file) = File::pages().find(|page| page.address() == address) else {
            let address = address.to_owned();
            let page = self.render(root, move |frame| frame.not_found(&address)).await?;
            return Ok((StatusCode::NOT_FOUND, Extension(ErrorPage), Html(page)).into_response());
        };

        let key = (file.address(), root.to_owned());
        if let Some(page) = self.pages.lock().get(&key) {
            return Ok(Html(page.clone()).into_response());
        }

        // Another request may render the page while this one waits for its turn.
        let pages = Arc::clone(&self.pages);
        let render = move |frame: Frame<'_>| {
            let known = pages.lock().get(&key).cloned();
            let page = known.unwrap_or_else(|| frame.page(file).into());
            pages.lock().insert(key, page.clone());
            page
        };
        Ok(Html(self.render(root, render).await?).into_response())
    }

    pub(super) async fn results(&self, query: String) -> Result<Response, ApiError> {
        Ok(Html(self.render("./", move |frame| frame.results(&query)).await?).into_response())
    }

    async fn render<T: Send + 'static>(
        &self,
        root: &str,
        render: impl FnOnce(Frame<'_>) -> T + Send + 'static,
    ) -> Result<T, ApiError> {
        let root = root.to_owned();
        let has_dashboard = self.has_dashboard;
        // The thread keeps the turn if the client disconnects.
        let turn = Arc::clone(&self.turn).lock_owned().await;
        let work = move || {
            let _turn = turn;
            render(Frame { root: &root, has_dashboard })
        };
        Ok(spawn_blocking(work).await?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn page_is_served_again_while_another_is_being_rendered() {
        let renderer = Renderer::new(true);
        renderer.page("guides/ci", "./../").await.unwrap();

        let _busy = renderer.turn.lock().await;
        let again = futures_util::FutureExt::now_or_never(renderer.page("guides/ci", "./../"));
        assert_eq!(again.unwrap().unwrap().status(), StatusCode::OK);
    }
}

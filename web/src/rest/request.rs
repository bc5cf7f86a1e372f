//! HTTP requests through the browser's `fetch`.

use dashboard::api::{RestError, next_query, response_error};
use dashboard::json;
use gloo_timers::future::TimeoutFuture;
use serde::Serialize;
use serde::de::DeserializeOwned;
use shared::ids::UserId;
use shared::wire::rest::USER_HEADER;
use wasm_bindgen::{JsCast, JsValue};
use wasm_bindgen_futures::JsFuture;
use web_sys::{File, Headers, Request, RequestCache, RequestInit, Response};

use crate::rest::browser_error;
use crate::{departure, server_url};

/// The server's limit on items per request.
pub(crate) const LARGEST_PAGE: usize = 500;
/// Retry count and delay for GET requests. Longer outages are handled by refreshing after the event stream reconnects.
const MAX_RETRIES: u8 = 4;
const RETRY_DELAY_MS: u32 = 1000;

#[derive(Debug)]
pub(crate) struct ApiRequest {
    path: String,
    init: RequestInit,
    headers: Vec<(&'static str, String)>,
    /// Whether the request is read-only and therefore safe to retry.
    is_retryable: bool,
}

#[derive(Debug)]
pub struct Page<T> {
    pub items: Vec<T>,
    /// The query string of the next page, if there is one.
    pub next: Option<String>,
}

impl ApiRequest {
    pub(crate) fn new(method: &str, path: &str, user: &UserId) -> Self {
        Self::without_user(method, path).with_header(USER_HEADER, user.to_string())
    }

    /// Builds a request that only the browser's credentials identify.
    pub(super) fn without_user(method: &str, path: &str) -> Self {
        let init = RequestInit::new();
        init.set_method(method);
        // After Back, a browser would otherwise answer from its cache, also for a user who has signed out since.
        init.set_cache(RequestCache::NoCache);
        Self { path: path.to_owned(), init, headers: Vec::new(), is_retryable: method == "GET" }
    }

    pub(super) fn with_header(mut self, name: &'static str, value: String) -> Self {
        self.headers.push((name, value));
        self
    }

    pub(super) fn with_json(self, body: &impl Serialize) -> Self {
        // Serialising these plain structs cannot fail.
        self.init.set_body(&JsValue::from_str(&serde_json::to_string(body).unwrap_or_default()));
        self.with_header("content-type", "application/json".to_owned())
    }

    pub(super) fn with_file(self, file: &File) -> Self {
        self.init.set_body(file);
        self
    }

    /// Sends the request, treating any status but 2xx as an error. GET requests are retried after network errors.
    pub(crate) async fn send(self) -> Result<Response, RestError> {
        let mut response = self.send_once().await;
        let mut left = if self.is_retryable { MAX_RETRIES } else { 0 };
        while left > 0 && matches!(response, Err(RestError::Unreachable)) {
            left -= 1;
            TimeoutFuture::new(RETRY_DELAY_MS).await;
            response = self.send_once().await;
        }
        let response = response?;
        if response.ok() {
            return Ok(response);
        }
        let status = response.status();
        let error = response_error(status, &text(&response).await.unwrap_or_default());
        if error == RestError::SignedOut {
            departure::to_sign_in();
        }
        Err(error)
    }

    /// Sends the request and parses the response as one page of a list.
    pub(super) async fn page<T: DeserializeOwned>(self) -> Result<Page<T>, RestError> {
        let response = self.send().await?;
        let next = response.headers().get("link").ok().flatten().as_deref().and_then(next_query).map(str::to_owned);
        Ok(Page { items: decode(&response).await?, next })
    }

    async fn send_once(&self) -> Result<Response, RestError> {
        let request = self.request().map_err(|error| browser_error(&error))?;
        let window = web_sys::window().ok_or_else(|| RestError::Browser("no window".to_owned()))?;
        let response = JsFuture::from(window.fetch_with_request(&request)).await.map_err(unreachable_server)?;
        Ok(response.unchecked_into())
    }

    fn request(&self) -> Result<Request, JsValue> {
        let headers = Headers::new()?;
        for (name, value) in &self.headers {
            headers.set(name, value)?;
        }
        self.init.set_headers(&headers);
        Request::new_with_str_and_init(&format!("{}{}", server_url::api(), self.path), &self.init)
    }
}

/// Fetches every page of the list at `path`, without naming a user. `filter` is empty or begins with `&`.
pub(super) async fn all_pages<T: DeserializeOwned>(path: &str, filter: &str) -> Result<Vec<T>, RestError> {
    let mut items = Vec::new();
    let mut next = Some(format!("limit={LARGEST_PAGE}{filter}"));
    while let Some(query) = next {
        let page = ApiRequest::without_user("GET", &format!("{path}?{query}")).page().await?;
        items.extend(page.items);
        next = page.next;
    }
    Ok(items)
}

/// Parses a response body as JSON.
pub(super) async fn decode<T: DeserializeOwned>(response: &Response) -> Result<T, RestError> {
    let text = text(response).await?;
    json::read(&text).map_err(|error| RestError::Answer(error.to_string()))
}

pub(super) async fn text(response: &Response) -> Result<String, RestError> {
    let text = response.text().map_err(unreachable_server)?;
    Ok(JsFuture::from(text).await.map_err(unreachable_server)?.as_string().unwrap_or_default())
}

fn unreachable_server(_cause: JsValue) -> RestError {
    RestError::Unreachable // browsers do not expose the cause
}

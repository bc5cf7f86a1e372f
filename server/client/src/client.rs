//! The REST client that all commands use. This module is the transport, and its children have the typed requests.

use std::time::Duration;

use futures_util::stream::{iter, try_unfold};
use futures_util::{Stream, TryStreamExt as _};
use grapevine_net::tls::Trust;
use reqwest::header::{AUTHORIZATION, HOST, HeaderMap, LINK, LOCATION};
use reqwest::redirect::Policy;
use reqwest::{Method, Request, RequestBuilder, Response, StatusCode};
use rustls::ClientConfig;
use serde::de::DeserializeOwned;
use shared::ids::UserId;
use shared::wire::rest::USER_HEADER;
use tokio::time::{Instant, timeout};

use crate::endpoint::{Endpoint, Proxy};
use crate::error::{CONNECT_TIMEOUT, ClientError};
use crate::retry::{Patience, Retry};

mod accounts;
pub(crate) mod known_chunks;
pub(crate) mod names;
pub(crate) mod policies;
pub mod routes;
mod services;
pub(crate) mod stream;

/// Timeout of an ordinary request, including connecting.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Fits a rollout in which thousands of machines report hook output.
const MAX_RESPONSE_BYTES: usize = 64 << 20;
/// The largest page that the server allows.
const PAGE_SIZE: u32 = 500;
/// Ends a listing whose `Link` headers never do. Allows a million entries.
const MAX_PAGES: u32 = 2000;
const IDEMPOTENCY_KEY: &str = "idempotency-key";

/// A client for one server. Clones share connections.
///
/// The token goes only to that server: the client follows no redirects, and without TLS it reads no proxy variables.
#[derive(Debug, Clone)]
pub struct Client {
    http: reqwest::Client,
    endpoint: Endpoint,
    user: Option<UserId>,
    patience: Patience,
}

/// A successful response, read into memory.
pub(crate) struct Buffered {
    headers: HeaderMap,
    pub(crate) body: Vec<u8>,
}

impl Client {
    /// Creates a client without connecting. It sends `user` as `X-User-Id`, and each request once. A URL with TLS needs `trust`.
    pub fn new(endpoint: &Endpoint, trust: Option<&Trust>, user: Option<&UserId>) -> Result<Self, ClientError> {
        let failed = |error| ClientError::from_transport(&error, endpoint);
        let builder = reqwest::Client::builder().redirect(Policy::none()).connect_timeout(CONNECT_TIMEOUT);
        let builder = match &endpoint.proxy {
            Some(Proxy(address)) => builder.proxy(reqwest::Proxy::all(address.url.clone()).map_err(failed)?),
            None if endpoint.encrypted => builder,
            None => builder.no_proxy(),
        };
        // Each request has its own limit. reqwest's default would cut an upload that the server pauses for 30 seconds.
        #[cfg(target_os = "linux")]
        let builder = builder.tcp_user_timeout(None);
        let builder = match trust {
            Some(trust) => builder.tls_backend_preconfigured(ClientConfig::clone(&trust.config())),
            // Plain HTTP must work on a machine without system CA certificates.
            None => builder.tls_certs_only([]),
        };
        let http = builder.build().map_err(failed)?;
        Ok(Self { http, endpoint: endpoint.clone(), user: user.cloned(), patience: Patience::default() })
    }

    /// Returns a client that repeats each request for up to `limit` after its first failure.
    #[must_use]
    pub fn retrying_for(&self, limit: Duration) -> Self {
        Self { patience: Patience { limit, since: None }, ..self.clone() }
    }

    /// Returns a client whose retries and long polls all end `limit` from now.
    pub(crate) fn waiting_for(&self, limit: Duration) -> Self {
        Self { patience: Patience { limit, since: Some(Instant::now()) }, ..self.clone() }
    }

    /// Returns a client for the requests that a command can do without.
    #[must_use]
    pub fn once(&self) -> Self {
        self.retrying_for(Duration::ZERO)
    }

    pub(crate) fn remaining(&self) -> Duration {
        self.patience.remaining()
    }

    /// Begins the attempts at a transfer, which [`Self::send`] cannot repeat because each resumes the last.
    pub(crate) fn retry(&self) -> Retry {
        Retry::new(self.patience)
    }

    pub(crate) fn user(&self) -> Option<&UserId> {
        self.user.as_ref()
    }

    /// Sends a request without a body.
    async fn fetch(&self, method: Method, path: &str, limit: Duration) -> Result<Buffered, ClientError> {
        self.send(|| self.request(method.clone(), path), limit).await
    }

    /// Sends the request that `build` returns and reads the response, within `limit` for each attempt. Only a request that is
    /// idempotent, or has an idempotency key, gets more than one.
    async fn send(&self, build: impl Fn() -> RequestBuilder, limit: Duration) -> Result<Buffered, ClientError> {
        let mut retry = self.retry();
        loop {
            let request = self.finish(build())?;
            let is_repeatable = request.method().is_idempotent() || request.headers().contains_key(IDEMPOTENCY_KEY);
            match self.attempt(request, limit).await {
                Err(error) if is_repeatable => retry.pause(error).await?,
                result => return result,
            }
        }
    }

    async fn attempt(&self, request: Request, limit: Duration) -> Result<Buffered, ClientError> {
        let exchange = async {
            let mut response = self.open(request).await?;
            Ok(Buffered { body: self.read(&mut response).await?, headers: response.headers().clone() })
        };
        timeout(limit, exchange).await.map_err(|_elapsed| ClientError::Timeout(limit))?
    }

    fn finish(&self, request: RequestBuilder) -> Result<Request, ClientError> {
        request.build().map_err(|error| ClientError::from_transport(&error, &self.endpoint))
    }

    /// Formats the time of a long poll, which must not outlast the wait.
    fn poll_time(&self, longest: Duration) -> String {
        format!("{}ms", longest.min(self.remaining()).as_micros().div_ceil(1000))
    }

    /// Returns the dashboard's URL, without credentials.
    pub(crate) fn dashboard(&self) -> String {
        let Endpoint { authority, encrypted, base, .. } = &self.endpoint;
        format!("{}://{authority}{base}/ui/", if *encrypted { "https" } else { "http" })
    }

    /// Starts an authenticated request. `path` includes the query and excludes the base path.
    fn request(&self, method: Method, path: &str) -> RequestBuilder {
        let Endpoint { authority, place, encrypted, base, .. } = &self.endpoint;
        let scheme = if *encrypted { "https" } else { "http" };
        let mut request = self.http.request(method, format!("{scheme}://{place}{base}{path}")).header(HOST, authority);
        if let Some(credentials) = self.endpoint.authorization() {
            request = request.header(AUTHORIZATION, credentials);
        }
        if let Some(user) = &self.user {
            request = request.header(USER_HEADER, user.as_str().as_bytes());
        }
        request
    }

    /// Returns a successful response with its body unread. The caller sets the timeout.
    async fn open(&self, request: Request) -> Result<Response, ClientError> {
        let sent = self.http.execute(request).await;
        let mut response = sent.map_err(|error| ClientError::from_transport(&error, &self.endpoint))?;
        if response.status().is_success() || response.status() == StatusCode::SWITCHING_PROTOCOLS {
            return Ok(response);
        }
        // The status explains more than a failure to read the error page would.
        let body = self.read(&mut response).await.unwrap_or_default();
        let location = response.headers().get(LOCATION).and_then(|value| value.to_str().ok());
        Err(ClientError::from_response(response.status(), location, &body))
    }

    async fn read(&self, response: &mut Response) -> Result<Vec<u8>, ClientError> {
        let mut body = Vec::new();
        while let Some(chunk) =
            response.chunk().await.map_err(|error| ClientError::from_transport(&error, &self.endpoint))?
        {
            if body.len() + chunk.len() > MAX_RESPONSE_BYTES {
                return Err(ClientError::InvalidResponse(format!("the body exceeds {} MiB", MAX_RESPONSE_BYTES >> 20)));
            }
            body.extend_from_slice(&chunk);
        }
        Ok(body)
    }

    /// Streams the entries of a listing, fetching pages on demand. `filter` is empty or starts with `&`.
    fn list<'a, T: DeserializeOwned>(
        &'a self,
        path: &'a str,
        filter: &str,
    ) -> impl Stream<Item = Result<T, ClientError>> + use<'a, T> {
        let first = Some(format!("limit={PAGE_SIZE}{filter}"));
        let pages = try_unfold((first, 0), move |(query, fetched)| async move {
            let Some(query) = query else { return Ok(None) };
            if fetched == MAX_PAGES {
                return Err(ClientError::InvalidResponse(format!("{path} has more than {MAX_PAGES} pages")));
            }
            let page = self.fetch(Method::GET, &format!("{path}?{query}"), REQUEST_TIMEOUT).await?;
            let entries = iter(page.json::<Vec<T>>()?.into_iter().map(Ok));
            Ok(Some((entries, (page.next_query(), fetched + 1))))
        });
        pages.try_flatten()
    }
}

impl Buffered {
    fn json<T: DeserializeOwned>(&self) -> Result<T, ClientError> {
        serde_json::from_slice(&self.body).map_err(|error| {
            ClientError::InvalidResponse(if error.is_data() {
                format!("unexpected JSON (the server may be newer): {error}")
            } else {
                "the body is not JSON; check the server URL and any proxy".to_owned()
            })
        })
    }

    /// Returns the query of the next page. The link's host and path are ignored, so that it cannot divert the token and
    /// works behind a proxy that rewrites paths.
    fn next_query(&self) -> Option<String> {
        let values = self.headers.get_all(LINK).iter().filter_map(|value| value.to_str().ok());
        let mut links = values.flat_map(|value| value.split('<')).filter_map(|link| link.split_once('>'));
        let (target, _) = links.find(|(_, parameters)| parameters.contains("rel=\"next\""))?;
        Some(target.split_once('?')?.1.to_owned())
    }
}

//! Typed requests for publishing by name, history and downloads.

use std::pin::pin;
use std::time::Duration;

use futures_util::future::{Either, ready, select};
use futures_util::stream::FuturesUnordered;
use futures_util::{Stream, StreamExt as _, TryStreamExt as _};
use grapevine_base::names::{Name, QualifiedName};
use grapevine_control::rollout::rollback::Goal;
use grapevine_control::wire::deploy_status::VersionOut;
use grapevine_control::wire::publication::PublishOut;
use grapevine_control::wire::releases::{DiffOut, PromoteIn};
use grapevine_control::wire::rollback::RollbackPlan;
use grapevine_control::wire::set::SetIn;
use reqwest::header::{CONTENT_LENGTH, CONTENT_TYPE, IF_MATCH, IF_NONE_MATCH, RANGE};
use reqwest::{Body, Method, RequestBuilder, Response, StatusCode};
use serde::de::{DeserializeOwned, IgnoredAny};
use shared::content::block_patch::Checksums;
use shared::ids::{ContentHash, UserId};
use shared::wire::delta_upload;
use shared::wire::delta_upload::{LANE_HEADER, MEETING_TIMEOUT};
use shared::wire::identity::IdentityOut;
use shared::wire::names::{EntryOut, RollbackIn};
use shared::wire::rest::FileOut;
use tokio::time::timeout;

use crate::client::known_chunks::KnownChunks;
use crate::client::routes::{parameter, percent_encode};
use crate::client::{Client, IDEMPOTENCY_KEY, PAGE_SIZE, REQUEST_TIMEOUT};
use crate::error::ClientError;
use crate::push_request::PushRequest;

/// How long a transfer may make no progress. A server that has just started delays changes by up to 10 seconds.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_mins(1);

/// For a request that may first have to fetch a version from the bucket.
const CONTENT_TIMEOUT: Duration = Duration::from_mins(10);

/// How long the other lanes of an upload may take to end after one has failed.
const ENDING_TIMEOUT: Duration = MEETING_TIMEOUT.saturating_add(Duration::from_secs(2));

/// Why content is uploaded.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Purpose<'a> {
    /// With this idempotency key.
    Publish(&'a str),
    DryRun,
    Set,
}

/// The options of a rollback's request.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Restore<'a> {
    pub(crate) is_now: bool,
    /// Whether the other names of a set stay as they are.
    pub(crate) is_alone: bool,
    pub(crate) if_changed_at: Option<&'a str>,
}

impl Client {
    /// Streams the user's names that begin with `prefix`, in order.
    pub(crate) fn names(&self, prefix: Option<&str>) -> impl Stream<Item = Result<FileOut, ClientError>> {
        self.list("/names", &parameter("prefix", prefix))
    }

    /// Returns the latest version of the user's file with `name`, if there is one.
    ///
    /// # Errors
    /// Fails if the request fails.
    pub(crate) async fn named(&self, name: &Name) -> Result<Option<FileOut>, ClientError> {
        let path = format!("/names?name={}", percent_encode(name.as_str()));
        Ok(self.fetch(Method::GET, &path, REQUEST_TIMEOUT).await?.json::<Vec<FileOut>>()?.pop())
    }

    /// Returns a client with the same token that sends `user` as `X-User-Id`.
    pub(crate) fn acting_for(&self, user: Option<UserId>) -> Self {
        Self { user, ..self.clone() }
    }

    pub async fn me(&self) -> Result<IdentityOut, ClientError> {
        self.fetch(Method::GET, "/me", REQUEST_TIMEOUT).await?.json()
    }

    /// Returns whether a request failed only because it named no user to a server without accounts.
    pub async fn lacks_user(&self, error: &ClientError) -> bool {
        matches!(error, ClientError::Unauthenticated(_)) && self.me().await.is_ok_and(|me| !me.authenticated)
    }

    /// Returns whether a machine in the roster deploys `name`.
    pub(crate) async fn is_deployed(&self, name: &QualifiedName) -> Result<bool, ClientError> {
        let path = format!("/machines?limit=1{}", parameter("deploys", Some(name)));
        Ok(!self.fetch(Method::GET, &path, REQUEST_TIMEOUT).await?.json::<Vec<IgnoredAny>>()?.is_empty())
    }

    /// Returns a file's versions, newest first, for as long as `is_wanted` holds.
    ///
    /// # Errors
    /// Fails if a request fails or the file does not exist.
    pub(crate) async fn history(
        &self,
        id: &str,
        is_wanted: impl Fn(&FileOut) -> bool,
    ) -> Result<Vec<FileOut>, ClientError> {
        let path = format!("/files/{}/history", percent_encode(id));
        self.list(&path, "").try_take_while(|version| std::future::ready(Ok(is_wanted(version)))).try_collect().await
    }

    /// Returns up to `limit` of a file's versions, newest first, with the results of their deployments.
    pub(crate) async fn versions(&self, id: &str, limit: usize) -> Result<Vec<VersionOut>, ClientError> {
        self.list(&format!("/files/{}/history", percent_encode(id)), "").take(limit).try_collect().await
    }

    /// Publishes the content of an earlier version, provided that `latest` is still the latest.
    pub(crate) async fn restore(
        &self,
        latest: &FileOut,
        version: u64,
        Restore { is_now, is_alone, if_changed_at }: Restore<'_>,
    ) -> Result<PublishOut, ClientError> {
        let query = parameter("now", is_now.then_some(true))
            + &parameter("alone", is_alone.then_some(true))
            + &parameter("if_changed_at", if_changed_at);
        let query = query.replacen('&', "?", 1);
        let path = format!("/files/{}/rollback{query}", percent_encode(&latest.id));
        let request = || self.request(Method::POST, &path).header(IF_MATCH, etag(latest)).json(&RollbackIn { version });
        self.commit(request, STALL_TIMEOUT).await
    }

    pub(crate) async fn rollback_plan(&self, id: &str, goal: Goal) -> Result<RollbackPlan, ClientError> {
        let query = match goal {
            Goal::Latest => String::new(),
            Goal::From(version) => format!("?from={version}"),
            Goal::FromOperation(id) => format!("?operation={id}"),
            Goal::To(version) => format!("?to={version}"),
        };
        self.fetch(Method::GET, &format!("/files/{}/rollback{query}", percent_encode(id)), STALL_TIMEOUT).await?.json()
    }

    pub(crate) async fn publish_set(&self, set: &SetIn) -> Result<PublishOut, ClientError> {
        self.commit(|| self.request(Method::POST, "/sets").json(set), CONTENT_TIMEOUT).await
    }

    pub(crate) async fn promote(
        &self,
        source: &str,
        body: &PromoteIn,
        if_version: Option<u64>,
    ) -> Result<PublishOut, ClientError> {
        self.commit(|| expecting(self.promotion(source, body), if_version), CONTENT_TIMEOUT).await
    }

    pub(crate) async fn preview_promotion(&self, source: &str, body: PromoteIn) -> Result<DiffOut, ClientError> {
        let body = PromoteIn { dry_run: true, ..body };
        // A dry run changes nothing, and the key only marks it as safe to repeat.
        let key = new_commit_id()?;
        self.send(|| self.promotion(source, &body).header(IDEMPOTENCY_KEY, &key), CONTENT_TIMEOUT).await?.json()
    }

    fn promotion(&self, source: &str, body: &PromoteIn) -> RequestBuilder {
        self.request(Method::POST, &format!("/files/{}/promote", percent_encode(source))).json(body)
    }

    /// Publishes stored content at most once. All attempts have one key, under which the server remembers the outcome.
    async fn commit(&self, build: impl Fn() -> RequestBuilder, limit: Duration) -> Result<PublishOut, ClientError> {
        let key = new_commit_id()?;
        match self.send(|| build().header(IDEMPOTENCY_KEY, &key), limit).await {
            Ok(response) => response.json(),
            // An attempt whose response was lost may have committed, even if the server refuses the next one.
            Err(error) => self.once().outcome(&key).await.ok().flatten().ok_or(error),
        }
    }

    /// Returns what an upload with the key `id` has published, once the server has finished with it.
    pub(crate) async fn outcome<T: DeserializeOwned>(&self, id: &str) -> Result<Option<T>, ClientError> {
        match self.fetch(Method::GET, &format!("/commits/{id}"), REQUEST_TIMEOUT).await {
            Err(error) if error.is_not_found() || lacks_route(&error) => Ok(None),
            response => response?.json().map(Some),
        }
    }

    pub(crate) async fn diff(&self, id: &str, from: Option<u64>, to: Option<u64>) -> Result<DiffOut, ClientError> {
        let query = parameter("from", from) + &parameter("to", to);
        let path = format!("/files/{}/diff?{}", percent_encode(id), query.trim_start_matches('&'));
        self.fetch(Method::GET, &path, CONTENT_TIMEOUT).await?.json()
    }

    /// Returns a page of a directory's entries that begins at `path`, or at the next entry if there is none.
    pub(crate) async fn entries_from(&self, file: &FileOut, path: &str) -> Result<Vec<EntryOut>, ClientError> {
        let query = format!("version={}&limit={PAGE_SIZE}&root=true{}", file.version, parameter("from", Some(path)));
        let path = format!("/files/{}/entries?{query}", percent_encode(&file.id));
        self.fetch(Method::GET, &path, CONTENT_TIMEOUT).await?.json()
    }

    /// Deletes `name`, provided that `latest` is still its latest version.
    ///
    /// # Errors
    /// Fails if the request fails, or the file has changed or does not exist.
    pub(crate) async fn delete_name(&self, name: &Name, latest: &FileOut, force: bool) -> Result<(), ClientError> {
        let path = format!("/names/{}{}", encode(name), if force { "?force=true" } else { "" });
        let request = || self.request(Method::DELETE, &path).header(IF_MATCH, etag(latest));
        self.send(request, STALL_TIMEOUT).await.map(drop)
    }

    /// Uploads `body`, which the caller has checked for emptiness. Without `size_bytes`, it is a delta.
    /// With further `lanes`, it is the first of them. The caller sets the timeout.
    pub(crate) async fn put<T: DeserializeOwned>(
        &self,
        name: &Name,
        push: &PushRequest,
        purpose: Purpose<'_>,
        body: Body,
        lanes: Vec<Body>,
        size_bytes: Option<u64>,
    ) -> Result<T, ClientError> {
        let kind_change = parameter("allow_kind_change", push.allow_kind_change.then_some(true));
        let path = format!("/names/{}?allow_empty=true{kind_change}", encode(name));
        let request = match purpose {
            Purpose::Publish(id) => self.push_request(Method::PUT, &path, push).header(IDEMPOTENCY_KEY, id),
            Purpose::Set => self.push_request(Method::PUT, &format!("{path}&for_set=true"), push),
            Purpose::DryRun => self.push_request(Method::PUT, &format!("{path}&dry_run=true"), push),
        };
        let request = match size_bytes {
            Some(size_bytes) => request.header(CONTENT_LENGTH, size_bytes),
            None => request.header(CONTENT_TYPE, delta_upload::MEDIA_TYPE),
        };
        let upload = async |request| self.attempt(self.finish(request)?, Duration::MAX).await;
        if lanes.is_empty() {
            return upload(request.body(body)).await?.json();
        }

        let id = new_commit_id()?;
        let first = pin!(upload(request.header(LANE_HEADER, format!("{id}/0")).body(body)));
        let others = lanes.into_iter().zip(1..).map(|(body, number): (Body, usize)| {
            let lane = self.request(Method::PUT, &path).header(CONTENT_TYPE, delta_upload::MEDIA_TYPE);
            upload(lane.header(LANE_HEADER, format!("{id}/{number}")).body(body))
        });
        let mut failures = others.collect::<FuturesUnordered<_>>().filter_map(|response| ready(response.err()));
        let response = match select(first, failures.next()).await {
            Either::Left((response, _failures)) => response,
            Either::Right((None, first)) => first.await,
            // The server's refusal of the upload also ends the other lanes, and the first lane has the reason. Without one,
            // a proxy has refused this lane, and the others would send the rest in vain.
            Either::Right((Some(error), first)) => {
                let interrupted = |_| ClientError::Interrupted(self.endpoint.place.clone(), error.to_string());
                timeout(ENDING_TIMEOUT, first).await.map_err(interrupted)?
            }
        };

        // A proxy that allows one upload may have refused the first lane and admitted another. It notices a closed
        // connection only when the server reads, so it would refuse the next attempt until the server has ended that lane.
        if response.as_ref().is_err_and(|error| error.kind().is_none()) {
            let _ended = timeout(ENDING_TIMEOUT, failures.count()).await;
        }
        response?.json()
    }

    /// Returns whether the server is `localhost`.
    pub(crate) fn is_local(&self) -> bool {
        self.endpoint.place.is_localhost()
    }

    /// Fails if the server would refuse content with this `hash`, or new content.
    pub(crate) async fn check(
        &self,
        name: &Name,
        push: &PushRequest,
        hash: Option<ContentHash>,
    ) -> Result<(), ClientError> {
        let query = hash.map_or_default(|hash| format!("content_hash={hash}"));
        let path = format!("/checks/{}?{query}", encode(name));
        // A check changes nothing, and the key only marks it as safe to repeat.
        let key = new_commit_id()?;
        let request =
            || self.push_request(Method::POST, &path, push).header(CONTENT_LENGTH, 0).header(IDEMPOTENCY_KEY, &key);
        match self.send(request, STALL_TIMEOUT).await {
            Err(error) if lacks_route(&error) => Ok(()),
            checked => checked.map(drop),
        }
    }

    /// Starts a request with the conditions of `push`. `path` includes the start of a query.
    fn push_request(&self, method: Method, path: &str, push: &PushRequest) -> RequestBuilder {
        let now = parameter("now", push.is_immediate.then_some(true));
        let message = parameter("message", push.message.as_ref());
        let readers = parameter("readers", push.readers.as_ref());
        let again = parameter("again", push.again.then_some(true));
        let despite_lock = parameter("despite_lock", push.despite_lock.then_some(true));
        let path = format!("{path}{now}{again}{despite_lock}{message}{readers}");
        expecting(self.request(method, &path), push.if_version)
    }

    /// Returns the chunks that a delta upload to `name` may refer to.
    pub(crate) async fn known_chunks(&self, name: &Name) -> Result<KnownChunks, ClientError> {
        let path = format!("/chunks/{}?ordered=true", encode(name));
        let response = self.fetch(Method::GET, &path, STALL_TIMEOUT).await?;
        Ok(KnownChunks::new(&response.headers, &response.body))
    }

    /// Returns the block checksums of some `chunks` of the latest version, if the server provides them.
    pub(crate) async fn checksums(&self, name: &Name, chunks: &[u32]) -> Option<Vec<Checksums>> {
        let numbers: Vec<_> = chunks.iter().map(u32::to_string).collect();
        let path = format!("/checksums/{}?chunks={}", encode(name), numbers.join(","));
        Checksums::decode(&self.once().fetch(Method::GET, &path, STALL_TIMEOUT).await.ok()?.body)
    }

    /// Starts downloading a version at `offset`. Returns the response and the offset at which it begins, which is 0 if
    /// a proxy ignores the range.
    pub(crate) async fn download(&self, file: &FileOut, offset: u64) -> Result<(Response, u64), ClientError> {
        let path = format!("/files/{}?version={}", percent_encode(&file.id), file.version);
        // The caller verifies BLAKE3, so the server need not compute a SHA-256.
        let mut request = self.request(Method::GET, &path).header("want-repr-digest", "sha-256=0");
        if offset > 0 {
            request = request.header(RANGE, format!("bytes={offset}-"));
        }
        let response = timeout(STALL_TIMEOUT, self.open(self.finish(request)?)).await;
        let response = response.map_err(|_elapsed| ClientError::Timeout(STALL_TIMEOUT))??;
        let start = if response.status() == StatusCode::PARTIAL_CONTENT { offset } else { 0 };
        Ok((response, start))
    }

    pub(crate) async fn next_chunk(&self, response: &mut Response) -> Result<Option<bytes::Bytes>, ClientError> {
        let chunk = timeout(STALL_TIMEOUT, response.chunk()).await;
        let chunk = chunk.map_err(|_elapsed| ClientError::Timeout(STALL_TIMEOUT))?;
        chunk.map_err(|error| ClientError::from_transport(&error, &self.endpoint))
    }
}

/// Adds the precondition that `version` is the latest or, if it is 0, that the name does not exist.
fn expecting(request: RequestBuilder, version: Option<u64>) -> RequestBuilder {
    match version {
        None => request,
        Some(0) => request.header(IF_NONE_MATCH, "*"),
        Some(version) => request.header(IF_MATCH, format!("\"{version}\"")),
    }
}

/// Returns a random idempotency key.
pub(crate) fn new_commit_id() -> Result<String, ClientError> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(|error| ClientError::Build(format!("no random bytes for its ID: {error}")))?;
    Ok(format!("{:032x}", u128::from_le_bytes(bytes)))
}

/// Returns whether a proxy has refused a request, because it passes only the routes that it knows.
fn lacks_route(error: &ClientError) -> bool {
    matches!(error, ClientError::Rejected { kind: None, .. }) && !error.is_transient()
}

/// Keeps the slashes, because some proxies reject `%2F`.
pub(super) fn encode(name: &Name) -> String {
    percent_encode(name.as_str()).replace("%2F", "/")
}

fn etag(file: &FileOut) -> String {
    format!("\"{}\"", file.version)
}

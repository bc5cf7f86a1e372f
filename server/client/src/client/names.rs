//! Typed requests for publishing by name, history and downloads.

use std::pin::pin;
use std::time::Duration;

use futures_util::future::{Either, select, try_join_all};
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
use shared::wire::delta_upload::LANE_HEADER;
use shared::wire::identity::IdentityOut;
use shared::wire::names::RollbackIn;
use shared::wire::rest::FileOut;
use tokio::time::timeout;

use crate::client::known_chunks::KnownChunks;
use crate::client::routes::{parameter, percent_encode};
use crate::client::{Client, REQUEST_TIMEOUT};
use crate::error::ClientError;
use crate::push_request::PushRequest;

/// How long a transfer may make no progress. A server that has just started delays changes by up to 10 seconds.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_mins(1);

/// For a request that may first have to fetch a version from the bucket.
const CONTENT_TIMEOUT: Duration = Duration::from_mins(10);

/// How long the first lane of an upload may take to report a refusal that has ended another lane.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(2);

const IDEMPOTENCY_KEY: &str = "idempotency-key";

/// Why content is uploaded.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Purpose<'a> {
    /// With this idempotency key.
    Publish(&'a str),
    DryRun,
    Set,
}

/// The outcome that the server reports for a push ID.
#[derive(Debug)]
pub(crate) enum CommitState {
    Done(Box<PublishOut>),
    InProgress,
    /// None has taken effect on a host that remembers IDs. Those up to release 0.3.0 do not.
    Absent,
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
    pub fn names(&self, prefix: Option<&str>) -> impl Stream<Item = Result<FileOut, ClientError>> {
        self.list("/names", &parameter("prefix", prefix))
    }

    /// Returns the latest version of the user's file with `name`, if there is one.
    ///
    /// # Errors
    /// Fails if the request fails.
    pub async fn named(&self, name: &Name) -> Result<Option<FileOut>, ClientError> {
        let path = format!("/names?name={}", percent_encode(name.as_str()));
        Ok(self.fetch(Method::GET, &path, REQUEST_TIMEOUT).await?.json::<Vec<FileOut>>()?.pop())
    }

    /// Returns a client with the same token that sends `user` as `X-User-Id`.
    pub(crate) fn acting_for(&self, user: Option<UserId>) -> Self {
        Self { user, ..self.clone() }
    }

    pub(crate) async fn me(&self) -> Result<IdentityOut, ClientError> {
        self.fetch(Method::GET, "/me", REQUEST_TIMEOUT).await?.json()
    }

    /// Returns whether a request failed only because it named no user to a server without accounts.
    pub async fn lacks_user(&self, error: &ClientError) -> bool {
        matches!(error, ClientError::Unauthenticated(_)) && self.me().await.is_ok_and(|me| !me.authenticated)
    }

    /// Returns whether a machine in the roster deploys `name`.
    pub(crate) async fn is_deployed(&self, name: &QualifiedName) -> Result<bool, ClientError> {
        let path = format!("/machines?limit=1{}", parameter("deploys", Some(name)));
        match self.fetch(Method::GET, &path, REQUEST_TIMEOUT).await {
            // Servers up to release 0.2.0 do not know the parameter.
            Err(ClientError::Rejected { status: StatusCode::UNPROCESSABLE_ENTITY, .. }) => Ok(false),
            page => Ok(!page?.json::<Vec<IgnoredAny>>()?.is_empty()),
        }
    }

    /// Returns a file's versions, newest first, for as long as `is_wanted` holds.
    ///
    /// # Errors
    /// Fails if a request fails or the file does not exist.
    pub async fn history(&self, id: &str, is_wanted: impl Fn(&FileOut) -> bool) -> Result<Vec<FileOut>, ClientError> {
        let path = format!("/files/{}/history", percent_encode(id));
        self.list(&path, "").try_take_while(|version| std::future::ready(Ok(is_wanted(version)))).try_collect().await
    }

    /// Returns up to `limit` of a file's versions, newest first, with the results of their deployments.
    pub(crate) async fn versions(&self, id: &str, limit: usize) -> Result<Vec<VersionOut>, ClientError> {
        self.list(&format!("/files/{}/history", percent_encode(id)), "").take(limit).try_collect().await
    }

    /// Returns when the newest rollout that failed to replace a file's latest version began, if there is one.
    pub(crate) async fn last_aborted(&self, id: &str) -> Result<Option<String>, ClientError> {
        let path = format!("/files/{}/history?limit=1", percent_encode(id));
        let latest: Vec<VersionOut> = match self.fetch(Method::GET, &path, REQUEST_TIMEOUT).await {
            Err(error) if error.is_not_found() => return Ok(None),
            page => page?.json()?,
        };
        Ok(latest.into_iter().flat_map(|version| version.aborted).map(|rollout| rollout.started_at).max())
    }

    /// Publishes the content of an earlier version, provided that `latest` is still the latest.
    pub(crate) async fn restore(
        &self,
        latest: &FileOut,
        version: u64,
        Restore { is_now, is_alone, if_changed_at }: Restore<'_>,
        id: &str,
    ) -> Result<PublishOut, ClientError> {
        let query = parameter("now", is_now.then_some(true))
            + &parameter("alone", is_alone.then_some(true))
            + &parameter("if_changed_at", if_changed_at);
        let query = query.replacen('&', "?", 1);
        let request = self.request(Method::POST, &format!("/files/{}/rollback{query}", percent_encode(&latest.id)));
        let request = request.header(IF_MATCH, etag(latest)).header(IDEMPOTENCY_KEY, id).json(&RollbackIn { version });
        self.exchange(request, STALL_TIMEOUT).await?.json()
    }

    /// Returns `None` if the server is too old to plan a rollback.
    pub(crate) async fn rollback_plan(&self, id: &str, goal: Goal) -> Result<Option<RollbackPlan>, ClientError> {
        let query = match goal {
            Goal::Latest => String::new(),
            Goal::From(version) => format!("?from={version}"),
            Goal::To(version) => format!("?to={version}"),
        };
        match self.fetch(Method::GET, &format!("/files/{}/rollback{query}", percent_encode(id)), STALL_TIMEOUT).await {
            // An older server refuses an unknown method to a scoped token with 403.
            Err(ClientError::Rejected { status: StatusCode::METHOD_NOT_ALLOWED | StatusCode::FORBIDDEN, .. }) => {
                Ok(None)
            }
            Err(error) if lacks_route(&error) => Ok(None),
            response => response?.json().map(Some),
        }
    }

    pub(crate) async fn publish_set(&self, set: &SetIn, id: &str) -> Result<PublishOut, ClientError> {
        self.exchange(self.request(Method::POST, "/sets").header(IDEMPOTENCY_KEY, id).json(set), STALL_TIMEOUT)
            .await?
            .json()
    }

    pub(crate) async fn promote(&self, source: &str, body: &PromoteIn, id: &str) -> Result<PublishOut, ClientError> {
        let request = self.request(Method::POST, &format!("/files/{}/promote", percent_encode(source)));
        self.exchange(request.header(IDEMPOTENCY_KEY, id).json(body), CONTENT_TIMEOUT).await?.json()
    }

    pub(crate) async fn commit_state(&self, id: &str) -> Result<CommitState, ClientError> {
        match self.fetch(Method::GET, &format!("/commits/{id}"), REQUEST_TIMEOUT).await {
            Err(error) if error.is_not_found() || lacks_route(&error) => Ok(CommitState::Absent),
            Err(error) if error.kind() == Some("key-at-work") => Ok(CommitState::InProgress),
            response => response?.json().map(CommitState::Done),
        }
    }

    pub(crate) async fn diff(&self, id: &str, from: Option<u64>, to: Option<u64>) -> Result<DiffOut, ClientError> {
        let query = parameter("from", from) + &parameter("to", to);
        let path = format!("/files/{}/diff?{}", percent_encode(id), query.trim_start_matches('&'));
        self.fetch(Method::GET, &path, CONTENT_TIMEOUT).await?.json()
    }

    /// Deletes `name`, provided that `latest` is still its latest version.
    ///
    /// # Errors
    /// Fails if the request fails, or the file has changed or does not exist.
    pub async fn delete_name(&self, name: &Name, latest: &FileOut) -> Result<(), ClientError> {
        let request = self.request(Method::DELETE, &format!("/names/{}", encode(name))).header(IF_MATCH, etag(latest));
        self.exchange(request, STALL_TIMEOUT).await.map(drop)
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
        let path = format!("/names/{}?allow_empty=true", encode(name));
        let request = match purpose {
            Purpose::Publish(id) => self.push_request(Method::PUT, &path, push).header(IDEMPOTENCY_KEY, id),
            Purpose::Set => self.push_request(Method::PUT, &format!("{path}&for_set=true"), push),
            Purpose::DryRun => self.push_request(Method::PUT, &format!("{path}&dry_run=true"), push),
        };
        let request = match size_bytes {
            Some(size_bytes) => request.header(CONTENT_LENGTH, size_bytes),
            None => request.header(CONTENT_TYPE, delta_upload::MEDIA_TYPE),
        };
        if lanes.is_empty() {
            return self.exchange(request.body(body), Duration::MAX).await?.json();
        }

        let id = new_commit_id()?;
        let first = pin!(self.exchange(request.header(LANE_HEADER, format!("{id}/0")).body(body), Duration::MAX));
        let others = lanes.into_iter().zip(1..).map(|(body, number): (Body, usize)| {
            let lane = self.request(Method::PUT, &path).header(CONTENT_TYPE, delta_upload::MEDIA_TYPE);
            self.exchange(lane.header(LANE_HEADER, format!("{id}/{number}")).body(body), Duration::MAX)
        });
        match select(first, try_join_all(others)).await {
            Either::Left((response, _others)) => response?.json(),
            Either::Right((Ok(_), first)) => first.await?.json(),
            // The server's refusal of the upload also ends the other lanes, and the first lane has the reason. Without one,
            // a proxy has refused this lane, and the others would send the rest in vain.
            Either::Right((Err(error), first)) => {
                let interrupted = |_| ClientError::Interrupted(self.endpoint.place.clone(), error.to_string());
                timeout(REFUSAL_TIMEOUT, first).await.map_err(interrupted)??.json()
            }
        }
    }

    /// Returns whether the server is `localhost`.
    pub(crate) fn is_local(&self) -> bool {
        self.endpoint.place.is_localhost()
    }

    /// Fails if the server would refuse content with this `hash`, or new content. Servers up to release 0.3.0 cannot
    /// tell.
    pub(crate) async fn check(
        &self,
        name: &Name,
        push: &PushRequest,
        hash: Option<ContentHash>,
    ) -> Result<(), ClientError> {
        let query = hash.map(|hash| format!("content_hash={hash}")).unwrap_or_default();
        let request = self.push_request(Method::POST, &format!("/checks/{}?{query}", encode(name)), push);
        match self.exchange(request.header(CONTENT_LENGTH, 0), STALL_TIMEOUT).await {
            Err(error) if lacks_route(&error) => Ok(()),
            checked => checked.map(drop),
        }
    }

    /// Starts a request with the conditions of `push`. `path` includes the start of a query.
    fn push_request(&self, method: Method, path: &str, push: &PushRequest) -> RequestBuilder {
        // Release 0.2.0 rejects these parameters, so they are sent only if they are needed.
        let now = parameter("now", push.is_immediate.then_some(true));
        let message = parameter("message", push.message.as_ref());
        let readers = parameter("readers", push.readers.as_ref());
        let request = self.request(method, &format!("{path}{now}{message}{readers}"));
        match push.if_version {
            None => request,
            Some(0) => request.header(IF_NONE_MATCH, "*"),
            Some(version) => request.header(IF_MATCH, format!("\"{version}\"")),
        }
    }

    /// Returns the chunks that a delta upload to `name` may refer to.
    pub(crate) async fn known_chunks(&self, name: &Name) -> Result<KnownChunks, ClientError> {
        // Servers up to release 0.5.0 ignore the query.
        let path = format!("/chunks/{}?ordered=true", encode(name));
        let response = self.fetch(Method::GET, &path, STALL_TIMEOUT).await?;
        Ok(KnownChunks::new(&response.headers, &response.body))
    }

    /// Returns the block checksums of some `chunks` of the latest version, if the server provides them.
    pub(crate) async fn checksums(&self, name: &Name, chunks: &[u32]) -> Option<Vec<Checksums>> {
        let numbers: Vec<_> = chunks.iter().map(u32::to_string).collect();
        let path = format!("/checksums/{}?chunks={}", encode(name), numbers.join(","));
        Checksums::decode(&self.fetch(Method::GET, &path, STALL_TIMEOUT).await.ok()?.body)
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
        let response = timeout(STALL_TIMEOUT, self.send(request)).await;
        let response = response.map_err(|_elapsed| ClientError::Timeout(STALL_TIMEOUT))??;
        let start = if response.status() == StatusCode::PARTIAL_CONTENT { offset } else { 0 };
        Ok((response, start))
    }

    pub(crate) async fn next_chunk(&self, response: &mut Response) -> Result<Option<axum::body::Bytes>, ClientError> {
        let chunk = timeout(STALL_TIMEOUT, response.chunk()).await;
        let chunk = chunk.map_err(|_elapsed| ClientError::Timeout(STALL_TIMEOUT))?;
        chunk.map_err(|error| ClientError::from_transport(&error, &self.endpoint))
    }
}

/// Returns a random idempotency key.
pub(crate) fn new_commit_id() -> Result<String, ClientError> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(|error| ClientError::Build(format!("no random bytes for its ID: {error}")))?;
    Ok(format!("{:032x}", u128::from_le_bytes(bytes)))
}

/// Returns whether the server is too old for a route, or a proxy passes only the routes that it knows.
fn lacks_route(error: &ClientError) -> bool {
    matches!(error, ClientError::Rejected { .. })
        && !error.is_transient()
        && matches!(error.kind(), None | Some("no-such-page"))
}

/// Keeps the slashes, because some proxies reject `%2F`.
pub(super) fn encode(name: &Name) -> String {
    percent_encode(name.as_str()).replace("%2F", "/")
}

fn etag(file: &FileOut) -> String {
    format!("\"{}\"", file.version)
}

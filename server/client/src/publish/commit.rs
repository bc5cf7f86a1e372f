//! Makes a push, promotion or rollback take effect at most once. All its attempts have one ID, under which the server
//! remembers the outcome.

use std::time::Duration;

use grapevine_base::names::Name;
use grapevine_control::wire::publication::PublishOut;
use shared::wire::labels::Labels;
use shared::wire::rest::FileOut;
use tokio::time::Instant;
use tracing::warn;

use crate::client::names::{CommitState, new_commit_id};
use crate::error::ClientError;
use crate::publish::Session;
use crate::publish::error::PublishError;
use crate::publish::retry::Retry;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long a commit may stay in progress after its response was lost.
const MAX_WAIT: Duration = Duration::from_hours(1);

pub(super) struct Commit<'a> {
    pub(super) id: String,
    session: &'a Session,
    name: &'a Name,
    /// The name's latest version before the first attempt.
    before: Option<&'a FileOut>,
    /// When the newest rollout that had ended before the first attempt began. Such timestamps sort as text.
    last_aborted: Option<String>,
    /// The readers that the commit sets.
    pub(super) readers: Option<&'a Labels>,
}

impl<'a> Commit<'a> {
    pub(super) async fn new(
        session: &'a Session,
        name: &'a Name,
        before: Option<&'a FileOut>,
    ) -> Result<Self, ClientError> {
        let last_aborted = match before {
            Some(before) => session.retry().run(async || session.client.last_aborted(&before.id).await).await?,
            None => None,
        };
        Ok(Self { id: new_commit_id()?, session, name, before, last_aborted, readers: None })
    }

    /// Repeats a request that publishes stored content with the hash `hash`, until its outcome is known.
    pub(super) async fn run(
        &self,
        hash: &str,
        attempt: impl AsyncFn() -> Result<PublishOut, ClientError>,
    ) -> Result<PublishOut, PublishError> {
        let mut retry = self.session.retry();
        loop {
            let error = match attempt().await {
                Ok(published) => return Ok(published),
                Err(error) => error,
            };
            if let Some(published) = self.recover(error, &mut retry, async || Ok(Some(hash.to_owned()))).await? {
                return Ok(published);
            }
        }
    }

    /// Finds out what became of an attempt that has failed with `error`. Returns `None` if another attempt is due.
    /// `hash` returns the content's hash, or `None` if the server cannot have all of the content.
    pub(super) async fn recover(
        &self,
        error: ClientError,
        retry: &mut Retry,
        hash: impl AsyncFnOnce() -> Result<Option<String>, PublishError>,
    ) -> Result<Option<PublishOut>, PublishError> {
        let is_in_progress = error.kind() == Some("key-at-work");
        if !error.is_transient() && !is_in_progress {
            return Err(error.into());
        }
        if let CommitState::Done(published) = self.wait(retry).await? {
            return Ok(Some(*published));
        }
        if is_in_progress {
            retry.back_off(error).await?;
        } else {
            retry.pause(error).await?;
        }
        // Even if this host remembers IDs, one of release 0.3.0 behind the same address may have taken the attempt.
        let file = self.find_by_content(hash).await?;
        Ok(file.map(|file| PublishOut { file, changed: true, stages: None, with: Vec::new() }))
    }

    /// Waits for as long as the server is working on an attempt, which takes nothing from the budget of `retry`.
    async fn wait(&self, retry: &mut Retry) -> Result<CommitState, ClientError> {
        let started = Instant::now();
        let mut has_warned = false;
        loop {
            match self.session.client.commit_state(&self.id).await {
                Ok(CommitState::InProgress) if started.elapsed() > MAX_WAIT => {
                    return Err(ClientError::Timeout(MAX_WAIT));
                }
                Ok(CommitState::InProgress) => {
                    if !std::mem::replace(&mut has_warned, true) {
                        warn!("got no response; waiting for the server to finish the request");
                    }
                    retry.wait(POLL_INTERVAL).await;
                }
                Ok(state) => return Ok(state),
                Err(error) => retry.pause(error).await?,
            }
        }
    }

    /// Finds what an attempt has published on a server up to release 0.3.0, which ignores the ID. Fails if the
    /// attempt may have begun a rollout that has ended, which a retry would restart.
    async fn find_by_content(
        &self,
        hash: impl AsyncFnOnce() -> Result<Option<String>, PublishError>,
    ) -> Result<Option<FileOut>, PublishError> {
        let Self { session, name, .. } = *self;
        let client = &session.client;
        let Some(latest) = session.retry().run(async || client.named(name).await).await? else { return Ok(None) };
        let known = self.before.filter(|before| before.id == latest.id).map_or(0, |before| before.version);
        let count = usize::try_from(latest.version.saturating_sub(known) + 1).unwrap_or(usize::MAX);
        let versions = session.retry().run(async || client.versions(&latest.id, count).await).await?;
        let ended = versions.iter().flat_map(|version| &version.aborted);
        let ended: Vec<_> = ended.filter(|rollout| Some(&rollout.started_at) > self.last_aborted.as_ref()).collect();
        if latest.version == known && ended.is_empty() {
            return Ok(None);
        }
        let Some(hash) = hash().await? else { return Ok(None) };
        let mut newer = versions.iter().map(|version| &version.file).filter(|file| file.version > known);
        if let Some(file) = newer.find(|file| file.content_hash == hash) {
            let has_readers = self.readers.is_none()
                || session.retry().run(async || client.readers(&file.id).await).await?.as_ref() == self.readers;
            return Ok(has_readers.then(|| file.clone()));
        }
        if ended.iter().any(|rollout| rollout.content_hash == hash) {
            let problem = format!(
                "the response was lost, and a rollout of this content has ended; see {} before you repeat the command",
                session.history_hint(name)
            );
            return Err(ClientError::Unresolved(problem).into());
        }
        Ok(None)
    }
}

//! Waits for rollouts with long polls, and retries while the server is unavailable.

use std::time::Duration;

use grapevine_base::error_chain::explain;
use grapevine_base::log_throttle::LogThrottle;
use shared::wire::fleet::RolloutOut;
use tokio::time::{Instant, sleep, sleep_until};
use tracing::{debug, warn};

use crate::client::Client;
use crate::client::routes::RolloutQuery;
use crate::error::ClientError;

/// Longest single poll, below the usual one-minute read timeout of proxies.
const MAX_POLL: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// A time limit shared by several requests. With a limit of zero, each request is sent once.
pub(crate) struct Wait<'a> {
    client: &'a Client,
    started: Instant,
    limit: Duration,
    accept_legacy: bool,
    max_poll: Duration,
}

impl<'a> Wait<'a> {
    pub(crate) fn start(client: &'a Client, query: RolloutQuery) -> Self {
        Self {
            client,
            started: Instant::now(),
            limit: query.wait.unwrap_or_default(),
            accept_legacy: query.accept_legacy,
            max_poll: MAX_POLL,
        }
    }

    /// Shortens the polls, in order to see intermediate states.
    pub(crate) fn polling(self, max_poll: Duration) -> Self {
        Self { max_poll, ..self }
    }

    pub(crate) fn is_over(&self) -> bool {
        self.remaining().is_zero()
    }

    /// Repeats `request` after transient errors until the wait is over.
    pub(crate) async fn retry<T, F>(&self, request: impl Fn() -> F) -> Result<T, ClientError>
    where
        F: Future<Output = Result<T, ClientError>>,
    {
        let mut outage = LogThrottle::default();
        loop {
            match request().await {
                Err(error) if error.is_transient() && !self.is_over() => {
                    if let Some(text) = outage.failed(&explain(&error), Instant::now()) {
                        warn!("retrying: {text}");
                    }
                    sleep(RETRY_INTERVAL.min(self.remaining())).await;
                }
                result => return result,
            }
        }
    }

    /// Polls the version of `rollout` until it is complete or superseded, or the wait is over.
    pub(crate) async fn follow(&self, rollout: RolloutOut) -> Result<RolloutOut, ClientError> {
        self.follow_until(rollout, |rollout| rollout.complete).await
    }

    /// Like [`Self::follow`], with `is_decided` in place of completeness.
    pub(crate) async fn follow_until(
        &self,
        mut rollout: RolloutOut,
        mut is_decided: impl FnMut(&RolloutOut) -> bool,
    ) -> Result<RolloutOut, ClientError> {
        let mut earliest = Instant::now();
        while !(is_decided(&rollout) || rollout.superseded || self.is_over()) {
            debug!("waiting for {:?} v{}: {}", rollout.filename, rollout.version, rollout.counts);
            // A server that is shutting down ends polls early.
            sleep_until(earliest).await;
            earliest = Instant::now() + RETRY_INTERVAL.min(self.remaining());
            rollout = self.retry(|| self.poll(&rollout)).await?;
        }
        Ok(rollout)
    }

    pub(crate) async fn poll(&self, last: &RolloutOut) -> Result<RolloutOut, ClientError> {
        let wait = Some(self.poll_time());
        let query = RolloutQuery { version: Some(last.version), wait, accept_legacy: self.accept_legacy };
        let missing = match self.client.rollout(&last.id, query).await {
            Err(error) if error.is_not_found() => error,
            result => return result,
        };
        // Either a newer upload pruned this version, or the whole file is gone.
        match self.client.rollout(&last.id, RolloutQuery::default()).await {
            Ok(latest) if latest.version > last.version => Ok(RolloutOut { superseded: true, ..last.clone() }),
            Ok(_) => Err(missing),
            Err(error) if error.is_not_found() => Err(ClientError::Deleted(last.filename.clone())),
            Err(error) => Err(error),
        }
    }

    /// Returns how long the next long poll may take.
    pub(crate) fn poll_time(&self) -> Duration {
        self.remaining().min(self.max_poll)
    }

    pub(crate) fn remaining(&self) -> Duration {
        self.limit.saturating_sub(self.started.elapsed())
    }
}

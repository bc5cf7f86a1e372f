//! Decides whether a failed request is repeated, and when.

use std::time::Duration;

use grapevine_base::error_chain::explain;
use shared::backoff::Backoff;
use shared::rng::Rng;
use tokio::time::{Instant, sleep};
use tracing::warn;

use crate::error::ClientError;
use crate::progress;

/// Short, so that a wait notices a restarted server at once.
const BACKOFF: Backoff = Backoff { first: Duration::from_millis(250), longest: Duration::from_secs(1) };
/// How long a commit may stay in progress after its response was lost.
const MAX_COMMIT_TIME: Duration = Duration::from_hours(1);

/// How long failed requests are repeated. The default is not at all.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Patience {
    pub(crate) limit: Duration,
    /// The start of a wait, whose requests share the limit. Otherwise each has all of it, from its first failure.
    pub(crate) since: Option<Instant>,
}

impl Patience {
    pub(crate) fn remaining(self) -> Duration {
        self.limit.saturating_sub(self.since.map_or_default(|since| since.elapsed()))
    }
}

/// The attempts at one request.
#[derive(Debug)]
pub(crate) struct Retry {
    patience: Patience,
    failures: u32,
    /// Since when the server has been working on an earlier attempt.
    committing_since: Option<Instant>,
    rng: Rng,
}

impl Retry {
    pub(crate) fn new(patience: Patience) -> Self {
        Self {
            patience,
            failures: 0,
            committing_since: None,
            rng: Rng::from_seed(getrandom::u64().unwrap_or_default()),
        }
    }

    /// Waits before the next attempt, or returns `error` if there should be none.
    pub(crate) async fn pause(&mut self, error: ClientError) -> Result<(), ClientError> {
        if error.is_commit_in_progress() {
            self.await_commit().await
        } else if error.is_transient() {
            self.back_off(error).await
        } else {
            Err(error)
        }
    }

    /// Waits before the next attempt, or returns `error` if the time is up.
    pub(crate) async fn back_off(&mut self, error: ClientError) -> Result<(), ClientError> {
        self.patience.since.get_or_insert_with(Instant::now);
        let remaining = self.patience.remaining();
        if remaining.is_zero() {
            return Err(error);
        }
        if self.failures == 0 {
            progress::suspend(|| warn!("retrying for up to {remaining:.0?}: {}", explain(&error)));
        }
        sleep(BACKOFF.delay(self.failures, &mut self.rng).min(remaining)).await;
        self.failures = self.failures.saturating_add(1);
        Ok(())
    }

    /// This takes nothing from the time for retries, because the server is making progress.
    async fn await_commit(&mut self) -> Result<(), ClientError> {
        let since = self.committing_since.get_or_insert_with(|| {
            progress::suspend(|| warn!("got no response; waiting for the server to finish the request"));
            Instant::now()
        });
        if since.elapsed() > MAX_COMMIT_TIME {
            return Err(ClientError::Timeout(MAX_COMMIT_TIME));
        }
        sleep(BACKOFF.first).await;
        self.patience.limit = self.patience.limit.saturating_add(BACKOFF.first);
        Ok(())
    }
}

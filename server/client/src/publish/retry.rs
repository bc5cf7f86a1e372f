//! Retries transient failures with exponential backoff.

use std::time::Duration;

use grapevine_base::error_chain::explain;
use shared::backoff::Backoff;
use shared::rng::Rng;
use tokio::time::{Instant, sleep};
use tracing::warn;

use crate::error::ClientError;

const BACKOFF: Backoff = Backoff { first: Duration::from_millis(250), longest: Duration::from_secs(4) };

/// The retry budget of one operation. It starts with the first failure.
#[derive(Debug)]
pub(crate) struct Retry {
    limit: Duration,
    first_failure: Option<Instant>,
    failures: u32,
    rng: Rng,
}

impl Retry {
    pub(super) fn new(limit: Duration) -> Self {
        Self { limit, first_failure: None, failures: 0, rng: Rng::from_seed(getrandom::u64().unwrap_or_default()) }
    }

    /// Repeats an idempotent request.
    pub(crate) async fn run<T>(mut self, request: impl AsyncFn() -> Result<T, ClientError>) -> Result<T, ClientError> {
        loop {
            match request().await {
                Ok(response) => return Ok(response),
                Err(error) => self.pause(error).await?,
            }
        }
    }

    /// Waits before the next attempt, or returns `error` if there should be none.
    pub(super) async fn pause(&mut self, error: ClientError) -> Result<(), ClientError> {
        if error.is_transient() { self.back_off(error).await } else { Err(error) }
    }

    /// Waits before the next attempt, or returns `error` if the budget is used up.
    pub(super) async fn back_off(&mut self, error: ClientError) -> Result<(), ClientError> {
        let remaining = self.limit.saturating_sub(self.first_failure.get_or_insert_with(Instant::now).elapsed());
        if remaining.is_zero() {
            return Err(error);
        }
        if self.failures == 0 {
            warn!("retrying for up to {:?}: {}", self.limit, explain(&error));
        }
        sleep(BACKOFF.delay(self.failures, &mut self.rng).min(remaining)).await;
        self.failures += 1;
        Ok(())
    }

    /// Waits without using the budget, because the server is making progress.
    pub(super) async fn wait(&mut self, duration: Duration) {
        sleep(duration).await;
        self.first_failure = self.first_failure.map(|at| at + duration);
    }
}

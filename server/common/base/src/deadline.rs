//! Sleeping until an optional deadline.

use std::future::pending;

use tokio::time::{Instant, sleep_until};

/// Sleeps until `deadline`, or forever if it is `None`. Cancel safe.
pub async fn at(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => sleep_until(deadline).await,
        None => pending().await,
    }
}

//! Timeouts and delays shared by all benchmark phases.

use std::time::Duration;

/// Missing deliveries count as lost after this long without progress.
pub(crate) const LOST_AFTER: Duration = Duration::from_secs(10);
/// Delay before and after a fault, so that one phase does not affect the next.
pub(crate) const SETTLE_TIME: Duration = Duration::from_secs(5);
/// Maximum wait for a startup log line, the next completed download or an expected status.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_mins(2);
/// Maximum duration of an HTTP request, which may upload many gigabytes.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_hours(1);

pub(crate) fn ceil_seconds(duration: Duration) -> usize {
    usize::try_from(duration.as_millis().div_ceil(1000)).unwrap_or(usize::MAX)
}

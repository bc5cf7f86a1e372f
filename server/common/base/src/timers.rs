//! Lets process tests shorten the fixed grace periods and intervals that they would otherwise wait out.

use std::num::NonZeroU32;
use std::sync::LazyLock;
use std::time::Duration;

/// The variable that divides those times. Release builds ignore it.
pub const DIVISOR_VARIABLE: &str = "GRAPEVINE_TEST_TIMER_DIVISOR";

static DIVISOR: LazyLock<Option<NonZeroU32>> = LazyLock::new(|| std::env::var(DIVISOR_VARIABLE).ok()?.parse().ok());

/// Returns `time`, unless a test has shortened the timers of this process.
pub fn scaled(time: Duration) -> Duration {
    if cfg!(debug_assertions) { DIVISOR.map_or(time, |divisor| time / divisor.get()) } else { time }
}

//! Latency percentiles and numeric conversions for benchmark reports.

use std::fmt;

use serde::Serialize;

/// Latency percentiles, in milliseconds.
#[derive(Debug, Clone, Copy, Default, Serialize)]
pub(crate) struct Latency {
    pub p50: f64,
    pub p99: f64,
    pub max: f64,
}

impl Latency {
    pub(crate) fn from_samples(mut values: Vec<f64>) -> Self {
        values.sort_by(f64::total_cmp);
        let percentile = |percent: usize| {
            let index = (values.len() * percent / 100).min(values.len().saturating_sub(1));
            values.get(index).copied().unwrap_or_default()
        };
        Self { p50: percentile(50), p99: percentile(99), max: percentile(100) }
    }
}

impl fmt::Display for Latency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "p50 {:.1} p99 {:.1} max {:.1} ms", self.p50, self.p99, self.max)
    }
}

#[expect(clippy::cast_precision_loss, reason = "a run is far shorter than 2^52 ns")]
pub(crate) fn ns_to_ms(nanoseconds: u64) -> f64 {
    nanoseconds as f64 / 1e6
}

/// Returns the increase of a counter between two samples.
#[expect(clippy::cast_precision_loss, reason = "counts are far below 2^52")]
pub(crate) fn counter_delta(before: u64, after: u64) -> f64 {
    after.saturating_sub(before) as f64
}

pub(crate) fn to_f64(count: usize) -> f64 {
    counter_delta(0, u64::try_from(count).unwrap_or(u64::MAX))
}

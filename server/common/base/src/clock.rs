//! Reading and formatting wall-clock time.

use std::time::{SystemTime, UNIX_EPOCH};

use jiff::Timestamp;

/// Returns Unix time in milliseconds, or 0 if the clock is set before 1970.
pub fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// Formats Unix milliseconds as RFC 3339 in UTC, with three fractional digits so that the strings sort by time. Clamps
/// out-of-range values.
pub fn rfc3339(ms: u64) -> String {
    let ms = i64::try_from(ms).unwrap_or(i64::MAX);
    format!("{:.3}", Timestamp::from_millisecond(ms).unwrap_or(Timestamp::MAX))
}

/// Formats Unix milliseconds as an HTTP date (RFC 9110, section 5.6.7). Out-of-range values yield the epoch.
pub fn http_date(ms: u64) -> String {
    let at = Timestamp::from_millisecond(i64::try_from(ms).unwrap_or(i64::MAX)).unwrap_or(Timestamp::UNIX_EPOCH);
    let written = jiff::fmt::rfc2822::DateTimePrinter::new().timestamp_to_rfc9110_string(&at);
    written.unwrap_or_else(|_out_of_range| "Thu, 01 Jan 1970 00:00:00 GMT".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_have_three_fraction_digits() {
        assert_eq!(rfc3339(0), "1970-01-01T00:00:00.000Z");
        assert_eq!(rfc3339(784_111_777_250), "1994-11-06T08:49:37.250Z");
        assert_eq!(rfc3339(784_111_777_007), "1994-11-06T08:49:37.007Z");
    }
}

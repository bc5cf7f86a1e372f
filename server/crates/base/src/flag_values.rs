//! Parsers for counts, sizes and durations on the command line.

use std::ops::RangeInclusive;
use std::time::Duration;

use clap::builder::{RangedU64ValueParser, TypedValueParser};

/// Upper bound for flags given in seconds.
const MAX_DURATION: Duration = Duration::from_hours(24);

/// Parses an integer within `range`.
pub fn count(range: RangeInclusive<u64>) -> impl TypedValueParser<Value = usize> {
    RangedU64ValueParser::<u64>::new().range(range).map(|count| usize::try_from(count).unwrap_or(usize::MAX))
}

/// Parses a byte count with an optional KiB, MiB, GiB or TiB suffix.
///
/// # Errors
/// Fails on an unknown unit or on overflow.
pub fn size(text: &str) -> Result<u64, String> {
    let units = [("KiB", 10), ("MiB", 20), ("GiB", 30), ("TiB", 40)];
    let of_unit = |(unit, shift): (&str, u32)| Some((text.strip_suffix(unit)?, shift));
    let (number, shift) = units.into_iter().find_map(of_unit).unwrap_or((text, 0));
    let number: u64 = number.trim_end().parse().map_err(|_error| "expected a size such as 4096 or 64MiB".to_owned())?;
    number.checked_mul(1 << shift).ok_or_else(|| "size is too large".to_owned())
}

/// Parses a duration such as `90s`, `2m` or `1h30m`. A bare number is in seconds.
///
/// # Errors
/// Fails on a negative value, an unknown unit or overflow.
pub fn duration(text: &str) -> Result<Duration, String> {
    let parsed = match text.trim().parse() {
        Ok(seconds) => Duration::try_from_secs_f64(seconds).ok(),
        // Lower case, because `humantime` reads `M` as months.
        Err(_has_unit) => humantime::parse_duration(&text.trim().to_lowercase()).ok(),
    };
    parsed.ok_or_else(|| "expected a duration such as 30s, 2m or 1h30m".to_owned())
}

/// Parses a duration in whole or fractional seconds.
///
/// # Errors
/// Fails unless the value is between zero and one day.
pub fn seconds(text: &str) -> Result<Duration, String> {
    let seconds: f64 = text.parse().map_err(|error| format!("{error}"))?;
    let time = Duration::try_from_secs_f64(seconds).map_err(|error| error.to_string())?;
    if time <= MAX_DURATION { Ok(time) } else { Err(format!("must be at most {} seconds", MAX_DURATION.as_secs())) }
}

//! Parsers for counts, sizes, rates, durations and paths, shared by flags, variables and the configuration file.

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::builder::{PathBufValueParser, RangedU64ValueParser, TypedValueParser};
use jiff::{Span, SpanRelativeTo};

/// Upper bound for [`seconds`].
const MAX_SECONDS: Duration = Duration::from_hours(24);
/// Upper bound for all durations, about 20,000 years. Adding it to a clock cannot overflow.
const MAX_DURATION: Duration = Duration::from_hours(20_000 * 366 * 24);
/// Digits in `u64::MAX`. `parse_size` can overflow when it rounds a longer number.
const MAX_DIGITS: usize = 20;

/// Parses an integer within `range`.
pub fn count(range: RangeInclusive<u64>) -> impl TypedValueParser<Value = usize> {
    RangedU64ValueParser::<u64>::new().range(range).map(|count| usize::try_from(count).unwrap_or(usize::MAX))
}

/// Parses a size in any letter case. `G` and `GB` are decimal, `Gi` and `GiB` binary. A bare integer is in bytes.
///
/// # Errors
/// Fails on an unknown unit, a fraction without a unit, or overflow.
pub fn size(text: &str) -> Result<u64, String> {
    let text = text.trim().replace(char::is_whitespace, " ");
    if let Ok(bytes) = text.parse() {
        return Ok(bytes);
    }
    let lacks_unit = text.contains('.') && !text.trim_end_matches(['b', 'B']).contains(char::is_alphabetic);
    let fits = text.matches(char::is_numeric).count() <= MAX_DIGITS;
    match fits.then(|| parse_size::parse_size(text.trim_start_matches('+'))) {
        Some(Ok(bytes)) if !lacks_unit => Ok(bytes),
        None | Some(Err(parse_size::Error::PosOverflow)) => Err("size is too large".to_owned()),
        Some(_) => Err("expected a size such as 4096, 64MiB or 1.5GB".to_owned()),
    }
}

/// Parses a rate in bytes per second: a [`size`], optionally followed by `/s`.
///
/// # Errors
/// Fails on an invalid size, and on units that usually mean bits, such as `Mb/s`.
pub fn rate(text: &str) -> Result<u64, String> {
    let (amount, period) = text.split_once('/').unwrap_or((text, "s"));
    let is_per_second = ["s", "sec", "second"].iter().any(|unit| period.trim().eq_ignore_ascii_case(unit));
    let is_bits = text.contains('/') && ["Kb", "Mb", "Gb"].iter().any(|unit| amount.trim_end().ends_with(unit));
    let bytes = size(amount).ok().filter(|_| is_per_second && !is_bits);
    bytes.ok_or_else(|| "expected a rate in bytes (not bits) per second, such as 500kB/s or 10MiB/s".to_owned())
}

/// Parses a [`size`] within `range`.
pub fn size_in<T>(range: RangeInclusive<u64>) -> impl TypedValueParser<Value = T>
where
    T: TryFrom<u64> + Clone + Send + Sync + 'static,
{
    move |text: &str| within(size(text)?.into(), &range, "bytes")
}

/// Parses a [`rate`] within `range`.
pub fn rate_in(range: RangeInclusive<u64>) -> impl TypedValueParser<Value = u64> {
    move |text: &str| within::<u64>(rate(text)?.into(), &range, "bytes per second")
}

/// Parses a duration such as `90s`, `1h30m`, `1.5d`, `1y` or `PT2M`. A bare number is in seconds.
///
/// # Errors
/// Fails on a negative value, an unknown or ambiguous unit, or overflow.
pub fn duration(text: &str) -> Result<Duration, String> {
    let text = text.trim().replace(char::is_whitespace, " ");
    if let Some(number) = text.strip_suffix('M').filter(|number| is_bare_number(number)) {
        return Err(format!("the unit M is ambiguous; write {number}min or {number}months"));
    }
    let parsed = match text.parse() {
        Ok(seconds) => Duration::try_from_secs_f64(seconds).ok(),
        Err(_has_unit) => duration_with_units(&text.to_lowercase()),
    };
    match parsed {
        Some(duration) if duration <= MAX_DURATION => Ok(duration),
        Some(_) => Err("duration is too long".to_owned()),
        None => Err("expected a duration such as 90s, 1h30m or 7d".to_owned()),
    }
}

/// `jiff` reads ISO 8601 and `HH:MM:SS`; `humantime` adds months, years and fractional days.
fn duration_with_units(text: &str) -> Option<Duration> {
    let span = text.parse::<Span>().and_then(|span| span.to_duration(SpanRelativeTo::days_are_24_hours()));
    match (span, text.strip_suffix("mo")) {
        (Ok(signed), _) => signed.try_into().ok(),
        (Err(_), Some(number)) => humantime::parse_duration(&format!("{number}months")).ok(),
        (Err(_), None) => humantime::parse_duration(text).ok(),
    }
}

/// Parses a [`duration`] of at most one day.
///
/// # Errors
/// Fails on an invalid or longer duration.
pub fn seconds(text: &str) -> Result<Duration, String> {
    let time = duration(text)?;
    if time <= MAX_SECONDS { Ok(time) } else { Err(format!("must be at most {} seconds", MAX_SECONDS.as_secs())) }
}

/// Parses a positive [`duration`] for a lifetime or age, where a bare number could mean seconds or days.
///
/// # Errors
/// Fails on an invalid duration, zero or a bare number.
pub fn period(text: &str) -> Result<Duration, String> {
    match duration(text)? {
        Duration::ZERO => Err("duration must be greater than 0".to_owned()),
        _ if is_bare_number(text) => Err(format!("add a unit, such as {0}s or {0}d", text.trim())),
        time => Ok(time),
    }
}

/// Parses a positive [`duration`] as a number of seconds.
///
/// # Errors
/// Fails on an invalid duration, zero or a fraction of a second.
pub fn whole_seconds(text: &str) -> Result<u32, String> {
    let time = duration(text)?;
    if time.subsec_nanos() != 0 {
        return Err("must be a whole number of seconds".to_owned());
    }
    within(time.as_secs().into(), &(1..=u32::MAX.into()), "seconds")
}

/// Parses a [`duration`] as a number of milliseconds within `range`. A bare number is in milliseconds.
pub fn milliseconds_in(range: RangeInclusive<u32>) -> impl TypedValueParser<Value = u32> {
    let range = u64::from(*range.start())..=u64::from(*range.end());
    move |text: &str| {
        let unit = if is_bare_number(text) { "ms" } else { "" };
        let time = duration(&format!("{text}{unit}"))?;
        if !time.subsec_nanos().is_multiple_of(1_000_000) {
            return Err("must be a whole number of milliseconds".to_owned());
        }
        within::<u32>(time.as_millis(), &range, "milliseconds")
    }
}

/// Parses a path. Removes surrounding whitespace, replaces a leading `~` or `$HOME` with the home directory, and
/// refuses other variables. Earlier releases took all of these literally, so what exists under such a name stays in use.
pub fn path() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(|path| check_path(path, exists))
}

/// Like [`path`], for an absolute path on another machine. Does not access the file system.
pub fn remote_path(text: &str) -> Result<PathBuf, String> {
    check_path(text.into(), |_| false)
}

fn check_path(path: PathBuf, exists: fn(&Path) -> bool) -> Result<PathBuf, String> {
    match path.to_str() {
        _ if path.to_string_lossy().contains("-----BEGIN") => {
            Err("expected the path of a file, not its content".to_owned())
        }
        Some(text) if !exists(&path) => correct_path(Path::new(text.trim()), exists),
        _ => Ok(path),
    }
}

fn correct_path(path: &Path, exists: fn(&Path) -> bool) -> Result<PathBuf, String> {
    if path.as_os_str().is_empty() {
        return Err("expected a path".to_owned());
    }
    let is_home = |home: &&str| path.starts_with(home) && (*home == "~" || !exists(Path::new(home)));
    let expanded = match ["~", "$HOME", "${HOME}"].into_iter().find(is_home) {
        Some(prefix) => {
            let home = std::env::home_dir();
            let home = home.ok_or_else(|| format!("failed to expand {prefix}: set HOME or use an absolute path"))?;
            home.join(path.strip_prefix(prefix).unwrap_or(path))
        }
        None => path.to_owned(),
    };
    for missing in expanded.ancestors().take_while(|ancestor| !exists(ancestor)) {
        let name = missing.file_name().unwrap_or_default().to_string_lossy();
        let is_other_home = name.starts_with('~') && missing == Path::new(&*name) && missing != expanded;
        if is_other_home || has_variable(&name) {
            return Err(format!("{name} is not expanded; write the path in full"));
        }
    }
    Ok(expanded)
}

/// Finds `${name}` and `$NAME`, but not the dollar signs of file names such as `$id.tsx` and `Outer$Inner.class`.
fn has_variable(name: &str) -> bool {
    name.split('$').skip(1).any(|rest| {
        let word = rest.split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap_or_default();
        rest.starts_with('{') || word.starts_with(char::is_uppercase) && !word.contains(char::is_lowercase)
    })
}

fn exists(path: &Path) -> bool {
    path.symlink_metadata().is_ok()
}

fn is_bare_number(text: &str) -> bool {
    text.trim().parse::<f64>().is_ok()
}

fn within<T: TryFrom<u64>>(value: u128, range: &RangeInclusive<u64>, unit: &str) -> Result<T, String> {
    let accepted = u64::try_from(value).ok().filter(|value| range.contains(value));
    accepted.and_then(|value| T::try_from(value).ok()).ok_or_else(|| match value {
        0 if *range.start() == 1 => "must be greater than 0".to_owned(),
        _ => format!("{value} is not in {range:?} {unit}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_trimmed_and_expanded_unless_they_exist() {
        let parse = |text: &str| path().parse_ref(&clap::Command::default(), None, text.as_ref()).ok();
        for text in ["~/live", "$HOME/live", " ${HOME}/live\t"] {
            assert_eq!(parse(text), Some(std::env::home_dir().unwrap().join("live")), "{text}");
        }
        for text in [" ", "$STATE_DIRECTORY/live", "/srv/${app}/live", "/srv/live-$ENV", "$HOME/$APP", "~bob/live"] {
            assert_eq!(parse(text), None, "{text}");
        }
        let dir = tempfile::tempdir().unwrap();
        for name in ["$APP", "live "] {
            std::fs::create_dir(dir.path().join(name)).unwrap();
        }
        for name in ["$APP/new", "live ", "$id.tsx", "Outer$Inner.class", "~draft", "a b"] {
            let literal = dir.path().join(name);
            assert_eq!(parse(literal.to_str().unwrap()), Some(literal));
        }
    }

    #[test]
    fn sizes_accept_decimal_and_binary_units() {
        for (bytes, spellings) in [
            (7, &["7", "+7", " 7 B"][..]),
            (10 << 30, &["10GiB", "10 gib", "10Gi", "10\u{a0}GiB"]),
            (1_500_000_000, &["1.5G", "1.5GB", "1500 mb", "1_500_000_000", "1.5e9"]),
            (u64::MAX, &["18446744073709551615"]),
        ] {
            for text in spellings {
                assert_eq!((size(text), rate(&format!("{text}/s"))), (Ok(bytes), Ok(bytes)), "{text}");
            }
        }
    }

    #[test]
    fn ambiguous_and_oversized_amounts_are_rejected() {
        for text in ["", "MiB", "-1", "1.000", "1,5G", "5%", "1MB/s", "99999999999TiB", "184467440737095516159"] {
            assert!(size(text).is_err(), "{text}");
        }
        for text in ["10Mbps", "10Mbit/s", "10Mb/s", "10MB/h", "/s"] {
            assert!(rate(text).is_err(), "{text}");
        }
    }

    #[test]
    fn durations_accept_common_spellings() {
        for (seconds, spellings) in [
            (5400, &["5400", "5400s", "1h30m", "1H 30M", "1.5h", "90 min", "PT1H30M", "01:30:00"][..]),
            (129_600, &["1.5d", "1 day, 12 hours"]),
            (2_630_016, &["1mo", "1 month"]),
            (31_557_600, &["1y", "1 Year"]),
        ] {
            for text in spellings {
                assert_eq!(duration(text), Ok(Duration::from_secs(seconds)), "{text}");
            }
        }
    }

    #[test]
    fn ambiguous_and_oversized_durations_are_rejected() {
        for text in ["", "-1", "-1h", "NaN", "inf", "6M", "1h30", "1e18", "99999999y"] {
            assert!(duration(text).is_err(), "{text}");
        }
        assert!(period("90").is_err() && period("0s").is_err());
        assert!(whole_seconds("1500ms").is_err() && whole_seconds("0").is_err());
    }
}

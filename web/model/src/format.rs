//! Formats sizes, durations, times and file IDs for display.

pub use grapevine_control::trace::format::millis;
pub use shared::format::{bytes, counted};
use shared::ids::FileId;

/// Formats microseconds: `240 µs`, `7 ms`.
pub fn micros(us: u64) -> String {
    if us < 1000 { format!("{us} µs") } else { millis(us / 1000) }
}

/// Formats seconds: `7 s`, `2 min 5 s`, `1 h 3 min`.
pub fn seconds(count: u64) -> String {
    match count {
        0..60 => format!("{count} s"),
        60..3600 => format!("{} min {} s", count / 60, count % 60),
        _ => format!("{} h {} min", count / 3600, count % 3600 / 60),
    }
}

/// Formats Unix milliseconds as `HH:MM:SS.mmm` in a time zone `utc_offset_min` minutes ahead of UTC.
pub fn clock(at_ms: u64, utc_offset_min: i32) -> String {
    let shifted = i64::try_from(at_ms).unwrap_or(0) + i64::from(utc_offset_min) * 60_000;
    let of_day = shifted.rem_euclid(86_400_000);
    let (seconds, ms) = (of_day / 1000, of_day % 1000);
    format!("{:02}:{:02}:{:02}.{ms:03}", seconds / 3600, seconds / 60 % 60, seconds % 60)
}

/// Strips the milliseconds from a formatted time of day.
pub fn whole_seconds(clock: &str) -> &str {
    clock.split_once('.').map_or(clock, |(seconds, _milliseconds)| seconds)
}

/// Abbreviates a long file ID to its suffix, because IDs created close together share a prefix.
pub fn short_file(file: &FileId) -> String {
    let text = file.as_str();
    let length = text.chars().count();
    if length <= 16 {
        return text.to_owned();
    }
    let tail: String = text.chars().skip(length - 6).collect();
    format!("…{tail}")
}

/// Returns `part` as a percentage of `whole`, rounded down and capped at 100. Returns 100 if `whole` is zero.
pub fn percent(part: u64, whole: u64) -> u64 {
    let scaled = u128::from(part) * 100 / u128::from(whole.max(1));
    if whole == 0 { 100 } else { u64::try_from(scaled).unwrap_or(100).min(100) }
}

/// Formats an integer with thin spaces as thousands separators.
pub fn grouped(number: u64) -> String {
    let digits = number.to_string();
    let first = digits.len() % 3;
    let mut text = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && index % 3 == first {
            text.push('\u{202f}');
        }
        text.push(digit);
    }
    text
}

pub(crate) use shared::format::natural;

/// Quotes `text` as a single shell argument.
pub fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_scale_to_minutes() {
        assert_eq!([7, 1_340, 125_000].map(millis), ["7 ms", "1.3 s", "2 min 5 s"]);
        assert_eq!([240, 7_900].map(micros), ["240 µs", "7 ms"]);
    }

    #[test]
    fn seconds_scale_to_hours() {
        assert_eq!([7, 125, 3_780].map(seconds), ["7 s", "2 min 5 s", "1 h 3 min"]);
    }

    #[test]
    fn clock_applies_utc_offset() {
        assert_eq!(clock(3_723_004, 0), "01:02:03.004");
        assert_eq!(clock(3_723_004, -120), "23:02:03.004");
    }

    #[test]
    fn short_file_id_keeps_suffix() {
        assert_eq!(short_file(&"track_a".parse().unwrap()), "track_a");
        assert_eq!(short_file(&"0198c0de-0000-7000-8000-00000000beef".parse().unwrap()), "…00beef");
    }

    #[test]
    fn numbers_in_names_sort_by_value() {
        assert!(["db", "web-2", "web-2a", "web-10", "web-a", "web1"].map(natural).is_sorted());
    }

    #[test]
    fn percent_is_capped_at_100() {
        assert_eq!([percent(0, 0), percent(1, 3), percent(9, 3)], [100, 33, 100]);
    }

    #[test]
    fn shell_arguments_are_quoted() {
        assert_eq!(quoted("a b"), "'a b'");
        assert_eq!(quoted("it's"), r"'it'\''s'");
    }

    #[test]
    fn digits_are_grouped_in_thousands() {
        let shown = [0, 999, 1000, 1_234_567].map(|number| grouped(number).replace('\u{202f}', " "));
        assert_eq!(shown, ["0", "999", "1 000", "1 234 567"]);
    }
}

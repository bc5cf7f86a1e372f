//! Human-readable formatting of sizes, counts, ages and untrusted text.

/// Formats a size in decimal units: `999 B`, `1.2 kB`, `34 MB`.
pub fn bytes(count: u64) -> String {
    const UNITS: [&str; 6] = ["kB", "MB", "GB", "TB", "PB", "EB"];
    if count < 1000 {
        return format!("{count} B");
    }
    let (mut unit, mut scale) = ("kB", 1000_u64);
    for bigger in UNITS.into_iter().skip(1) {
        if count / scale < 1000 {
            break;
        }
        (unit, scale) = (bigger, scale.saturating_mul(1000));
    }
    let whole = count / scale;
    if whole >= 10 { format!("{whole} {unit}") } else { format!("{whole}.{} {unit}", count % scale / (scale / 10)) }
}

/// Formats an elapsed time in its largest whole unit: `8s`, `4m`, `3h`, `12d`.
pub fn age(seconds: u64) -> String {
    match seconds {
        0..60 => format!("{seconds}s"),
        60..3600 => format!("{}m", seconds / 60),
        3600..86_400 => format!("{}h", seconds / 3600),
        _ => format!("{}d", seconds / 86_400),
    }
}

/// Makes untrusted text safe to print on one line. Whitespace becomes a space; other control characters and
/// bidirectional controls become U+FFFD.
pub fn printable(text: &str) -> String {
    let replace = |c: char| match c {
        '\t' | '\n' | '\r' | '\u{2028}' | '\u{2029}' => ' ',
        '\u{061C}' | '\u{200E}' | '\u{200F}' | '\u{202A}'..='\u{202E}' | '\u{2066}'..='\u{2069}' => {
            char::REPLACEMENT_CHARACTER
        }
        c if c.is_control() => char::REPLACEMENT_CHARACTER,
        c => c,
    };
    text.chars().map(replace).collect()
}

/// Returns the longest prefix of `text` that fits in `max_bytes`.
pub fn truncated(text: &str, max_bytes: usize) -> &str {
    text.get(..text.floor_char_boundary(max_bytes)).unwrap_or_default()
}

/// Formats a count with a pluralized noun: `1 file`, `2 files`.
pub fn counted(count: u64, noun: &str) -> String {
    if count == 1 { format!("1 {noun}") } else { format!("{count} {noun}s") }
}

/// Joins the first few names in [`natural`] order, and counts the others.
pub fn listed(names: &[String]) -> String {
    const MAX_NAMED: usize = 3;
    let mut names = names.to_vec();
    names.sort_by_cached_key(|name| natural(name));
    let (shown, rest) = names.split_at(if names.len() > MAX_NAMED + 1 { MAX_NAMED } else { names.len() });
    if rest.is_empty() { shown.join(", ") } else { format!("{} and {} more", shown.join(", "), rest.len()) }
}

/// Returns a sort key under which `web-2` precedes `web-10`.
pub fn natural(name: &str) -> Vec<u8> {
    let mut key = Vec::new();
    for run in name.as_bytes().chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit()) {
        if run.first().is_some_and(u8::is_ascii_digit) {
            key.extend([b'0', u8::try_from(run.len()).unwrap_or(u8::MAX)]);
        }
        key.extend(run);
    }
    key
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_use_decimal_units() {
        let shown = [0, 999, 1000, 1250, 9_999, 34_500_000, u64::MAX].map(bytes);
        assert_eq!(shown, ["0 B", "999 B", "1.0 kB", "1.2 kB", "9.9 kB", "34 MB", "18 EB"]);
    }

    #[test]
    fn only_one_is_singular() {
        assert_eq!([0, 1, 2].map(|count| counted(count, "file")), ["0 files", "1 file", "2 files"]);
    }
}

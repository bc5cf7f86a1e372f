//! Formats the quantities of a trace.

pub use shared::format::counted;

/// Formats milliseconds: `7 ms`, `1.3 s`, `2 min 5 s`.
pub fn millis(ms: u64) -> String {
    match ms {
        0..1000 => format!("{ms} ms"),
        1000..60_000 => format!("{}.{} s", ms / 1000, ms % 1000 / 100),
        _ => format!("{} min {} s", ms / 60_000, ms % 60_000 / 1000),
    }
}

//! Seed selection for randomized tests.

use std::ops::Range;

/// Returns `0..count`, unless overridden by `GRAPEVINE_SEED=7` or `GRAPEVINE_SEEDS=1000..5000` (`make soak`).
#[expect(clippy::disallowed_methods, reason = "the variables only select test seeds")]
pub(crate) fn seeds(count: u64) -> Range<u64> {
    if let Ok(seed) = std::env::var("GRAPEVINE_SEED") {
        let seed = seed.parse().expect("GRAPEVINE_SEED must be a number");
        return seed..seed + 1;
    }
    let Ok(range) = std::env::var("GRAPEVINE_SEEDS") else { return 0..count };
    let (first, end) = range.split_once("..").unwrap_or(("0", &range));
    let number = |text: &str| text.trim().parse().expect("GRAPEVINE_SEEDS must be a count or a range first..end");
    number(first)..number(end)
}

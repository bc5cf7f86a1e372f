//! Decides whether further connections to a distant peer would download faster.
//!
//! Linux's default send buffer holds 4 MiB, so one TCP connection carries at most that much per round trip.

use crate::content::fetch::Fetcher;
use crate::content::fetch::source::{LONG_ROUND_TRIP, Source};
use crate::ids::PeerId;

/// One connection carries this much per round trip whatever the sender's load.
const ONE_CONNECTION_BYTES: u64 = 5 << 19;
/// New connections need about ten round trips to reach their speed, so they open with the first request for chunks. A smaller
/// download ends before they are of use.
const MIN_MISSING_BYTES: u64 = 32 << 20;

/// What further connections to a peer would do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Parallelism {
    MayHelp,
    Unknown,
    /// The link, a bandwidth limit or the peer is slower than one connection.
    Useless,
}

impl Fetcher {
    /// Judges by all connections to `peer` together.
    pub fn parallelism(&self, peer: PeerId) -> Parallelism {
        let sources: Vec<_> = self.sources.values().filter(|source| source.peer == peer).collect();
        let missing = self.active.iter().filter_map(|name| self.transfers.get(name)).map(|it| it.missing_bytes);
        judge(&sources, missing.fold(0, u64::saturating_add), self.rate_limit)
    }
}

fn judge(sources: &[&Source], missing_bytes: u64, rate_limit: Option<u64>) -> Parallelism {
    let Some(round_trip) = sources.iter().filter_map(|source| source.round_trip()).min() else {
        return Parallelism::Unknown;
    };
    let per_round_trip = |rate: u64| rate.saturating_mul(round_trip.as_millis().try_into().unwrap_or(u64::MAX)) / 1000;
    let is_limited = rate_limit.is_some_and(|limit| per_round_trip(limit) < ONE_CONNECTION_BYTES);
    if round_trip < LONG_ROUND_TRIP || is_limited {
        return Parallelism::Useless;
    }

    let carried = per_round_trip(sources.iter().map(|source| source.throughput.rate()).fold(0, u64::saturating_add));
    if carried < ONE_CONNECTION_BYTES && sources.iter().all(|source| source.has_settled()) {
        Parallelism::Useless
    } else if missing_bytes >= MIN_MISSING_BYTES && sources.iter().any(|source| source.is_sending()) {
        Parallelism::MayHelp
    } else {
        Parallelism::Unknown
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::content::io::RequestId;
    use crate::time::Instant;

    const MB: u32 = 1_000_000;

    /// Returns a connection that has carried `rate` bytes per second for that many seconds, and has been asked for more.
    fn source(round_trip_ms: u64, rate: u32, seconds: u64) -> Source {
        let mut source = Source::new(PeerId([1; 32]), Instant::START);
        source.record_round_trip(Duration::from_millis(round_trip_ms));
        source.on_request(RequestId(1), u64::from(rate) * (seconds + 1), Instant::START);
        for quarter in 1..=4 * seconds {
            source.on_bytes(rate / 4, Instant::START + Duration::from_millis(250 * quarter));
        }
        source
    }

    #[test]
    fn only_a_large_download_over_a_long_and_fast_link_gains() {
        let large = 1 << 30;
        for (case, source, missing_bytes, limit, expected) in [
            ("at the buffer's limit", source(80, 45 * MB, 9), large, None, Parallelism::MayHelp),
            ("still speeding up", source(80, 5 * MB, 1), large, None, Parallelism::MayHelp),
            ("just asked", source(80, MB, 0), large, None, Parallelism::MayHelp),
            ("has no chunks", source(80, 0, 0), large, None, Parallelism::Unknown),
            ("nearly done", source(80, 45 * MB, 9), 1 << 20, None, Parallelism::Unknown),
            ("near", source(2, 1000 * MB, 9), large, None, Parallelism::Useless),
            ("slow", source(80, 12 * MB, 9), large, None, Parallelism::Useless),
            ("limited", source(80, 5 * MB, 1), large, Some(10 << 20), Parallelism::Useless),
        ] {
            assert_eq!(judge(&[&source], missing_bytes, limit), expected, "{case}");
        }
    }

    #[test]
    fn connections_are_judged_together_once_all_have_settled() {
        let together = |rate, seconds| judge(&[&source(80, rate, 9), &source(80, rate, seconds)], 1 << 30, None);
        assert_eq!(together(20 * MB, 9), Parallelism::MayHelp);
        assert_eq!(together(6 * MB, 1), Parallelism::MayHelp);
        assert_eq!(together(6 * MB, 9), Parallelism::Useless);
    }
}

//! Raises the file descriptor limit and derives a connection budget from it.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tracing::debug;

/// Descriptors reserved for the server: about 30 for databases, logs and the runtime, and as many again for concurrent
/// changes.
const SERVER_FDS: u64 = 64;
/// Descriptors reserved per local peer: three journal files, a listener, both ends of up to eight links, and slack for
/// churn.
const PEER_FDS: u64 = 24;
/// macOS reports no hard limit, but may refuse a soft limit above its `OPEN_MAX`. Linux always has a hard limit.
const OPEN_MAX: u64 = 10_240;

/// Raises the soft limit on open files to the hard limit. Returns the limit in effect.
pub fn raise_limit() -> u64 {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let wanted = maximum.or(current.map(|current| current.max(OPEN_MAX)));
    let raised = setrlimit(Resource::Nofile, Rlimit { current: wanted, maximum });
    let limit = if raised.is_ok() { wanted } else { current };
    if let Err(error) = raised {
        debug!(%error, "failed to raise the open file limit");
    }
    // `None` means unlimited.
    limit.unwrap_or(u64::MAX)
}

/// Returns how many connections fit in `limit` descriptors with `peers` local peers, but at least 16. Each connection
/// may need a second descriptor for a blob.
pub fn connections_within(limit: u64, peers: u32) -> u64 {
    let reserved = SERVER_FDS.saturating_add(PEER_FDS.saturating_mul(u64::from(peers)));
    (limit.saturating_sub(reserved) / 2).max(16)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn soft_limit_is_raised_to_hard_limit() {
        let hard = getrlimit(Resource::Nofile).maximum;
        assert_eq!(raise_limit(), hard.unwrap_or(u64::MAX));
        assert_eq!(getrlimit(Resource::Nofile).current, hard);
    }

    #[test]
    fn connection_budget_reserves_descriptors() {
        assert_eq!(connections_within(256, 0), 96);
        assert_eq!(connections_within(256, 5), 36);
        assert_eq!(connections_within(1024, 5), 420);
        assert_eq!(connections_within(100, 5), 16);
        assert!(connections_within(u64::MAX, 5) > 1_000_000);
    }
}

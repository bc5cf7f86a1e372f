//! The scrub's progress, stored as lines of text: `started MS`, `position HASH OFFSET` and `corrupt HASH OFFSET`.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::time::Duration;

use shared::ids::ContentHash;
use tokio::fs;

#[derive(Debug, Default)]
pub(super) struct Checkpoint {
    /// Start of the latest pass, in Unix milliseconds.
    pub(super) started_ms: u64,
    /// The blob and offset to check next. `None` between passes.
    pub(super) position: Option<(ContentHash, u64)>,
    /// Blobs that were corrupt when last checked, with the offset of the failed step.
    pub(super) corrupt: BTreeMap<ContentHash, u64>,
}

impl Checkpoint {
    /// Reads a checkpoint. A missing or malformed one starts a new pass.
    pub(super) async fn load(path: &Path) -> Self {
        fs::read_to_string(path).await.ok().and_then(|text| Self::parse(&text)).unwrap_or_default()
    }

    fn parse(text: &str) -> Option<Self> {
        let mut parsed = Self::default();
        for line in text.lines() {
            match *line.split(' ').collect::<Vec<_>>() {
                ["started", ms] => parsed.started_ms = ms.parse().ok()?,
                ["position", hash, offset] => parsed.position = Some((hash.parse().ok()?, offset.parse().ok()?)),
                ["corrupt", hash, offset] => _ = parsed.corrupt.insert(hash.parse().ok()?, offset.parse().ok()?),
                _ => return None,
            }
        }
        Some(parsed)
    }

    /// Replaces the file without syncing it, since losing it only repeats work.
    pub(super) async fn save(&self, path: &Path) -> io::Result<()> {
        let mut text = format!("started {}\n", self.started_ms);
        text.extend(self.position.map(|(hash, offset)| format!("position {hash} {offset}\n")));
        text.extend(self.corrupt.iter().map(|(hash, offset)| format!("corrupt {hash} {offset}\n")));
        fs::write(path.with_extension("new"), text).await?;
        fs::rename(path.with_extension("new"), path).await
    }

    /// Returns the time until the next pass. It is due at once if the clock was set back past the latest one.
    pub(super) fn next_pass_in(&self, interval: Duration, now_ms: u64) -> Duration {
        let elapsed = now_ms.checked_sub(self.started_ms).map_or(interval, Duration::from_millis);
        interval.saturating_sub(elapsed)
    }
}

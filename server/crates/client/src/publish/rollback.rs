//! Chooses the version that `rollback` returns to by default.

use shared::wire::deploy_status::VersionOut;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum NoTarget {
    /// No earlier content is retained.
    Pruned,
    /// Each earlier version failed on some machine, or never went live.
    Unproven,
}

/// Returns the newest retained version that went live without failures and differs from the latest. Versions from
/// before any machine reported count as good. `history` is sorted newest first.
pub(super) fn target(history: &[VersionOut]) -> Result<&VersionOut, NoTarget> {
    let latest = history.first().ok_or(NoTarget::Pruned)?;
    let has_results = |version: &&VersionOut| version.outcome.is_some_and(|outcome| outcome.live + outcome.failed > 0);
    let first_reported = history.iter().rfind(has_results).map_or(u64::MAX, |version| version.file.version);
    let is_good = |version: &&VersionOut| {
        let is_proven = version.outcome.is_some_and(|outcome| outcome.live > 0 && outcome.failed == 0);
        is_proven || version.file.version < first_reported
    };
    let differs = |version: &&VersionOut| !version.file.pruned && version.file.content_hash != latest.file.content_hash;
    let mut candidates = history.iter().filter(differs).peekable();
    candidates.peek().ok_or(NoTarget::Pruned)?;
    candidates.find(is_good).ok_or(NoTarget::Unproven)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Each version, oldest first, is its content (empty if pruned) and its numbers of live and failed machines.
    fn choose(versions: &[(&str, u32, u32)]) -> Result<u64, NoTarget> {
        let version = |(index, (content, live, failed)): (usize, &(&str, u32, u32))| {
            let version = json!({
                "id": "f", "filename": "site", "owner_id": "ci", "version": index + 1, "size_bytes": 1,
                "content_type": "", "content_hash": content, "pruned": content.is_empty(), "created_at": "",
                "updated_at": "", "outcome": { "live": live, "failed": failed, "offline": 0 },
            });
            serde_json::from_value(version).unwrap()
        };
        let history: Vec<VersionOut> = versions.iter().enumerate().rev().map(version).collect();
        target(&history).map(|version| version.file.version)
    }

    #[test]
    fn versions_that_failed_or_never_went_live_are_skipped() {
        assert_eq!(choose(&[("a", 2, 0), ("b", 1, 1), ("c", 0, 0), ("d", 2, 0)]), Ok(1));
        assert_eq!(choose(&[("a", 2, 0), ("b", 2, 0), ("c", 0, 2), ("b", 2, 0)]), Ok(1));
        assert_eq!(choose(&[("", 2, 0), ("b", 0, 2), ("c", 2, 0)]), Err(NoTarget::Unproven));
        assert_eq!(choose(&[("", 2, 0), ("b", 2, 0)]), Err(NoTarget::Pruned));
    }

    #[test]
    fn versions_from_before_the_first_report_are_trusted() {
        assert_eq!(choose(&[("a", 0, 0), ("b", 0, 0), ("c", 0, 0)]), Ok(2));
        assert_eq!(choose(&[("a", 0, 0), ("b", 0, 1), ("c", 0, 1)]), Ok(1));
    }
}

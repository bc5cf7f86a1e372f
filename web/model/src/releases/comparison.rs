//! The two versions that an artifact's page compares, and those that the user can choose from.

use grapevine_control::wire::deploy_status::VersionOut;
use grapevine_control::wire::release_status::ReleaseOut;
use shared::wire::accounts::Right;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Comparison {
    /// The candidate, or else the latest version, against its predecessor.
    Newest,
    /// A version against its predecessor.
    Version(u64),
    /// The user's choice or a rollback, in either order.
    Between { from: u64, to: u64 },
}

impl Comparison {
    /// Returns the old and the new version, unless the server chooses them.
    pub fn versions(self) -> (Option<u64>, Option<u64>) {
        match self {
            Self::Newest => (None, None),
            Self::Version(to) => (None, Some(to)),
            Self::Between { from, to } => (Some(from), Some(to)),
        }
    }

    /// Returns the query string for `GET /files/{id}/diff`, with its `?`, or nothing.
    pub fn query(self) -> String {
        match self {
            Self::Newest => String::new(),
            Self::Version(to) => format!("?to={to}"),
            Self::Between { from, to } => format!("?from={from}&to={to}"),
        }
    }

    /// Returns whether the next change can alter the result. Successive candidates have the same number.
    pub fn can_change(self, latest: u64) -> bool {
        let (from, to) = self.versions();
        from.max(to).is_none_or(|newer| newer > latest)
    }
}

/// Returns the versions that may have content, newest first. `history` is the newest page, and `has_older` says that another
/// follows.
pub fn choices(release: &ReleaseOut, history: &[VersionOut], has_older: bool) -> Vec<u64> {
    // A share does not cover the candidate.
    let candidate = release.stages.as_ref().filter(|_| release.right >= Right::Publish).map(|stages| stages.version);
    let kept = history.iter().filter(|it| !it.file.pruned).map(|it| it.file.version);
    let oldest = history.last().filter(|it| has_older && !it.file.pruned).map_or(0, |it| it.file.version);

    let mut versions: Vec<_> = candidate.into_iter().chain(kept).chain((1..oldest).rev()).collect();
    versions.dedup();
    versions
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::releases::tests::release;

    fn version(number: u64, pruned: bool) -> VersionOut {
        let version = json!({
            "id": "f", "filename": "f", "owner_id": "ci", "version": number, "size_bytes": 1, "content_type": "",
            "content_hash": "", "created_at": "", "updated_at": "", "pruned": pruned,
        });
        serde_json::from_str(&version.to_string()).unwrap()
    }

    #[test]
    fn choices_have_the_candidate_and_no_pruned_version() {
        let shared = release("shop", &[("live", 2)], Some(("running", 1)));
        let granted = ReleaseOut { right: Right::Publish, ..shared.clone() };
        let history = [version(7, false), version(6, true), version(5, false), version(4, true)];

        assert_eq!(choices(&granted, &history, true), [8, 7, 5]);
        assert_eq!(choices(&shared, &history, true), [7, 5]);
    }

    #[test]
    fn choices_go_beyond_a_page_whose_oldest_version_is_kept() {
        let release = release("shop", &[("live", 2)], None);
        let history = [version(7, false), version(4, false)];

        assert_eq!(choices(&release, &history, true), [7, 4, 3, 2, 1]);
        assert_eq!(choices(&release, &history, false), [7, 4]);
    }

    #[test]
    fn only_a_comparison_with_the_candidate_or_the_newest_change_can_change() {
        let between = |from, to| Comparison::Between { from, to };
        let all = [Comparison::Newest, between(8, 2), between(2, 8), between(7, 2), Comparison::Version(7)];
        assert_eq!(all.map(|it| it.can_change(7)), [true, true, true, false, false]);
    }
}

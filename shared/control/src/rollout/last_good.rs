//! Decides which version a rollback returns to by default, and what speaks against the others.

use std::collections::BTreeMap;

use shared::format::{counted, printable};

use crate::wire::deploy_status::VersionOut;

/// What is known about a version besides its history.
#[derive(Debug, Clone, Copy, Default)]
pub struct Circumstances {
    /// Numbers of the machines that have failed it, and on which it became unhealthy, but that have since been forgotten,
    /// held or excluded.
    pub excused: [u32; 2],
    /// The version of the rollback that has withdrawn its content.
    pub withdrawn_by: Option<u64>,
}

/// Sets `objection` and `last_good` in `history`, which is sorted newest first.
pub fn judge(history: &mut [VersionOut], circumstances: impl Fn(&VersionOut) -> Circumstances) {
    let trouble = |it: &VersionOut| {
        let outcome = it.outcome?;
        let [failed, unhealthy] = circumstances(it).excused;
        match (outcome.failed.saturating_sub(failed), outcome.unhealthy.saturating_sub(unhealthy)) {
            (0, 0) => None,
            (0, count) => Some(format!("was unhealthy on {}", counted(count.into(), "machine"))),
            (count, _) => Some(format!("failed on {}", counted(count.into(), "machine"))),
        }
    };
    let has_results = |it: &&VersionOut| it.outcome.is_some_and(|outcome| outcome.live + outcome.failed > 0);
    // Versions from before any machine reported count as good.
    let first_reported = history.iter().rfind(has_results).map_or(u64::MAX, |it| it.file.version);
    let exposed_until = history.iter().filter_map(|it| it.note.exposed_until).max().unwrap_or(0);

    let mut retained: BTreeMap<_, Vec<_>> = BTreeMap::new();
    let mut aborted: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for version in history.iter() {
        if !version.file.pruned {
            retained.entry(&version.file.content_hash).or_default().push(version);
        }
        for rollout in &version.aborted {
            aborted.entry(&rollout.content_hash).or_default().push((version.file.version, rollout));
        }
    }

    let object = |version: &VersionOut| {
        let number = version.file.version;
        let content = &version.file.content_hash;
        let alone = [version];
        let same = || retained.get(content).map_or(&alone[..], Vec::as_slice).iter().copied();
        if same().any(|it| it.file.version <= exposed_until) {
            return Some("was published before the readers were narrowed, so excluded machines may have it".to_owned());
        }
        // The content's latest result counts: an earlier failure may have had another cause.
        let judged = same().find(has_results).unwrap_or(version);
        match (trouble(judged), judged.file.version) {
            (None, _) => {}
            (trouble, other) if other == number => return trouble,
            (Some(trouble), other) => return Some(format!("has the content of v{other}, which {trouble}")),
        }
        if let Some(rollback) = circumstances(version).withdrawn_by {
            return Some(format!("was rolled back by v{rollback}"));
        }

        let mut later = aborted.get(content).into_iter().flatten().filter(|(base, _)| *base >= judged.file.version);
        if let Some(reason) = later.find_map(|(_, rollout)| rollout.reason.as_deref()) {
            return Some(format!("has the content of a rollout that was aborted: {}", printable(reason)));
        }
        let was_live = judged.outcome.is_some_and(|outcome| outcome.good() > 0) || number < first_reported;
        (!was_live).then(|| "has not been live on any machine".to_owned())
    };
    let objections: Vec<_> = history.iter().map(object).collect();
    let latest = history.first().map(|latest| latest.file.content_hash.clone()).unwrap_or_default();
    let mut is_found = false;
    for (version, objection) in history.iter_mut().zip(objections) {
        let is_other = !version.file.pruned && version.file.content_hash != latest;
        version.last_good = Some(is_other && objection.is_none() && !std::mem::replace(&mut is_found, true));
        version.objection = objection;
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Each version, oldest first, is its content (empty if pruned) and its numbers of live and failed machines.
    fn history(versions: &[(&str, u32, u32)]) -> Vec<VersionOut> {
        let version = |(index, (content, live, failed)): (usize, &(&str, u32, u32))| {
            let version = json!({
                "id": "f", "filename": "site", "owner_id": "ci", "version": index + 1, "size_bytes": 1,
                "content_type": "", "content_hash": content, "pruned": content.is_empty(), "created_at": "",
                "updated_at": "", "outcome": { "live": live, "failed": failed, "offline": 0 },
            });
            serde_json::from_value(version).unwrap()
        };
        versions.iter().enumerate().rev().map(version).collect()
    }

    fn choose(mut history: Vec<VersionOut>, excused: u32) -> Option<u64> {
        judge(&mut history, |_| Circumstances { excused: [excused; 2], withdrawn_by: None });
        history.iter().find(|version| version.last_good == Some(true)).map(|version| version.file.version)
    }

    #[test]
    fn versions_that_failed_or_never_went_live_are_skipped() {
        assert_eq!(choose(history(&[("a", 2, 0), ("b", 1, 1), ("c", 0, 0), ("d", 2, 0)]), 0), Some(1));
        assert_eq!(choose(history(&[("a", 2, 0), ("b", 2, 0), ("c", 0, 2), ("b", 2, 0)]), 0), Some(1));
        assert_eq!(choose(history(&[("a", 2, 0), ("b", 2, 0), ("a", 0, 2), ("c", 2, 0)]), 0), Some(2));
        assert_eq!(choose(history(&[("", 2, 0), ("b", 0, 2), ("c", 2, 0)]), 0), None);
        assert_eq!(choose(history(&[("", 2, 0), ("b", 2, 0)]), 0), None);
    }

    #[test]
    fn versions_from_before_the_first_report_are_trusted() {
        assert_eq!(choose(history(&[("a", 0, 0), ("b", 0, 0), ("c", 0, 0)]), 0), Some(2));
        assert_eq!(choose(history(&[("a", 0, 0), ("b", 0, 1), ("c", 0, 1)]), 0), Some(1));
    }

    #[test]
    fn version_that_was_unhealthy_when_it_was_replaced_is_skipped() {
        let mut versions = history(&[("a", 2, 0), ("b", 2, 0), ("c", 2, 0)]);
        versions[1].outcome.as_mut().unwrap().unhealthy = 1;
        assert_eq!([0, 1].map(|excused| choose(versions.clone(), excused)), [Some(1), Some(2)]);
    }

    #[test]
    fn excused_failures_do_not_count() {
        assert_eq!(choose(history(&[("a", 3, 0), ("b", 2, 1), ("c", 2, 1)]), 1), Some(2));
    }

    #[test]
    fn content_from_before_a_narrowing_is_never_chosen() {
        let mut versions = history(&[("key", 2, 0), ("second", 1, 0), ("key", 1, 0), ("third", 1, 0)]);
        versions[2].note.exposed_until = Some(1);
        assert_eq!(choose(versions.clone(), 0), Some(2));
        versions[2].note.exposed_until = Some(2);
        assert_eq!(choose(versions, 0), None);
    }
}

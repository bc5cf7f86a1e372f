//! Counts the services and the deployed names by their verdict.

use std::collections::BTreeMap;
use std::time::Duration;

use grapevine_base::names::{QualifiedName, name_key};
use grapevine_control::wire::verdict::VerdictState;
use grapevine_fleet::{Listed, ServiceDetail, ServicePart};
use grapevine_storage::store::error::StoreError;
use grapevine_storage::store::status::FileScope;
use tokio::sync::Mutex;
use tokio::task::yield_now;
use tokio::time::{Instant, timeout};

use crate::AppState;
use crate::metrics::{Snapshot, families};

/// Half of Prometheus's default scrape timeout, so that a hanging database costs only these metrics.
const TIME_LIMIT: Duration = Duration::from_secs(5);
/// A result is reused for this multiple of the time that it took, which bounds the load however many scrape.
const IDLE_FACTOR: u32 = 4;
/// Number of names that are read at once.
const BATCH: u32 = 32;

/// Each has a series even while it is 0. Nothing that a machine deploys is in another state.
const LABELS: [(VerdictState, &str); 15] = [
    (VerdictState::Aborted, "aborted"),
    (VerdictState::Failed, "failed"),
    (VerdictState::Unhealthy, "unhealthy"),
    (VerdictState::Blocked, "blocked"),
    (VerdictState::Paused, "paused"),
    (VerdictState::Unstarted, "unstarted"),
    (VerdictState::Offline, "offline"),
    (VerdictState::Stopped, "stopped"),
    (VerdictState::Drained, "drained"),
    (VerdictState::RollingOut, "rolling_out"),
    (VerdictState::Changing, "changing"),
    (VerdictState::Reconnecting, "reconnecting"),
    (VerdictState::Drifted, "drifted"),
    (VerdictState::Live, "live"),
    (VerdictState::Held, "held"),
];

#[derive(Debug, Clone, Default)]
pub(crate) struct Tally {
    services: BTreeMap<VerdictState, u64>,
    names: BTreeMap<VerdictState, u64>,
}

/// The latest result, and when it expires. Concurrent scrapes queue at the lock, and share one count.
#[derive(Debug, Default)]
pub(crate) struct TallyCache(Mutex<Option<(Option<Tally>, Instant)>>);

impl TallyCache {
    /// Returns `None` if the count fails or takes too long. The store reports its own outages.
    pub(crate) async fn get(&self, count: impl Future<Output = Result<Tally, StoreError>>) -> Option<Tally> {
        let mut latest = self.0.lock().await;
        let started = Instant::now();
        if latest.as_ref().is_none_or(|(_, expiry)| started >= *expiry) {
            let tally = timeout(TIME_LIMIT, count).await.ok().and_then(Result::ok);
            *latest = Some((tally, Instant::now() + started.elapsed() * IDLE_FACTOR));
        }
        latest.as_ref()?.0.clone()
    }
}

impl Tally {
    /// Each name and service takes a pass over the roster, so other tasks run in between.
    pub(crate) async fn count(state: &AppState) -> Result<Self, StoreError> {
        let fleet = state.swarm.fleet();
        let mut tally = Self::default();
        let mut deployed = BTreeMap::new();
        let mut after = None;
        loop {
            let (batch, last) = state.store.releases(FileScope::All, after, BATCH).await?;
            for release in batch {
                let verdict = fleet.release(&release, &[], Listed::Worst).verdict;
                // An aborted rollout can outlast the name's last machine.
                if !verdict.counts.is_empty() {
                    *tally.names.entry(verdict.state).or_default() += 1;
                    // A name refers to its oldest file, which comes first.
                    deployed.entry(name_key(&release.latest.owner, &release.latest.name)).or_insert(release);
                }
                yield_now().await;
            }
            let Some(last) = last else { break };
            after = Some(last);
        }

        for (service, names) in fleet.service_names() {
            let part =
                |name: QualifiedName| ServicePart { release: deployed.remove(&name.key()), name, is_visible: false };
            let parts: Vec<_> = names.into_iter().map(part).collect();
            let status = fleet.service(&service, &parts, &[], ServiceDetail::Summary);
            *tally.services.entry(status.verdict.state).or_default() += 1;
            // A name can belong to several services.
            deployed.extend(parts.into_iter().filter_map(|part| Some((part.name.key(), part.release?))));
            yield_now().await;
        }
        Ok(tally)
    }

    pub(crate) fn collect(&self, out: &mut Snapshot) {
        for (family, counts) in [(&families::SERVICES, &self.services), (&families::DEPLOYED_NAMES, &self.names)] {
            for (state, label) in LABELS {
                out.add(family, &[label], counts.get(&state).copied().unwrap_or(0));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use futures_util::future::join_all;
    use serde_json::json;
    use utoipa::PartialSchema as _;

    use super::*;

    #[test]
    fn labels_are_the_states_of_the_api() {
        let labels: Vec<_> = LABELS.iter().map(|(_, label)| *label).chain(["undeployed", "unknown"]).collect();
        assert_eq!(json!(VerdictState::schema())["enum"], json!(labels));
        assert!(LABELS.iter().all(|(state, label)| json!(state) == json!(label)));
    }

    #[tokio::test(start_paused = true)]
    async fn scrapes_share_one_attempt_at_a_hanging_database() {
        let cache = TallyCache::default();
        let started = Instant::now();
        assert!(join_all((0..32).map(|_| cache.get(pending()))).await.iter().all(Option::is_none));
        assert_eq!(started.elapsed(), TIME_LIMIT);

        tokio::time::advance(TIME_LIMIT * IDLE_FACTOR).await;
        assert!(cache.get(ready(Ok(Tally::default()))).await.is_some());
    }
}

//! Describes a file's versions with their results, and judges them as targets of a rollback or a promotion.

use std::collections::BTreeMap;

use grapevine_control::rollout::last_good::{Circumstances, judge};
use grapevine_control::wire::deploy_status::VersionOut;
use grapevine_storage::store::metadata::FileRecord;
use grapevine_storage::store::notes::VersionNotes;
use shared::ids::Version;

use crate::AppState;
use crate::error::ApiError;
use crate::routes::files::{describe, describe_latest};

/// Number of newest versions that are judged together, whichever page is asked for.
const JUDGED: u32 = 500;

/// Describes `records`, which are consecutive versions of `latest`, newest first.
pub(crate) async fn page(
    state: &AppState,
    latest: &FileRecord,
    records: &[FileRecord],
) -> Result<Vec<VersionOut>, ApiError> {
    let mut versions = judged(state, latest, records).await?;
    versions.retain(|version| records.iter().any(|record| record.version.0 == version.file.version));
    Ok(versions)
}

/// Describes `records` and the newest versions up to `latest`, newest first. A concurrent commit changes nothing of them.
pub(super) async fn judged(
    state: &AppState,
    latest: &FileRecord,
    records: &[FileRecord],
) -> Result<Vec<VersionOut>, ApiError> {
    let newest = records.iter().map(|record| record.version).fold(latest.version, Version::max);
    let (_, recent) = state.store.history(latest.id.clone(), latest.owner.clone(), newest.next(), JUDGED).await?;
    let all: BTreeMap<_, _> = recent.iter().chain(records).map(|record| (record.version, record)).collect();
    let first = all.keys().next().copied().unwrap_or(newest);
    let fleet = state.swarm.fleet();
    fleet.record_deployments().await;
    let results = state.store.version_results(latest.id.clone(), first..=newest).await?;
    let mut notes = state.store.notes(latest.id.clone(), first..=newest).await?;
    let running = fleet.running(&latest.id);
    let contents = all.values().filter_map(|record| record.content).collect();
    let withdrawals = state.store.withdrawals(latest.clone(), contents).await?;
    let describe = |record: &FileRecord| {
        let file = if record.version == newest { describe_latest(fleet, record) } else { describe(record) };
        let outcome = results.get(&record.version).map(|results| results.outcome);
        let VersionNotes { note, aborted } = notes.remove(&record.version.0).unwrap_or_default();
        let running = running.get(&record.version).copied().unwrap_or(0);
        VersionOut { file, outcome, running, objection: None, last_good: None, note, aborted }
    };
    let mut versions: Vec<_> = all.values().rev().copied().map(describe).collect();

    let circumstances = |record: &FileRecord| {
        let machines = results.get(&record.version).map_or([&[][..]; 2], |it| [&it.failed[..], &it.unhealthy]);
        let excused = machines.map(|it| if it.is_empty() { 0 } else { fleet.excused(&latest.id, it) });
        let rollback = record.content.and_then(|hash| withdrawals.get(&hash)).filter(|it| **it <= newest);
        (record.version.0, Circumstances { excused, withdrawn_by: rollback.map(|it| it.0) })
    };
    let circumstances: BTreeMap<_, _> = all.into_values().map(circumstances).collect();
    judge(&mut versions, |it| circumstances.get(&it.file.version).copied().unwrap_or_default());
    Ok(versions)
}

/// Refuses to promote the `latest` version by default if the operator has probably meant another.
pub(crate) async fn check_default_source(state: &AppState, latest: &FileRecord) -> Result<(), ApiError> {
    let name = latest.full_name();
    let version = &latest.version;
    let rollout = state.store.staged_rollout(latest.id.clone()).await?;
    let rollout = rollout.filter(|rollout| rollout.candidate.base == *version && rollout.keeps_candidate());
    let judged = page(state, latest, std::slice::from_ref(latest)).await?.pop();
    let has_failed = |it: &VersionOut| it.outcome.is_some_and(|outcome| outcome.good() == 0 && outcome.bad() > 0);
    let problem = match (rollout, judged.filter(has_failed).and_then(|it| it.objection)) {
        (Some(rollout), _) if rollout.is_open() => format!("a rollout is replacing {name} v{version}"),
        (Some(_), _) => format!("the rollout of the last push to {name} was aborted, so it is still at v{version}"),
        (None, Some(objection)) => format!("{name} v{version} {objection}"),
        (None, None) => return Ok(()),
    };
    Err(ApiError::Conflict(format!("{problem}; to promote it anyway, pass --version {version}")))
}

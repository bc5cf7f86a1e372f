//! Describes a file's versions with their results, and judges them as targets of a rollback or a promotion.

use std::collections::BTreeMap;

use grapevine_control::rollout::last_good::judge;
use grapevine_control::wire::deploy_status::VersionOut;
use grapevine_storage::store::metadata::FileRecord;
use grapevine_storage::store::notes::VersionNotes;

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

/// Describes the newest versions of `latest` and `records`, newest first.
pub(super) async fn judged(
    state: &AppState,
    latest: &FileRecord,
    records: &[FileRecord],
) -> Result<Vec<VersionOut>, ApiError> {
    let (newest, recent) = state.store.history(latest.id.clone(), latest.owner.clone(), None, JUDGED).await?;
    let all: BTreeMap<_, _> = recent.iter().chain(records).map(|record| (record.version, record)).collect();
    let first = all.keys().next().copied().unwrap_or(newest);
    let fleet = state.swarm.fleet();
    fleet.record_deployments().await;
    let results = state.store.version_results(latest.id.clone(), first..=newest).await?;
    let mut notes = state.store.notes(latest.id.clone(), first..=newest).await?;
    let running = fleet.running(&latest.id);
    let describe = |record: &FileRecord| {
        let file = if record.version == newest { describe_latest(fleet, record) } else { describe(record) };
        let outcome = results.get(&record.version).and_then(|results| results.outcome);
        let VersionNotes { note, aborted } = notes.remove(&record.version.0).unwrap_or_default();
        let running = running.get(&record.version).copied().unwrap_or(0);
        VersionOut { file, outcome, running, objection: None, last_good: None, note, aborted }
    };
    let mut versions: Vec<_> = all.into_values().rev().map(describe).collect();
    let failures = results.iter().filter(|(_, results)| !results.failed.is_empty());
    let excused: BTreeMap<_, _> =
        failures.map(|(version, it)| (version.0, fleet.excused(&latest.id, &it.failed))).collect();
    judge(&mut versions, |version| excused.get(&version).copied().unwrap_or(0));
    Ok(versions)
}

/// Refuses to promote the `latest` version by default if the operator has probably meant another.
pub(crate) async fn check_default_source(state: &AppState, latest: &FileRecord) -> Result<(), ApiError> {
    let FileRecord { name, version, .. } = latest;
    let rollout = state.store.staged_rollout(latest.id.clone()).await?;
    let rollout = rollout.filter(|rollout| rollout.candidate.base == *version && rollout.keeps_candidate());
    let judged = page(state, latest, std::slice::from_ref(latest)).await?.pop();
    let has_failed = |it: &VersionOut| it.outcome.is_some_and(|outcome| outcome.live == 0 && outcome.failed > 0);
    let problem = match (rollout, judged.filter(has_failed).and_then(|it| it.objection)) {
        (Some(rollout), _) if rollout.is_open() => format!("a rollout is replacing {name} v{version}"),
        (Some(_), _) => format!("the rollout of the last push to {name} was aborted, so it is still at v{version}"),
        (None, Some(objection)) => format!("{name} v{version} {objection}"),
        (None, None) => return Ok(()),
    };
    Err(ApiError::Conflict(format!("{problem}; to promote it anyway, pass --version {version}")))
}

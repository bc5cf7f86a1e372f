//! Stores the results of deployments: the versions that machines run, and how each version fared.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use grapevine_control::wire::deploy_status::{LiveRelease, Outcome};
use grapevine_sqlite::DbError;
use shared::ids::{FileId, PeerId, Version};

use crate::sql::{Row, Sql, column_error, encoding_error, params, to_column};
use crate::store::Store;
use crate::store::error::StoreError;

/// Changes to commit together. Safe to repeat.
#[derive(Debug, Clone, Default)]
pub struct DeploymentChanges {
    /// Replaces the versions of a file that a machine runs. It has several if it deploys a name at several paths.
    pub live: BTreeMap<(PeerId, FileId), BTreeSet<Version>>,
    pub outcomes: BTreeMap<(FileId, Version), VersionResults>,
}

/// The recorded deployment results of a version.
#[derive(Debug, Clone, Default)]
pub struct VersionResults {
    pub outcome: Outcome,
    /// The machines that have failed, unless release 0.3.0 recorded the outcome.
    pub failed: Vec<PeerId>,
    /// The machines on which it went live, and became unhealthy later.
    pub unhealthy: Vec<PeerId>,
}

impl DeploymentChanges {
    pub fn is_empty(&self) -> bool {
        self.live.is_empty() && self.outcomes.is_empty()
    }

    fn commit(&self, sql: &dyn Sql) -> Result<(), DbError> {
        // Hosts that share a database receive the same reports at the same time.
        sql.lock(format_args!("deployments"))?;
        for ((machine, file), versions) in &self.live {
            let machine = machine.to_string();
            sql.submit("DELETE FROM live_versions WHERE machine = ?1 AND file = ?2", params![machine, file.as_str()])?;
            for version in versions {
                let insert = "INSERT INTO live_versions (file, version, machine) VALUES (?1, ?2, ?3)";
                sql.submit(insert, params![file.as_str(), to_column(version.0), machine])?;
            }
        }
        // A host that has just started knows fewer results, and fewer offline machines, than are stored.
        let upsert = "INSERT INTO outcomes (file, version, live, failed, offline) VALUES (?1, ?2, ?3, ?4, ?5)
                      ON CONFLICT (file, version) DO UPDATE SET live = ?3, failed = ?4, offline = ?5
                      WHERE CASE WHEN excluded.live = outcomes.live AND excluded.failed = outcomes.failed
                                 THEN excluded.offline > outcomes.offline
                                 ELSE excluded.live + excluded.failed >= outcomes.live + outcomes.failed
                                      OR excluded.failed > outcomes.failed END";
        // `outcomes` and `failures` count an unhealthy machine as failed, and `relapses` tells the two apart.
        let name = |table| {
            format!(
                "INSERT INTO {table} (file, version, machines)
                 SELECT file, version, ?5 FROM outcomes WHERE file = ?1 AND version = ?2 AND live = ?3 AND failed = ?4
                 ON CONFLICT (file, version) DO UPDATE SET machines = ?5"
            )
        };
        self.outcomes.iter().try_for_each(|((file, version), VersionResults { outcome, failed, unhealthy })| {
            let [good, bad, offline] = [outcome.good(), outcome.bad(), outcome.offline].map(i64::from);
            sql.submit(upsert, params![file.as_str(), to_column(version.0), good, bad, offline])?;

            for (table, machines) in [("failures", &[&failed[..], unhealthy].concat()), ("relapses", unhealthy)] {
                let machines = serde_json::to_string(machines).map_err(encoding_error)?;
                sql.submit(&name(table), params![file.as_str(), to_column(version.0), good, bad, machines])?;
            }
            Ok(())
        })
    }
}

impl Store {
    pub async fn record_deployments(&self, changes: DeploymentChanges) -> Result<(), StoreError> {
        Ok(self.db.write(move |sql| changes.commit(sql)).await?)
    }

    pub async fn live_releases(&self) -> Result<Vec<(PeerId, LiveRelease)>, StoreError> {
        let read =
            |row: &dyn Row| Ok((row.parsed(0)?, LiveRelease { file: row.parsed(1)?, version: version(row, 2)? }));
        Ok(self.db.read(move |sql| sql.all("SELECT machine, file, version FROM live_versions", &[], read)).await?)
    }

    /// Returns the results of those `versions` of a file that have any. The caller checks access to the file.
    pub async fn version_results(
        &self,
        file: FileId,
        versions: RangeInclusive<Version>,
    ) -> Result<BTreeMap<Version, VersionResults>, StoreError> {
        let read = move |sql: &dyn Sql| {
            let range = params![file.as_str(), to_column(versions.start().0), to_column(versions.end().0)];
            let select =
                "SELECT o.version, o.live, o.failed, o.offline, coalesce(f.machines, '[]'), coalesce(r.machines, '[]')
                          FROM outcomes o
                          LEFT JOIN failures f ON f.file = o.file AND f.version = o.version
                          LEFT JOIN relapses r ON r.file = o.file AND r.version = o.version
                          WHERE o.file = ?1 AND o.version >= ?2 AND o.version <= ?3";
            sql.all(select, range, |row| Ok((version(row, 0)?, results(row)?))).map(BTreeMap::from_iter)
        };
        Ok(self.db.read(read).await?)
    }
}

fn results(row: &dyn Row) -> Result<VersionResults, DbError> {
    let relapsed: BTreeSet<PeerId> = row.json(5)?;
    let (unhealthy, failed): (Vec<_>, _) =
        row.json::<Vec<PeerId>>(4)?.into_iter().partition(|id| relapsed.contains(id));

    let count = u32::try_from(unhealthy.len()).unwrap_or(u32::MAX);
    let outcome = Outcome {
        live: row.get::<u32>(1)?.saturating_add(count),
        unhealthy: count,
        failed: row.get::<u32>(2)?.saturating_sub(count),
        offline: row.get(3)?,
    };
    Ok(VersionResults { outcome, failed, unhealthy })
}

fn version(row: &dyn Row, index: usize) -> Result<Version, DbError> {
    Version::try_from(row.unsigned(index)?).map_err(|error| column_error(index, error))
}

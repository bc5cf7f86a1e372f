//! Stores staged rollouts. A file has at most one.

use std::collections::BTreeSet;
use std::time::Instant;

use grapevine_control::rollout::gate::{Coordination, Ledger, end_stale_rollouts};
use grapevine_control::wire::rollout::{Pause, Pulse, Rollout, State};
use grapevine_control::wire::set::Tie;
use grapevine_sqlite::DbError;
use shared::ids::FileId;

use crate::sql::{Sql, encoding_error, params, to_column};
use crate::store::catalogue::Committed;
use crate::store::error::StoreError;
use crate::store::metadata::{self, FileRecord};
use crate::store::{Store, StoreInner, candidate_blob, notes, orders, turns};

/// Key in `meta` for the [`Pulse`].
const PULSE: &str = "rollout_pulse";

/// The latest rollouts of all files, for metrics.
#[derive(Debug, Clone, Copy, Default)]
pub struct RolloutSummary {
    pub running: u64,
    pub paused: u64,
    pub aborted: u64,
    /// The longest time beyond its soak for which a rollout has not advanced, unless it waits by intent.
    pub stalled_ms: u64,
}

impl Store {
    /// Returns a file's latest rollout. The caller checks access to the file.
    pub async fn staged_rollout(&self, file: FileId) -> Result<Option<Rollout>, StoreError> {
        Ok(self.db.read(move |sql| load(sql, &file)).await?)
    }

    /// Returns the version that the candidate of a file's open or aborted rollout would become. The caller checks
    /// access to the file.
    pub async fn candidate(&self, file: FileId) -> Result<Option<FileRecord>, StoreError> {
        let read = move |sql: &dyn Sql| {
            let Some(rollout) = load(sql, &file)?.filter(Rollout::keeps_candidate) else { return Ok(None) };
            let update = rollout.candidate.update;
            let describe =
                |stored| FileRecord { id: update.file, version: update.version, name: update.name, ..stored };
            Ok::<_, DbError>(candidate_blob::load(sql, &file)?.map(describe))
        };
        Ok(self.db.read(read).await?)
    }

    /// Records that this host has been stepping the rollouts since `awake_since`, and returns the result.
    pub async fn renew_pulse(&self, awake_since: Instant) -> Result<Pulse, StoreError> {
        let renew = move |sql: &dyn Sql| {
            // Locks the row, so that another host cannot overwrite a gap.
            let lock = "INSERT INTO meta (key, value) VALUES (?1, '') ON CONFLICT (key) DO UPDATE SET key = ?1";
            sql.submit(lock, params![PULSE])?;
            let stored: String = sql.scalar("SELECT value FROM meta WHERE key = ?1", params![PULSE])?;
            let mut pulse: Pulse = serde_json::from_str(&stored).unwrap_or_default();
            pulse.beat(u64::try_from(awake_since.elapsed().as_millis()).unwrap_or(u64::MAX), sql.now_ms()?);
            let json = serde_json::to_string(&pulse).map_err(encoding_error)?;
            sql.submit("UPDATE meta SET value = ?2 WHERE key = ?1", params![PULSE, json])?;
            Ok::<_, DbError>(pulse)
        };
        Ok(self.db.write(renew).await?)
    }

    /// Changes the rollout and slots of a file, and of the other members of its set, given the database's time, and returns the result.
    pub async fn coordinate(
        &self,
        file: FileId,
        change: impl Fn(&mut Coordination, u64) + Send + 'static,
    ) -> Result<Coordination, StoreError> {
        let key = file.clone();
        let change = move |ledger: &mut Ledger, now_ms| {
            let rollout = ledger.get(&key).and_then(|it| it.rollout.as_ref()).filter(|it| it.keeps_candidate());
            let members = rollout.into_iter().flat_map(|it| &it.set).map(|member| member.file.clone());
            for file in members.chain([key]).collect::<BTreeSet<_>>() {
                change(ledger.entry(file).or_default(), now_ms);
            }
        };
        let (mut ledger, ()) = self.change_ledger([file.clone()].into(), change).await?;
        Ok(ledger.remove(&file).unwrap_or_default())
    }

    /// Changes the rollouts and slots of `files` and of all others that have slots, in one transaction. Publishes a candidate
    /// that has passed.
    pub async fn change_ledger<T: Send + 'static>(
        &self,
        files: BTreeSet<FileId>,
        change: impl FnOnce(&mut Ledger, u64) -> T + Send + 'static,
    ) -> Result<(Ledger, T), StoreError> {
        let stepped = self.change(None, move |inner, sql| {
            let before = lock_ledger(sql, files)?;
            let mut after = before.clone();
            end_stale_rollouts(&mut after);
            let result = change(&mut after, sql.now_ms()?);

            let mut committed = Committed::unchanged(());
            let mut changes = Vec::new();
            for ((file, after), before) in after.iter_mut().zip(before.into_values()) {
                if after.turns != before.turns {
                    turns::save(sql, file, &after.turns)?;
                }
                let Some((rollout, before)) = after.rollout.as_mut().zip(before.rollout) else { continue };
                if *rollout != before {
                    let note = (rollout.state != before.state).then(|| notes::of_rollout(sql, rollout)).transpose()?;
                    let latest = metadata::latest(sql, file)?;
                    committed = committed.and(inner.update_rollout(sql, rollout, &before, latest)?);
                    changes.extend(note.map(|note| (rollout.clone(), note)));
                }
            }
            // The first member speaks for its set.
            changes.retain(|(rollout, _)| !rollout.is_follower());
            changes.iter().try_for_each(|(rollout, _)| orders::add_set(sql, &promoted_set(&after, rollout)))?;
            inner.store_messages(sql, |announcer| {
                changes.into_iter().filter_map(|(rollout, note)| announcer.of_rollout(&rollout, note)).collect()
            })?;
            Ok::<_, StoreError>(committed.map(|()| (after, result)))
        });

        self.inner.announcing(stepped).await
    }

    pub async fn rollout_summary(&self) -> Result<RolloutSummary, StoreError> {
        let read = |sql: &dyn Sql| {
            let count = |state: &str| {
                let count: i64 = sql.scalar("SELECT count(*) FROM rollouts WHERE state = ?1", params![state])?;
                Ok::<_, DbError>(count.cast_unsigned())
            };
            let due_ms: Option<i64> = sql.scalar("SELECT min(due_ms) FROM rollouts WHERE is_active = 1", &[])?;
            let stalled_ms = sql.now_ms()?.saturating_sub(due_ms.map_or(u64::MAX, i64::cast_unsigned));
            let summary = RolloutSummary {
                running: count("running")?,
                paused: count("paused")?,
                aborted: count("aborted")?,
                stalled_ms,
            };
            Ok::<_, DbError>(summary)
        };
        Ok(self.db.read(read).await?)
    }
}

impl StoreInner {
    fn update_rollout(
        &self,
        sql: &dyn Sql,
        rollout: &mut Rollout,
        before: &Rollout,
        latest: Option<FileRecord>,
    ) -> Result<Committed<()>, StoreError> {
        let file = rollout.candidate.update.file.clone();
        let is_deleted = latest.is_none();
        let mut committed = Committed::unchanged(());
        if rollout.state == State::Passed
            && let Some(base) = latest
        {
            let candidate = candidate_blob::load(sql, &file)?.ok_or(StoreError::NotFound)?;
            let content = FileRecord { name: base.name.clone(), ..candidate };
            let promoted = self.append_version(sql, base, content)?;
            committed = promoted.map(|promoted| rollout.state = State::Promoted(promoted.version));
        }
        if before.is_open() && !rollout.is_open() {
            notes::end_rollout(sql, rollout)?;
            self.follow_rollout(sql, rollout)?;
        }
        if before.keeps_candidate() && !rollout.keeps_candidate() {
            committed = committed.releasing(self.schedule_deletion(sql, candidate_blob::release(sql, &file)?)?);
        }
        if is_deleted {
            sql.submit("DELETE FROM rollouts WHERE file = ?1", params![file.as_str()])?;
        } else {
            save(sql, rollout)?;
        }
        Ok(committed)
    }
}

/// Returns the versions that the members of a rollout's set have become, if they have.
fn promoted_set(ledger: &Ledger, rollout: &Rollout) -> Vec<Tie> {
    let promoted = |member: &Tie| match (&rollout.state, &ledger.get(&member.file)?.rollout.as_ref()?.state) {
        (State::Promoted(_), &State::Promoted(version)) => Some(Tie { version, ..member.clone() }),
        _ => None,
    };
    rollout.set.iter().filter_map(promoted).collect()
}

fn lock_ledger(sql: &dyn Sql, mut files: BTreeSet<FileId>) -> Result<Ledger, DbError> {
    // Two hosts must not give the same slot to different machines.
    sql.lock(format_args!("turns"))?;
    files.extend(turns::load_all(sql)?.into_iter().filter(|(_, it)| !it.slots.is_empty()).map(|(file, _)| file));

    let mut ledger = Ledger::new();
    while let Some(file) = files.pop_first() {
        metadata::lock_file(sql, &file)?;
        let latest = metadata::file_states(sql, std::iter::once(&file))?.into_iter().next().map(|(_, it)| it.version);
        let rollout = load(sql, &file)?;

        let members = rollout.iter().filter(|it| it.keeps_candidate()).flat_map(|it| &it.set).map(|it| &it.file);
        files.extend(members.filter(|member| **member != file && !ledger.contains_key(*member)).cloned());
        ledger.insert(file.clone(), Coordination { rollout, turns: turns::load(sql, &file)?, latest });
    }
    Ok(ledger)
}

/// Records whether a commit to a file had `--now`.
pub(super) fn set_urgent(sql: &dyn Sql, file: &FileId, is_urgent: bool) -> Result<(), DbError> {
    let mut turns = turns::load(sql, file)?;
    if !is_urgent && turns.urgent_until_ms == 0 {
        return Ok(());
    }
    turns.set_urgent(is_urgent, None, sql.now_ms()?);
    turns::save(sql, file, &turns)
}

pub(super) fn load(sql: &dyn Sql, file: &FileId) -> Result<Option<Rollout>, DbError> {
    sql.optional("SELECT rollout FROM rollouts WHERE file = ?1", params![file.as_str()], |row| row.json(0))
}

pub(super) fn save(sql: &dyn Sql, rollout: &Rollout) -> Result<(), DbError> {
    let state = match rollout.state {
        State::Running => "running",
        State::Paused(_) => "paused",
        State::Aborted(_) => "aborted",
        State::Passed | State::Promoted(_) | State::Superseded | State::Withdrawn => "ended",
    };
    let is_expected_to_advance = matches!(rollout.state, State::Running | State::Paused(Pause::Outage));
    let due_ms = is_expected_to_advance.then(|| to_column(rollout.progressed_ms + rollout.policy.soak_ms));
    let json = serde_json::to_string(rollout).map_err(encoding_error)?;
    let upsert = "INSERT INTO rollouts (file, state, is_active, due_ms, rollout) VALUES (?1, ?2, ?3, ?4, ?5)
                  ON CONFLICT (file) DO UPDATE SET state = ?2, is_active = ?3, due_ms = ?4, rollout = ?5";
    let file = &rollout.candidate.update.file;
    sql.submit(upsert, params![file.as_str(), state, i64::from(rollout.is_active()), due_ms, json])
}

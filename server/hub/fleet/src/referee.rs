//! Decides the outcomes of operations from what the machines report, and stores them.
//!
//! Hosts that share a database all do this. The first outcome that is stored counts.

use std::collections::BTreeMap;
use std::time::Duration;

use grapevine_base::clock;
use grapevine_base::error_chain::explain;
use grapevine_control::wire::facts::Changing;
use grapevine_control::wire::operation::{Operation, OperationId, OperationOutcome, OperationState};
use grapevine_control::wire::record::Record;
use grapevine_storage::store::Store;
use grapevine_storage::store::cases::Case;
use grapevine_storage::store::error::StoreError;
use grapevine_storage::store::releases::Release;
use tokio::select;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tracing::debug;

use crate::Fleet;
use crate::roster::Roster;
use crate::roster::operations::{Course, Measure};

/// How long failures must persist before they decide an operation. Machines retry twice in this time.
const FAILURE_GRACE_MS: u64 = 4000;
/// How long the host that has committed a retry may take to tell the machines. Until then, their results are the former ones.
const RETRY_DELAY_MS: u64 = 10_000;
/// Longest pause between reviews, which notices the end of a grace period and the operations of other hosts.
const TICK: Duration = Duration::from_millis(500);
/// The task pauses for this multiple of the time that it has spent on the roster, which bounds its load in a large fleet.
const IDLE_FACTOR: u32 = 4;

const NO_MACHINE: &str = "no machine is left to make the change: all are held or forgotten, or no longer deploy it";
const REPLACED: &str = "its subject has been changed or deleted";

/// One host's short memory of the watched operations.
#[derive(Debug, Default)]
pub(crate) struct Referee {
    /// Since when each has been failing, in Unix milliseconds.
    failing_since: BTreeMap<OperationId, u64>,
    /// As the dashboards know them.
    announced: BTreeMap<OperationId, Operation>,
}

impl Referee {
    /// Returns the records that must be stored again.
    pub(crate) fn review(&mut self, roster: &mut Roster, cases: Vec<Case>, now_ms: u64) -> Vec<Record> {
        roster.refresh_names();
        roster.set_watched(cases.iter().map(|case| &case.record.operation));
        roster.begun.retain(|id| now_ms < id.0 + RETRY_DELAY_MS);
        self.announce(roster, &cases);
        self.failing_since.retain(|id, _| self.announced.contains_key(id));

        let is_due = |Case { record, .. }: &Case| {
            !record.operation.repeated
                || record.operation.id.is_some_and(|id| roster.begun.contains(&id) || now_ms >= id.0 + RETRY_DELAY_MS)
        };
        cases.into_iter().filter(is_due).filter_map(|case| self.decide(roster, &case, now_ms)).collect()
    }

    fn announce(&mut self, roster: &Roster, cases: &[Case]) {
        let operations = cases.iter().map(|case| &case.record.operation);
        let watched: BTreeMap<_, _> = operations.filter_map(|it| Some((it.id?, it.clone()))).collect();
        let known = std::mem::replace(&mut self.announced, watched);

        let differs = |one: &BTreeMap<_, Operation>, (id, operation): &(&OperationId, &Operation)| {
            one.get(*id).is_none_or(|other| other.outcome != operation.outcome)
        };
        let ended = known.iter().filter(|it| differs(&self.announced, it));
        let begun = self.announced.iter().filter(|(id, _)| !known.contains_key(*id));
        ended.chain(begun).for_each(|(_, operation)| roster.announce_operation(operation));
    }

    fn decide(&mut self, roster: &Roster, Case { record: stored, releases }: &Case, now_ms: u64) -> Option<Record> {
        let id = stored.operation.id?;
        let now = clock::rfc3339(now_ms);
        let mut record = stored.clone();
        for release in releases {
            follow(&mut record, release, &now);
        }
        if !record.is_watched {
            return Some(record);
        }

        let Measure { operation, finished, mut course, .. } = roster.measure(&record, &Vec::from_iter(releases));
        if releases.len() < record.operation.artifacts().count() {
            course = Course::Replaced;
        }
        if course != Course::Failing {
            self.failing_since.remove(&id);
        }

        record.finished = finished;
        record.was_incomplete |= operation.state == OperationState::Incomplete && operation.done > 0;
        let is_news = record != *stored;
        let is_deserted = operation.total == 0;
        let reason = if is_deserted { Some(NO_MACHINE.to_owned()) } else { operation.reason.clone() };
        if record.operation.is_open() && course != Course::Replaced {
            record.operation = operation;
        }

        match course {
            Course::Going => {}
            Course::Complete => record.complete(&now),
            Course::Replaced => record.end(OperationOutcome::Superseded, Some(REPLACED), &now),
            Course::Failing => {
                if now_ms >= *self.failing_since.entry(id).or_insert(now_ms) + FAILURE_GRACE_MS {
                    record.end(OperationOutcome::Failed, reason.as_deref(), &now);
                    // No machine is left that could recover.
                    record.is_watched = !is_deserted;
                }
            }
        }
        (is_news || !record.is_watched || record.operation.outcome != stored.operation.outcome).then_some(record)
    }
}

/// The transaction that ends a rollout does this too, unless it is that of a host which records no operations.
fn follow(record: &mut Record, Release { latest, rollout, promoted, .. }: &Release, now: &str) {
    if let Some(rollout) = rollout {
        record.follow(rollout, now);
    } else if record.operation.staged && *promoted == Some(record.mark) {
        record.promote(&latest.id, latest.version);
    }
}

impl Fleet {
    /// Decides the operations in `store` until the fleet stops. Call it once the local peers have joined the roster.
    pub fn decide_operations_in(&self, store: Store) {
        let fleet = self.clone();
        self.spawn(async move {
            let mut changes = fleet.changes();
            loop {
                changes.mark_unchanged();
                let busy = fleet.review_operations(&store).await;
                sleep(busy.unwrap_or_default() * IDLE_FACTOR).await;

                select! {
                    () = fleet.0.operation_begun.notified() => {}
                    Ok(()) = changes.changed(), if busy.is_some() => {}
                    () = sleep(TICK), if busy.is_some() || store.shared_db().is_some() => {}
                }
            }
        });
    }

    /// Stores the outcomes that the reports so far allow. Returns how long it has taken to find them, or `None` if no operation
    /// is watched.
    pub async fn review_operations(&self, store: &Store) -> Option<Duration> {
        let mut referee = self.0.referee.lock().await;
        let started = Instant::now();
        let review = async {
            let (cases, now_ms) = store.watched_operations().await?;
            let is_idle = cases.is_empty();
            let changed = referee.review(&mut self.0.roster.lock(), cases, now_ms);
            let busy = started.elapsed();

            if !changed.is_empty() {
                store.update_operations(changed).await?;
                self.0.decisions.send_replace(());
                self.0.operation_begun.notify_one();
            }
            Ok::<_, StoreError>((!is_idle).then_some(busy))
        };

        // The store reports outages and full disks.
        review.await.unwrap_or_else(|error| {
            debug!("[Rollout] failed to decide the operations: {}", explain(&error));
            Some(TICK / IDLE_FACTOR)
        })
    }

    /// Says that the machines have been told of an operation which this host has stored.
    pub fn follow_operation(&self, id: OperationId) {
        self.0.roster.lock().begun.insert(id);
        self.0.operation_begun.notify_one();
    }

    /// Returns a receiver that is notified when this host has stored the progress of an operation.
    pub fn decisions(&self) -> watch::Receiver<()> {
        self.0.decisions.subscribe()
    }

    /// Returns an operation with its present progress, and the machines that are changing.
    pub fn operation(&self, Case { record, releases }: &Case) -> (Operation, Vec<Changing>) {
        let mut roster = self.0.roster.lock();
        roster.refresh_names();
        roster.describe_operation(record, &Vec::from_iter(releases))
    }
}

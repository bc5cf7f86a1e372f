//! Drives staged rollouts: steps them with what machines report, and tells the machines what is committed. Internal.
//!
//! Hosts that share a database all do this. A step locks the file, so none needs to lead.

use std::sync::Arc;
use std::time::Duration;

use grapevine_base::error_chain::explain;
use grapevine_storage::store::Store;
use grapevine_storage::store::error::StoreError;
use shared::format::printable;
use shared::ids::{FileId, PeerId};
use shared::rollout::coordinator::Observations;
use shared::wire::rollout::{Rollout, State};
use shared::wire::status::NameKey;
use shared::wire::status_message::ToMachine;
use shared::wire::trial::{RolloutEnd, RolloutId};
use shared::wire::update::FileUpdate;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, info, warn};

use crate::Fleet;
use crate::roster::trials::key_of;

/// Longest pause between steps, which notices deadlines and the changes of other hosts.
const TICK: Duration = Duration::from_millis(500);

impl Fleet {
    /// Drives the rollouts in `store` until the fleet stops.
    #[doc(hidden)]
    pub fn drive_rollouts_in(&self, store: Store) {
        let fleet = self.clone();
        self.spawn(async move {
            loop {
                let started = Instant::now();
                let is_idle = fleet.step_rollouts(&store).await.unwrap_or_else(|error| {
                    // The store reports outages and full disks.
                    debug!("[Rollout] failed to step the rollouts: {}", explain(&error));
                    false
                });
                // Batches the reports of many machines.
                sleep(started.elapsed().min(TICK)).await;
                let changed = fleet.0.rollouts_changed.notified();
                if is_idle && store.shared_db().is_none() { changed.await } else { drop(timeout(TICK, changed).await) }
            }
        });
    }

    /// Makes the next step happen now.
    #[doc(hidden)]
    pub fn wake_rollouts(&self) {
        self.0.rollouts_changed.notify_one();
    }

    /// Watches the open rollouts' candidates, which the origin peer must serve.
    #[doc(hidden)]
    pub fn candidates(&self) -> watch::Receiver<Vec<Arc<FileUpdate>>> {
        self.0.candidates.subscribe()
    }

    /// Returns whether an online machine could try a candidate for the name.
    #[doc(hidden)]
    pub fn can_stage(&self, name: NameKey, file: Option<&FileId>) -> bool {
        !self.0.roster.lock().observations(name, file, None).online.is_empty()
    }

    /// Returns the number of machines that deploy a rollout's name, and the online machines that wait for its promotion.
    #[doc(hidden)]
    pub fn audience(&self, rollout: &Rollout) -> (usize, Vec<String>) {
        (self.observations(rollout).deploying, self.0.roster.lock().unstaged(&rollout.candidate.update))
    }

    fn observations(&self, Rollout { candidate, .. }: &Rollout) -> Observations {
        let observe =
            |key| self.0.roster.lock().observations(key, Some(&candidate.update.file), Some(candidate.rollout));
        key_of(&candidate.update).map(observe).unwrap_or_default()
    }

    /// Returns whether there is nothing to do until a machine reports or a rollout begins.
    async fn step_rollouts(&self, store: &Store) -> Result<bool, StoreError> {
        // Read before the database, which therefore has every rollout that these reports can be about.
        let mut unended = self.0.roster.lock().unended_trials();
        let (active, now_ms) = store.active_rollouts().await?;
        let is_idle = active.is_empty() && unended.is_empty();
        let mut stepped = Vec::new();
        for rollout in active {
            let (rollout, now_ms) = self.step(store, rollout, now_ms).await?;
            if rollout.is_open() {
                unended.remove(&(rollout.candidate.update.file.clone(), rollout.candidate.rollout));
            }
            stepped.push((rollout, now_ms));
        }
        let open = stepped.iter().filter(|(rollout, _)| rollout.is_open() && self.0.roster.lock().knows_base(rollout));
        let candidates: Vec<_> = open.map(|(rollout, _)| Arc::new(rollout.candidate.update.clone())).collect();
        self.0.candidates.send_if_modified(|known| std::mem::replace(known, candidates) != *known);
        for (rollout, now_ms) in &stepped {
            self.0.roster.lock().send_offers(rollout, *now_ms);
        }
        for ((file, rollout), machines) in unended {
            self.end_trials(store, file, rollout, machines).await?;
        }
        Ok(is_idle)
    }

    /// Tells `machines`, which report about a rollout that is not open, to leave it.
    async fn end_trials(
        &self,
        store: &Store,
        file: FileId,
        rollout: RolloutId,
        machines: Vec<PeerId>,
    ) -> Result<(), StoreError> {
        // Machines also report the rollouts of other servers in the overlay.
        let Some(latest) = store.latest_versions(std::slice::from_ref(&file)).await?.remove(&file) else {
            self.0.roster.lock().ignore_trials(&file, rollout, &machines);
            return Ok(());
        };
        let stored = store.staged_rollout(file.clone()).await?.filter(|stored| stored.candidate.rollout == rollout);
        if stored.as_ref().is_some_and(|stored| stored.is_undone() && !stored.is_active()) {
            let returned = machines.clone();
            store.change_rollout(file.clone(), move |stored, now_ms| stored.hear(&returned, now_ms)).await?;
        }
        // Without a row, as after a restore, the machines return to what the catalogue has.
        let has_moved_on = stored.is_some_and(|stored| !stored.is_undone() && latest > stored.candidate.base);
        let mut roster = self.0.roster.lock();
        for machine in machines {
            roster
                .send_trial_request(machine, ToMachine::End(RolloutEnd { file: file.clone(), rollout, has_moved_on }));
        }
        Ok(())
    }

    /// Commits a step unless it would change nothing. Returns the stored rollout and the database's time.
    async fn step(&self, store: &Store, rollout: Rollout, now_ms: u64) -> Result<(Rollout, u64), StoreError> {
        let observations = self.observations(&rollout);
        if !rollout.clone().step(&observations, now_ms) {
            return Ok((rollout, now_ms));
        }
        let id = rollout.candidate.rollout;
        let step = move |stored: &mut Rollout, now_ms| {
            if stored.candidate.rollout == id {
                stored.step(&observations, now_ms);
            }
        };
        let (stepped, now_ms) = store.change_rollout(rollout.candidate.update.file.clone(), step).await?;
        if stepped.state != rollout.state {
            log_state(&stepped);
        }
        Ok((stepped, now_ms))
    }
}

fn log_state(Rollout { candidate, state, .. }: &Rollout) {
    let name = printable(&candidate.update.name);
    match state {
        State::Promoted(version) => info!("[Rollout] promoted {name} v{version}"),
        State::Aborted(reason) => warn!("[Rollout] aborted the rollout of {name}: {}", printable(reason)),
        State::Paused(_) => {
            info!("[Rollout] paused the rollout of {name}; resume it with `grapevine rollout resume {name}`");
        }
        State::Running | State::Passed | State::Superseded | State::Withdrawn => {}
    }
}

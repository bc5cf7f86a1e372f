//! Drives staged rollouts: steps them with what machines report, and tells the machines what is committed. Internal.
//!
//! Hosts that share a database all do this. A step locks the file, so none needs to lead.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use grapevine_base::error_chain::explain;
use grapevine_storage::store::Store;
use grapevine_storage::store::error::StoreError;
use shared::format::printable;
use shared::ids::{FileId, PeerId};
use shared::rollout::coordinator::{HEARTBEAT_MS, Observations};
use shared::wire::release_event::ReleaseEvent;
use shared::wire::rollout::{Pulse, Rollout, State};
use shared::wire::status::NameKey;
use shared::wire::status_message::ToMachine;
use shared::wire::trial::{RolloutEnd, RolloutId};
use shared::wire::update::FileUpdate;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, info, warn};

use crate::Fleet;
use crate::versions::key_of;

/// Longest pause between steps, which notices deadlines and the changes of other hosts.
const TICK: Duration = Duration::from_millis(500);
/// Beyond this, a host that was suspended or waited for its database counts as having been down.
const MAX_STALL: Duration = Duration::from_secs(10);

struct Driver {
    fleet: Fleet,
    store: Store,
    /// Since when this host has been able to step rollouts, and when it last showed that.
    awake_since: Instant,
    awake_at: Instant,
    /// The stored pulse, and when this host last renewed it.
    pulse: Option<(Pulse, Instant)>,
    /// The active rollouts as the event stream knows them.
    announced: BTreeMap<FileId, Rollout>,
}

impl Fleet {
    /// Drives the rollouts in `store` until the fleet stops.
    #[doc(hidden)]
    pub fn drive_rollouts_in(&self, store: Store) {
        let now = Instant::now();
        let announced = BTreeMap::new();
        self.spawn(
            Driver { fleet: self.clone(), store, awake_since: now, awake_at: now, pulse: None, announced }.run(),
        );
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
}

impl Driver {
    async fn run(mut self) {
        loop {
            let started = Instant::now();
            let is_idle = self.step_all().await.unwrap_or_else(|error| {
                // The store reports outages and full disks.
                debug!("[Rollout] failed to step the rollouts: {}", explain(&error));
                self.wake_up();
                false
            });
            // Batches the reports of many machines.
            sleep(started.elapsed().min(TICK)).await;
            let changed = self.fleet.0.rollouts_changed.notified();
            if is_idle && self.store.shared_db().is_none() { changed.await } else { drop(timeout(TICK, changed).await) }
        }
    }

    fn wake_up(&mut self) {
        self.awake_since = Instant::now();
        self.pulse = None;
    }

    /// Returns the pulse, and renews it first if that is due.
    async fn beat(&mut self) -> Result<Pulse, StoreError> {
        if std::mem::replace(&mut self.awake_at, Instant::now()).elapsed() > MAX_STALL {
            self.wake_up();
        }
        if let Some((pulse, _)) =
            self.pulse.clone().filter(|(_, at)| at.elapsed() < Duration::from_millis(HEARTBEAT_MS))
        {
            return Ok(pulse);
        }
        let pulse = self.store.renew_pulse(self.awake_since.into_std()).await?;
        self.pulse = Some((pulse.clone(), Instant::now()));
        Ok(pulse)
    }

    /// Returns whether there is nothing to do until a machine reports or a rollout begins.
    async fn step_all(&mut self) -> Result<bool, StoreError> {
        // Read before the database, which therefore has every rollout that these reports can be about.
        let mut unended = self.fleet.0.roster.lock().unended_trials();
        let (active, read_ms) = self.store.active_rollouts().await?;
        let read_at = Instant::now();
        let is_idle = active.is_empty() && unended.is_empty();
        self.serve_candidates(&active);
        let files: Vec<_> = active.iter().map(|rollout| rollout.candidate.update.file.clone()).collect();
        let latest = self.store.latest_versions(&files).await?;
        let mut ended: BTreeSet<_> = self.announced.keys().cloned().collect();
        for rollout in active {
            ended.remove(&rollout.candidate.update.file);
            self.announce(&rollout);
            let now_ms = read_ms + u64::try_from(read_at.elapsed().as_millis()).unwrap_or_default();
            let has_base = latest.get(&rollout.candidate.update.file) == Some(&rollout.candidate.base);
            let (rollout, now_ms) = self.step(rollout, has_base, now_ms).await?;
            if rollout.is_open() {
                unended.remove(&(rollout.candidate.update.file.clone(), rollout.candidate.rollout));
            }
            self.fleet.0.roster.lock().send_offers(&rollout, now_ms);
            self.announce(&rollout);
        }
        for file in ended {
            match self.store.staged_rollout(file.clone()).await? {
                Some(stored) => self.announce(&stored),
                None => self.announce_end(&file),
            }
            self.announced.remove(&file);
        }
        for ((file, rollout), machines) in unended {
            self.end_trials(file, rollout, machines).await?;
        }
        Ok(is_idle)
    }

    fn serve_candidates(&self, active: &[Rollout]) {
        let open = active.iter().filter(|it| it.is_open() && self.fleet.0.roster.lock().knows_base(it));
        let candidates: Vec<_> = open.map(|rollout| Arc::new(rollout.candidate.update.clone())).collect();
        self.fleet.0.candidates.send_if_modified(|known| std::mem::replace(known, candidates) != *known);
    }

    /// Publishes an event if a rollout has changed, whichever host or request changed it.
    fn announce(&mut self, rollout: &Rollout) {
        let FileUpdate { file, version, .. } = &rollout.candidate.update;
        if self.announced.get(file).is_some_and(|known| known.candidate.rollout != rollout.candidate.rollout) {
            self.announce_end(file);
        }
        let event = match self.announced.get(file) {
            Some(known) if known == rollout => return,
            Some(known) if known.event() == rollout.event() => ReleaseEvent::Progress,
            // A machine that returns makes an ended rollout active again.
            None if !rollout.is_open() => ReleaseEvent::Progress,
            _ => rollout.event(),
        };
        self.announced.insert(file.clone(), rollout.clone());
        self.fleet.update(|roster| roster.hub().emit_release(file.clone(), *version, event));
    }

    /// Ends a rollout whose row has been replaced or deleted.
    fn announce_end(&mut self, file: &FileId) {
        if let Some(known) = self.announced.get(file).filter(|known| known.is_open()) {
            self.announce(&Rollout { state: State::Superseded, ..known.clone() });
        }
        self.announced.remove(file);
    }

    /// Tells `machines`, which report about a rollout that is not open, to leave it.
    async fn end_trials(&self, file: FileId, rollout: RolloutId, machines: Vec<PeerId>) -> Result<(), StoreError> {
        let Self { fleet, store, .. } = self;
        // Machines also report the rollouts of other servers in the overlay.
        let Some(latest) = store.latest_versions(std::slice::from_ref(&file)).await?.remove(&file) else {
            fleet.0.roster.lock().ignore_trials(&file, rollout, &machines);
            return Ok(());
        };
        let stored = store.staged_rollout(file.clone()).await?.filter(|stored| stored.candidate.rollout == rollout);
        if stored.as_ref().is_some_and(|stored| stored.is_undone() && !stored.is_active()) {
            let returned = machines.clone();
            store.change_rollout(file.clone(), move |stored, now_ms| stored.hear(&returned, now_ms)).await?;
        }
        // Without a row, as after a restore, the machines return to what the catalogue has.
        let has_moved_on = stored.is_some_and(|stored| !stored.is_undone() && latest > stored.candidate.base);
        let mut roster = fleet.0.roster.lock();
        for machine in machines {
            roster
                .send_trial_request(machine, ToMachine::End(RolloutEnd { file: file.clone(), rollout, has_moved_on }));
        }
        Ok(())
    }

    /// Commits a step unless it would change nothing. Returns the stored rollout and the database's time.
    /// The store ends an open rollout whose base is no longer the latest version.
    async fn step(&mut self, rollout: Rollout, has_base: bool, now_ms: u64) -> Result<(Rollout, u64), StoreError> {
        let pulse = self.beat().await?;
        let observations = Observations { pulse, ..self.fleet.observations(&rollout) };
        if (has_base || !rollout.is_open()) && !rollout.clone().step(&observations, now_ms) {
            return Ok((rollout, now_ms));
        }
        let id = rollout.candidate.rollout;
        let step = move |stored: &mut Rollout, now_ms| {
            if stored.candidate.rollout == id {
                stored.step(&observations, now_ms);
            }
        };
        let (stepped, now_ms) = self.store.change_rollout(rollout.candidate.update.file.clone(), step).await?;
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

//! Drives rollouts and turns: steps them with what machines report, and tells the machines what is committed. Internal.
//!
//! Hosts that share a database all do this. A step locks the file, so none needs to lead.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use grapevine_base::error_chain::explain;
use grapevine_base::hint::Hint;
use grapevine_control::rollout::coordinator::{HEARTBEAT_MS, Observation, Observations};
use grapevine_control::rollout::services::Services;
use grapevine_control::rollout::turns::Coordination;
use grapevine_control::wire::halt::Halt;
use grapevine_control::wire::rollout::{Pulse, Rollout, State};
use grapevine_control::wire::status_message::ToMachine;
use grapevine_control::wire::trial::{RolloutEnd, RolloutId};
use grapevine_control::wire::turn::Turns;
use grapevine_storage::store::Store;
use grapevine_storage::store::error::StoreError;
use grapevine_storage::store::turns::Agenda;
use shared::format::printable;
use shared::ids::{FileId, PeerId, UserId, Version};
use shared::wire::release_event::ReleaseEvent;
use shared::wire::status::NameKey;
use shared::wire::update::FileUpdate;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, info, warn};

use crate::Fleet;
use crate::machine::Machine;
use crate::roster::services::Declared;
use crate::standing::Part;
use crate::versions::key_of;

/// Longest pause between steps, which notices deadlines and the changes of other hosts.
const TICK: Duration = Duration::from_millis(500);
/// Beyond this, a host that was suspended or waited for its database counts as having been down.
const MAX_STALL: Duration = Duration::from_secs(10);

/// The machines that deploy a rollout's name. See [`grapevine_control::wire::rollout::StagesOut`].
#[derive(Debug, Default)]
pub struct Audience {
    pub machines: usize,
    pub unstaged: Vec<String>,
    pub reverting: Vec<String>,
    pub reverting_to: BTreeSet<Version>,
    /// Whether any of `reverting` is online.
    pub is_reverting: bool,
    pub halt: Option<Halt>,
    pub held: Vec<String>,
}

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
    /// The unsettled files, and those that have a policy record with its time, as the event stream knows them.
    settings: BTreeSet<(FileId, Option<u64>)>,
}

/// The inputs that the steps of all files share.
struct Round {
    services: Services,
    /// The name of each file that has a claim.
    claimed: BTreeMap<FileId, NameKey>,
    /// As the steps so far have left them.
    turns: BTreeMap<FileId, Turns>,
    latest: BTreeMap<FileId, Version>,
}

impl Fleet {
    /// Drives the rollouts in `store` until the fleet stops.
    #[doc(hidden)]
    pub fn drive_rollouts_in(&self, store: Store) {
        let now = Instant::now();
        let announced = BTreeMap::new();
        self.spawn(
            Driver {
                fleet: self.clone(),
                store,
                awake_since: now,
                awake_at: now,
                pulse: None,
                announced,
                settings: BTreeSet::new(),
            }
            .run(),
        );
    }

    /// Adopts the policies that machines remember and `store` lacks, as the next step would.
    #[doc(hidden)]
    pub async fn recover_policies(&self, store: &Store) -> Result<(), StoreError> {
        let newer = self.0.roster.lock().exchange_policies(&BTreeMap::new());
        store.recover_policies(newer).await.map(drop)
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
    pub fn can_stage(&self, name: NameKey, file: &FileId) -> bool {
        let takes_part = |it: &Machine| it.trials().is_some() && !it.is_held() && !it.is_out_of_service(name);
        self.0.roster.lock().deploying(name, file).any(|(_, machine)| takes_part(machine))
    }

    #[doc(hidden)]
    pub fn declared(&self, name: NameKey) -> Declared {
        self.0.roster.lock().declared(name)
    }

    #[doc(hidden)]
    pub fn audience(&self, rollout: &Rollout) -> Audience {
        let update = &rollout.candidate.update;
        let Some(key) = key_of(update) else { return Audience::default() };
        let roster = self.0.roster.lock();
        let deploying = || roster.deploying(key, &update.file).filter(|(_, machine)| !machine.is_held());
        let is_reverting = |(id, machine): &(&PeerId, &Machine)| {
            let runs_candidate = || machine.records.get(&key).is_some_and(|record| record.candidate().is_some());
            rollout.is_undone() && machine.part(id, rollout).map_or_else(runs_candidate, Part::is_on_candidate)
        };
        Audience {
            machines: deploying().count(),
            unstaged: roster.unstaged(update),
            reverting: deploying().filter(is_reverting).map(|(_, machine)| machine.name.clone()).collect(),
            reverting_to: deploying()
                .filter(is_reverting)
                .filter_map(|(_, it)| it.live.get(&update.file))
                .flatten()
                .copied()
                .collect(),
            is_reverting: deploying().filter(is_reverting).any(|(_, machine)| machine.is_online()),
            halt: if rollout.is_undone() { roster.halt(&update.file) } else { None },
            held: roster.held(key, &update.file),
        }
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
        let Agenda { mut files, unsettled, holds, policies, now_ms: read_ms } = self.store.agenda().await?;
        let read_at = Instant::now();
        let newer = self.fleet.0.roster.lock().exchange_policies(&policies);
        if self.store.recover_policies(newer).await? {
            return Ok(false);
        }
        let settings = unsettled.iter().filter(|(_, it)| **it).map(|(file, _)| (file.clone(), None));
        let settings = settings.chain(policies.values().map(|it| (it.file.clone(), Some(it.at_ms)))).collect();
        let known = std::mem::replace(&mut self.settings, settings);
        let (services, claimed) = self.fleet.update(|roster| {
            known.symmetric_difference(&self.settings).for_each(|(file, _)| roster.announce_progress(file));
            for (machine, hold) in holds {
                roster.set_hold(machine, hold);
            }
            let services = roster.services(&files);
            roster.announce_policies(&services);
            roster.announce_unsettled(&unsettled);
            (services, roster.claimed_files())
        });
        let reported: BTreeSet<_> = unended.keys().map(|(file, _)| file).chain(claimed.keys()).collect();
        files.retain(|file, it| it.rollout.is_some() || !it.turns.holders.is_empty() || reported.contains(file));
        let is_idle = files.is_empty() && reported.is_empty();
        self.serve_candidates(&files);
        let latest =
            self.store.latest_versions(&files.keys().chain(claimed.keys()).cloned().collect::<Vec<_>>()).await?;
        // Machines also ask about the names of other servers in the overlay.
        for file in claimed.keys().filter(|file| latest.contains_key(file)) {
            files.entry(file.clone()).or_default();
        }
        let turns = files.iter().map(|(file, coordination)| (file.clone(), coordination.turns.clone())).collect();
        let mut round = Round { services, claimed, turns, latest };
        let mut ended: BTreeSet<_> = self.announced.keys().cloned().collect();
        for (file, coordination) in files {
            let now_ms = read_ms + u64::try_from(read_at.elapsed().as_millis()).unwrap_or_default();
            ended.retain(|it| *it != file || coordination.rollout.is_none());
            let (open, withheld) = self.drive(&file, coordination, &mut round, now_ms).await?;
            for ((_, rollout), machines) in unended.range_mut((file.clone(), 0)..=(file, RolloutId::MAX)) {
                machines.retain(|machine| open != Some(*rollout) && !withheld.contains(machine));
            }
        }
        unended.retain(|_, machines| !machines.is_empty());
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

    /// Steps one file, and tells its machines the result. Returns its open rollout, and the peers of release 0.3.0 that
    /// must hear nothing before their turn.
    async fn drive(
        &mut self,
        file: &FileId,
        mut coordination: Coordination,
        round: &mut Round,
        now_ms: u64,
    ) -> Result<(Option<RolloutId>, BTreeSet<PeerId>), StoreError> {
        let is_active = coordination.rollout.is_some();
        let pulse = if let Some(rollout) = &coordination.rollout {
            self.announce(rollout);
            self.beat().await?
        } else {
            coordination.rollout = self.store.staged_rollout(file.clone()).await?;
            Pulse::default()
        };
        let of_rollout = match &coordination.rollout {
            Some(rollout) if is_active => key_of(&rollout.candidate.update),
            Some(_) | None => None,
        };
        let key = of_rollout.or_else(|| self.fleet.0.roster.lock().key_of_file(file));
        let key = key.or(round.claimed.get(file).copied());
        let trials = coordination.rollout.iter().flat_map(|rollout| rollout.trials.keys());
        let known = trials.chain(coordination.turns.holders.keys());
        let seen = key.map(|key| self.fleet.0.roster.lock().observations(key, file, &round.services, known));
        let observations = Arc::new(Observations { pulse, ..seen.unwrap_or_default() });
        let siblings =
            key.map(|key| self.fleet.0.roster.lock().sibling_files(key, &round.services)).unwrap_or_default();
        coordination.sibling_turns = siblings.iter().filter_map(|file| round.turns.get(file).cloned()).collect();
        let latest = round.latest.get(file).copied();
        let (stepped, now_ms) = self.step(file, siblings, coordination, latest, &observations, now_ms).await?;
        round.turns.insert(file.clone(), stepped.turns.clone());
        let turns = stepped.pace(&observations).map(|_| &stepped.turns);
        let is_withheld = |(id, seen): &(&PeerId, &Observation)| {
            seen.claim.is_none() && turns.is_some() && stepped.is_waiting(id, seen)
        };
        let withheld = observations.online.iter().filter(is_withheld).map(|(id, _)| *id).collect();
        self.fleet.0.roster.lock().answer_claims(file, turns, &observations);
        if let Some(rollout) = stepped.rollout.as_ref().filter(|rollout| is_active || rollout.is_open()) {
            self.fleet.0.roster.lock().send_offers(rollout, &withheld, now_ms);
            self.announce(rollout);
        }
        Ok((stepped.rollout.filter(Rollout::is_open).map(|rollout| rollout.candidate.rollout), withheld))
    }

    fn serve_candidates(&self, files: &BTreeMap<FileId, Coordination>) {
        let active = files.values().filter_map(|coordination| coordination.rollout.as_ref());
        let open = active.filter(|it| it.is_open() && self.fleet.0.roster.lock().knows_base(it));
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
            let hear =
                move |it: &mut Coordination, now_ms| it.rollout.iter_mut().for_each(|it| it.hear(&returned, now_ms));
            store.coordinate(file.clone(), Vec::new(), hear).await?;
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

    /// Commits a step unless it would change nothing. Returns what is stored, and the database's time.
    async fn step(
        &self,
        file: &FileId,
        siblings: Vec<FileId>,
        known: Coordination,
        latest: Option<Version>,
        observations: &Arc<Observations>,
        now_ms: u64,
    ) -> Result<(Coordination, u64), StoreError> {
        let mut tried = known.clone();
        tried.step(observations, now_ms);
        // The store ends an open rollout whose base is no longer the latest version.
        let has_base = known.rollout.as_ref().is_none_or(|it| !it.is_open() || latest == Some(it.candidate.base));
        if has_base && tried == known {
            return Ok((known, now_ms));
        }
        let observations = Arc::clone(observations);
        let step = move |stored: &mut Coordination, now_ms| stored.step(&observations, now_ms);
        let (stepped, now_ms) = self.store.coordinate(file.clone(), siblings, step).await?;
        if let Some(rollout) =
            stepped.rollout.as_ref().filter(|it| known.rollout.is_some_and(|was| was.state != it.state))
        {
            log_state(rollout);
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
            let owner = candidate.update.owner.as_ref().map_or("OWNER", UserId::as_str);
            let resume = Hint::for_name("rollout resume", owner, &name);
            info!("[Rollout] paused the rollout of {name}; resume it with {resume}");
        }
        State::Running | State::Passed | State::Superseded | State::Withdrawn => {}
    }
}

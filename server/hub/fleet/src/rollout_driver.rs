//! Drives rollouts and turns: steps them with what machines report, and tells the machines what is committed.
//!
//! Hosts that share a database all do this. A step is one transaction, so none needs to lead.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use grapevine_base::error_chain::explain;
use grapevine_base::hint::Hint;
use grapevine_control::rollout::coordinator::HEARTBEAT_MS;
use grapevine_control::rollout::gate::Coordination;
use grapevine_control::rollout::gate::{self, Findings, Ledger, View};
use grapevine_control::wire::facts::Changing;
use grapevine_control::wire::halt::Halt;
use grapevine_control::wire::rollout::{Pulse, Rollout, State};
use grapevine_control::wire::status_message::ToMachine;
use grapevine_control::wire::trial::{RolloutEnd, RolloutId};
use grapevine_control::wire::urgency::Urgent;
use grapevine_control::wire::wait::Wait;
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
use crate::rollout_driver::backend::{Backend, Server};
use crate::roster::services::Declared;
use crate::versions::key_of;

mod backend;
#[cfg(test)]
mod tests;

/// The row for the slots that machines may hold after a restore. No file has this ID.
const RESTORED: &str = "candidate:";
/// Longest pause between steps, which notices deadlines and the changes of other hosts.
const TICK: Duration = Duration::from_millis(500);
/// Beyond this, a host that was suspended or waited for its database counts as having been down.
const MAX_STALL: Duration = Duration::from_secs(10);

/// The machines that deploy a rollout's name. See [`grapevine_control::wire::rollout::StagesOut`].
#[derive(Debug, Default)]
pub struct Audience {
    pub machines: usize,
    pub unstaged: Vec<String>,
    pub changing: Vec<Changing>,
    pub reverting: Vec<String>,
    pub reverting_to: BTreeSet<Version>,
    /// Whether any of `reverting` is online.
    pub is_reverting: bool,
    pub halt: Option<Halt>,
    pub blocked: Option<Wait>,
    pub held: Vec<String>,
}

struct Driver<B> {
    backend: B,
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

impl Fleet {
    /// Drives the rollouts in `store` until the fleet stops.
    pub fn drive_rollouts_in(&self, store: Store) {
        self.spawn(Driver::new(Server { fleet: self.clone(), store }).run());
    }

    /// After a restore, counts every known machine as a holder until it reports, because a backup lacks the slots that were
    /// granted later. `is_restored` refers to the data directory.
    pub async fn presume_slots(&self, store: &Store, is_restored: bool) -> Result<(), StoreError> {
        if (is_restored || store.is_from_dump().await?)
            && let Ok(row) = RESTORED.parse()
        {
            let slots = self.0.roster.lock().presumed_slots();
            store.coordinate(row, move |stored, _| stored.turns.slots.clone_from(&slots)).await?;
        }
        store.mark_database().await
    }

    /// Adopts the policies that machines remember and `store` lacks, as the next step would.
    pub async fn recover_policies(&self, store: &Store) -> Result<(), StoreError> {
        let newer = self.0.roster.lock().exchange_policies(&BTreeMap::new());
        store.recover_policies(newer).await.map(drop)
    }

    /// Makes the next step happen now.
    pub fn wake_rollouts(&self) {
        self.0.rollouts_changed.notify_one();
    }

    /// Watches the open rollouts' candidates, which the origin peer must serve.
    pub fn candidates(&self) -> watch::Receiver<Vec<Arc<FileUpdate>>> {
        self.0.candidates.subscribe()
    }

    /// Returns whether an online machine could try a candidate for the name.
    pub fn can_stage(&self, name: NameKey, file: &FileId) -> bool {
        let takes_part = |it: &Machine| it.trials().is_some() && !it.is_held() && !it.is_out_of_service(name);
        self.0.roster.lock().deploying(name, file).any(|(_, machine)| takes_part(machine))
    }

    /// Returns whether the name's service has never started, so that no machine could ever try a fix.
    pub fn is_unstarted(&self, name: NameKey) -> bool {
        self.0.roster.lock().is_unstarted(name)
    }

    pub fn declared(&self, name: NameKey) -> Declared {
        self.0.roster.lock().declared(name)
    }

    pub fn audience(&self, rollout: &Rollout) -> Audience {
        let update = &rollout.candidate.update;
        let Some(key) = key_of(update) else { return Audience::default() };
        let roster = self.0.roster.lock();
        let deploying = || roster.deploying(key, &update.file).filter(|(_, machine)| !machine.is_held());
        let is_reverting =
            |(id, machine): &(&PeerId, &Machine)| rollout.is_undone() && machine.has_candidate_of(id, rollout);
        Audience {
            machines: deploying().count(),
            unstaged: roster.unstaged(update),
            changing: roster.changing(key),
            reverting: deploying().filter(is_reverting).map(|(_, machine)| machine.name.clone()).collect(),
            reverting_to: deploying()
                .filter(is_reverting)
                .filter_map(|(_, it)| it.live.get(&update.file))
                .flatten()
                .copied()
                .collect(),
            is_reverting: deploying().filter(is_reverting).any(|(_, machine)| machine.is_online()),
            halt: if rollout.is_undone() { roster.halt(&update.file) } else { None },
            blocked: roster.blockage(key, rollout.is_open()),
            held: roster.held(key, &update.file),
        }
    }
}

impl Driver<Server> {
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
            let changed = self.backend.fleet.0.rollouts_changed.notified();
            if is_idle && self.backend.store.shared_db().is_none() {
                changed.await;
            } else {
                drop(timeout(TICK, changed).await);
            }
        }
    }
}

impl<B: Backend> Driver<B> {
    fn new(backend: B) -> Self {
        let now = Instant::now();
        Self {
            backend,
            awake_since: now,
            awake_at: now,
            pulse: None,
            announced: BTreeMap::new(),
            settings: BTreeSet::new(),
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
        let pulse = self.backend.renew_pulse(self.awake_since).await?;
        self.pulse = Some((pulse.clone(), Instant::now()));
        Ok(pulse)
    }

    /// Returns whether there is nothing to do until a machine reports or a rollout begins.
    async fn step_all(&mut self) -> Result<bool, StoreError> {
        // Read before the database, which therefore has every rollout and set that these reports can be about.
        let unended = self.backend.roster(|roster| roster.unended_trials());
        let inquiries = self.backend.roster(|roster| roster.inquiries());
        let agenda = self.backend.agenda().await?;
        let read_at = Instant::now();
        let newer = self.backend.roster(|roster| roster.exchange_policies(&agenda.records));
        if self.backend.recover_policies(newer).await? {
            return Ok(false);
        }
        self.announce_settings(&agenda);

        let Agenda { files, policies, holds, orders, now_ms: read_ms, .. } = agenda;
        let urgent_restarts = orders.urgent(read_ms);
        let urgent = [self.urgent_releases(&files, read_ms).await?, urgent_restarts.clone()].concat();
        let active: BTreeSet<_> =
            files.iter().filter(|(_, it)| it.rollout.is_some()).map(|(file, _)| file.clone()).collect();
        self.serve_candidates(&files);
        files.values().filter_map(|stored| stored.rollout.as_ref()).for_each(|rollout| self.announce(rollout));
        let pulse = if active.is_empty() { Pulse::default() } else { self.beat().await? };
        let claimed = self.backend.roster(|roster| roster.claimed_files());
        let in_trial: BTreeSet<_> = unended.keys().map(|(file, _)| file).collect();
        let reported = in_trial.iter().copied().chain(claimed.keys()).collect();
        let ledger = self.complete(files, &reported, &in_trial).await?;
        let is_idle = ledger.is_empty() && reported.is_empty();

        // The policies and the requests come from one reading of the roster. A request that had arrived in between could
        // be for a service whose policy the earlier reading lacks.
        let view = self.backend.roster(|roster| {
            roster.note_holders(&ledger);
            // A restarted peer continues in its slot once it hears of the policy, so it must hear of a hold first.
            for (machine, hold) in &holds {
                roster.set_hold(*machine, hold.clone());
            }
            roster.announce_urgent(&urgent);
            roster.set_orders(&orders);
            roster.answer_inquiries(inquiries, &orders);
            let services = roster.services(&policies);
            let view = if is_idle {
                View { services, ..View::default() }
            } else {
                roster.gate_view(&ledger, &claimed, services, &pulse)
            };
            roster.announce_policies(&view.services, |name| view.files.contains_key(&name));
            View { urgent_restarts, ..view }
        });
        for id in view.forgotten.iter().filter(|id| !holds.iter().any(|(it, hold)| it == *id && hold.mark.is_held)) {
            self.backend.revoke(*id).await?;
        }
        let now_ms = read_ms + u64::try_from(read_at.elapsed().as_millis()).unwrap_or_default();
        let (ledger, (findings, now_ms)) = self.step(ledger, view, now_ms).await?;
        self.backend.roster(|roster| roster.answer(&ledger, findings));
        self.tell_rollouts(&ledger, &active, unended, now_ms).await?;
        Ok(is_idle)
    }

    /// Returns the versions and aborts that `--now` covers. A machine needs to hear of them even if it asks for no turn.
    async fn urgent_releases(&self, files: &Ledger, now_ms: u64) -> Result<Vec<Urgent>, StoreError> {
        let is_urgent = |(_, stored): &(&FileId, &Coordination)| now_ms < stored.turns.urgent_until_ms;
        let wanted: Vec<_> = files.iter().filter(is_urgent).map(|(file, _)| file.clone()).collect();
        let mut urgent = Vec::new();
        if wanted.is_empty() {
            return Ok(urgent);
        }

        for (file, latest) in self.backend.latest_versions(&wanted).await? {
            if let Some((stored, name)) = files.get(&file).zip(self.backend.roster(|roster| roster.key_of_file(&file)))
            {
                let stored = Coordination { rollout: None, turns: stored.turns.clone(), latest: Some(latest) };
                urgent.extend(stored.urgent(name, now_ms));
            }
        }
        Ok(urgent)
    }

    /// Sends the offers of a committed step, and ends the `unended` trials of rollouts that are over. The files in `active`
    /// had an active rollout before the step.
    async fn tell_rollouts(
        &mut self,
        ledger: &Ledger,
        active: &BTreeSet<FileId>,
        mut unended: BTreeMap<(FileId, RolloutId), Vec<PeerId>>,
        now_ms: u64,
    ) -> Result<(), StoreError> {
        for (file, rollout) in ledger.iter().filter_map(|(file, stored)| Some((file, stored.rollout.as_ref()?))) {
            if active.contains(file) || rollout.is_open() {
                self.backend.roster(|roster| roster.send_offers(rollout, now_ms));
                self.announce(rollout);
            }
            for ((_, id), machines) in unended.range_mut((file.clone(), 0)..=(file.clone(), RolloutId::MAX)) {
                if rollout.is_open() && *id == rollout.candidate.rollout {
                    machines.clear();
                }
            }
        }

        for file in self.announced.keys().filter(|file| !active.contains(*file)).cloned().collect::<Vec<_>>() {
            match self.backend.rollout(file.clone()).await? {
                Some(stored) => self.announce(&stored),
                None => self.announce_end(&file),
            }
            self.announced.retain(|other, known| *other != file || known.is_open());
        }
        for ((file, rollout), machines) in unended.into_iter().filter(|(_, machines)| !machines.is_empty()) {
            self.end_trials(file, rollout, machines).await?;
        }
        Ok(())
    }

    /// Passes on the names that have a rollout, and tells the dashboards about changed policies.
    fn announce_settings(&mut self, Agenda { unsettled, records, .. }: &Agenda) {
        let settings = unsettled.iter().filter(|(_, it)| **it).map(|(file, _)| (file.clone(), None));
        let settings = settings.chain(records.values().map(|it| (it.file.clone(), Some(it.at_ms)))).collect();
        let known = std::mem::replace(&mut self.settings, settings);
        self.backend.roster(|roster| {
            known.symmetric_difference(&self.settings).for_each(|(file, _)| roster.announce_progress(file));
            roster.announce_unsettled(unsettled);
        });
    }

    /// Selects the files that need a step, and adds their latest versions, and the inactive rollouts of those `in_trial`.
    async fn complete(
        &self,
        mut files: Ledger,
        reported: &BTreeSet<&FileId>,
        in_trial: &BTreeSet<&FileId>,
    ) -> Result<Ledger, StoreError> {
        files.retain(|file, it| it.rollout.is_some() || !it.turns.slots.is_empty() || reported.contains(file));
        let wanted: Vec<_> = files.keys().chain(reported.iter().copied()).cloned().collect();
        // Machines also ask about the names of other servers in the overlay, which have no version here.
        for (file, latest) in self.backend.latest_versions(&wanted).await? {
            let stored = files.entry(file.clone()).or_default();
            stored.latest = Some(latest);
            if stored.rollout.is_none() && in_trial.contains(&file) {
                stored.rollout = self.backend.rollout(file).await?;
            }
        }
        Ok(files)
    }

    fn serve_candidates(&self, files: &Ledger) {
        let active = files.values().filter_map(|coordination| coordination.rollout.as_ref());
        let open = active.filter(|it| it.is_open() && self.backend.roster(|roster| roster.knows_base(it)));
        self.backend.serve(open.map(|rollout| Arc::new(rollout.candidate.update.clone())).collect());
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
        self.backend.roster(|roster| roster.hub().emit_release(file.clone(), *version, event));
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
        let backend = &self.backend;
        // Machines also report the rollouts of other servers in the overlay.
        let Some(latest) = backend.latest_versions(std::slice::from_ref(&file)).await?.remove(&file) else {
            backend.roster(|roster| roster.ignore_trials(&file, rollout, &machines));
            return Ok(());
        };

        let stored = backend.rollout(file.clone()).await?.filter(|stored| stored.candidate.rollout == rollout);
        if stored.as_ref().is_some_and(|stored| stored.is_undone() && !stored.is_active()) {
            let returned = machines.clone();
            let key = file.clone();
            let hear = move |ledger: &mut Ledger, now_ms| {
                ledger.entry(key).or_default().rollout.iter_mut().for_each(|it| it.hear(&returned, now_ms));
            };
            backend.change([file.clone()].into(), hear).await?;
        }

        // Without a row, as after a restore, the machines return to what the catalogue has.
        let has_moved_on = stored.is_some_and(|stored| !stored.is_undone() && latest > stored.candidate.base);
        let end = ToMachine::End(RolloutEnd { file, rollout, has_moved_on });
        backend.roster(|roster| machines.into_iter().for_each(|id| roster.send_trial_request(id, end.clone())));
        Ok(())
    }

    /// Commits a step unless it would change nothing. Returns what is stored, the findings and the database's time.
    async fn step(&self, known: Ledger, view: View, now_ms: u64) -> Result<(Ledger, (Findings, u64)), StoreError> {
        let mut tried = known.clone();
        gate::end_stale_rollouts(&mut tried);
        let findings = gate::step(&mut tried, &view, now_ms);
        if tried == known {
            return Ok((known, (findings, now_ms)));
        }

        let step = move |stored: &mut Ledger, now_ms| (gate::step(stored, &view, now_ms), now_ms);
        let (stepped, result) = self.backend.change(known.keys().cloned().collect(), step).await?;
        for (file, before) in known.into_iter().filter_map(|(file, it)| Some((file, it.rollout?))) {
            stepped
                .get(&file)
                .and_then(|it| it.rollout.as_ref())
                .filter(|it| it.state != before.state)
                .inspect(|it| log_state(it));
        }
        Ok((stepped, result))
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

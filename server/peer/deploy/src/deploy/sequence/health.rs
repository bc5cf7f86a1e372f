//! Runs `health` and `ready`: while a release starts, during its soak, and for as long as it stays.
//!
//! The checks run beside each other and beside the sequence's rounds, so one that hangs delays nothing else.

use std::collections::BTreeSet;
use std::future::{pending, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Either, OptionFuture, select};
use grapevine_base::timers::scaled;
use grapevine_control::wire::deploy_state::Phase;
use grapevine_control::wire::slot::Proof;
use shared::gossip::runtime::millis;

use crate::deploy::sequence::Sequence;
use crate::deploy::sequence::check::{CheckId, Results, Run};
use crate::deploy::sequence::host::{Fault, Host};
use crate::deploy::sequence::member::{Member, changed};
use crate::deploy::sequence::planner::{Found, Id, Standing};
use crate::hook::Step;

/// The pause between the checks of a service that is starting is a tenth of the time so far, within these limits.
const MIN_START_INTERVAL_MS: u64 = 10;
const MAX_START_INTERVAL_MS: u64 = 1000;
/// In a soak, it is a tenth of that, within these two.
const MIN_SOAK_INTERVAL_MS: u64 = 200;
/// Also applies until a change has reached every online machine.
const WATCH_INTERVAL_MS: u64 = 2000;
/// The longest pause for a service with a `unit`, while it has a slot.
const UNIT_INTERVAL_MS: u64 = 1000;
const LIVE_INTERVAL: Duration = Duration::from_secs(10);
/// How often the sequence looks at a running check.
const GLANCE_MS: u64 = 500;
/// After a longer gap, as when the peer was suspended, the check's timeout says nothing about the service.
const MAX_GAP_MS: u64 = 2500;

/// What makes all checks of the group run more often.
struct Urgency {
    is_watched: bool,
    soaks_ms: BTreeSet<u64>,
}

/// The run of a check that has ended.
struct Ended {
    check: CheckId,
    runner: Id,
    started_ms: u64,
    results: Results,
}

impl<H: Host> Sequence<H> {
    /// Finds the checks that the current change depends on.
    pub(super) fn choose_checks(&mut self) {
        let facts = self.facts();
        let decides = |check| facts.was_passing(check) || self[check].members.iter().any(|id| self.is_changing(*id));
        let deciding: Vec<_> = (0..self.checks.len()).map(CheckId).map(decides).collect();
        self.checks.iter_mut().zip(deciding).for_each(|(check, decides)| check.decides = decides);
    }

    pub(super) fn recall_checks(&mut self) {
        for check in &mut self.checks {
            let states = check
                .members
                .iter()
                .filter_map(|id| self.members.get(id.0))
                .filter(|it| it.is_in_use())
                .map(|it| &it.state);
            check.record.passed = states.clone().find_map(|state| state.passed_check.clone());
            check.record.proven = states.clone().find_map(|state| state.proven_check.clone());
        }
        self.choose_checks();
    }

    /// Gives the deciding checks their `timeout` to pass.
    pub(super) fn begin_start(&mut self) {
        let deciding = self.facts().deciding_checks().to_vec();
        self.is_starting = self.state.phase != Phase::Serving && !deciding.is_empty();
        for (check, runner) in deciding {
            if self[check].decides || self.is_starting {
                self[check].patience_ms = self.now_ms().saturating_add(millis(self[runner].service().timeout()));
            }
        }
    }

    /// Checks once more, because the service may have recovered while its release was being unpacked and checked. One that
    /// hangs does not answer in time, and so stays down.
    pub(super) async fn is_still_down(&mut self) -> bool {
        let started_ms = self.now_ms();
        let start = |&(check, runner): &(CheckId, Id)| Some((check, runner, self.start(runner)?));
        let mut runs: Vec<_> = self.facts().running_checks().iter().filter_map(start).collect();
        while let Some((check, runner, run)) = runs.pop() {
            let host = Arc::clone(&self[runner].host);
            let pause = async {
                while host.now_ms() < started_ms + WATCH_INTERVAL_MS {
                    host.changed(host.wanted().revision, started_ms + WATCH_INTERVAL_MS).await;
                }
            };
            if let Either::Left((results, _)) = select(run, pin!(pause)).await {
                self.note_evidence(check, runner, &results);
            }
        }
        self.facts().is_down()
    }

    fn urgency(&self) -> Urgency {
        let is_watched =
            |it: &Member<H>| it.state.trial.is_some() || it.state.made.is_some_and(|made| made.proof != Proof::Settled);
        let soaks_ms = self.members.iter().filter_map(Member::soak_ms).chain([self.state.soak_ms]);
        Urgency {
            is_watched: self.state.slot.is_some() || self.is_drained() || self.members.iter().any(is_watched),
            soaks_ms: soaks_ms.filter(|it| *it > 0).collect(),
        }
    }

    fn due_ms(&self, id: CheckId, runner: Id, urgency: &Urgency) -> u64 {
        let check = &self[id];
        let Some((started_ms, ended_ms)) = check.latest_ms else { return 0 };
        let service = self[runner].service();
        if check.found != Found::Ready && ended_ms < check.patience_ms {
            let elapsed_ms = millis(service.timeout()).saturating_sub(check.patience_ms - ended_ms);
            return ended_ms + (elapsed_ms / 10).clamp(MIN_START_INTERVAL_MS, MAX_START_INTERVAL_MS);
        }

        let is_urgent = urgency.is_watched || check.down_ms.is_some();
        let usual_ms = if service.has_health() { millis(scaled(LIVE_INTERVAL)) } else { u64::MAX };
        let urgent_ms =
            if service.has_units() && self.state.slot.is_some() { UNIT_INTERVAL_MS } else { WATCH_INTERVAL_MS };
        let routine_ms = ended_ms.saturating_add(if is_urgent { usual_ms.min(urgent_ms) } else { usual_ms });

        let in_soak = |soak_ms: u64| {
            let end_ms = Some(self.well_since_ms? + soak_ms).filter(|end_ms| started_ms < *end_ms)?;
            Some(end_ms.min(ended_ms + (soak_ms / 10).max(MIN_SOAK_INTERVAL_MS)))
        };
        urgency.soaks_ms.iter().copied().filter_map(in_soak).fold(routine_ms, u64::min)
    }

    /// Lets the checks without a command pass, and doubts those that are overdue.
    pub(super) fn review_checks(&mut self) {
        let now_ms = self.now_ms();
        let urgency = self.urgency();
        let running = self.facts().running_checks().to_vec();

        let mut ended = Vec::new();
        for (check, runner) in running {
            if self[check].is_overdue(now_ms) {
                self[check].doubt();
                self[check].found = self[check].found.min(Found::Nothing);
            } else if !self.has_work(runner)
                && self[check].run.is_none()
                && now_ms >= self.due_ms(check, runner, &urgency)
            {
                ended.push(Ended { check, runner, started_ms: now_ms, results: (Ok(()), None) });
            }
        }
        self.note_results(ended);
    }

    /// Returns the candidates of a service whose trials must show that `reload` has replaced its processes. A revert or a
    /// rollback must never fail for that.
    fn switching(&self, runner: Id) -> impl Iterator<Item = &Member<H>> {
        let is_switching = |it: &&Member<H>| {
            it.soak_ms().is_some()
                && it.linked_rollout().is_some()
                && it.leaving().is_none()
                && it.deployment.must_switch()
        };
        self.sharing_check(runner).map(|id| &self[id]).filter(is_switching)
    }

    /// Returns whether the check has anything to run.
    fn has_work(&self, runner: Id) -> bool {
        self[runner].service().has_health() || self.switching(runner).next().is_some()
    }

    fn start(&self, runner: Id) -> Option<BoxFuture<'static, Results>> {
        let host = Arc::clone(&self[runner].host);
        let release = self[runner].workplace()?.clone();
        let runs_ready =
            self[runner].service().ready.is_some() && (self.state.phase >= Phase::Undrained || !self.is_starting);
        let deadline_ms = self.now_ms().saturating_add(millis(self[runner].service().timeout()));
        let switching: Vec<_> = self.switching(runner).map(|member| Arc::clone(&member.host)).collect();

        Some(Box::pin(async move {
            let health = async {
                let result = host.run(Step::Health, &release, pending()).await;
                result.map_err(|fault| Fault { has_timed_out: host.now_ms() >= deadline_ms, ..fault })?;
                for host in &switching {
                    host.check_switch().await?;
                }
                Ok::<_, Fault>(())
            };
            let ready = OptionFuture::from(runs_ready.then(|| host.run(Step::Ready, &release, pending())));
            match select(pin!(health), pin!(ready)).await {
                // `ready` may hang until its timeout, and could not save the release.
                Either::Left((Err(fault), _)) if fault.has_crashed => (Err(fault), None),
                Either::Left((health, ready)) => (health, ready.await),
                Either::Right((ready, health)) => (health.await, ready),
            }
        }))
    }

    /// Runs the checks that are due, until one ends, an input changes or `until_ms` has come.
    pub(super) async fn run_checks(&mut self, mut until_ms: u64) {
        let now_ms = self.now_ms();
        let urgency = self.urgency();
        let running = self.facts().running_checks().to_vec();
        for &(check, runner) in &running {
            let due_ms = self.due_ms(check, runner, &urgency);
            if self[check].run.is_none() && now_ms >= due_ms && self.has_work(runner) {
                self[check].run =
                    self.start(runner).map(|it| Run { results: it.into(), started_ms: now_ms, watched_ms: now_ms });
                self[check].unanswered_since_ms.get_or_insert(now_ms);
            }
            until_ms = until_ms.min(if self[check].run.is_some() { now_ms + GLANCE_MS } else { due_ms });
        }

        let ended = poll_fn(|context| {
            let poll =
                |&(check, runner): &(CheckId, Id)| match self[check].run.as_ref()?.results.lock().poll_unpin(context) {
                    Poll::Ready(results) => Some((check, runner, results)),
                    Poll::Pending => None,
                };
            let ended: Vec<_> = running.iter().filter_map(poll).collect();
            if ended.is_empty() { Poll::Pending } else { Poll::Ready(ended) }
        });
        let ended = select(ended, pin!(changed(&self.members, until_ms).map(|()| Vec::new()))).await.factor_first().0;

        let now_ms = self.now_ms();
        for check in &mut self.checks {
            check.run.take_if(|run| now_ms - std::mem::replace(&mut run.watched_ms, now_ms) > MAX_GAP_MS);
        }
        let ended = ended.into_iter().filter_map(|(check, runner, results)| {
            Some(Ended { check, runner, started_ms: self[check].run.take()?.started_ms, results })
        });
        let ended = ended.collect();
        self.note_results(ended);
    }

    /// A check that merely fails is no evidence that the service is down, because it may still be serving.
    fn note_evidence(&mut self, id: CheckId, runner: Id, (health, ready): &Results) {
        let (has_passed, is_down) = match ready {
            Some(ready) => (ready.is_ok(), ready.is_err()),
            None if self[runner].service().ready.is_some() => return,
            None => (health.is_ok(), health.as_ref().is_err_and(|fault| fault.is_refused)),
        };
        let now_ms = self.now_ms();
        let fingerprint = Some(self[runner].health_fingerprint.clone());
        let check = &mut self[id];
        let first_ms = check.down_ms.map_or(now_ms, |(first_ms, _)| first_ms);
        check.down_ms = (is_down && check.record.proven == fingerprint).then_some((first_ms, now_ms));
        if has_passed {
            check.record.proven = fingerprint;
        }
    }

    fn note_results(&mut self, ended: Vec<Ended>) {
        let mut passed = Vec::new();
        for run @ Ended { check, runner, .. } in ended {
            self.note_result(run);
            if self[check].found == Found::Ready {
                passed.push((check, runner));
            }
        }
        if !passed.is_empty() {
            self.note_passes(&passed);
        }
    }

    fn note_result(&mut self, Ended { check: id, runner, started_ms, results }: Ended) {
        self.note_evidence(id, runner, &results);
        self[id].is_hung = results.0.as_ref().is_err_and(|fault| fault.has_timed_out);
        let service = self[runner].service();
        let is_undrained = self.state.phase >= Phase::Undrained;
        let fails_in_use = is_undrained && matches!(results, (Err(_), Some(Ok(()))));
        // Another service's failure keeps the machine drained.
        let is_kept_out = !is_undrained
            && results.1.is_some()
            && self.facts().deciding_checks().iter().any(|(it, _)| *it != id && self[*it].found == Found::Failure);
        // Without a command, only a reload can show that the service works.
        let is_unknown =
            !service.has_health() && self.sharing_check(runner).any(|it| self[it].reload_failure.is_some());
        let (found, fault) = match results {
            (Err(fault), _) => (Found::Failure, Some(fault)),
            (Ok(()), Some(Err(fault))) if is_undrained || is_kept_out => {
                (Found::Healthy, Some(Fault { headline: format!("ready: {}", fault.headline), ..fault }))
            }
            // An operator has undrained it by hand, and no other result will come.
            (Ok(()), Some(Ok(()))) if is_kept_out => (Found::Ready, None),
            (Ok(()), _) if is_unknown => (Found::Failure, None),
            (Ok(()), _) => (if is_undrained || service.ready.is_none() { Found::Ready } else { Found::Healthy }, None),
        };

        let now_ms = self.now_ms();
        let check = &mut self[id];
        check.found = found;
        check.error = None;
        check.latest_ms = Some((started_ms, now_ms));
        check.unanswered_since_ms = None;
        if found == Found::Ready {
            check.took_ms = now_ms - started_ms;
        }
        if let Some(fault) = fault {
            self.note_failure(id, fault);
        }

        // Suppose that all machines are down, take a fix without slots, and serve again. If `health` fails before they are
        // back, their reverts must not drain them all together.
        let lacks_slot = || self.state.slot.is_none() && self.facts().standing() == Standing::NeedsSlot;
        self.is_hopeless |= fails_in_use && self.is_starting && lacks_slot();
    }
}

//! Runs the health check: while a release starts, during its soak, and for as long as it stays.

use std::future::pending;
use std::time::Duration;

use grapevine_base::timers::scaled;
use grapevine_control::wire::deploy_report::Health;
use grapevine_control::wire::deploy_state::State;
use grapevine_control::wire::trial::Progress;
use shared::gossip::runtime::millis;
use shared::wire::deployment::Release;

use crate::deploy::sequence::Sequence;
use crate::deploy::sequence::guard::{Purpose, Stop};
use crate::deploy::sequence::host::{Fault, Host};
use crate::hook::Step;

/// The pause between the checks of a service that is starting is a tenth of the time so far, within these limits.
const MIN_START_INTERVAL_MS: u64 = 10;
const MAX_START_INTERVAL_MS: u64 = 1000;
/// A soak has about this many checks, at intervals within the two limits.
const CHECKS_PER_SOAK: u64 = 10;
const MIN_SOAK_INTERVAL_MS: u64 = 200;
const CANDIDATE_INTERVAL_MS: u64 = 2000;
const LIVE_INTERVAL: Duration = Duration::from_secs(10);
/// The previous pass stops counting when a check has run for this long, and for twice as long as the previous one.
const OVERDUE_MS: u64 = 5000;
/// How long the workers of a failed release may still answer after the first pass of the release that replaces it.
const OVERLAP_MS: u64 = 2000;

impl<H: Host> Sequence<H> {
    /// Runs the check once, and `undrain` if it passes. The outer error means that it was cancelled.
    async fn probe(&mut self, purpose: &Purpose, release: &Release) -> Result<Result<(), Fault>, Stop> {
        let started_ms = self.host.now_ms();
        let overdue_ms = *self.unanswered_since_ms.get_or_insert(started_ms) + OVERDUE_MS.max(2 * self.health_took_ms);
        let mut is_overdue = false;
        let cancel = async {
            if self.wait(purpose, release, overdue_ms).await.is_ok() {
                is_overdue = true;
                self.host.report(self.report(&self.health.clone().max(Health::Unknown)));
                drop(self.wait(purpose, release, u64::MAX).await);
            }
        };
        let mut result = self.host.run(Step::Health, release, cancel).await;
        if result.is_ok() && self.state.must_undrain {
            result = self.undrain_after_pass(release, started_ms).await;
        }
        if is_overdue && self.health == Health::Passed {
            self.health = Health::Unknown;
        }
        if result.is_ok() {
            self.health = Health::Passed;
            self.proven_health.clone_from(&self.target.health);
            self.passed_ms = Some(started_ms);
            let overlap_ms = if self.begun_trial().is_some() { 0 } else { OVERLAP_MS };
            self.starting_until_ms = self.starting_until_ms.min(Some(self.host.now_ms() + overlap_ms));
            self.health_took_ms = self.host.now_ms() - started_ms;
        } else {
            self.proceed(purpose, release)?;
        }
        self.unanswered_since_ms = None;
        self.schedule_health();
        self.publish();
        Ok(result)
    }

    /// Undrains after a health check that began at `started_ms`, unless that says nothing about the service any more.
    async fn undrain_after_pass(&mut self, release: &Release, started_ms: u64) -> Result<(), Fault> {
        if self.host.service().restarted_ms > Some(started_ms) {
            let message = "another deployment is restarting the service".to_owned();
            return Err(Fault { headline: message.clone(), message });
        }
        self.undrain(release).await
    }

    pub(super) async fn undrain(&mut self, release: &Release) -> Result<(), Fault> {
        self.is_drained = false;
        let undrained = self.host.run(Step::Undrain, release, pending()).await;
        undrained.map_err(|fault| Fault { headline: format!("undrain: {}", fault.headline), ..fault })?;
        self.insist(State { must_undrain: false, ..self.state.clone() }).await;
        Ok(())
    }

    /// A service may still work after a failed swap or reload. Its users get it back, but the failure stays on record.
    async fn undrain_after_failure(&mut self, purpose: &Purpose, release: &Release) {
        let started_ms = self.host.now_ms();
        let cancel = async { drop(self.wait(purpose, release, u64::MAX).await) };
        let checked = self.host.run(Step::Health, release, cancel).await;
        if checked.is_ok() && (self.target.has_health() || self.health == Health::Passed) {
            drop(self.undrain_after_pass(release, started_ms).await);
        }
        self.schedule_health();
    }

    fn schedule_health(&mut self) {
        let pause_ms = if self.begun_trial().is_some() { CANDIDATE_INTERVAL_MS } else { millis(scaled(LIVE_INTERVAL)) };
        let has_work = self.target.has_health() || self.state.must_undrain;
        self.health_due_ms = if has_work { self.host.now_ms() + pause_ms } else { u64::MAX };
    }

    /// Repeats the check until it passes, or the deployment's timeout is over.
    pub(super) async fn await_health(&mut self, purpose: &Purpose, release: &Release) -> Result<(), Stop> {
        let started_ms = self.host.now_ms();
        while let Err(fault) = self.probe(purpose, release).await? {
            let now_ms = self.host.now_ms();
            let elapsed_ms = now_ms - started_ms;
            if elapsed_ms >= millis(self.target.deployment.timeout) {
                return self.fail_health(purpose, fault);
            }
            let pause_ms = (elapsed_ms / 10).clamp(MIN_START_INTERVAL_MS, MAX_START_INTERVAL_MS);
            self.wait(purpose, release, now_ms + pause_ms).await?;
        }
        Ok(())
    }

    /// A failure of the live release is only reported, because there is nothing to return to and its cause may be
    /// elsewhere.
    fn fail_health(&mut self, purpose: &Purpose, fault: Fault) -> Result<(), Stop> {
        let must_stay = self.begun_trial().is_none() || self.is_held() || self.proven_health != self.target.health;
        if matches!(purpose, Purpose::Revert | Purpose::Watch(_)) && must_stay {
            self.health = Health::Unhealthy(fault.headline);
            return Ok(());
        }
        self.health = Health::Unknown;
        Err(Stop::Failed(fault.message))
    }

    async fn check_at(&mut self, at_ms: u64, purpose: &Purpose, release: &Release) -> Result<(), Stop> {
        self.wait(purpose, release, at_ms).await?;
        while let Err(fault) = self.probe(purpose, release).await? {
            // Another deployment or a cancelled change has restarted the service, which has not come back yet.
            let restarted_ms = self.host.service().restarted_ms.filter(|at_ms| Some(*at_ms) >= self.passed_ms);
            let until_ms = restarted_ms.map(|at_ms| at_ms.saturating_add(millis(self.target.deployment.timeout)));
            let now_ms = self.host.now_ms();
            if Some(now_ms) >= until_ms.max(self.starting_until_ms) {
                return self.fail_health(purpose, fault);
            }
            self.health = self.health.clone().max(Health::Unknown);
            self.publish();
            self.wait(purpose, release, now_ms + MIN_SOAK_INTERVAL_MS).await?;
        }
        Ok(())
    }

    /// Succeeds once a candidate has been healthy throughout its soak and the server has accepted that, or its trial
    /// has ended while it works.
    pub(super) async fn soak(&mut self, purpose: &Purpose, release: &Release) -> Result<(), Stop> {
        let Purpose::Trial { attempt, soak_ms, .. } = *purpose else { return Ok(()) };
        let interval_ms = (soak_ms / CHECKS_PER_SOAK).clamp(MIN_SOAK_INTERVAL_MS, CANDIDATE_INTERVAL_MS);
        let end_ms = self.host.now_ms().saturating_add(soak_ms);
        loop {
            let now_ms = self.host.now_ms();
            let at_ms = if now_ms < end_ms {
                end_ms.min(now_ms + interval_ms)
            } else {
                self.set_progress(Progress::Healthy { attempt });
                now_ms + CANDIDATE_INTERVAL_MS
            };
            match self.check_at(at_ms, purpose, release).await {
                Ok(()) => {}
                Err(Stop::Decided) => return Ok(()),
                Err(stop) => return Err(stop),
            }
        }
    }

    /// Checks the live release or the confirmed candidate if that is due. Returns `false` if it was cancelled.
    pub(super) async fn watch_health(&mut self) -> bool {
        if self.host.now_ms() < self.health_due_ms {
            return true;
        }
        let is_live = |it: &Release| self.is_live(it) && self.state.releases.pending.is_none();
        let is_settled = self.linked().is_some_and(|it| self.begun_trial().is_some() || is_live(it));
        let release = match self.linked() {
            Some(release) if is_settled || self.state.must_undrain => release.clone(),
            Some(_) | None => {
                self.schedule_health();
                return true;
            }
        };
        let wanted = self.host.wanted();
        // The round that follows has more urgent work.
        if wanted.revision != self.revision {
            return false;
        }
        let purpose = Purpose::Watch(Box::new(wanted));
        if !is_settled {
            self.undrain_after_failure(&purpose, &release).await;
            return true;
        }
        match self.check_at(0, &purpose, &release).await {
            Ok(()) => {}
            Err(stop @ Stop::Failed(_)) => self.leave_candidate(&stop).await,
            Err(_) => return false,
        }
        true
    }
}

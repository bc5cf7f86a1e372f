//! Runs the health check: while a release starts, during its soak, and for as long as it stays.

use std::time::Duration;

use grapevine_base::timers::scaled;
use shared::wire::deploy_report::Health;
use shared::wire::deployment::Release;
use shared::wire::trial::Progress;

use crate::deploy::millis;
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

impl<H: Host> Sequence<H> {
    /// Runs the check once. The outer error means that it was cancelled.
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
        let result = self.host.run(Step::Health, release, cancel).await;
        if is_overdue && self.health == Health::Passed {
            self.health = Health::Unknown;
        }
        if result.is_ok() {
            self.health = Health::Passed;
            self.health_took_ms = self.host.now_ms() - started_ms;
        } else {
            self.proceed(purpose, release)?;
        }
        self.unanswered_since_ms = None;
        self.schedule_health();
        self.publish();
        Ok(result)
    }

    fn schedule_health(&mut self) {
        let pause_ms = if self.begun_trial().is_some() { CANDIDATE_INTERVAL_MS } else { millis(scaled(LIVE_INTERVAL)) };
        self.health_due_ms = self.target.health.as_ref().map_or(u64::MAX, |_| self.host.now_ms() + pause_ms);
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
        if matches!(purpose, Purpose::Revert | Purpose::Watch(_)) && self.begun_trial().is_none() {
            self.health = Health::Unhealthy(fault.headline);
            return Ok(());
        }
        self.health = Health::Unknown;
        Err(Stop::Failed(fault.message))
    }

    async fn check_at(&mut self, at_ms: u64, purpose: &Purpose, release: &Release) -> Result<(), Stop> {
        self.wait(purpose, release, at_ms).await?;
        self.probe(purpose, release).await?.or_else(|fault| self.fail_health(purpose, fault))
    }

    /// Succeeds once a candidate has been healthy throughout its soak, and the server has accepted that.
    pub(super) async fn soak(&mut self, purpose: &Purpose, release: &Release) -> Result<(), Stop> {
        let Purpose::Trial { attempt, soak_ms, .. } = *purpose else { return Ok(()) };
        let interval_ms = (soak_ms / CHECKS_PER_SOAK).clamp(MIN_SOAK_INTERVAL_MS, CANDIDATE_INTERVAL_MS);
        let end_ms = self.host.now_ms().saturating_add(soak_ms);
        while self.host.now_ms() < end_ms {
            self.check_at(end_ms.min(self.host.now_ms() + interval_ms), purpose, release).await?;
        }
        self.set_progress(Progress::Healthy { attempt });
        loop {
            match self.check_at(self.host.now_ms() + CANDIDATE_INTERVAL_MS, purpose, release).await {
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
        let is_settled =
            |it: &&Release| self.begun_trial().is_some() || (self.is_live(it) && self.state.releases.pending.is_none());
        let Some(release) = self.linked().filter(is_settled).cloned() else {
            self.schedule_health();
            return true;
        };
        let wanted = self.host.wanted();
        // The round that follows has more urgent work.
        if wanted.revision != self.revision {
            return false;
        }
        match self.check_at(0, &Purpose::Watch(Box::new(wanted)), &release).await {
            Ok(()) => {}
            Err(stop @ Stop::Failed(_)) => self.leave_trial(stop).await,
            Err(_) => return false,
        }
        true
    }
}

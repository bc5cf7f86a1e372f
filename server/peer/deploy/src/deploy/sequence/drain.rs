//! Takes the machine out of its load balancer before a change, and puts it back once the service is healthy.

use std::future::pending;

use grapevine_control::wire::deploy_state::Phase;
use grapevine_control::wire::urgency::Urgent;
use tracing::warn;

use crate::deploy::sequence::Sequence;
use crate::deploy::sequence::host::{Fault, Host, Wanted};
use crate::deploy::sequence::planner::{Found, Id, Move};
use crate::hook::Step;

impl<H: Host> Sequence<H> {
    /// Takes the service out of its load balancer for `moves`, or else for an operator.
    pub(super) async fn drain_for(&self, moves: &[Move]) -> Result<(), Fault> {
        for id in self.run_all(Step::Drain).await? {
            self[id].host.await_connections(self.haste(moves)).await;
        }
        Ok(())
    }

    /// Completes once open connections are no longer worth waiting for.
    ///
    /// Suppose that a machine waits five minutes for them before a routine change. A `rollback --now` must not wait behind that.
    async fn haste(&self, moves: &[Move]) {
        if self.checks.iter().any(|check| check.is_hung) || moves.iter().any(|part| self.facts().is_urgent(*part)) {
            return;
        }
        if moves.is_empty() {
            return pending().await;
        }

        let first = &self[Id(0)];
        let is_own = |urgent: &Urgent| match urgent {
            Urgent::Version(name, _) | Urgent::Abort(name, _) => self.by_name.contains_key(name),
            Urgent::Restart(service, _) => self.members.iter().any(|it| it.service().name.as_deref() == Some(service)),
        };
        loop {
            let Wanted { revision, orders, .. } = first.host.wanted();
            if orders.urgent.iter().any(|it| is_own(&it.0) && !first.seen.orders.urgent.contains(it)) {
                return;
            }
            first.host.changed(revision, u64::MAX).await;
        }
    }

    /// Runs each distinct `drain` or `undrain` once, preferably for a name that changes. Returns those names.
    async fn run_all(&self, step: Step) -> Result<Vec<Id>, Fault> {
        // The `undrain` of a former definition is only for a drain that it has left behind.
        let has_drain = self.has_drain();
        let owners = self.ids().filter(|id| self[*id].service().drain.is_some() || !has_drain);
        let mut runners: Vec<_> = owners.map(|id| (id, self.facts().runner(id, step))).collect();
        runners.sort_by_key(|(id, runner)| (self[*runner].linked().is_none(), !self.is_changing(*id)));

        let mut done = Vec::new();
        let mut ran = Vec::new();
        for (_, runner) in runners {
            let member = &self[runner];
            if let Some((program, release)) = member.deployment.program(step).zip(member.workplace())
                && !done.contains(&program)
            {
                member.host.run(step, release, pending()).await?;
                done.push(program);
                ran.push(runner);
            }
        }
        Ok(ran)
    }

    /// The planner repeats this until `ready` passes.
    pub(super) async fn undrain(&mut self) {
        let is_first = self.state.phase < Phase::Undraining;
        self.state.phase = self.state.phase.max(Phase::Undraining);
        // A request from a drained service may be granted beyond the limit.
        self.request = None;
        self.commit().await;
        let result = self.run_all(Step::Undrain).await.map(drop);
        if result.is_ok() {
            self.state.phase = Phase::Undrained;
            self.draining.problem = None;
        }
        if is_first && self.is_starting {
            self.begin_start();
        }

        let deciding = self.facts().deciding_checks().to_vec();
        for (check, runner) in deciding {
            if let Err(fault) = result.clone() {
                self[check].found = Found::Failure;
                self.note_failure(check, Fault { headline: format!("undrain: {}", fault.headline), ..fault });
            } else if self[runner].service().ready.is_some() {
                let latest_ms = self[check].latest_ms;
                self[check].restart();
                self[check].latest_ms = if is_first { None } else { latest_ms };
                self[check].found = Found::Nothing;
            }
        }
    }

    pub(super) fn warn_if_drained(&self) {
        if self.is_drained() && !self.state.maintenance.is_active() && self[Id(0)].seen.is_stopping {
            warn!("[Deploy] {} stays drained, because its health check has not passed", self[Id(0)].name());
        }
    }
}

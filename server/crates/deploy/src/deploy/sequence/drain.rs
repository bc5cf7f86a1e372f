//! Takes the machine out of its load balancer before a change, and puts it back once the service is healthy.

use std::future::pending;

use grapevine_control::wire::deploy_state::Phase;
use tracing::warn;

use crate::deploy::sequence::host::{Fault, Host};
use crate::deploy::sequence::planner::Found;
use crate::deploy::sequence::{Id, Sequence};
use crate::hook::Step;

impl<H: Host> Sequence<H> {
    pub(super) fn has_drain(&self) -> bool {
        self.members.iter().any(|member| member.target.drain.is_some() && member.workplace().is_some())
    }

    pub(super) fn is_drained(&self) -> bool {
        self.state.phase < Phase::Undrained
    }

    /// Runs each distinct `drain` or `undrain` once, preferably for a name that changes.
    pub(super) async fn run_all(&self, step: Step) -> Result<(), Fault> {
        // The `undrain` of a former definition is only for a drain that it has left behind.
        let has_drain = self.has_drain();
        let owners = self.ids().filter(|id| self[*id].target.drain.is_some() || !has_drain);
        let mut runners: Vec<_> = owners.map(|id| (id, self.runner(id, step))).collect();
        runners.sort_by_key(|(id, runner)| (self[*runner].linked().is_none(), !self.is_changing(*id)));

        let mut done = Vec::new();
        for member in runners.into_iter().map(|(_, runner)| &self[runner]) {
            if let Some((program, release)) = member.target.program(step).zip(member.workplace())
                && !done.contains(&program)
            {
                member.host.run(step, release, pending()).await?;
                done.push(program);
            }
        }
        Ok(())
    }

    /// The planner repeats this until `ready` passes.
    pub(super) async fn undrain(&mut self) {
        let is_first = self.state.phase < Phase::Undraining;
        self.state.phase = self.state.phase.max(Phase::Undraining);
        self.commit().await;
        let result = self.run_all(Step::Undrain).await;
        if result.is_ok() {
            self.state.phase = Phase::Undrained;
            self.draining.problem = None;
        }
        if is_first && self.is_starting {
            self.begin_start();
        }

        for (check, runner) in self.deciding_checks() {
            if let Err(fault) = result.clone() {
                self[check].found = Found::Failure;
                self.note_failure(check, Fault { headline: format!("undrain: {}", fault.headline), ..fault });
            } else if self[runner].target.ready.is_some() {
                let latest_ms = self[check].latest_ms;
                self[check].restart();
                self[check].latest_ms = if is_first { None } else { latest_ms };
                self[check].found = Found::Nothing;
            }
        }
    }

    pub(super) fn warn_if_drained(&self) {
        if self.is_drained() && !self.state.maintenance.is_active() && self[Id(0)].seen.is_stopping {
            warn!("[Deploy] {} stays drained, because its health check has not passed", self[Id(0)].target.name());
        }
    }
}

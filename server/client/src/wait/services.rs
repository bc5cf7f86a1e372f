//! The waits of `status --service`, `restart`, `machines drain` and `machines undrain`.

use std::time::Duration;

use grapevine_control::wire::facts::{Changing, OperationState};
use grapevine_control::wire::machine::MachineOut;
use grapevine_control::wire::order::DrainState;
use grapevine_control::wire::service_status::ServiceStatus;
use tokio::time::{Instant, sleep};

use crate::error::ClientError;
use crate::wait::board::Frame;
use crate::wait::verdict::{Verdict, restart_counts};
use crate::wait::{FAILURE_GRACE, Wait};
use crate::{facts, machines, services};

const INTERVAL: Duration = Duration::from_millis(250);

/// One reading of a wait's subject.
struct Reading {
    is_decided: bool,
    /// Whether the wait is hopeless if this lasts.
    is_failing: bool,
    frame: Frame,
}

impl Wait {
    /// # Errors
    /// Fails with the closest names if there is no such service, or if a request fails.
    pub async fn service(&self, name: &str) -> Result<ServiceStatus, ClientError> {
        match self.client.service(name).await {
            Err(error) if error.is_not_found() => Err(services::unknown(name, &self.client.services().await?)),
            found => found,
        }
    }

    /// Looks for a service after `name` has failed to identify a file, with the message `problem`.
    ///
    /// # Errors
    /// Fails with `problem` and the closest services.
    pub async fn service_instead(&self, name: &str, problem: String) -> Result<ServiceStatus, ClientError> {
        if let Ok(service) = self.client.service(name).await {
            return Ok(service);
        }

        let known = self.client.once().services().await.unwrap_or_default();
        Err(ClientError::Unresolved(match services::closest(name, &known).as_slice() {
            [] => problem,
            names => format!("{problem}, or did you mean the service {}?", names.join(" or ")),
        }))
    }

    /// Waits until the service is live, also through failures.
    ///
    /// # Errors
    /// Fails if a request is rejected, or the server is unavailable when the wait ends.
    pub async fn follow_service(&self, service: ServiceStatus) -> Result<ServiceStatus, ClientError> {
        let name = service.name.clone();
        let read = |it: &ServiceStatus| {
            let is_open = it.facts.operation.as_ref().is_some_and(|it| it.state != OperationState::Finished);
            let operation = if is_open { facts::operation(&it.facts).map(|line| format!("; {line}")) } else { None };
            let line = facts::health(&it.name, &it.facts) + &operation.unwrap_or_default();
            Reading {
                is_decided: self.terms.verdict_of_service(it).is_ok(),
                is_failing: false,
                frame: Frame {
                    line,
                    done: it.verdict.live().into(),
                    total: it.verdict.total().into(),
                    changing: changing(it),
                },
            }
        };
        self.watch(service, || self.service(&name), read).await
    }

    /// # Errors
    /// Fails if a request is rejected, or the server is unavailable when the wait ends.
    pub async fn follow_restart(&self, service: ServiceStatus) -> Result<ServiceStatus, ClientError> {
        let name = service.name.clone();
        let read = |it: &ServiceStatus| {
            let counts = restart_counts(it);
            let is_hopeless = self.terms.quorum().is_blocked(&counts) || (counts.failed > 0 && counts.pending > 0);
            Reading {
                is_decided: self.terms.verdict_of_restart(it).is_ok(),
                is_failing: is_hopeless && counts.fetching == 0,
                frame: Frame {
                    line: services::restart_progress(it),
                    done: counts.done.into(),
                    total: counts.expected.into(),
                    changing: changing(it),
                },
            }
        };
        self.watch(service, || self.service(&name), read).await
    }

    /// Drains or undrains the machine that `name` identifies. Returns it, and the result of any wait.
    ///
    /// # Errors
    /// Fails if `name` does not identify one machine, the machine cannot obey, or a request fails.
    pub async fn drain(&self, name: &str, is_drained: bool) -> Result<(MachineOut, Result<(), Verdict>), ClientError> {
        let roster = self.client.roster().await?;
        let id = machines::find(&roster, name).map_err(ClientError::Unresolved)?.id;
        let ordered = self.client.set_drain(id, is_drained).await?;

        let read = |it: &MachineOut| {
            let verdict = judge_drain(it, is_drained);
            Reading {
                is_decided: matches!(verdict, Ok(()) | Err(Verdict::Countermanded)),
                is_failing: matches!(verdict, Err(Verdict::StepFailed(_))),
                frame: Frame { line: services::drain_progress(it), ..Frame::default() },
            }
        };
        let machine = self.watch(ordered, || self.client.roster_entry(id), read).await?;
        let verdict = if self.terms.limit.is_some() { judge_drain(&machine, is_drained) } else { Ok(()) };
        Ok((machine, verdict))
    }

    async fn watch<T, F: Future<Output = Result<T, ClientError>>>(
        &self,
        mut subject: T,
        fetch: impl Fn() -> F,
        read: impl Fn(&T) -> Reading,
    ) -> Result<T, ClientError> {
        let _shown = self.board.open();
        let mut hopeful_at = Instant::now();
        loop {
            let Reading { is_decided, is_failing, frame } = read(&subject);
            if !is_failing {
                hopeful_at = Instant::now();
            }
            if is_decided || self.is_over() || hopeful_at.elapsed() >= FAILURE_GRACE {
                return Ok(subject);
            }

            self.board.show(frame, true);
            self.pause().await;
            subject = fetch().await?;
        }
    }

    pub(crate) async fn pause(&self) {
        sleep(INTERVAL.min(self.remaining())).await;
    }
}

fn changing(service: &ServiceStatus) -> Vec<Changing> {
    let machines = service.machines.iter().filter(|machine| machine.facts.activity.is_changing());
    machines.map(|it| Changing { name: it.name.clone(), activity: it.facts.activity.clone() }).collect()
}

fn judge_drain(machine: &MachineOut, is_drained: bool) -> Result<(), Verdict> {
    let is_failing = machine.drain.as_ref().is_some_and(|drain| drain.error.is_some());
    match (machine.drain.as_ref().map(|drain| drain.state), is_drained) {
        (Some(DrainState::Drained), true) | (None, false) => Ok(()),
        (Some(DrainState::Draining), true) if is_failing => Err(Verdict::StepFailed("drain")),
        (Some(DrainState::Undraining), false) if is_failing => Err(Verdict::StepFailed("return to service")),
        (Some(DrainState::Draining), true) | (Some(DrainState::Undraining), false) => Err(Verdict::TimedOut),
        (Some(DrainState::Undraining) | None, true) | (Some(DrainState::Draining | DrainState::Drained), false) => {
            Err(Verdict::Countermanded)
        }
    }
}

//! The wait of `status --service`, which lasts until the service is live, also through failures.

use grapevine_control::wire::facts::Changing;
use grapevine_control::wire::service_status::ServiceStatus;

use crate::error::ClientError;
use crate::wait::verdict::Terms;
use crate::wait::{Frame, Outlook, Reading, Subject, Wait};
use crate::{facts, services};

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
}

impl Subject for ServiceStatus {
    async fn refresh(&mut self, wait: &Wait) -> Result<(), ClientError> {
        *self = wait.service(&self.name).await?;
        Ok(())
    }

    fn read(&self, terms: Terms) -> Reading {
        let machines = self.machines.iter().filter(|machine| machine.facts.activity.is_changing());
        let frame = Frame {
            line: facts::outline(&self.name, &self.facts),
            done: self.verdict.live().into(),
            total: self.verdict.total().into(),
            changing: machines
                .map(|it| Changing { name: it.name.clone(), activity: it.facts.activity.clone() })
                .collect(),
            ..Frame::default()
        };
        Reading { verdict: terms.verdict_of_health(&self.verdict), outlook: Outlook::Open, frame, downloading_bytes: 0 }
    }
}

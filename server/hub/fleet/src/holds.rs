//! Holds machines, so that they change no deployment.

use std::time::Duration;

use grapevine_control::wire::operation::OperationId;
use grapevine_control::wire::turn::{Hold, HoldMark};
use grapevine_storage::store::Store;
use grapevine_storage::store::error::StoreError;
use shared::format::printable;
use shared::ids::PeerId;
use tokio::time::timeout;

use crate::Fleet;

/// How long a request waits for an online machine to confirm.
const CONFIRMATION_TIME: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
pub enum HoldError {
    #[error("the machine is not in the roster")]
    NotFound,
    #[error("cannot hold a machine whose deployments are unknown: {name} {absence}")]
    Unreported { name: String, absence: String },
    #[error("{0} has no deployment, and a hold does not stop exports or downloads")]
    NoDeployment(String),
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl Fleet {
    /// Begins or ends a hold, and waits briefly for the machine to confirm. The store chooses the hold's time. Returns the
    /// operation, unless there was no hold to end.
    pub async fn set_hold(&self, store: &Store, id: PeerId, hold: Hold) -> Result<Option<OperationId>, HoldError> {
        let (known, deployer) = self.update(|roster| {
            let machine = roster.listed_machine(id).ok_or(HoldError::NotFound)?;
            let name = printable(&machine.name);
            if !hold.mark.is_held || !machine.info.deployments.is_empty() {
                Ok((machine.hold_mark(), machine.as_deployer(id)))
            } else if machine.is_reporter() {
                Err(HoldError::NoDeployment(name))
            } else {
                Err(HoldError::Unreported { name, absence: machine.silence() })
            }
        })?;
        // Every new mark ends the machine's slot, which an `unhold` without a hold must not do.
        let is_stored = |(machine, stored): &(PeerId, Hold)| *machine == id && stored.mark.is_held;
        if !hold.mark.is_held && !known.is_held && !store.agenda().await?.holds.iter().any(is_stored) {
            return Ok(None);
        }

        let mark = HoldMark { at_ms: known.at_ms, ..hold.mark };
        let (stored, operation) = store.set_hold(deployer, Hold { mark, ..hold }).await?;
        let mut changes = self.changes();
        let is_held = stored.mark.is_held;
        self.update(|roster| {
            roster.set_hold(id, stored);
            // The machine was probably held for a repair, so its rejections say nothing about the versions.
            if !is_held {
                roster.retry_failures(id);
            }
        });
        self.wake_rollouts();
        let is_due = || self.0.roster.lock().machines().get(&id).is_some_and(|it| it.is_online() && !it.knows_hold());
        let confirmed = async { while is_due() && changes.changed().await.is_ok() {} };
        drop(timeout(CONFIRMATION_TIME, confirmed).await);
        Ok(Some(operation))
    }
}

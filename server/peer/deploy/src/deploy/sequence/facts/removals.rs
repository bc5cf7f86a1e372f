//! Whether a deployment that is no longer defined has come to its end.

use crate::deploy::sequence::facts::Facts;
use crate::deploy::sequence::host::Host;
use crate::deploy::sequence::member::Life;
use crate::deploy::sequence::planner::{Drain, Id};
use crate::deploy::service::Removal;

impl<H: Host> Facts<'_, H> {
    pub(super) fn has_ended(&self, id: Id) -> bool {
        let member = &self[id];
        let Some(removal) = member.removal() else { return false };
        if removal == Removal::Stopped {
            return member.life == Life::Ended;
        }

        // The check of a removed service must not keep the others out of their load balancer.
        let is_out = self.is_drained() || self.state.slot.is_some_and(|slot| !slot.has_failed);
        let must_come_back = is_out && member.is_active() && !self.services().can_undrain;
        let has_users = match removal {
            Removal::Stopped | Removal::Replaced | Removal::Ended => false,
            Removal::Omitted => must_come_back,
            // Until the service has been reloaded at the new path, it may write to its shared data at this one.
            Removal::Moved => {
                let has_left =
                    self.other_paths(id).any(|other| self[other].is_in_use() && !self[other].state.must_reload);
                let may_write = member.linked().is_some() && !member.artifact().shared.is_empty() && !has_left;
                // The new path may never get a release, so this one waits for that only if it may have something to pass on:
                // a release, shared data, or the only record of the service's policy.
                let is_needed = member.is_in_use() || !member.artifact().shared.is_empty() || !self.has_program_run(id);
                member.has_run() || may_write || (is_needed && !self.is_superseded(id))
            }
        };
        let has_work = self.duty(id).is_some() || self.drain() == Drain::Due(id);
        let is_busy = self.is_starting || member.state.trial.is_some() || member.is_on_probation() || has_work;
        member.loaded.is_err() || !(is_busy || has_users)
    }
}

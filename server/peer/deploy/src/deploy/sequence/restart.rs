//! Follows the service's restart counter. Any reload of a name after the counter has risen is that name's restart.

use crate::deploy::sequence::host::Host;
use crate::deploy::sequence::member::Member;
use crate::deploy::service::Removal;
use crate::hook::Step;

impl<H: Host> Member<H> {
    /// Returns its service's name, if restarting it means anything for this deployment. After a failed move, the service
    /// still runs from the former path.
    fn restartable(&self) -> Option<&str> {
        let is_used = match self.removal() {
            None => self.current().is_some(),
            Some(removal) => removal == Removal::Moved && self.has_run(),
        };
        let can_restart = is_used && self.deployment.program(Step::Reload).is_some();
        if can_restart { self.service().name.as_deref() } else { None }
    }

    /// Returns the counter at its latest reload.
    pub(super) fn restarted(&self) -> Option<u64> {
        let (service, counter) = self.state.restarted.as_ref()?;
        (self.restartable()? == service).then_some(*counter)
    }

    /// Returns the counter if it has risen since.
    pub(super) fn due_restart(&self) -> Option<u64> {
        let counter = *self.seen.orders.restarts.get(self.restartable()?)?;
        (counter > self.restarted()?).then_some(counter)
    }

    /// Returns why the due restart has failed. A further order gets an attempt of its own first.
    pub(super) fn restart_error(&self) -> Option<&str> {
        let (counter, message) = self.failed_restart.as_ref()?;
        (self.due_restart() == Some(*counter)).then_some(message)
    }

    /// A restart from before the machine had the service is not for it. So the first counter that it hears asks for nothing.
    pub(super) fn adopt_restart_counter(&mut self) {
        if self.is_usable() && (self.restarted().is_none() || !self.is_active()) {
            self.note_restart();
        }
    }

    pub(super) fn note_restart(&mut self) {
        let heard = self.restartable().and_then(|service| self.seen.orders.restarts.get_key_value(service));
        if let Some((service, counter)) = heard.filter(|(_, counter)| Some(**counter) > self.restarted()) {
            self.state.restarted = Some((service.clone(), *counter));
        }
    }
}

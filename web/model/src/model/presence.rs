//! Machine states that the roster does not report: reconnecting, and behind on undelivered changes.

use shared::wire::condition::Condition;
use shared::wire::event::PartState;
use shared::wire::fleet::{MachineState, MachineView};

use crate::model::Model;

/// The time that a starting server gives machines to connect before it raises [`Condition::MachinesOffline`].
const CONNECT_GRACE_MS: u64 = 10_000;

impl Model {
    /// Returns whether the server has just started and does not consider any machine offline yet.
    pub(crate) fn awaits_machines(&self) -> bool {
        let Some(overview) = self.overview() else { return false };
        let now_ms = overview.log.back().map_or(0, |entry| entry.at_ms).max(self.last_heartbeat_ms);
        // A stream that cannot be resumed has the start time 0.
        self.began_ms.is_some_and(|began_ms| began_ms > 0 && now_ms.saturating_sub(began_ms) < CONNECT_GRACE_MS)
            && !overview.conditions.contains_key(&Condition::MachinesOffline)
    }

    /// Returns whether `machine` is listed as offline only because it has not reported since the server started.
    pub(crate) fn is_reconnecting(&self, machine: &MachineView) -> bool {
        machine.state == MachineState::Offline && machine.addr.is_some() && self.awaits_machines()
    }

    /// Counts the changes that an outage of the broker or bridge keeps from every machine. The roster knows only the
    /// versions that have entered the overlay.
    pub(crate) fn held_up_changes(&self) -> u32 {
        let Some(overview) = self.overview() else { return 0 };
        let is_down = |part: &Option<PartState>| part.as_ref().is_some_and(|state| *state != PartState::Up);
        let lacks_bridge = overview.bridge.is_none() && overview.external_bridges == Some(0);
        if !is_down(&overview.broker) && !is_down(&overview.bridge) && !lacks_bridge {
            return 0;
        }
        let stored = overview.files.values().filter(|view| view.stored_ms.is_some());
        let queued = stored.filter(|view| view.forwarded_ms.is_none() && view.rollout.is_none()).count();
        // Only the outbox has the changes from before a restart.
        let waiting = self.outbox.map_or(0, |outbox| outbox.waiting);
        u32::try_from(waiting.max(queued as u64)).unwrap_or(u32::MAX)
    }
}

#[cfg(test)]
mod tests {
    use shared::wire::event::Event;
    use shared::wire::fleet::RolloutState;

    use super::*;
    use crate::layout::status::Status;
    use crate::model::headline::{Headline, has_machine_problems};
    use crate::model::testing::{Fleet, peer};
    use crate::topology::graph;

    #[test]
    fn machines_are_reconnecting_until_the_server_gives_up_on_them() {
        let headline = |fleet: &Fleet| Headline::of(&fleet.model).unwrap();
        let mut fleet = Fleet::restarted(2);
        let words = "0 of 2 machines online, 2 reconnecting".to_owned();
        assert_eq!(headline(&fleet), Headline { words, is_alarm: false });
        assert!(!has_machine_problems(&fleet.model));
        assert_eq!(graph(&fleet.model, None).statuses.get(&peer(1)), Some(&Status::Unknown));

        let before = fleet.model.fleet_changes();
        fleet.heartbeat(1 + CONNECT_GRACE_MS);
        assert!(headline(&fleet).words.starts_with("2 machines are offline"));
        assert!(fleet.model.fleet_changes() > before);

        let mut fleet = Fleet::restarted(1);
        fleet.emit(Event::ConditionRaised { condition: Condition::MachinesOffline, detail: String::new() });
        assert!(headline(&fleet).words.starts_with("web-1 is offline"));
    }

    #[test]
    fn machines_are_behind_while_the_bridge_holds_up_a_change() {
        let mut fleet = Fleet::of(1);
        fleet.emit(Event::Bridge { state: PartState::Down { reason: String::new() } });
        assert_eq!(fleet.model.held_up_changes(), 0);
        fleet.upload("f");
        assert_eq!(fleet.model.held_up_changes(), 1);
        assert_eq!(graph(&fleet.model, None).statuses.get(&peer(1)), Some(&Status::Behind));
        fleet.set_rollout(&[RolloutState::Done]);
        assert_eq!(fleet.model.held_up_changes(), 0);
    }
}

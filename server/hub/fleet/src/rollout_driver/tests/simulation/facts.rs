//! Compares the three facts about the service with the simulated machines.

use grapevine_control::wire::facts::{ActivityState, FleetFacts, HealthState, MachineFacts};
use grapevine_control::wire::service_status::ServiceStatus;

use super::definition::{CODE, NAMES, SETTINGS};
use super::machine::OVERDUE_MS;
use super::peer::Peer;
use super::world::World;

/// The longest that a pass of a live release may count: the interval of checks, the time until one is overdue, and the report's delay.
pub(crate) const LIVE_PASS_MS: u64 = 10_000 + OVERDUE_MS + 3000;

/// Each machine counts once, whatever its state.
pub(crate) fn check_sum(facts: &FleetFacts, machines: usize) {
    assert_eq!(facts.total() as usize, machines, "the health does not add up: {facts:#?}");
    for counts in facts.runs_by_name() {
        assert!(counts.iter().map(|it| it.machines).sum::<u32>() <= facts.total(), "too many releases: {facts:#?}");
    }
    assert!(facts.operation.iter().all(|it| it.done <= it.total), "{facts:#?}");
}

/// Returns the machines whose reports have all arrived.
fn current<'a>(world: &'a World, service: &'a ServiceStatus) -> impl Iterator<Item = (&'a Peer, &'a MachineFacts)> {
    let peers = world.peers.iter().filter(|peer| peer.connections[0].is_current());
    peers.filter_map(|peer| Some((peer, &service.machines.iter().find(|row| row.id == peer.id)?.facts)))
}

/// Holds at every instant.
pub(crate) fn compare(world: &World, service: &ServiceStatus) {
    check_sum(&service.facts, service.machines.len());
    for (peer, facts) in current(world, service) {
        let machine = peer.machine();
        let is_true = match facts.health {
            HealthState::Healthy => machine.health() == Some(true) || machine.pass_age_ms() <= LIVE_PASS_MS,
            HealthState::NoCheck | HealthState::Offline | HealthState::Stopped => false,
            HealthState::Drained => world.database.orders.drains.contains_key(&peer.id),
            HealthState::Unhealthy
            | HealthState::NotResponding
            | HealthState::NotStarted
            | HealthState::Starting
            | HealthState::Unknown => true,
        };
        assert!(is_true, "{} is not {:?} at {}", machine.number, facts.health, world.now_ms);
    }
}

/// Holds once no machine has anything left to do. No fact may then be missing either.
pub(crate) fn compare_at_rest(world: &World, service: &ServiceStatus) {
    for (peer, facts) in current(world, service) {
        let machine = peer.machine();
        let state = format!("{} at {}: {facts:#?}", machine.number, world.now_ms);
        if facts.activity.is_changing() || facts.health == HealthState::Starting {
            // The retries of a failed reload never end.
            assert!(
                [CODE, SETTINGS]
                    .iter()
                    .any(|it| !machine.is_serving() || machine.report(*it).is_some_and(|it| it.live.is_none())),
                "changing: {state}"
            );
            continue;
        }

        // A process can outlive the revert of its only release, or run from a path that its name has left unchecked.
        let is_whole = [CODE, SETTINGS]
            .iter()
            .all(|it| machine.linked(*it).is_some() && machine.report(*it).is_some_and(|it| it.has_started));
        if machine.has_started() && machine.is_serving() && !machine.is_drained && is_whole {
            assert_eq!(facts.health, HealthState::Healthy, "{state}");
        }
        for index in [CODE, SETTINGS].into_iter().filter(|_| facts.health == HealthState::Healthy) {
            let shown = facts.runs.iter().find(|it| it.name == NAMES[index].to_string() && !it.candidate);
            let content = |version| world.database.names[index].published.iter().rfind(|(own, _)| own.0 == version)?.1;
            assert!(shown.is_none_or(|it| content(it.version) == machine.runs(index)), "another release: {state}");
        }

        let is_behind = [CODE, SETTINGS].iter().any(|it| {
            world.database.names[*it].latest.as_ref().is_some_and(|latest| machine.linked(*it) != latest.content)
        });
        assert!(!is_behind || facts.activity.state != ActivityState::None, "behind, but idle: {state}");
    }
}

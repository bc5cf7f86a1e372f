//! Judges the promise about `max-parallel` from outside: by the machines that serve, and by who took the others out.

use std::collections::BTreeSet;

use grapevine_control::rollout::services::Pace;
use grapevine_control::wire::policy::Policy;

use super::account::{Account, looser};
use super::definition::{CODE, KEY};
use super::host::zone;
use super::name::Name;
use super::script::STRICT;
use super::world::World;

/// Returns the limit on a service of these `names`. A rollout keeps the policy with which it began, but obeys those of the
/// other names.
fn current_pace(declared: Option<&Policy>, names: &[Name], machines: usize) -> Option<Pace> {
    let pace = |policy| Pace::of(policy, machines);
    let of_name = |index: usize| names[index].policy.as_ref().or(declared).map(pace);
    let constant = 0..names.len().min(KEY);
    let of_rollout = |index: usize| {
        let own = pace(&names[index].rollout.as_ref().filter(|it| it.is_open())?.policy);
        Some(constant.clone().filter(|other| *other != index).filter_map(of_name).fold(own, Pace::strictest))
    };
    let strictest = constant.clone().filter_map(of_name).reduce(Pace::strictest)?;
    Some((0..names.len()).filter_map(of_rollout).fold(strictest, looser))
}

/// Asserts that Grapevine keeps no more machines out than `max-parallel`, plus `max-failures` failed ones. Returns whether it
/// keeps as many out as `max-parallel` allows, and could take out more.
pub(crate) fn check(world: &World) -> bool {
    let names = &world.database.names;
    let workers = world.peers.iter().filter(|peer| peer.machine().has_worker).count();
    for peer in &world.peers {
        if let Some(definition) = &peer.definition {
            let pace = current_pace(definition.policy.as_ref(), &names[..=KEY], world.peers.len());
            peer.machine().paces.note(pace, world.now_ms);
        }
        if let Some(mut worker) = peer.services().nth(1) {
            worker.paces.note(current_pace(Some(&STRICT.policy()), &names[..=CODE], workers), world.now_ms);
        }
    }

    check_service(world, 1);
    check_service(world, 0)
}

fn check_service(world: &World, service: usize) -> bool {
    let mut out = Vec::new();
    let mut paces = Vec::new();
    for peer in &world.peers {
        let Some(mut machine) = peer.services().nth(service) else { continue };
        if machine.account.taken_out_ms.is_some() && machine.is_serving() {
            machine.account.taken_out_ms = None;
        }
        if let Account { taken_out_ms: Some(since_ms), pace: Some(pace), has_failed, .. } = machine.account {
            out.push((peer.id, since_ms, has_failed));
            paces.push(pace);
        }
    }

    let Some(Pace { parallel, failures, is_by_zone, .. }) = paces.into_iter().reduce(looser) else { return false };
    if out.iter().any(|(_, since_ms, _)| *since_ms == world.now_ms) {
        let failed = out.iter().filter(|(.., has_failed)| *has_failed).count();
        assert!(out.len() <= parallel + failures.min(failed), "out of service at {}: {out:?}", world.now_ms);
        let counted = out.iter().filter(|(.., has_failed)| failures == 0 || !has_failed);
        let zones: BTreeSet<_> = counted.map(|(id, ..)| zone(*id)).collect();
        assert!(zones.len() <= 1 || !is_by_zone, "out of service at {} in {zones:?}: {out:?}", world.now_ms);
    }
    out.len() >= parallel && world.peers.len() > parallel
}

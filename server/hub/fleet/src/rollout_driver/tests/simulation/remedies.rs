//! The operator after the faults have ended, who resumes paused rollouts, and otherwise does only what a wait advises.

use std::collections::BTreeSet;

use grapevine_control::wire::rollout::Rollout;
use grapevine_control::wire::wait::{Wait, WaitReason};
use grapevine_deploy::deploy::sequence::host::Report;

use super::definition::{CODE, FLEET, KEYS, NAMES};
use super::machine::IS_TRACED;
use super::peer::Peer;
use super::script::{Flaw, How, Op};
use super::world::World;

/// Longer than any trial, and than the longest pause between two attempts.
const STALL_MS: u64 = 300_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Remedy {
    Hold(u8),
    /// Publish a good version, which every machine may read, of the name that a candidate waits for.
    Fix(usize),
    /// Push the code and the settings as a set, because no settings work with the present code.
    FixTogether,
    /// Replace a fleet configuration that has failed on one machine, and holds up the turns of another.
    FixConfiguration,
    /// No machine can try the candidate.
    Abort(usize),
}

pub(crate) struct Operator {
    pub(crate) acted_ms: u64,
    followed: BTreeSet<Remedy>,
    has_holds: bool,
}

impl Operator {
    pub(crate) fn new(world: &World) -> Self {
        Self { acted_ms: world.now_ms, followed: BTreeSet::new(), has_holds: false }
    }

    pub(crate) fn is_idle(&self, world: &World) -> bool {
        !self.has_holds && open_rollouts(world).is_empty()
    }

    /// Fails if a rollout has stalled without a remedy, or again after its remedy.
    pub(crate) fn attend(&mut self, world: &mut World) {
        world.apply(Op::Resume);
        let open = open_rollouts(world);
        if open.is_empty() && std::mem::take(&mut self.has_holds) {
            self.acted_ms = world.now_ms;
            world.apply(Op::Unhold);
        }
        if open.is_empty() || world.now_ms < world.active_ms().max(self.acted_ms) + STALL_MS {
            return;
        }

        let remedies: Vec<_> = open.iter().flat_map(|index| remedies(world, *index)).collect();
        assert!(!remedies.is_empty(), "the rollouts of {open:?} stall without a remedy: {:?}", world.waits());
        let Some(&remedy) = remedies.iter().find(|it| !self.followed.contains(it)) else {
            panic!("{remedies:?} do not end the stall of {open:?}: {:?}", world.waits());
        };
        if *IS_TRACED {
            println!("{} operator: {remedy:?} for {:?}", world.now_ms, world.waits());
        }

        self.followed.insert(remedy);
        self.acted_ms = world.now_ms;
        self.has_holds |= matches!(remedy, Remedy::Hold(_));
        match remedy {
            Remedy::Hold(machine) => world.apply(Op::Hold(machine)),
            Remedy::Fix(index) => {
                if index == CODE {
                    world.restore_readers();
                }
                let content = world.new_content(index, Flaw::Good);
                world.push(index, content, How::Direct);
            }
            Remedy::FixTogether => world.apply(Op::PushSet(Flaw::Good, Flaw::Good, How::Staged)),
            Remedy::FixConfiguration => world.push_definition(),
            Remedy::Abort(index) => world.abort(index, false),
        }
    }
}

fn open_rollouts(world: &World) -> Vec<usize> {
    (0..=FLEET).filter(|index| world.database.names[*index].rollout.as_ref().is_some_and(Rollout::is_open)).collect()
}

/// Returns what the first host's status of the name tells the operator to do.
fn remedies(world: &World, index: usize) -> Vec<Remedy> {
    let roster = &world.hosts[0].roster;
    if let Some(wait) = roster.blockage(KEYS[index], true) {
        let lacks_machine = wait.reason == WaitReason::NoMachine && !can_try(world, index);
        return hold(world, &wait).into_iter().chain(lacks_machine.then_some(Remedy::Abort(index))).collect();
    }

    let records: Vec<_> = roster.machines().values().filter_map(|machine| machine.records.get(&KEYS[index])).collect();
    let is_awaited = |other: &usize| {
        let name = NAMES[*other].to_string();
        records.iter().filter_map(|record| record.awaited.as_ref()).any(|awaited| awaited.contains(&name))
    };
    let mut fixes: Vec<_> =
        (0..FLEET).filter(is_awaited).filter(|other| needs_fix(world, *other)).map(Remedy::Fix).collect();

    let runs = world.peers.iter().flat_map(Peer::services).filter_map(|machine| machine.fallback(CODE));
    let latest = world.database.names[CODE].latest.as_ref().and_then(|it| it.content);
    let is_code_flawed = runs.chain(latest).any(|content| Flaw::of(content) != Flaw::Good);
    fixes.extend((!fixes.is_empty() && is_code_flawed).then_some(Remedy::FixTogether));

    let mut waits = roster.machines().values().flat_map(|machine| machine.waits.values());
    let has_failed = world.peers.iter().any(|peer| peer.has_failed(FLEET));
    fixes.extend(
        (has_failed && waits.any(|it| it.reason == WaitReason::Configuration)).then_some(Remedy::FixConfiguration),
    );
    fixes
}

/// Returns whether a machine has a running service with the name, and may read it.
fn can_try(world: &World, index: usize) -> bool {
    let can_try = |peer: &Peer| {
        let has_started = |it: &Report| it.has_started && it.missing.is_empty() && !it.is_bystander;
        // Its former path has had the trial, and the latest version fails at the new one.
        let is_moving =
            peer.machine().slots.iter().any(|it| it.deployment.removal().is_some()) && peer.has_failed(index);
        // A trial covers all services of the machine that have the name.
        let is_incomplete =
            peer.services().any(|it| it.report(index).is_some_and(|it| !it.missing.is_empty() || !it.has_started));
        (peer.is_reader || index != CODE)
            && !is_moving
            && !is_incomplete
            && peer.services().any(|machine| machine.report(index).is_some_and(has_started))
    };
    world.peers.iter().any(can_try)
}

/// A further version may also end a deadlock, so it counts as a remedy only if the latest push cannot be deployed.
fn needs_fix(world: &World, index: usize) -> bool {
    let is_unreadable = index == CODE && world.peers.iter().any(|peer| !peer.is_reader);
    let name = &world.database.names[index];
    let is_aborted = name.rollout.as_ref().is_some_and(|it| it.keeps_candidate() && !it.is_open());
    name.latest.is_none() || is_aborted || is_unreadable || world.peers.iter().any(|it| it.has_failed(index))
}

/// Holding a machine ends any deadlock, so it counts as a remedy only if something is wrong with that machine.
fn hold(world: &World, wait: &Wait) -> Option<Remedy> {
    let advises_hold = matches!(
        wait.reason,
        WaitReason::Unhealthy | WaitReason::Unconfirmed | WaitReason::Failed | WaitReason::Halted
    );
    let is_named = |peer: &&Peer| wait.machines.first() == Some(&format!("web-{}", peer.id.0[0]));
    let peer = world.peers.iter().find(is_named).filter(|_| advises_hold)?;

    let has_failed = (0..=FLEET).any(|index| peer.has_failed(index));
    let is_faulty = has_failed || peer.services().any(|machine| machine.health() != Some(true));
    is_faulty.then_some(Remedy::Hold(peer.id.0[0]))
}

//! The language of scenarios. A value's `Debug` form is its source, given `use super::script::prelude::*`.

use grapevine_control::wire::policy::{Limit, Policy, Stage};

/// The names that scenarios use.
pub(crate) mod prelude {
    pub(crate) use super::Event::*;
    pub(crate) use super::Flaw::*;
    pub(crate) use super::Hosts::*;
    pub(crate) use super::How::*;
    pub(crate) use super::Mode::*;
    pub(crate) use super::Op::*;
    pub(crate) use super::Part::*;
    pub(crate) use super::Setup::*;
    pub(crate) use super::{Rules, STRICT};
}

/// A difference from the default: one machine, which declares the service `shop` with [`STRICT`] and its own commands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Setup {
    Machines(u8),
    Limits(Rules),
    /// `[[peer.deploy]]` tables with the same commands. The code has the policy.
    Tables,
    /// A fleet configuration has the definition.
    Fleet,
    FleetPolicy(Rules),
    /// The service runs before its first push.
    ByHand,
    /// The service has `ready`.
    Ready,
    /// The code comes `after` the settings.
    After,
    /// The code has a shared path.
    Shares,
    /// `health` is a URL, which refuses connections while no process runs.
    Url,
    /// The service has a `unit`, whose crash ends a start at once.
    Unit,
    /// `drain = { port = … }`, whose rule a reboot deletes.
    PortDrain,
    /// The same, with `delay`.
    DelayDrain,
    /// The service has connections that never end.
    WebSockets,
    /// A process that hangs takes this many milliseconds to stop, and any other up to three seconds.
    SlowStop(u64),
    /// This many machines also run the service `worker`, from the same code.
    Workers(u8),
    /// Each host's messages arrive one at a time.
    Trickle,
    /// Steps and messages take random times. Any change of the product gives a seed other times, so no scenario has this.
    Jitter(u64),
}

/// A `u8` is the number of a machine, and a `u64` a duration in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Op {
    // Time passes only in these.
    Wait(u64),
    /// Fails if the event does not happen, because the scenario has then missed its situation.
    Until(u8, Event),
    /// Waits until every machine serves the latest versions, and has returned its slot.
    Deployed,
    /// Ends holds, drains and the failures of commands. Waits for the end of the other faults, and until nothing changes any
    /// more. Then compares the views with the machines.
    Settle,
    /// Settles, and restores every machine with one good version of each name.
    Repair,
    /// Repairs, and checks that an upgrade restarts nothing, and each order restarts once.
    Verify,

    // The operator's commands.
    Push(Part, Flaw, How),
    /// Pushes the content of this many pushes before the last, with `--again`.
    PushOld(Part, usize, How),
    /// The same without any flag, as a CI job that runs again.
    Rerun(Part, usize),
    /// A plain `rollback`.
    RollBack(Part, How),
    /// Pushes the latest version again.
    Retry(Part, How),
    /// Pushes code and settings together. Does nothing unless the server knows a policy for them.
    PushSet(Flaw, Flaw, How),
    /// Publishes the code and the settings from before their last pushes together.
    RollBackSet,
    Pause(Part),
    Resume,
    Abort(Part, How),
    SetPolicy(Part, Rules),
    ClearPolicy(Part),
    /// Makes the code confidential, for all machines but this one.
    Exclude(u8),
    Restart,
    /// Hurries the latest restart.
    HurryRestart,
    Hold(u8),
    Unhold,
    Drain(u8),
    Undrain,
    /// The peer of a drained machine dies. The operator holds the machine, and undrains it by hand if it has ever worked.
    HoldDead(u8, u64),
    ForgetDead(u8, u64),
    Backup,
    Restore,

    // Edits of the definition.
    AddKey,
    RemoveKey,
    SetAfter(bool),
    Share,
    BreakCheck,
    FixCheck,
    /// Changes the commands that do not identify the service.
    EditCommands,
    /// Each name has the paths 0 to 2.
    Move(Part, u32),
    Chmod(Part, Mode),
    RemoveService,
    RestoreService,
    Declare(Rules),
    Undeclare,

    // Faults.
    Kill(u8, u64),
    /// The peer dies after this many steps.
    KillIn(u8, u32, u64),
    /// A clean stop, as for an upgrade.
    Stop(u8, u64),
    /// Kills the peer, and deletes the rule of a port drain.
    Reboot(u8, u64),
    Cut(u8, Hosts, u64),
    /// From now on, messages take this long.
    Lag(u8, Hosts, u64),
    /// Gossip brings the machine nothing about this name.
    Withhold(u8, Part, u64),
    StopHosts(Hosts, u64),
    Join,
    /// The service fails, whatever it runs.
    Sicken(u8, u64),
    Hang(u8, u64),
    /// The service ends until its next reload.
    Crash(u8),
    /// `health` fails, although the service works.
    FailCheck(u8, u64),
    /// Only that of this name's table does.
    FailTable(u8, Part, u64),
    FailChecks(u64),
    FailStarts(u64),
    FailUndrains(u64),
    /// The service writes to its shared path.
    Write(u8),
    /// The service replaces the link at its shared path with a file.
    Replace(u8),
}

/// A name of the service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Part {
    Code,
    Settings,
    Key,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum How {
    /// In a rollout, if the name has a policy.
    Staged,
    /// Published at once, as by a rollback. The machines take turns.
    Direct,
    Now,
}

/// A simulated defect. The first byte of a release's hash is the index of its defect in [`Flaw::ALL`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Flaw {
    Good,
    FailsCheck,
    FailsReload,
    NeverStarts,
    Crashes,
    Hangs,
    CrashesOnFirstMachine,
    TooLarge,
    /// It outlasts a soak.
    CrashesLate,
    /// It works only if both the code and the settings have this flaw.
    NeedsPartner,
}

/// Something that the service `shop` has just done on a machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Event {
    Redefines,
    Unpacks,
    Asks,
    Checks,
    Drains,
    Swaps,
    Reloads,
    Undrains,
    /// Any command or health check.
    Fails,
    /// It keeps its slot as a failed holder.
    GivesUp,
    ReturnsSlot,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Hosts {
    First,
    Second,
    Both,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Mode {
    #[default]
    Unset,
    Private,
    /// The service does not work with it.
    Broken,
}

/// A policy with the stages 1, 50% and 100%.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Rules {
    /// From 10, a percentage.
    pub(crate) parallel: u32,
    pub(crate) failures: u32,
    pub(crate) pauses: bool,
    pub(crate) by_zone: bool,
}

pub(crate) const STRICT: Rules = Rules { parallel: 1, failures: 0, pauses: false, by_zone: false };

impl Rules {
    pub(crate) fn policy(self) -> Policy {
        let stages = [Stage::Machines(1), Stage::Pause, Stage::Percent(50), Stage::ALL];
        let policy = Policy {
            stages: stages.into_iter().filter(|stage| *stage != Stage::Pause || self.pauses).collect(),
            soak_ms: 3000,
            one_zone_at_a_time: self.by_zone,
            ..Policy::default()
        };
        let parallel = if self.parallel < 10 { Limit::Machines(self.parallel) } else { Limit::Percent(self.parallel) };
        policy.with_limits(parallel, Limit::Machines(self.failures))
    }
}

impl Flaw {
    pub(crate) const ALL: [Self; 10] = [
        Self::Good,
        Self::FailsCheck,
        Self::FailsReload,
        Self::NeverStarts,
        Self::Crashes,
        Self::Hangs,
        Self::CrashesOnFirstMachine,
        Self::TooLarge,
        Self::CrashesLate,
        Self::NeedsPartner,
    ];

    pub(crate) fn of(content: shared::ids::ContentHash) -> Self {
        Self::ALL[usize::from(content.0[0])]
    }
}

impl Event {
    pub(crate) const ALL: [Self; 11] = [
        Self::Redefines,
        Self::Unpacks,
        Self::Asks,
        Self::Checks,
        Self::Drains,
        Self::Swaps,
        Self::Reloads,
        Self::Undrains,
        Self::Fails,
        Self::GivesUp,
        Self::ReturnsSlot,
    ];
}

impl Hosts {
    pub(crate) fn range(self) -> std::ops::Range<usize> {
        match self {
            Self::First => 0..1,
            Self::Second => 1..2,
            Self::Both => 0..2,
        }
    }
}

impl Mode {
    pub(crate) fn bits(self) -> Option<u32> {
        match self {
            Self::Unset => None,
            Self::Private => Some(0o640),
            Self::Broken => Some(0),
        }
    }
}

impl Op {
    pub(crate) fn machine(&mut self) -> Option<&mut u8> {
        match self {
            Self::Until(machine, _)
            | Self::Exclude(machine)
            | Self::Hold(machine)
            | Self::Drain(machine)
            | Self::HoldDead(machine, _)
            | Self::ForgetDead(machine, _)
            | Self::Kill(machine, _)
            | Self::KillIn(machine, ..)
            | Self::Stop(machine, _)
            | Self::Reboot(machine, _)
            | Self::Cut(machine, ..)
            | Self::Lag(machine, ..)
            | Self::Withhold(machine, ..)
            | Self::Sicken(machine, _)
            | Self::Hang(machine, _)
            | Self::Crash(machine)
            | Self::FailCheck(machine, _)
            | Self::FailTable(machine, ..)
            | Self::Write(machine)
            | Self::Replace(machine) => Some(machine),
            _ => None,
        }
    }
}

//! Invents the script of a seed. Each seed uses only some kinds of operations, so that rare combinations of them occur.

use shared::rng::Rng;

use super::runner::Runner;
use super::script::prelude::*;
use super::script::{Event, Flaw, How, Op, Part, Setup};
use super::timing::TICK_MS;

type Kind = fn(&mut Generator) -> Op;

pub(crate) struct Generator {
    rng: Rng,
    /// How many there are by now.
    machines: u8,
}

impl Generator {
    pub(crate) fn new(seed: u64) -> Self {
        Self { rng: Rng::from_seed(seed), machines: 0 }
    }

    pub(crate) fn setup(&mut self, seed: u64) -> Vec<Setup> {
        self.machines = self.pick([1, 2, 2, 3, 3, 5]);
        let mut setup = vec![Machines(self.machines), Limits(self.rules())];
        let options = [
            (Tables, 35),
            (Fleet, 30),
            (FleetPolicy(self.rules()), 50),
            (ByHand, 35),
            (Ready, 50),
            (After, 33),
            (Shares, 60),
            (Url, 40),
            (Unit, 30),
            (self.pick([PortDrain, DelayDrain]), 30),
            (SlowStop(self.pick([1000, 8000, 90_000])), 25),
            (WebSockets, 30),
            (Workers(1 + self.machine()), 25),
            (Trickle, 10),
            (Jitter(seed), 50),
        ];
        setup.extend(options.into_iter().filter(|(_, percent)| self.rng.chance(*percent, 100)).map(|(it, _)| it));

        // Grapevine cannot see into a `reload` command, whose `timeout` must therefore cover the stop.
        if setup.contains(&SlowStop(90_000)) && !setup.contains(&Unit) {
            setup.push(Unit);
        }
        setup
    }

    /// Applies each operation at once, because the next one depends on what has happened.
    pub(crate) fn drive(&mut self, runner: &mut Runner) {
        let optional: [Kind; 10] = [
            Self::push_set,
            Self::steer,
            Self::edit,
            Self::move_name,
            Self::hold,
            Self::drain,
            Self::break_peer,
            Self::break_network,
            Self::break_service,
            Self::write,
        ];
        let mut kinds: Vec<Kind> = vec![Self::push, Self::push, Self::push, Self::push_bad_candidate];
        kinds.extend(optional.into_iter().filter(|_| self.rng.chance(1, 2)));

        if self.rng.chance(1, 2) {
            runner.apply(Deployed);
        }
        for _ in 0..self.pick([4, 8, 16, 40]) {
            self.pause(runner);
            self.machines = u8::try_from(runner.world.peers.len()).unwrap();
            let kind = self.rng.pick(&kinds).unwrap();
            let op = kind(self);
            runner.apply(op);

            // The next push would otherwise replace most candidates before they fail.
            if matches!(op, Push(_, _, Staged) | PushSet(_, _, Staged)) && self.rng.chance(1, 2) {
                runner.await_any(ReturnsSlot, 30_000);
            }
            if let Some(again) = self.repetition(op).filter(|_| self.rng.chance(1, 4)) {
                self.pause(runner);
                runner.apply(again);
            }
            if let Push(part, flaw, _) = op
                && self.rng.chance(1, if flaw == Good { 2 } else { 6 })
            {
                self.regret(runner, part);
            }
        }
        self.pause(runner);
        runner.then(&[Settle, Repair, Verify]);
    }

    /// Rolls a push back. Then the operator or the CI job acts again.
    fn regret(&mut self, runner: &mut Runner, part: Part) {
        runner.apply(Wait(self.pick([2000, 30_000, 30_000])));
        runner.apply(RollBack(part, self.pick([Direct, Direct, Now])));

        for _ in 0..2 {
            self.pause(runner);
            runner.apply(self.pick([
                Rerun(part, 0),
                Rerun(part, 0),
                Rerun(part, 1),
                RollBack(part, Direct),
                RollBack(part, Now),
            ]));
        }
    }

    /// Returns what an impatient operator types after `op`: the same command, perhaps with `--now`.
    fn repetition(&mut self, op: Op) -> Option<Op> {
        Some(match op {
            // A push finds its own content, and a rollback joins the first one.
            Push(part, _, how) => PushOld(part, 0, self.pick([how, Now])),
            PushOld(part, _, how) | Retry(part, how) => Retry(part, self.pick([how, Now])),
            Abort(part, how) => Abort(part, self.pick([how, Now])),

            Restart | HurryRestart => self.pick([op, HurryRestart]),
            Hold(_) | Unhold | Drain(_) | Undrain | Resume | Pause(_) => op,
            _ => return None,
        })
    }

    /// Most faults need an operation just after some event.
    fn pause(&mut self, runner: &mut Runner) {
        match self.rng.below(10) {
            0 | 1 => {}
            2 | 3 => runner.apply(Wait(TICK_MS * (1 + self.rng.below(10)))),
            4 => runner.apply(Wait(self.pick([5000, 10_000, 30_000]))),
            _ => runner.await_any(self.pick(Event::ALL), self.pick([5000, 5000, 50_000])),
        }
    }

    fn pick<T, const N: usize>(&mut self, items: [T; N]) -> T {
        self.rng.pick(items).unwrap()
    }

    fn machine(&mut self) -> u8 {
        self.rng.pick(0..self.machines).unwrap()
    }

    fn duration_ms(&mut self) -> u64 {
        self.pick([400, 1000, 2000, 3000, 10_000, 25_000, 40_000])
    }

    fn part(&mut self) -> Part {
        self.pick([Code, Code, Settings, Settings, Key])
    }

    fn flaw(&mut self) -> Flaw {
        if self.rng.chance(1, 3) { Good } else { self.pick(Flaw::ALL) }
    }

    fn how(&mut self) -> How {
        self.pick([Staged, Staged, Staged, Staged, Staged, Staged, Direct, Direct, Direct, Now])
    }

    fn rules(&mut self) -> Rules {
        Rules {
            parallel: self.pick([1, 1, 40, 4]),
            failures: self.pick([0, 0, 1, 2]),
            pauses: self.rng.chance(1, 5),
            by_zone: self.rng.chance(1, 3),
        }
    }

    fn push(&mut self) -> Op {
        match self.rng.below(14) {
            0..=8 => Push(self.part(), self.flaw(), self.how()),
            9 => Retry(self.part(), self.how()),
            10 | 11 => PushOld(self.part(), self.pick([0, 1, 1, 2]), self.how()),
            12 => Abort(self.part(), self.how()),
            _ => Resume,
        }
    }

    fn push_bad_candidate(&mut self) -> Op {
        Push(self.pick([Code, Settings]), self.pick([FailsCheck, FailsReload, Crashes]), Staged)
    }

    fn push_set(&mut self) -> Op {
        let flaw = self.flaw();
        let [code, settings] = self.pick([[flaw, Good], [Good, flaw], [NeedsPartner; 2]]);
        PushSet(code, settings, self.how())
    }

    fn steer(&mut self) -> Op {
        let part = self.pick([Code, Settings]);
        let rules = self.rules();
        let exclusion = Exclude(self.machine());
        let policies = [SetPolicy(part, rules), ClearPolicy(part), Declare(rules), Undeclare];
        let policy = self.pick(policies);
        self.pick([
            policy,
            policy,
            policy,
            Pause(part),
            Resume,
            Restart,
            Restart,
            HurryRestart,
            exclusion,
            Backup,
            Restore,
        ])
    }

    fn edit(&mut self) -> Op {
        match self.rng.below(12) {
            0..=2 => self.pick([AddKey, AddKey, RemoveKey]),
            3 => SetAfter(self.rng.chance(1, 2)),
            4 => Share,
            5 | 6 => self.pick([BreakCheck, FixCheck]),
            7 => EditCommands,
            8 | 9 => Chmod(self.part(), self.pick([Unset, Private, Broken])),
            _ => self.pick([RemoveService, RestoreService]),
        }
    }

    fn move_name(&mut self) -> Op {
        Move(self.part(), self.pick([0, 1, 2]))
    }

    fn hold(&mut self) -> Op {
        let machine = self.machine();
        let down_ms = self.pick([3000, 10_000, 20_000]);
        self.pick([Hold(machine), Unhold, Unhold, HoldDead(machine, down_ms), ForgetDead(machine, down_ms)])
    }

    fn drain(&mut self) -> Op {
        if self.rng.chance(1, 2) { Drain(self.machine()) } else { Undrain }
    }

    fn break_peer(&mut self) -> Op {
        let machine = self.machine();
        let down_ms = self.duration_ms();
        let kill_later = KillIn(machine, self.rng.pick(1..30).unwrap(), down_ms);
        self.pick([Kill(machine, down_ms), kill_later, Stop(machine, down_ms), Reboot(machine, down_ms)])
    }

    fn break_network(&mut self) -> Op {
        let hosts = self.pick([First, Second, Both]);
        match self.rng.below(10) {
            0..=2 => Cut(self.machine(), hosts, self.duration_ms()),
            3 | 4 => Lag(self.machine(), hosts, self.pick([0, 600, 1400])),
            5..=7 => Withhold(self.machine(), self.part(), self.duration_ms()),
            8 => StopHosts(hosts, self.duration_ms()),
            _ => Join,
        }
    }

    fn break_service(&mut self) -> Op {
        let machine = self.machine();
        let ms = self.duration_ms();
        let local = self.pick([Sicken(machine, ms), Hang(machine, ms), Crash(machine), FailCheck(machine, ms)]);
        let table = FailTable(machine, self.part(), ms);
        self.pick([local, local, local, table, FailChecks(ms), FailStarts(ms), FailUndrains(ms)])
    }

    fn write(&mut self) -> Op {
        let machine = self.machine();
        self.pick([Write(machine), Replace(machine)])
    }
}

//! Reduces a failing script to a short one that fails at the same assertion, and prints it as a scenario.

use std::cell::RefCell;
use std::fmt;
use std::panic::{self, AssertUnwindSafe, catch_unwind};
use std::sync::Once;

use super::generator::Generator;
use super::runner::Runner;
use super::script::prelude::*;
use super::script::{Op, Setup};

thread_local! {
    /// While this is set, the thread's panics are stored here instead of being printed.
    static CAUGHT: RefCell<Option<Failure>> = const { RefCell::new(None) };
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Failure {
    /// The file and the line of the assertion.
    pub(crate) place: String,
    pub(crate) message: String,
}

#[derive(Debug, Clone)]
pub(crate) struct Script {
    pub(crate) setup: Vec<Setup>,
    pub(crate) ops: Vec<Op>,
}

fn catch<T>(run: impl FnOnce() -> T) -> Result<T, Failure> {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let usual = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            CAUGHT.with_borrow_mut(|caught| match caught {
                Some(failure) => {
                    failure.place = info.location().map_or_default(ToString::to_string);
                    failure.message = info.to_string();
                }
                None => usual(info),
            });
        }));
    });

    CAUGHT.set(Some(Failure::default()));
    let result = catch_unwind(AssertUnwindSafe(run));
    let failure = CAUGHT.take().unwrap();
    result.ok().ok_or(failure)
}

/// Runs `drive`. After a failure, returns the operations up to that.
fn attempt(setup: Vec<Setup>, drive: impl FnOnce(&mut Runner)) -> Result<Runner, (Script, Failure)> {
    let mut runner = Runner::new(&setup);
    match catch(|| drive(&mut runner)) {
        Ok(()) => Ok(runner),
        Err(failure) => Err((Script { setup, ops: runner.history }, failure)),
    }
}

pub(crate) fn run_seed(seed: u64) -> Result<Runner, (Script, Failure)> {
    let mut generator = Generator::new(seed);
    attempt(generator.setup(seed), |runner| generator.drive(runner))
}

impl Script {
    pub(crate) fn run(&self) -> Result<Runner, (Self, Failure)> {
        attempt(self.setup.clone(), |runner| self.ops.iter().for_each(|op| runner.apply(*op)))
    }

    pub(crate) fn shrink(self, failure: &Failure) -> Self {
        self.shrink_with(|script| script.run().err().filter(|(_, it)| it.place == failure.place).map(|it| it.0))
    }

    /// `fails_alike` returns the part of a script that is needed for the failure.
    pub(crate) fn shrink_with(mut self, fails_alike: impl Fn(Self) -> Option<Self>) -> Self {
        let mut has_changed = true;
        while std::mem::take(&mut has_changed) {
            // A success renumbers the variants, so the same position has one that is yet to be tried.
            let mut position = 0;
            while let Some(variant) = self.variants().into_iter().nth(position) {
                match fails_alike(variant) {
                    Some(simpler) => {
                        self = simpler;
                        has_changed = true;
                    }
                    None => position += 1,
                }
            }
        }
        self
    }

    /// Returns every script that is one step simpler. Those that save the most time come first.
    fn variants(&self) -> Vec<Self> {
        let machines = self.setup.iter().find_map(|it| if let Machines(count) = it { Some(*count) } else { None });
        let mut variants: Vec<_> = (0..machines.unwrap_or(1)).rev().filter_map(|it| self.without_machine(it)).collect();
        let mut vary = |change: &dyn Fn(&mut Self)| {
            let mut variant = self.clone();
            change(&mut variant);
            variants.push(variant);
        };

        for size in [16, 8, 4, 2, 1].into_iter().filter(|size| *size == 1 || 2 * size < self.ops.len()) {
            for start in (0..self.ops.len().saturating_sub(size)).step_by(size) {
                vary(&|it| drop(it.ops.drain(start..start + size)));
            }
        }
        for (index, setup) in self.setup.iter().enumerate().filter(|(_, it)| !matches!(it, Machines(2..))) {
            vary(&|it| _ = it.setup.remove(index));
            if matches!(setup, FleetPolicy(rules) if *rules != STRICT) {
                vary(&|it| it.setup[index] = FleetPolicy(STRICT));
            }
        }
        for (index, op) in self.ops.iter().enumerate() {
            for op in simpler(*op) {
                vary(&|it| it.ops[index] = op);
            }
        }
        variants
    }

    fn without_machine(&self, machine: u8) -> Option<Self> {
        let mut script = self.clone();
        for setup in &mut script.setup {
            match setup {
                Machines(1) => return None,
                Machines(count) => *count -= 1,
                Workers(count) if machine < *count => *count -= 1,
                _ => {}
            }
        }

        script.ops.retain_mut(|op| op.machine().is_none_or(|it| *it != machine));
        script.ops.iter_mut().filter_map(Op::machine).filter(|it| **it > machine).for_each(|it| *it -= 1);
        (script.setup != self.setup).then_some(script)
    }
}

fn simpler(op: Op) -> Vec<Op> {
    let mut simpler = match op {
        Push(part, flaw, how) => vec![Push(part, Good, how), Push(part, flaw, Staged)],
        PushSet(code, settings, how) => {
            vec![Push(Code, code, how), Push(Settings, settings, how), PushSet(Good, Good, how)]
        }
        SetPolicy(part, _) => vec![SetPolicy(part, STRICT)],
        Declare(_) => vec![Declare(STRICT)],
        KillIn(machine, _, down_ms) | Reboot(machine, down_ms) => vec![Kill(machine, down_ms)],
        _ => Vec::new(),
    };
    simpler.retain(|it| *it != op);
    simpler
}

impl fmt::Display for Script {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let source = format!("run(&{:?}, &{:?});", self.setup, self.ops);
        f.write_str(&source.replace(&format!("{STRICT:?}"), "STRICT"))
    }
}

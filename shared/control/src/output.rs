//! Removes the output of commands from the failures that machines report. It can quote any artifact of the service, so
//! only those who may download them all get more than the failed step.
//!
//! The status protocol has two forms. A *message* has `STEP: ` before the output, and may be part of a longer sentence.
//! A *headline* is one line of the output, and usually names no step.

use crate::wire::delivery::DeliveryOut;
use crate::wire::deploy_status::VersionOut;
use crate::wire::facts::{ActivityOut, ActivityState, FleetFacts, HealthState, MachineFacts, Purpose};
use crate::wire::operation::Operation;
use crate::wire::operation_status::OperationOut;
use crate::wire::release_status::ReleaseOut;
use crate::wire::rollout::StagesOut;
use crate::wire::service_status::ServiceStatus;
use crate::wire::verdict::{Verdict, VerdictState};

const HEALTH_FAILED: &str = "the health check failed";
const STEP_FAILED: &str = "a command or check failed";
/// The texts that precede output, each with the words that replace it and the output.
const STEPS: [(&str, &str); 10] = [
    ("check: ", "the check failed"),
    ("drain: ", "the drain failed"),
    ("reload: ", "the reload failed"),
    ("health: ", HEALTH_FAILED),
    ("undrain: ", "the undrain failed"),
    ("ready: ", "the readiness check failed"),
    ("stop: ", "the stop command failed"),
    ("unhealthy: ", "unhealthy: the health check failed"),
    ("the service may be down: ", "the service may be down: the reload failed"),
    ("the hook ", "the hook failed"),
];

/// Returns the message up to its step. One without a step, such as that of a full disk, stays whole.
pub fn message_without_output(message: &str) -> String {
    let starts = message.match_indices([' ', '\n', '(']).map(|(at, _)| at + 1);
    let step = [0].into_iter().chain(starts).find_map(|at| {
        let (before, rest) = message.split_at(at);
        Some([before, step_of(rest)?].concat())
    });
    step.unwrap_or_else(|| message.to_owned())
}

/// Replaces the reason why a machine is unhealthy.
pub fn health_without_output(headline: &str) -> String {
    step_of(headline).unwrap_or(HEALTH_FAILED).to_owned()
}

fn headline_without_output(headline: &str) -> String {
    step_of(headline).unwrap_or(STEP_FAILED).to_owned()
}

fn step_of(text: &str) -> Option<&'static str> {
    STEPS.iter().find(|(start, _)| text.starts_with(start)).map(|(_, step)| *step)
}

/// The texts of a response that have output, each with its replacement.
#[derive(Debug, Default)]
pub struct Quotes<'a>(Vec<(&'a mut String, String)>);

impl<'a> Quotes<'a> {
    pub fn of(response: &'a mut impl Quoting) -> Self {
        let mut quotes = Self::default();
        response.collect(&mut quotes);
        quotes
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn remove(self) {
        for (text, replacement) in self.0 {
            *text = replacement;
        }
    }

    fn add(&mut self, texts: impl IntoIterator<Item = &'a mut String>, replace: fn(&str) -> String) {
        for text in texts {
            let replacement = replace(text);
            if replacement != *text {
                self.0.push((text, replacement));
            }
        }
    }
}

/// A response that can have the output of a command.
pub trait Quoting {
    fn collect<'a>(&'a mut self, quotes: &mut Quotes<'a>);
}

impl<T: Quoting> Quoting for Option<T> {
    fn collect<'a>(&'a mut self, quotes: &mut Quotes<'a>) {
        if let Some(response) = self {
            response.collect(quotes);
        }
    }
}

impl Quoting for DeliveryOut {
    fn collect<'a>(&'a mut self, quotes: &mut Quotes<'a>) {
        self.stages.collect(quotes);
        for machine in &mut self.machines {
            quotes.add(machine.error.iter_mut().chain([&mut machine.detail]), message_without_output);
            machine.facts.collect(quotes);
        }
    }
}

impl Quoting for StagesOut {
    fn collect<'a>(&'a mut self, quotes: &mut Quotes<'a>) {
        quotes.add(&mut self.reason, message_without_output);
        self.changing.iter_mut().for_each(|machine| machine.activity.collect(quotes));
    }
}

impl Quoting for ReleaseOut {
    fn collect<'a>(&'a mut self, quotes: &mut Quotes<'a>) {
        self.verdict.collect(quotes);
        self.facts.collect(quotes);
        self.stages.collect(quotes);
        for machine in &mut self.machines {
            quotes.add(&mut machine.error, message_without_output);
            machine.facts.collect(quotes);
        }
    }
}

impl Quoting for ServiceStatus {
    fn collect<'a>(&'a mut self, quotes: &mut Quotes<'a>) {
        self.verdict.collect(quotes);
        self.facts.collect(quotes);
        for machine in &mut self.machines {
            quotes.add(&mut machine.detail, detail_form(machine.state));
            machine.facts.collect(quotes);
        }
    }
}

impl Quoting for Vec<VersionOut> {
    fn collect<'a>(&'a mut self, quotes: &mut Quotes<'a>) {
        let rollouts = self.iter_mut().flat_map(|version| &mut version.aborted);
        quotes.add(rollouts.flat_map(|rollout| &mut rollout.reason), message_without_output);
    }
}

impl Quoting for Verdict {
    fn collect<'a>(&'a mut self, quotes: &mut Quotes<'a>) {
        quotes.add(self.machine.iter_mut().flat_map(|machine| &mut machine.detail), detail_form(self.state));
    }
}

fn detail_form(state: VerdictState) -> fn(&str) -> String {
    if state == VerdictState::Unhealthy {
        health_without_output
    } else if state == VerdictState::Failed {
        headline_without_output
    } else {
        message_without_output
    }
}

impl Quoting for FleetFacts {
    fn collect<'a>(&'a mut self, quotes: &mut Quotes<'a>) {
        let failing = self.exceptions.iter_mut().filter(|it| has_failed_check(it.health));
        quotes.add(failing.flat_map(|machine| &mut machine.reason), health_without_output);

        self.operation.collect(quotes);
    }
}

impl Quoting for Operation {
    fn collect<'a>(&'a mut self, quotes: &mut Quotes<'a>) {
        let is_headline = !self.kind.is_release() && !self.failed.is_empty();
        quotes.add(&mut self.reason, if is_headline { headline_without_output } else { message_without_output });
    }
}

impl Quoting for OperationOut {
    fn collect<'a>(&'a mut self, quotes: &mut Quotes<'a>) {
        self.operation.collect(quotes);
        self.changing.iter_mut().for_each(|machine| machine.activity.collect(quotes));
        self.stages.collect(quotes);
        self.facts.collect(quotes);
    }
}

impl Quoting for MachineFacts {
    fn collect<'a>(&'a mut self, quotes: &mut Quotes<'a>) {
        if has_failed_check(self.health) {
            quotes.add(&mut self.reason, health_without_output);
        }
        self.activity.collect(quotes);
    }
}

fn has_failed_check(health: HealthState) -> bool {
    matches!(health, HealthState::Unhealthy | HealthState::NotResponding)
}

impl Quoting for ActivityOut {
    fn collect<'a>(&'a mut self, quotes: &mut Quotes<'a>) {
        let is_message = self.state == ActivityState::Failed && self.purpose == Purpose::Release;
        quotes.add(&mut self.error, if is_message { message_without_output } else { headline_without_output });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_ends_with_its_step() {
        for (message, expected) in [
            ("check: bad line: PASSWORD=x\nreload: more", "the check failed"),
            ("undrain: PASSWORD=x", "the undrain failed"),
            ("web-2 failed: health: PASSWORD=x", "web-2 failed: the health check failed"),
            (
                "last seen 4m ago; last error: unhealthy: x",
                "last seen 4m ago; last error: unhealthy: the health check failed",
            ),
            ("the service may be down: reload: x", "the service may be down: the reload failed"),
            ("the hook failed with exit status: 1 (/bin/h)\nPASSWORD=x", "the hook failed"),
            ("failed to write précheck: No space left on device", "failed to write précheck: No space left on device"),
        ] {
            assert_eq!(message_without_output(message), expected);
            assert_eq!(message_without_output(expected), expected);
        }
    }

    #[test]
    fn nothing_of_a_headline_remains() {
        assert_eq!(health_without_output("PASSWORD=x failed its check: y"), HEALTH_FAILED);
        assert_eq!(health_without_output("ready: PASSWORD=x"), "the readiness check failed");
        assert_eq!(headline_without_output("PASSWORD=x"), STEP_FAILED);
    }
}

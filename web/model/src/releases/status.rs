//! Gives each of the three facts its line. The words are those of `grapevine status`.

use grapevine_control::wire::facts::FleetFacts;
use grapevine_control::wire::operation::{Operation, OperationState};
use grapevine_control::wire::wait::Wait;

use super::Tone;
use crate::model::headline::capitalised;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Line {
    pub tone: Tone,
    pub text: String,
}

impl Line {
    pub(crate) fn health(facts: &FleetFacts) -> Self {
        Self { tone: facts.health_level().into(), text: capitalised(&facts.describe_health()) }
    }

    pub(crate) fn runs(facts: &FleetFacts) -> Self {
        Self { tone: facts.runs_level().into(), text: facts.describe_runs() }
    }

    /// Says all that there is to say, for a view without the operation's own panel.
    pub(crate) fn operation(facts: &FleetFacts) -> Option<Self> {
        let operation = facts.operation.as_ref()?;
        Some(Self::of(facts, operation, operation.wait.as_ref().map(Wait::cause)))
    }

    /// Leaves out who blocks the operation and, if the panel `shows_errors`, why it has failed.
    pub fn operation_above_details(facts: &FleetFacts, shows_errors: bool) -> Option<Self> {
        let mut operation = facts.operation.clone()?;
        operation.reason.take_if(|_| shows_errors && operation.state != OperationState::Paused);
        Some(Self::of(facts, &operation, None))
    }

    /// Gives the outcome of an operation, for a list of them.
    pub fn result(operation: &Operation) -> Self {
        Self { tone: operation.level().into(), text: capitalised(&operation.result()) }
    }

    fn of(facts: &FleetFacts, operation: &Operation, obstacle: Option<String>) -> Self {
        let halt =
            if operation.wait.is_none() { operation.halt.as_ref().map(|halt| halt.message.clone()) } else { None };
        let text = format!("{}: {}", operation.title(facts.has_names()), operation.progress(obstacle.or(halt)));
        Self { tone: operation.level().into(), text: capitalised(&text) }
    }

    /// Returns the text with a sign, so that success and failure differ by more than their colour.
    pub fn marked(&self) -> String {
        let mark = match self.tone {
            Tone::Bad => "✕ ",
            Tone::Good => "✓ ",
            Tone::Wait | Tone::News | Tone::Idle => "",
        };
        format!("{mark}{}", self.text)
    }
}

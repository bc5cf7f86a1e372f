//! The one wording of operations, for terminals, notifications and the dashboard alike. All of it is safe to print.

use shared::format::{listed, printable};

use crate::wire::operation::{Operation, OperationKind, OperationOutcome, OperationState};

impl OperationKind {
    pub fn word(self) -> &'static str {
        match self {
            Self::Push => "push",
            Self::Promote => "promote",
            Self::Rollback => "rollback",
            Self::Discard => "discard",
            Self::Restart => "restart",
            Self::Drain => "drain",
            Self::Undrain => "undrain",
            Self::Hold => "hold",
            Self::Unhold => "unhold",
            Self::Policy => "policy",
            Self::Lock => "lock",
            Self::Unlock => "unlock",
            Self::Other => "operation",
        }
    }
}

impl OperationOutcome {
    pub fn word(self) -> &'static str {
        match self {
            Self::Open => "open",
            Self::Succeeded => "succeeded",
            Self::Failed => "failed",
            Self::Aborted => "aborted",
            Self::Superseded => "superseded",
        }
    }
}

impl Operation {
    /// Returns a phrase such as `rollout of v4`. With `has_names`, it names the artifact.
    pub fn title(&self, has_names: bool) -> String {
        let subject = self.subject.as_ref();
        let name = match subject {
            Some(subject) if has_names => format!("{} ", subject.name),
            Some(_) | None => String::new(),
        };
        let release = subject.map_or_else(|| "another artifact".to_owned(), |it| format!("{name}v{}", it.version));

        printable(&match (self.kind, subject.and_then(|it| it.restored)) {
            (OperationKind::Push | OperationKind::Promote, _) if self.staged => format!("rollout of {release}"),
            (OperationKind::Push | OperationKind::Promote, _) => format!("update to {release}"),
            (OperationKind::Rollback, Some(restored)) => format!("rollback to {name}v{restored}, as {release}"),
            (OperationKind::Rollback, None) => format!("rollback of {release}"),
            (OperationKind::Discard, _) => format!("discard of the candidate above {release}"),
            (OperationKind::Policy, _) if self.policy.is_some() => format!("change of the {name}policy"),
            (OperationKind::Policy, _) => format!("removal of the {name}policy"),
            (kind @ (OperationKind::Lock | OperationKind::Unlock), _) => {
                let name = subject.filter(|_| has_names).map(|it| it.name.clone());
                joined([Some(kind.word().to_owned()), name], " of ")
            }
            (kind, _) => {
                joined([Some(kind.word().to_owned()), self.machine.as_ref().map(|it| it.name.clone())], " of ")
            }
        })
    }

    /// Returns the [title](Self::title) with the rest of its set and how it was asked for, for a list of operations.
    pub fn change(&self, has_names: bool) -> String {
        let others: Vec<_> = self.with.iter().map(|it| format!("{} v{}", it.name, it.version)).collect();
        let set = (!others.is_empty()).then(|| format!("(with {})", listed(&others)));
        let repeated = self.repeated.then(|| "(repeated)".to_owned());
        let now = self.now.then(|| "(--now)".to_owned());
        let despite_lock = self.despite_lock.then(|| "(--despite-lock)".to_owned());
        joined([Some(self.title(has_names)), set, repeated, now, despite_lock], " ")
    }

    /// Returns its outcome with the reason or, while it is open, its [progress](Self::progress).
    pub fn result(&self) -> String {
        let reason = self.reason.as_deref().map(|reason| first_line(reason).to_owned());
        match self.outcome {
            OperationOutcome::Open => joined([Some("open".to_owned()), Some(self.progress(None))], ": "),
            OperationOutcome::Failed => self.failure(),
            outcome @ (OperationOutcome::Succeeded | OperationOutcome::Aborted | OperationOutcome::Superseded) => {
                joined([Some(outcome.word().to_owned()), reason], ": ")
            }
        }
    }

    /// Returns a phrase such as `failed on web-2: the unit has crashed`.
    pub fn failure(&self) -> String {
        let failed = group("failed on", &self.failed).unwrap_or_else(|| "failed".to_owned());
        joined([Some(failed), self.reason.as_deref().map(|reason| first_line(reason).to_owned())], ": ")
    }

    /// Returns a phrase such as `stage 2 of 3; passed on 1 of 12; updating web-2`. `obstacle` words its `wait` or `halt`,
    /// whose remedy is a command in a terminal and a button in the dashboard.
    pub fn progress(&self, obstacle: Option<String>) -> String {
        let stage = self.stage.map(|(stage, count)| format!("stage {stage} of {count}"));
        let place = stage.as_ref().map(|stage| format!(" in {stage}")).unwrap_or_default();
        let reason = self.reason.as_deref().map(|reason| first_line(reason).to_owned());

        let Self { done, total, .. } = self;
        let share =
            if stage.is_some() { format!("passed on {done} of {total}") } else { format!("{done} of {total} done") };
        let active = group(self.verb(), &self.active);
        let reverting = group("reverting", &self.reverting);
        let failed = group("failed on", &self.failed);
        let absent = group("waiting for the return of", &self.absent);

        let parts = match self.state {
            OperationState::Failed => vec![Some(self.failure()), reverting, obstacle],
            OperationState::Blocked => vec![obstacle.or(Some("blocked".to_owned()))],
            OperationState::Paused => {
                vec![Some(joined([Some(format!("paused{place}")), reason], ", because ")), Some(share), active, failed]
            }
            OperationState::Running => vec![stage, Some(share), active, reverting, failed, absent],
            OperationState::Aborted => {
                vec![Some(joined([Some(format!("aborted{place}")), reason], ": ")), reverting, obstacle]
            }
            OperationState::Incomplete | OperationState::Unknown => vec![Some(share), absent],
            OperationState::Finished => vec![Some("finished".to_owned())],
            OperationState::Recovered => vec![failed, Some("every machine has completed it since".to_owned())],
            OperationState::Superseded => vec![Some(self.result())],
        };
        joined(parts, "; ")
    }

    fn verb(&self) -> &'static str {
        if self.kind == OperationKind::Restart {
            "restarting"
        } else if self.kind == OperationKind::Drain {
            "draining"
        } else if self.kind == OperationKind::Undrain {
            "undraining"
        } else {
            "updating"
        }
    }
}

fn group(words: &str, names: &[String]) -> Option<String> {
    (!names.is_empty()).then(|| format!("{words} {}", listed(names)))
}

pub(in crate::wire) fn joined(parts: impl IntoIterator<Item = Option<String>>, separator: &str) -> String {
    printable(&parts.into_iter().flatten().collect::<Vec<_>>().join(separator))
}

pub(in crate::wire) fn first_line(text: &str) -> &str {
    text.lines().next().unwrap_or_default()
}

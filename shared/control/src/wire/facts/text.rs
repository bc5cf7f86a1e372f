//! The one wording of the three facts, for terminals and the dashboard alike. All of it is safe to print.

use std::cmp::Reverse;

use shared::format::{counted, listed, printable};

use crate::wire::deploy_report::waiting_for;
use crate::wire::facts::{ActivityOut, ActivityState, FleetFacts, HealthState, MachineFacts, Purpose, RunCount};
use crate::wire::machine::RunningOut;
use crate::wire::operation::text::{first_line, joined};
use crate::wire::vitals::Step;
use crate::wire::wait::{WAITING, Wait, WaitReason};

/// A message beside a release is cut after this many characters, which fit the hash of a Git commit.
const MAX_MESSAGE_CHARS: usize = 50;

/// Adds the start of a release's message to its `label`, as in `v3 "fix the cart"`.
pub fn with_message(label: String, message: Option<&str>) -> String {
    let Some(line) = message.map(first_line) else { return label };
    let start: String = line.chars().take(MAX_MESSAGE_CHARS).collect();
    printable(&format!("{label} \"{start}{}\"", if start.len() < line.len() { "…" } else { "" }))
}

impl HealthState {
    pub fn word(self) -> &'static str {
        match self {
            Self::Unhealthy => "unhealthy",
            Self::NotResponding => "not responding",
            Self::Offline => "offline",
            Self::Stopped => "stopped",
            Self::Drained => "drained",
            Self::NotStarted => "not started",
            Self::Starting => "starting",
            Self::NoCheck => "no check",
            Self::Healthy => "healthy",
            Self::Unknown => "unknown",
        }
    }
}

impl RunningOut {
    /// Returns `v3` or `candidate v4`.
    pub fn label(&self) -> String {
        format!("{}v{}", if self.candidate { "candidate " } else { "" }, self.version)
    }
}

impl RunCount {
    /// Returns a phrase such as `on 4 (last seen on 2 more)`.
    pub fn extent(&self) -> String {
        match (self.machines.saturating_sub(self.absent), self.absent) {
            (present, 0) => format!("on {present}"),
            (0, absent) => format!("last seen on {absent}"),
            (present, absent) => format!("on {present} (last seen on {absent} more)"),
        }
    }
}

impl ActivityOut {
    /// Returns `None` if the machine is doing nothing.
    pub fn word(&self) -> Option<&'static str> {
        Some(match (self.state, self.purpose) {
            _ if self.step == Some(Step::Unpacking) => "unpacking",
            (ActivityState::Updating, Purpose::Release) => "updating",
            (ActivityState::Updating, Purpose::Restart) => "restarting",
            (ActivityState::Updating, Purpose::Drain) => "draining",
            (ActivityState::Reverting, _) => "reverting",
            (ActivityState::Soaking, _) => "soaking",
            (ActivityState::Failed, _) => "failed",
            (ActivityState::Waiting, _) => "waiting",
            (ActivityState::Downloading, _) => "downloading",
            (ActivityState::Passed, _) => "passed",
            (ActivityState::None, _) => return None,
        })
    }

    /// Returns a phrase such as `waiting for web-2` or `updating: starting; last error: refused; 52 s left`.
    pub fn describe(&self) -> Option<String> {
        let word = self.word()?;
        let is_waiting = self.state == ActivityState::Waiting;
        Some(if is_waiting { self.describe_wait() } else { joined([Some(word.to_owned()), self.detail()], ": ") })
    }

    /// Returns the step and the error, if there are any.
    pub(crate) fn detail(&self) -> Option<String> {
        let error = self.error.as_deref().map(first_line);
        if self.state == ActivityState::Failed {
            return error.map(printable);
        }

        let step = self.step.and_then(|step| match step {
            Step::Checking => Some("running its check"),
            Step::Draining => Some("draining"),
            Step::Reloading => Some("reloading"),
            Step::Starting => Some("starting"),
            Step::Returning => Some("returning to service"),
            Step::Unpacking | Step::Soaking | Step::Other => None,
        });
        let silence = self.seconds_left.map(|_| "no response yet".to_owned());
        let error = error.map(|error| format!("last error: {error}")).or(silence);
        let left = self.seconds_left.map(|seconds| format!("{seconds} s left"));
        Some(joined([step.map(str::to_owned), error, left], "; ")).filter(|detail| !detail.is_empty())
    }

    fn describe_wait(&self) -> String {
        printable(&match (&self.awaited, &self.wait, &self.error) {
            (Some(names), ..) => waiting_for(names),
            (None, Some(Wait { reason, machines, .. }), _) if !machines.is_empty() => {
                let state = match reason {
                    WaitReason::Drained => " (drained)",
                    WaitReason::Offline => " (offline)",
                    WaitReason::Unhealthy => " (unhealthy)",
                    WaitReason::Failed | WaitReason::Halted => " (failed)",
                    WaitReason::Limit
                    | WaitReason::Zone
                    | WaitReason::Soak
                    | WaitReason::Outdated
                    | WaitReason::Reconnecting
                    | WaitReason::Configuration
                    | WaitReason::Unconfirmed
                    | WaitReason::NoMachine
                    | WaitReason::Other => "",
                };
                format!("waiting for {}{state}", listed(machines))
            }
            (None, Some(wait), _) => format!("waiting: {}", wait.cause()),
            (None, None, Some(reason)) => format!("waiting: {}", first_line(reason)),
            (None, None, None) => WAITING.to_owned(),
        })
    }
}

impl MachineFacts {
    /// Returns the most telling of its facts, where there is room for only one word.
    pub fn word(&self) -> &'static str {
        let is_out = self.health < HealthState::NotStarted && self.activity.state > ActivityState::Failed;
        match self.activity.word() {
            Some(word) if !is_out => word,
            _ => self.health.word(),
        }
    }

    /// Returns its releases and marks, such as `v3 (held)`. With `has_names`, each release has its name.
    pub fn describe_runs(&self, has_names: bool) -> String {
        let release =
            |it: &RunningOut| Some(if has_names { format!("{} {}", it.name, it.label()) } else { it.label() });
        let runs =
            if self.runs.is_empty() { "nothing".to_owned() } else { joined(self.runs.iter().map(release), ", ") };

        let marks = [(self.held, "held"), (self.drifted, "drifted")];
        let marks = joined(marks.map(|(applies, mark)| applies.then(|| mark.to_owned())), ", ");
        if marks.is_empty() { runs } else { format!("{runs} ({marks})") }
    }
}

impl FleetFacts {
    /// Returns a phrase such as `healthy on 6 of 12; 4 offline, 1 unhealthy, 1 drained`.
    pub fn describe_health(&self) -> String {
        let is_unchecked = self.count(HealthState::Healthy) == 0 && self.count(HealthState::NoCheck) > 0;
        let lead = if is_unchecked { HealthState::NoCheck } else { HealthState::Healthy };
        let mut others: Vec<_> = self.health.iter().filter(|(health, _)| **health != lead).collect();
        others.sort_by_key(|(_, count)| Reverse(**count));

        let share = format!("{} on {} of", lead.word(), self.count(lead));
        if others.is_empty() {
            return format!("{share} {}", counted(self.total().into(), "machine"));
        }

        let others = joined(others.iter().map(|(health, count)| Some(format!("{count} {}", health.word()))), ", ");
        let missing: Vec<_> = self.missing.iter().cloned().collect();
        let lack = (!missing.is_empty()).then(|| format!("it lacks {}", listed(&missing)));
        joined([Some(format!("{share} {}", self.total())), Some(others), lack], "; ")
    }

    /// Returns whether the machines run several artifacts, which the text must then tell apart.
    pub fn has_names(&self) -> bool {
        let subject = self.operation.iter().flat_map(|it| &it.subject).map(|it| &it.name);
        let mut names = self.runs.iter().map(|it| &it.release.name).chain(subject).chain(&self.missing);
        names.next().is_some_and(|first| names.any(|name| name != first))
    }

    /// Returns the releases of each name.
    pub fn runs_by_name(&self) -> impl Iterator<Item = &[RunCount]> {
        self.runs.chunk_by(|one, other| one.release.name == other.release.name)
    }

    /// Returns a phrase such as `v3 on 8, v2 on 4; 1 held`.
    pub fn describe_runs(&self) -> String {
        let has_names = self.has_names();
        let of_name = |counts: &[RunCount]| {
            let name = if has_names { counts.first().map(|it| it.release.name.clone()) } else { None };
            let releases = counts
                .iter()
                .map(|it| Some(format!("{} {}", with_message(it.release.label(), it.message.as_deref()), it.extent())));
            Some(joined([name, Some(joined(releases, ", "))], " "))
        };

        let nothing = self.runs.is_empty().then(|| "nothing".to_owned());
        let marks = [(self.failed, "failed to update"), (self.held, "held"), (self.drifted, "drifted")];
        let marks = marks.map(|(count, mark)| (count > 0).then(|| format!("{count} {mark}")));
        joined(self.runs_by_name().map(of_name).chain([nothing]).chain(marks), "; ")
    }
}

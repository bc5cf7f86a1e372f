//! Puts the server's verdict on a name or a service into words.

use grapevine_control::wire::release_status::{ReleaseOut, ReleaseState};
use grapevine_control::wire::rollout::{StagesOut, StagesState};
use grapevine_control::wire::verdict::{Concerned, Verdict, VerdictState};
use shared::format::printable;

use super::{Tone, blockage, live_version, named};
use crate::format::{counted, seconds};
use crate::model::headline::{capitalised, joined};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Status {
    pub tone: Tone,
    pub headline: String,
    pub detail: String,
    /// Who blocks a change. A page shows that beside the remedy, apart from `detail`.
    pub blockage: Option<String>,
}

impl Status {
    /// Uses the words of `grapevine status --service`.
    pub fn of(verdict: &Verdict) -> Self {
        Self {
            tone: verdict.level.into(),
            headline: capitalised(&verdict.summary()),
            detail: concerned(verdict).map(|machine| explain(machine, "")).unwrap_or_default(),
            blockage: verdict.wait.as_ref().map(blockage::describe),
        }
    }

    /// Returns the headline with a sign, so that success and failure differ by more than their colour.
    pub fn marked(&self) -> String {
        let mark = match self.tone {
            Tone::Bad => "✕ ",
            Tone::Good => "✓ ",
            Tone::Wait | Tone::News | Tone::Idle => "",
        };
        format!("{mark}{}", self.headline)
    }

    pub fn explanation(&self) -> String {
        joined([self.blockage.clone(), Some(self.detail.clone())])
    }
}

pub fn status(release: &ReleaseOut) -> Status {
    let (headline, progress) = match &release.stages {
        None => of_version(release),
        Some(stages) if stages.state == StagesState::Aborted => {
            (of_abort(&release.verdict, stages), stages.reason.clone())
        }
        Some(stages) => of_rollout(release, stages),
    };
    let progress = progress.as_deref().map(printable);

    // The reason for an abort usually quotes the machine's error.
    let is_quoted =
        |it: &Concerned| progress.as_ref().zip(it.detail.as_ref()).is_some_and(|(all, own)| all.contains(own));
    let machine = concerned(&release.verdict).filter(|it| !is_quoted(it)).map(|machine| {
        let listed = release.machines.iter().find(|it| it.id == machine.id);
        explain(machine, &listed.map(|it| format!(", on {}", live_version(it))).unwrap_or_default())
    });

    Status { headline, detail: joined([progress, machine, Some(remarks(release))]), ..Status::of(&release.verdict) }
}

/// Lists the halt, the holds, and any drift that the headline leaves out.
pub fn remarks(release: &ReleaseOut) -> String {
    let has_drift = release.drifted > 0 && release.verdict.state != VerdictState::Drifted;
    let drift = has_drift.then(|| format!("drift on {}", counted(release.drifted.into(), "machine")));
    printable(&joined([release.halted.clone(), release.held_remark(), drift]))
}

/// Returns the verdict's machine if that is the cause, and does not merely wait.
fn concerned(verdict: &Verdict) -> Option<&Concerned> {
    let worst = *verdict.counts.keys().next()?;
    let is_cause = worst.is_about_machines() || matches!(worst, VerdictState::Failed | VerdictState::Drifted);
    if is_cause { verdict.machine.as_ref() } else { None }
}

fn explain(Concerned { name, detail, .. }: &Concerned, version: &str) -> String {
    let detail = detail.as_ref().map(|detail| format!(": {detail}")).unwrap_or_default();
    printable(&format!("{name}{version}{detail}"))
}

fn of_version(release: &ReleaseOut) -> (String, Option<String>) {
    let ReleaseOut { version, verdict, .. } = release;
    let total = verdict.total();
    let live = format!("Live on {} of {total}", verdict.live());
    let steps = [ReleaseState::Ready, ReleaseState::Downloading, ReleaseState::Deploying];

    match verdict.state {
        VerdictState::Live => (live, None),
        VerdictState::Failed => (format!("v{version} failed on {} of {total}", verdict.count(verdict.state)), None),
        VerdictState::Blocked => (format!("v{version} is blocked"), Some(live)),
        VerdictState::Changing => match steps.map(|step| release.count(step)) {
            [0, 0, 0] => (format!("Waiting for machines to receive v{version}"), Some(live)),
            [0, 0, _] => (format!("Deploying v{version}"), Some(live)),
            [0, ..] => (format!("Downloading v{version}"), Some(live)),
            [waiting, ..] => (format!("Deploying v{version} in turns"), Some(format!("{live} · {waiting} waiting"))),
        },
        _ => (capitalised(&verdict.summary()), None),
    }
}

fn of_abort(verdict: &Verdict, stages: &StagesOut) -> String {
    if !stages.reverting.is_empty() {
        return format!("Aborted; {} not back on {}", named(&stages.reverting), stages.revert_targets());
    }
    let versions: Vec<_> = verdict.versions.iter().map(|version| format!("v{version}")).collect();
    if versions.is_empty() { "Aborted".to_owned() } else { format!("Aborted; back on {}", versions.join(" and ")) }
}

fn of_rollout(release: &ReleaseOut, stages: &StagesOut) -> (String, Option<String>) {
    let verdict = &release.verdict;
    let (activity, outlook) = match stages.state {
        StagesState::Paused => ("Paused at", stages.reason.clone()),
        _ if verdict.wait.is_some() => ("Blocked at", None),
        _ => ("Rolling out,", time_left(release, stages)),
    };
    let trouble = match verdict.state {
        VerdictState::Paused | VerdictState::Blocked | VerdictState::RollingOut | VerdictState::Unknown => {
            String::new()
        }
        state => format!("; {} {}", verdict.count(state), state.word()),
    };

    let headline = format!("{activity} stage {} of {}{trouble}", stages.stage, stages.policy.stages.len());
    let progress = format!("passed on {} of {} so far", stages.healthy, release.total());
    (headline, Some(joined([Some(progress), outlook])))
}

fn time_left(release: &ReleaseOut, stages: &StagesOut) -> Option<String> {
    let online = release.total() - release.count(ReleaseState::Offline);
    let waiting = (online as usize).saturating_sub(stages.healthy + stages.failed + stages.trying.len());
    let waves = waiting.div_ceil(stages.policy.parallel(stages.machines)) as u64;
    let left_s = waves * stages.policy.soak_ms / 1000;
    (left_s > 0).then(|| format!("at least {} left", seconds(left_s)))
}

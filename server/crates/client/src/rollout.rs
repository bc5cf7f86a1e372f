//! Follows and prints a staged rollout. Internal.

use std::io::{self, Write};
use std::time::Duration;

use shared::format::{counted, printable};
use shared::wire::fleet::{RolloutMachine, RolloutOut, RolloutState};
use shared::wire::policy::{Policy, Stage};
use shared::wire::rest::FileOut;
use shared::wire::rollout::{StagesOut, StagesState};
use tokio::time::sleep;

use crate::client::Client;
use crate::client::routes::RolloutQuery;
use crate::error::ClientError;
use crate::status::report;
use crate::status::wait::Wait;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Number of machines that a line names.
const MAX_NAMED: usize = 3;

/// One staged rollout of a file.
#[derive(Debug)]
pub struct Staged {
    id: String,
    name: String,
    pub stages: StagesOut,
}

impl Staged {
    /// Returns the rollout whose candidate a push has described as `file`.
    pub fn of_push(file: &FileOut, stages: StagesOut) -> Self {
        Self { id: file.id.clone(), name: file.filename.clone(), stages }
    }

    /// Returns the open or aborted rollout that would replace the version `latest`, if there is one.
    ///
    /// # Errors
    /// Fails if a request is rejected, or the server is unavailable when the wait ends.
    pub async fn after(client: &Client, latest: &RolloutOut, query: RolloutQuery) -> Result<Option<Self>, ClientError> {
        let stages = Wait::start(client, query).retry(|| client.stages(&latest.id)).await?;
        Ok(stages.filter(|stages| stages.would_replace(latest.version)).map(|stages| Self {
            id: latest.id.clone(),
            name: latest.filename.clone(),
            stages,
        }))
    }

    /// Returns the rollout that publishing `file` again has ended, if machines still run its candidate.
    ///
    /// # Errors
    /// Fails if a request is rejected, or the server stays unavailable for `limit`.
    pub async fn withdrawn_by(client: &Client, file: &FileOut, limit: Duration) -> Result<Option<Self>, ClientError> {
        let wait = Wait::start(client, RolloutQuery { wait: Some(limit), ..RolloutQuery::default() });
        let stages = wait.retry(|| client.stages(&file.id)).await?;
        let is_reverting = |stages: &StagesOut| stages.state == StagesState::Superseded && !stages.settled;
        Ok(stages.filter(is_reverting).map(|stages| Self { id: file.id.clone(), name: file.filename.clone(), stages }))
    }

    /// Polls until the rollout has settled or `limit` has passed, and passes each change of its progress to `show`.
    ///
    /// # Errors
    /// Fails if a request is rejected, or the server is unavailable when the wait ends.
    pub async fn follow(&mut self, client: &Client, limit: Duration, show: impl Fn(&str)) -> Result<(), ClientError> {
        let wait = Wait::start(client, RolloutQuery { wait: Some(limit), ..RolloutQuery::default() });
        let mut shown = String::new();
        while !self.stages.settled && !wait.is_over() {
            let line = progress(&self.name, &self.stages);
            if line != shown && matches!(self.stages.state, StagesState::Running | StagesState::Paused) {
                show(&line);
                shown = line;
            }
            sleep(POLL_INTERVAL).await;
            self.stages = wait.retry(|| async { self.interpret(client, client.stages(&self.id).await?).await }).await?;
        }
        Ok(())
    }

    /// The server keeps only the latest rollout. If that is another one, the history shows how this one ended.
    async fn interpret(&self, client: &Client, latest: Option<StagesOut>) -> Result<StagesOut, ClientError> {
        let own = &self.stages;
        let Some(latest) = latest else { return Err(ClientError::Deleted(self.name.clone())) };
        if latest.started_at == own.started_at {
            return Ok(latest);
        }
        let versions = client.versions(&self.id, usize::MAX).await?;
        let ended = versions.iter().flat_map(|version| &version.aborted).find(|it| it.started_at == own.started_at);
        let reason = ended.and_then(|ended| ended.reason.clone());
        let next = versions.iter().rfind(|version| version.file.version >= own.version);
        let state = if reason.is_some() {
            StagesState::Aborted
        } else if ended.is_none() && next.is_some_and(|next| next.file.content_hash == own.content_hash) {
            StagesState::Promoted
        } else {
            StagesState::Superseded
        };
        Ok(StagesOut { state, reason, settled: true, ..own.clone() })
    }

    /// Returns every machine's progress with the candidate, or with the version that it has become.
    ///
    /// # Errors
    /// Fails if the request fails.
    pub async fn machines(&self, client: &Client) -> Result<RolloutOut, ClientError> {
        client.rollout(&self.id, RolloutQuery { version: Some(self.stages.version), ..RolloutQuery::default() }).await
    }

    /// Describes the machines that will switch at the promotion, if there are any.
    pub fn unstaged(&self) -> Option<String> {
        let names = Some(&self.stages.unstaged).filter(|names| !names.is_empty())?;
        let reason = "they export the file or run an older release, so they switch together at the promotion";
        Some(printable(&format!("the stages do not cover {}: {reason}", list(names))))
    }

    /// Prints the state, and the machines that have failed or, after an abort, do not run the last good version.
    ///
    /// # Errors
    /// Fails if `out` cannot be written.
    pub fn print(&self, machines: Option<&RolloutOut>, out: &mut impl Write) -> io::Result<()> {
        writeln!(out, "{}", progress(&self.name, &self.stages))?;
        let Some(rollout) = machines else { return Ok(()) };
        let base = self.stages.base_version;
        let is_aborted = self.stages.state == StagesState::Aborted;
        let is_astray =
            |machine: &RolloutMachine| machine.state != RolloutState::Skipped && machine.current_version != Some(base);
        report::print_rows(rollout, |machine| machine.error.is_some() || (is_aborted && is_astray(machine)), out)?;
        if !is_aborted {
            return Ok(());
        }
        let expected = u64::from(rollout.counts.expected);
        let share = match rollout.machines.iter().filter(|machine| is_astray(machine)).count() as u64 {
            0 if expected == 1 => "the machine is".to_owned(),
            0 => format!("all {expected} machines are"),
            astray => format!("{} of {} are", expected.saturating_sub(astray), counted(expected, "machine")),
        };
        writeln!(out, "{}: aborted; {share} on v{base}", printable(&self.name))
    }
}

/// Describes a rollout in one line.
pub fn progress(name: &str, stages: &StagesOut) -> String {
    let StagesOut { stage, policy, reason, healthy, machines, .. } = stages;
    let position = format!("stage {stage} of {}", policy.stages.len());
    let reason = reason.as_deref().unwrap_or_default();
    let failed = if stages.failed > 0 { format!(", {} failed", stages.failed) } else { String::new() };
    let trying = match (stages.trying.as_slice(), stages.preparing.as_slice()) {
        ([], []) => String::new(),
        ([], preparing) => format!("; downloading to {}", list(preparing)),
        (trying, _) => format!("; trying {}", list(trying)),
    };
    let counts = format!("{healthy} of {} healthy{failed}{trying}", counted(*machines as u64, "machine"));
    let state = match stages.state {
        StagesState::Running => format!("{position}: {counts}"),
        StagesState::Paused => {
            format!("{position}: {counts}; paused because {reason}; run `grapevine rollout resume {name}`")
        }
        StagesState::Aborted => format!("{position}: {reason}"),
        StagesState::Promoted => format!("promoted to v{}", stages.version),
        StagesState::Superseded => "the name was published again, which ended the rollout".to_owned(),
    };
    printable(&format!("{name}: {state}"))
}

/// Describes a policy as the flags that set it.
pub fn describe_policy(name: &str, policy: Option<&Policy>) -> String {
    let name = printable(name);
    let Some(Policy { stages, max_parallel, max_failures, soak_ms, one_zone_at_a_time }) = policy else {
        return format!("{name}: no policy; a push reaches all machines at once");
    };
    let stages = stages.iter().map(Stage::to_string).collect::<Vec<_>>().join(",");
    let units = [(3_600_000, "h"), (60_000, "m"), (1000, "s")];
    let (size, unit) = units.into_iter().find(|(size, _)| soak_ms >= size && soak_ms % size == 0).unwrap_or((1, "ms"));
    let soak = soak_ms / size;
    let limits = format!("--max-parallel {max_parallel} --max-failures {max_failures}");
    let zones = if *one_zone_at_a_time { " --one-zone-at-a-time" } else { "" };
    format!("{name}: --stages {stages} {limits} --soak {soak}{unit}{zones}")
}

fn list(names: &[String]) -> String {
    let (shown, rest) = names.split_at(names.len().min(MAX_NAMED));
    if rest.is_empty() { shown.join(", ") } else { format!("{} and {} more", shown.join(", "), rest.len()) }
}

//! Follows and prints a staged rollout. Internal.

use std::collections::HashSet;
use std::io::{self, Write};
use std::time::Duration;

use shared::format::{counted, printable};
use shared::wire::deploy_report::waiting_for;
use shared::wire::fleet::{RolloutMachine, RolloutOut, RolloutState};
use shared::wire::policy::{Policy, Stage};
use shared::wire::release_status::ReleaseOut;
use shared::wire::rest::FileOut;
use shared::wire::rollout::{StagesOut, StagesState};
use tokio::time::{Instant, sleep_until};

use crate::client::Client;
use crate::client::policies::Polled;
use crate::client::routes::RolloutQuery;
use crate::deployed::Deployed;
use crate::error::ClientError;
use crate::status::wait::Wait;
use crate::status::{Report, report};

/// Shortest time between requests. It matters only if the server does not hold them.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Number of machines that a line names.
const MAX_NAMED: usize = 3;

/// One staged rollout of a file.
#[derive(Debug)]
pub struct Staged {
    id: String,
    name: String,
    pub stages: StagesOut,
    /// The machines that have failed the last good version. [`Self::machines`] fetches them.
    down: Vec<RolloutMachine>,
}

impl Staged {
    fn new(id: &str, name: &str, stages: StagesOut) -> Self {
        Self { id: id.to_owned(), name: name.to_owned(), stages, down: Vec::new() }
    }

    /// Returns a deployed name's rollout, if it is running or paused.
    fn open_in(release: &ReleaseOut) -> Option<Self> {
        Some(Self::new(&release.id, &release.filename, release.open_stages()?.clone()))
    }

    /// Returns the rollout whose candidate a push has described as `file`.
    pub fn of_push(file: &FileOut, stages: StagesOut) -> Self {
        Self::new(&file.id, &file.filename, stages)
    }

    /// Returns the open or aborted rollout that would replace the version `latest`, or the one that just has.
    ///
    /// # Errors
    /// Fails if a request is rejected, or the server is unavailable when the wait ends.
    pub async fn after(client: &Client, latest: &RolloutOut, query: RolloutQuery) -> Result<Option<Self>, ClientError> {
        let stages = Wait::start(client, query).retry(|| client.stages(&latest.id)).await?;
        let is_just_promoted = |it: &StagesOut| it.state == StagesState::Promoted && it.base_version == latest.version;
        let stages = stages.filter(|stages| stages.would_replace(latest.version) || is_just_promoted(stages));
        Ok(stages.map(|stages| Self::new(&latest.id, &latest.filename, stages)))
    }

    /// Returns the rollout that publishing `file` again has ended, if machines may still run its candidate.
    ///
    /// # Errors
    /// Fails if a request is rejected, or the server stays unavailable for `limit`.
    pub async fn withdrawn_by(client: &Client, file: &FileOut, limit: Duration) -> Result<Option<Self>, ClientError> {
        let wait = Wait::start(client, RolloutQuery { wait: Some(limit), ..RolloutQuery::default() });
        let stages = wait.retry(|| client.stages(&file.id)).await?;
        let stages = stages.filter(|stages| stages.state == StagesState::Superseded && !has_reverted(stages));
        Ok(stages.map(|stages| Self::of_push(file, stages)))
    }

    /// Polls until the rollout has settled or `limit` has passed, and passes each change of its progress to `show`.
    ///
    /// # Errors
    /// Fails if a request is rejected, or the server is unavailable when the wait ends.
    pub async fn follow(&mut self, client: &Client, limit: Duration, show: impl Fn(&str)) -> Result<(), ClientError> {
        let mut shown = String::new();
        let is_over = |name: &str, stages: &StagesOut| {
            let is_open = matches!(stages.state, StagesState::Running | StagesState::Paused);
            let line = if is_open { Some(progress(name, stages)) } else { reverting(name, stages) };
            if let Some(line) = line.filter(|line| *line != shown && !stages.settled) {
                show(&line);
                shown = line;
            }
            stages.settled
        };
        self.poll_until(client, limit, is_over).await
    }

    /// Polls until every machine has left the candidate, and returns false if `limit` passes first. With `is_lenient`,
    /// offline machines do not count.
    ///
    /// # Errors
    /// Fails if a request is rejected, or the server is unavailable when the wait ends.
    pub async fn await_reverts(
        &mut self,
        client: &Client,
        limit: Duration,
        is_lenient: bool,
    ) -> Result<bool, ClientError> {
        let is_over = |_: &str, it: &StagesOut| has_reverted(it) || (it.settled && (is_lenient || it.halted.is_some()));
        self.poll_until(client, limit, is_over).await?;
        Ok(is_over(&self.name, &self.stages))
    }

    async fn poll_until(
        &mut self,
        client: &Client,
        limit: Duration,
        mut is_over: impl FnMut(&str, &StagesOut) -> bool,
    ) -> Result<(), ClientError> {
        let wait = Wait::start(client, RolloutQuery { wait: Some(limit), ..RolloutQuery::default() });
        let mut known = None;
        let mut earliest = Instant::now();
        while !wait.is_over() && !is_over(&self.name, &self.stages) {
            sleep_until(earliest).await;
            let began = Instant::now();
            let polled = wait.retry(|| client.poll_stages(&self.id, known.as_ref(), wait.poll_time())).await?;
            let is_first_tag = known.is_none() && matches!(polled, Polled::Changed(_, Some(_)));
            earliest = if is_first_tag { began } else { began + POLL_INTERVAL };
            match polled {
                Polled::Unchanged => {}
                Polled::Missing => return Err(ClientError::Deleted(self.name.clone())),
                Polled::Changed(latest, tag) => {
                    self.stages = wait.retry(|| self.interpret(client, &latest)).await?;
                    known = tag;
                }
            }
        }
        Ok(())
    }

    /// The server keeps only the latest rollout. If that is another one, the history shows how this one ended.
    async fn interpret(&self, client: &Client, latest: &StagesOut) -> Result<StagesOut, ClientError> {
        let own = &self.stages;
        if latest.started_at == own.started_at {
            return Ok(latest.clone());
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
        Ok(StagesOut { state, reason, settled: true, reverting: Vec::new(), ..own.clone() })
    }

    /// Returns every machine's progress with the candidate, or with the version that it has become.
    ///
    /// # Errors
    /// Fails if the request fails.
    pub async fn machines(&mut self, client: &Client) -> Result<RolloutOut, ClientError> {
        let query = |version| RolloutQuery { version: Some(version), ..RolloutQuery::default() };
        if !matches!(self.stages.state, StagesState::Promoted | StagesState::Superseded) {
            self.down = client.rollout(&self.id, query(self.stages.base_version)).await?.machines;
            self.down.retain(|machine| machine.state == RolloutState::Failed);
        }
        client.rollout(&self.id, query(self.stages.version)).await
    }

    /// Names the machines that have not reported leaving the candidate, if there are any.
    pub fn not_reverted(&self) -> Option<String> {
        reverting(&self.name, &self.stages)
    }

    /// Describes the machines that will switch at the promotion, if there are any.
    pub fn unstaged(&self) -> Option<String> {
        let names = Some(&self.stages.unstaged).filter(|names| !names.is_empty())?;
        let reason = "they do not deploy the name, or their Grapevine is too old, so they all switch at the promotion";
        Some(printable(&format!("the stages do not cover {}: {reason}", list(names))))
    }

    /// Prints the state, and the machines that have failed or, after an abort, do not run the last good version.
    ///
    /// # Errors
    /// Fails if `out` cannot be written.
    pub fn print(&self, machines: Option<&RolloutOut>, out: &mut impl Write) -> io::Result<()> {
        writeln!(out, "{}", progress(&self.name, &self.stages))?;
        if !self.stages.held.is_empty() {
            writeln!(out, "{}", printable(&format!("{}: not changing {}", self.name, self.stages.held.join(", "))))?;
        }
        let Some(rollout) = machines else { return Ok(()) };
        let base = self.stages.base_version;
        let is_aborted = self.stages.state == StagesState::Aborted;
        let is_astray = |machine: &RolloutMachine| {
            let is_back = machine.current_version == Some(base) && !self.stages.reverting.contains(&machine.name);
            machine.state != RolloutState::Skipped && !is_back
        };
        report::print_rows(rollout, |machine| machine.error.is_some() || (is_aborted && is_astray(machine)), out)?;
        let name = printable(&self.name);
        if !self.down.is_empty() {
            let too = if is_aborted { " too" } else { "" };
            if self.down.iter().all(|machine| machine.current_version.is_some_and(|version| version != base)) {
                writeln!(out, "{name}: v{base} is not live on these machines, which run another release:")?;
            } else {
                writeln!(out, "{name}: v{base} fails{too}, so the service may be down on these machines:")?;
            }
            let restored = RolloutOut { version: base, machines: self.down.clone(), ..rollout.clone() };
            report::print_rows(&restored, |_| true, out)?;
        }
        if !is_aborted {
            return Ok(());
        }
        if let Some(line) = self.not_reverted() {
            writeln!(out, "{line}")?;
        }
        let down: HashSet<_> = self.down.iter().map(|machine| machine.id).collect();
        let is_unwell = |machine: &&RolloutMachine| is_astray(machine) || down.contains(&machine.id);
        let expected = u64::from(rollout.counts.expected);
        let share = match rollout.machines.iter().filter(is_unwell).count() as u64 {
            0 if expected == 1 => "the machine is".to_owned(),
            0 => format!("all {expected} machines are"),
            unwell => format!("{} of {} are", expected.saturating_sub(unwell), counted(expected, "machine")),
        };
        let working = if down.is_empty() { "" } else { " working" };
        writeln!(out, "{name}: aborted; {share}{working} on v{base}")
    }
}

/// Like [`Report::of_all`], but a wait also lasts until no staged rollout is open.
///
/// # Errors
/// Fails if a request is rejected, or the server is unavailable when the wait ends.
pub async fn report_all(client: &Client, query: RolloutQuery) -> Result<(Deployed, Report), ClientError> {
    let wait = Wait::start(client, query);
    let remaining = || RolloutQuery { wait: query.wait.map(|_| wait.remaining()), ..query };
    loop {
        let report = Report::of_all(client, remaining()).await?;
        let deployed = wait.retry(|| Deployed::fetch(client)).await?;
        if wait.is_over() || !report.awaits_stages(&deployed) {
            return Ok((deployed, report));
        }
        for mut staged in deployed.releases().filter_map(Staged::open_in) {
            match staged.follow(client, wait.remaining(), |_line| ()).await {
                Ok(()) | Err(ClientError::Deleted(_)) => {}
                Err(error) => return Err(error),
            }
        }
    }
}

fn reverting(name: &str, stages: &StagesOut) -> Option<String> {
    let names = Some(&stages.reverting).filter(|names| !names.is_empty())?;
    let halted = stages.halted.as_ref().map(|reason| format!("; {reason}")).unwrap_or_default();
    Some(printable(&format!("{name}: not yet reverted to v{}: {}{halted}", stages.base_version, list(names))))
}

fn has_reverted(stages: &StagesOut) -> bool {
    stages.settled && stages.reverting.is_empty()
}

/// Describes a rollout in one line.
pub fn progress(name: &str, stages: &StagesOut) -> String {
    let StagesOut { stage, policy, reason, healthy, machines, .. } = stages;
    let position = format!("stage {stage} of {}", policy.stages.len());
    let reason = reason.as_deref().unwrap_or_default();
    let failed = if stages.failed > 0 { format!(", {} failed", stages.failed) } else { String::new() };
    let trying = match (stages.trying.as_slice(), stages.preparing.as_slice()) {
        ([], []) => String::new(),
        ([], _) if let Some(name) = &stages.awaited => format!("; {}", waiting_for(name)),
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
    let Some(policy @ Policy { stages, soak_ms, one_zone_at_a_time, .. }) = policy else {
        return format!("{name}: no policy; a push reaches all machines at once");
    };
    let stages = stages.iter().map(Stage::to_string).collect::<Vec<_>>().join(",");
    let units = [(3_600_000, "h"), (60_000, "m"), (1000, "s")];
    let (size, unit) = units.into_iter().find(|(size, _)| soak_ms >= size && soak_ms % size == 0).unwrap_or((1, "ms"));
    let soak = soak_ms / size;
    let limits = format!("--max-parallel {} --max-failures {}", policy.parallel_limit(), policy.failure_limit());
    let zones = if *one_zone_at_a_time { " --one-zone-at-a-time" } else { "" };
    format!("{name}: --stages {stages} {limits} --soak {soak}{unit}{zones}")
}

fn list(names: &[String]) -> String {
    let (shown, rest) = names.split_at(if names.len() > MAX_NAMED + 1 { MAX_NAMED } else { names.len() });
    if rest.is_empty() { shown.join(", ") } else { format!("{} and {} more", shown.join(", "), rest.len()) }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn abort_report_names_the_machines_that_are_down_or_have_not_reverted() {
        let machine = |number: u8, state: &str, error: Option<&str>| {
            json!({
                "id": number.to_string().repeat(64), "name": format!("web-{number}"), "state": state, "error": error,
                "machine_state": "online", "detail": error.unwrap_or("aborted"), "current_version": 1,
            })
        };
        let stages = json!({
            "started_at": "", "state": "aborted", "reason": "why", "stage": 1, "base_version": 1, "version": 2,
            "policy": {}, "content_hash": "", "machines": 3, "healthy": 0, "failed": 1, "trying": [], "preparing": [],
            "reverting": ["web-2"], "settled": true, "unstaged": [],
        });
        let candidate = json!({
            "id": "f", "filename": "site", "owner_id": "ci", "version": 2, "size_bytes": 1, "expected": 3, "done": 0,
            "complete": false, "superseded": false,
            "counts": shared::wire::fleet::RolloutCounts { expected: 3, ..Default::default() },
            "machines": [machine(1, "failed", Some("health: 500")), machine(2, "pending", None), machine(3, "pending", None)],
        });
        let mut aborted = Staged::new("f", "site", from_value(stages).unwrap());
        aborted.down = vec![from_value(machine(1, "failed", Some("unhealthy: refused"))).unwrap()];
        let mut out = Vec::new();
        aborted.print(Some(&from_value(candidate).unwrap()), &mut out).unwrap();
        let report = String::from_utf8(out).unwrap();
        let expected = "site: v1 fails too, so the service may be down on these machines:\n  \
            web-1  failed  unhealthy: refused (on v1)\n\
            site: not yet reverted to v1: web-2\n\
            site: aborted; 1 of 3 machines are working on v1\n";
        assert!(report.ends_with(expected), "{report}");
    }
}

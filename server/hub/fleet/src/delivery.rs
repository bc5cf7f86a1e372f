//! Gathers the facts about each machine in the delivery of one version, and describes its standing.

mod activity;

use std::collections::BTreeMap;

use grapevine_base::clock;
use grapevine_base::hint::Hint;
use grapevine_control::notify::{Finding, Service};
use grapevine_control::wire::condition_code::ConditionCode;
use grapevine_control::wire::delivery::{DeliveryMachine, SkipCause, UNKNOWN_NAME};
use grapevine_control::wire::deploy_report::{Activity, DeploymentReport, Health, MISCONFIGURED, waiting_for};
use grapevine_control::wire::halt::Halt;
use grapevine_control::wire::release_status::ReleaseState;
use grapevine_control::wire::rollout::{Rollout, Trial};
use grapevine_control::wire::service::Presence;
use grapevine_control::wire::turn::Need;
use grapevine_control::wire::verdict::VerdictState;
use grapevine_control::wire::wait::{WAITING, Wait, WaitReason, Waiter};
use grapevine_storage::store::releases::Release;
use shared::format::{self, printable};
use shared::ids::{FileId, PeerId, UserId, Version};
use shared::wire::fleet::{RolloutCounts, RolloutState};
use shared::wire::labels::Labels;
use shared::wire::status::{NameKey, Phase, Revision};

use crate::file_states::FileState;
use crate::instance::Instance;
use crate::machine::Machine;
use crate::standing::{Facts, Other, Standing};
use crate::verdict::{self, Uptake};
use crate::versions::Slot;

#[derive(Debug)]
pub(crate) struct Delivery<'a> {
    pub(crate) file: &'a FileId,
    pub(crate) key: Option<NameKey>,
    pub(crate) owner: Option<&'a UserId>,
    pub(crate) name: &'a str,
    /// The selector of a confidential name.
    pub(crate) readers: Option<&'a Labels>,
    pub(crate) revision: Revision,
    pub(crate) size_bytes: u64,
    pub(crate) slots: &'a [Slot],
    /// Whether the overlay has a newer version that this server did not issue.
    pub(crate) is_overtaken: bool,
    /// The highest version that this server stored or verified. `None` unless the file is signed.
    pub(crate) highest_signed: Option<Version>,
    /// Why machines get no turn to change to the latest version. It only turns fetching into pending.
    pub(crate) halt: Option<Halt>,
}

/// One machine's state for one name.
#[derive(Clone, Copy)]
pub(crate) struct Judged<'a> {
    pub(crate) id: PeerId,
    pub(crate) machine: &'a Machine,
    pub(crate) state: ReleaseState,
    pub(crate) uptake: Uptake,
}

impl Judged<'_> {
    /// Covers every service of the machine that has the name.
    pub(crate) fn verdict(&self, name: NameKey) -> VerdictState {
        let instance = Instance::of_name(self.id, self.machine, name);
        verdict::judge(&instance, &instance.own_facts(), self.uptake)
    }
}

/// One machine's standing, and the evidence for it.
struct Assessment<'a> {
    standing: Standing,
    facts: Facts<'a>,
    reported: Option<FileState<'a>>,
    /// A version on the machine that prevents it from accepting this one.
    other: Option<Revision>,
    /// Why the machine cannot read a confidential name.
    exclusion: Option<String>,
}

impl Delivery<'_> {
    pub(crate) fn counts(&self, machines: &BTreeMap<PeerId, Machine>) -> RolloutCounts {
        let mut counts = RolloutCounts::default();
        for machine in machines.values() {
            let Assessment { standing, facts: Facts { phase, other, holds, .. }, .. } = self.assess(machine);
            counts.add(standing.delivery);
            if machine.is_online() && other != Other::Conflicting {
                counts.reached += u32::from(phase.is_some() || other == Other::Newer || holds);
                counts.holding += u32::from(holds);
            }
        }
        counts
    }

    pub(crate) fn standing(&self, machine: &Machine) -> Standing {
        self.assess(machine).standing
    }

    fn assess<'m>(&self, machine: &'m Machine) -> Assessment<'m> {
        let reported = machine.files.get(self.file, self.slots, self.revision);
        let newest = machine.files.history(self.file, self.slots).next().map(|(revision, _)| revision);
        let other = newest.filter(|newest| *newest != self.revision && newest.version >= self.revision.version);
        let classify = |other: Revision| {
            let is_unsigned = self.highest_signed.is_some_and(|highest| other.version > highest);
            let is_conflict = self.is_overtaken || is_unsigned || other.version == self.revision.version;
            if is_conflict { Other::Conflicting } else { Other::Newer }
        };
        let phase = reported.map(|reported| reported.phase);
        let exclusion = machine.exclusion(self.readers);
        let holds = exclusion.is_none() && other.is_none() && phase.is_some_and(|phase| machine.holds(phase));
        let deploys = self.is_deployed_by(machine);
        let record = self.record(machine);
        let facts = Facts {
            phase,
            other: other.map_or(Other::None, classify),
            holds,
            is_unselected: phase.is_none() && !machine.selects(self.owner, self.name),
            is_excluded: exclusion.is_some(),
            deploys,
            is_retrying: deploys && phase.is_some() && other.is_none() && machine.is_retrying(self.file),
            record: if other.is_none() { record } else { None },
            is_unrecovered: self.key.and_then(|key| machine.unrecovered.get(&key)) == Some(&self.revision.version),
            is_held: deploys && machine.is_held(),
            is_halted: self.halt.is_some() || self.wait(machine).is_some_and(|wait| wait.reason >= WaitReason::Failed),
            is_held_up: record.is_some_and(|record| machine.is_held_up(record)),
            ..machine.facts()
        };
        Assessment { standing: facts.standing(), facts, reported, other, exclusion }
    }

    pub(crate) fn is_deployed_by(&self, machine: &Machine) -> bool {
        self.key.is_some_and(|key| machine.info.deployments.contains(&key))
    }

    pub(crate) fn is_drained_on(&self, machine: &Machine) -> bool {
        self.key.is_some_and(|key| machine.is_in_maintenance(key))
    }

    fn wait<'m>(&self, machine: &'m Machine) -> Option<&'m Wait> {
        machine.wait(self.key?)
    }

    fn record<'m>(&self, machine: &'m Machine) -> Option<&'m DeploymentReport> {
        machine.records.get(&self.key?).filter(|record| record.runs.as_ref().is_none_or(|runs| runs.file == *self.file))
    }

    /// Judges a machine that deploys the name. Returns `None` if the name refers to another file there.
    pub(crate) fn judge<'m>(
        &self,
        id: PeerId,
        machine: &'m Machine,
        Release { rollout, promoted, .. }: &Release,
    ) -> Option<Judged<'m>> {
        let mut facts = self.assess(machine).facts;
        let is_promoted = |record: &DeploymentReport| {
            let runs = record.runs.as_ref().filter(|it| it.version == self.revision.version);
            let is_calm = record.health == Health::Passed
                && record.activity == Activity::Idle
                && record.claim.need != Need::Wanted;
            is_calm && runs.zip(*promoted).is_some_and(|(runs, id)| runs.rollout.is_none_or(|it| it == id))
        };
        facts.part = rollout.as_ref().and_then(|staged| machine.part(&id, staged));
        facts.is_promoted = !facts.is_retrying && facts.record.is_some_and(is_promoted);

        let Standing { release: state, skipped, .. } = facts.standing();
        let is_expected = matches!(skipped, None | Some(SkipCause::Held));
        is_expected.then(|| Judged { id, machine, state, uptake: self.uptake(machine, &facts, state) })
    }

    fn uptake(&self, machine: &Machine, facts: &Facts<'_>, state: ReleaseState) -> Uptake {
        let part = facts.part.filter(|part| part.rollout.is_open() || part.is_on_candidate());
        let has_worked =
            facts.has_finished() && !facts.is_excluded && part.is_none_or(|it| it.trial.failure().is_none());

        match state {
            ReleaseState::Failed if !has_worked => Uptake::Failed,
            _ if facts.is_waiting() && (facts.is_halted || self.wait(machine).is_some_and(Wait::is_blocked)) => {
                Uptake::Blocked
            }
            _ if part.is_some_and(|it| it.rollout.is_open()) => Uptake::InRollout,
            ReleaseState::Live | ReleaseState::Healthy => Uptake::Current,
            _ => Uptake::Behind,
        }
    }

    /// Explains a machine's verdict in one line.
    pub(crate) fn explain(
        &self,
        id: &PeerId,
        machine: &Machine,
        rollout: Option<&Rollout>,
        (state, verdict): (ReleaseState, VerdictState),
    ) -> Option<String> {
        let of_version = || self.row(*id, machine, 0).detail;
        let of_trial = rollout.and_then(|it| it.trials.get(id)).and_then(Trial::failure);
        let text = match (verdict, state) {
            (VerdictState::Live, _) => return None,
            (VerdictState::Failed, _) => of_trial.map_or_else(of_version, str::to_owned),
            (VerdictState::Unhealthy, _) => self.record(machine)?.health.reason()?,
            (VerdictState::Drifted, _) => self.record(machine)?.drift.clone()?,
            (VerdictState::Offline | VerdictState::Stopped | VerdictState::Reconnecting, _) => machine.absence(),
            (VerdictState::Drained, _) => describe_drain(machine),
            (VerdictState::RollingOut, ReleaseState::Healthy) => "healthy; waiting for the promotion".to_owned(),
            (VerdictState::RollingOut, ReleaseState::Trying) => "trying the candidate".to_owned(),
            (VerdictState::RollingOut, ReleaseState::Ready) => "waiting for its trial".to_owned(),
            (VerdictState::RollingOut, _) => self
                .record(machine)?
                .awaited
                .as_deref()
                .map_or_else(|| "downloading and unpacking".to_owned(), waiting_for),
            _ => of_version(),
        };
        text.lines().next().map(printable)
    }

    pub(crate) fn error(&self, machine: &Machine) -> Option<String> {
        error(&self.assess(machine))
    }

    /// Returns `None` if the machine is held or has left, or the name refers to another file there.
    pub(crate) fn finding(
        &self,
        id: &PeerId,
        machine: &Machine,
        is_published: impl Fn(NameKey) -> bool,
    ) -> Option<Finding> {
        let assessment = self.assess(machine);
        let record = assessment.facts.record;
        let Standing { release, skipped, .. } = assessment.standing;
        let is_watched = machine.is_online() && !self.is_drained_on(machine);
        // The facts have no rollout, which announces its own failures.
        let has_failed = self.uptake(machine, &assessment.facts, release) == Uptake::Failed;
        let failure = if has_failed && is_watched { error(&assessment) } else { None };

        // The verdict has only the worst state, but a machine can fail a version and be unhealthy on the one before.
        let service = match record.and_then(|record| Some((record, record.runs.as_ref()?.version))) {
            Some((record, _)) if record.activity != Activity::Idle || record.candidate().is_some() => Service::Unknown,
            // A first release stays linked if it fails, which is no second piece of news.
            Some((_, version)) if failure.is_some() && version == self.revision.version => Service::Unknown,
            Some((record, _)) if record.health > Health::Unknown && machine.repeats_health(record, is_published) => {
                Service::Unknown
            }
            Some((record, version)) if is_watched && record.health != Health::Unknown => {
                record.health.reason().map_or(Service::Healthy(version), |reason| Service::Unhealthy(version, reason))
            }
            Some(_) | None => Service::Unknown,
        };
        skipped.is_none().then(|| Finding { id: *id, name: machine.name.clone(), failure, service })
    }

    /// Describes one machine, with times relative to `stored_ms`.
    pub(crate) fn row(&self, id: PeerId, machine: &Machine, stored_ms: u64) -> DeliveryMachine {
        let assessment = self.assess(machine);
        let Assessment { standing, reported, facts: Facts { holds, .. }, .. } = assessment;
        let state = standing.delivery;
        let skipped = match standing.skipped {
            Some(SkipCause::NotSelected) if machine.has_condition(ConditionCode::UnknownName) => {
                Some(SkipCause::UnknownName)
            }
            cause => cause,
        };
        let progress = reported.and_then(|reported| reported.progress);
        let timing = reported.and_then(|reported| reported.timing);
        let announced_ms =
            timing.map(|timing| timing.announced_ms.saturating_sub(timing.committed_ms.unwrap_or(stored_ms)));
        let arrival = timing.map_or_default(|timing| timing.arrival);
        let after = |ms: Option<u32>| Some(announced_ms?.saturating_add(ms?.into()));
        let held_bytes = match progress {
            _ if holds => Some(self.size_bytes),
            Some(progress) => Some(progress.held_bytes.min(self.size_bytes)),
            None => machine.is_online().then_some(0),
        };
        let is_queued =
            matches!(state, RolloutState::Pending | RolloutState::Fetching) && assessment.facts.is_waiting();
        DeliveryMachine {
            id,
            name: machine.name.clone(),
            state,
            error: error(&assessment),
            detail: printable(&skipped.map_or_else(
                || self.detail(machine, &assessment, held_bytes),
                |cause| explain_skip(cause, machine, &assessment),
            )),
            machine_state: machine.state,
            last_seen: machine.last_seen_ms.map(clock::rfc3339),
            current_version: self.current_version(machine).map(|version| version.0),
            held_bytes,
            bytes_per_second: progress.filter(|_| state == RolloutState::Fetching).map(|now| now.bytes_per_second),
            announced_ms,
            stored_ms: after(arrival.stored_after_ms),
            done_ms: after(arrival.done_after_ms).filter(|_| state == RolloutState::Done),
            from: arrival.from,
            hops: arrival.hops,
            skipped,
            wait: if is_queued { self.wait(machine).cloned() } else { None },
            drained: self.is_drained_on(machine),
            facts: self.facts_of_row(id, machine, &assessment),
        }
    }

    /// Of several releases of the file on one machine, returns the oldest. A candidate has the number that it would
    /// become.
    pub(crate) fn current_version(&self, machine: &Machine) -> Option<Version> {
        if let Some(candidate) = self.record(machine).and_then(DeploymentReport::candidate) {
            return Some(candidate.version);
        }
        if let Some(live) = machine.live.get(self.file) {
            return live.first().copied();
        }
        let has_none = machine.reports_details() && self.is_deployed_by(machine);
        let finished = machine.files.history(self.file, self.slots).find(|(_, phase)| *phase == Phase::Done);
        finished.filter(|_| !has_none).map(|(revision, _)| revision.version)
    }

    fn detail(&self, machine: &Machine, assessment: &Assessment<'_>, held_bytes: Option<u64>) -> String {
        let share = |held_bytes| format!("{} of {}", format::bytes(held_bytes), format::bytes(self.size_bytes));
        let Facts { holds, record, deploys, .. } = assessment.facts;
        if assessment.standing.delivery == RolloutState::Fetching
            && let Some(name) = self.key.and_then(|key| machine.records.get(&key)?.awaited.as_ref())
        {
            return waiting_for(name);
        }
        match assessment.standing.delivery {
            RolloutState::Fetching if self.is_drained_on(machine) || (deploys && machine.awaits_drain()) => {
                describe_drain(machine)
            }
            RolloutState::Fetching if holds && deploys && machine.has_condition(ConditionCode::ConfigInvalid) => {
                format!("{MISCONFIGURED}; the list of machines has the cause")
            }
            RolloutState::Pending | RolloutState::Fetching if assessment.facts.is_waiting() => {
                let waiter = self.key.map_or(Waiter::Release, |key| machine.waiter(key));
                let describe =
                    |wait: &Wait| wait.describe(waiter, |command, machine| Hint::client(command).operand(machine));
                let queued = self.wait(machine).map(|wait| format!("{WAITING}: {}", describe(wait)));
                self.halt.as_ref().map(|halt| halt.message.clone()).or(queued).unwrap_or_else(|| WAITING.to_owned())
            }
            RolloutState::Failed => error(assessment).unwrap_or_default().lines().take(1).collect(),
            RolloutState::Offline => match error(assessment).as_deref().and_then(|error| error.lines().next()) {
                Some(reason) => format!("{}; last error: {reason}", machine.absence()),
                None => machine.absence(),
            },
            RolloutState::Legacy => machine.absence(),
            RolloutState::Pending | RolloutState::Skipped => match assessment.other {
                Some(newer) => format!("moved on to v{}; no result is recorded for this version", newer.version),
                None => "waiting for the announcement".to_owned(),
            },
            RolloutState::Fetching if assessment.facts.has_finished() && !assessment.facts.is_retrying => {
                match record {
                    Some(record) if record.activity == Activity::Reverting => "reverting".to_owned(),
                    Some(record) if record.candidate().is_some() => "runs the candidate of a rollout".to_owned(),
                    _ => "waiting for the health check".to_owned(),
                }
            }
            RolloutState::Fetching if holds && deploys => "downloaded; deploying".to_owned(),
            RolloutState::Fetching if holds => "downloaded; syncing, exporting or running the hook".into(),
            RolloutState::Fetching => {
                let activity = match assessment.reported {
                    Some(FileState { error: Some(reason), .. }) => format!(", stalled: {reason}"),
                    Some(FileState { progress: Some(now), .. }) => {
                        format!(" at {}/s", format::bytes(now.bytes_per_second))
                    }
                    _ => String::new(),
                };
                let limit = machine.info.download_limit.map(|rate| format!(" (limited to {}/s)", format::bytes(rate)));
                format!("{}{activity}{}", share(held_bytes.unwrap_or(0)), limit.unwrap_or_default())
            }
            RolloutState::Done if !machine.is_online() => format!("finished earlier; {}", machine.absence()),
            RolloutState::Done if record.is_some_and(|it| it.has(Presence::Incomplete)) => "linked".to_owned(),
            RolloutState::Done if deploys => "deployed".to_owned(),
            RolloutState::Done if machine.info.stores_content => "stored and verified".to_owned(),
            RolloutState::Done => "announcement only; holds no bytes without a data directory".to_owned(),
        }
    }
}

fn describe_drain(machine: &Machine) -> String {
    let state = if machine.awaits_drain() { "waiting to drain" } else { "drained" };
    format!("{state}; it changes nothing before {}", Hint::client("machines undrain").operand(&machine.name))
}

fn explain_skip(cause: SkipCause, machine: &Machine, assessment: &Assessment<'_>) -> String {
    match cause {
        SkipCause::Held => machine.hold().map_or_default(|hold| hold.describe()),
        SkipCause::Legacy => machine.absence(),
        SkipCause::Departed => format!("ephemeral; {}", machine.absence()),
        SkipCause::NotAReader => assessment.exclusion.clone().unwrap_or_default(),
        SkipCause::UnknownName => UNKNOWN_NAME.to_owned(),
        SkipCause::NotSelected if machine.info.deployments.is_empty() => "excluded by --content".to_owned(),
        SkipCause::NotSelected => "deploys other names".to_owned(),
    }
}

fn error(assessment: &Assessment<'_>) -> Option<String> {
    if let Some(exclusion) = &assessment.exclusion {
        return (assessment.standing.delivery == RolloutState::Failed).then(|| exclusion.clone());
    }
    if let Some(other) = assessment.other.filter(|_| assessment.facts.other == Other::Conflicting) {
        return Some(format!("has a conflicting v{} that is not in this server's catalogue", other.version));
    }
    if assessment.facts.has_finished() && !assessment.facts.is_retrying {
        return assessment.facts.record?.health.problem();
    }
    let reported = assessment.reported.filter(|reported| reported.phase.is_failure())?;
    Some(reported.error.cloned().unwrap_or_else(|| unspecified_failure(reported.phase)))
}

/// Describes a failure whose reason was not reported or not kept.
pub(crate) fn unspecified_failure(phase: Phase) -> String {
    let step = if phase == Phase::DownloadFailed { "download" } else { "export, hook or deployment" };
    format!("the {step} failed; see the machine's log")
}

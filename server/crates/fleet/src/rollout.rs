//! Decides each machine's state in the rollout of one file version. Every rollout count comes from here.

use std::collections::BTreeMap;

use grapevine_base::clock;
use shared::format::{self, printable};
use shared::ids::{FileId, PeerId, UserId, Version};
use shared::notify::{Finding, Service};
use shared::wire::deploy_report::{Activity, DeploymentReport, Health, waiting_for};
use shared::wire::deploy_status::{DeployCondition, UNKNOWN_NAME_DETAIL};
use shared::wire::fleet::{MachineCondition, MachineState, RolloutCounts, RolloutMachine, RolloutState};
use shared::wire::labels::Labels;
use shared::wire::release_status::ReleaseState;
use shared::wire::rollout::Rollout as StagedRollout;
use shared::wire::roster::MachineSource;
use shared::wire::status::{NameKey, Phase, Revision};
use shared::wire::turn::Need;

use crate::file_states::FileState;
use crate::machine::Machine;
use crate::standing::{Facts, is_working};
use crate::versions::Slot;

/// The results of probing legacy peers for one file version.
#[derive(Debug, Default)]
pub struct LegacyProbes {
    /// Verified bytes on each peer that responded.
    pub held_bytes: BTreeMap<PeerId, u64>,
    /// Whether a complete copy counts as done, although the export and hook results are unknown.
    pub accept: bool,
}

#[derive(Debug)]
pub(crate) struct Rollout<'a> {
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
    pub(crate) legacy: &'a LegacyProbes,
    /// Why machines get no turn to change to the latest version.
    pub(crate) halt: Option<String>,
    /// The members that were invited as ephemeral.
    pub(crate) enrolled: &'a BTreeMap<PeerId, bool>,
}

/// One machine's state in a rollout, and the evidence for it.
struct Assessment<'a> {
    state: RolloutState,
    facts: Facts<'a>,
    reported: Option<FileState<'a>>,
    /// A version on the machine that prevents it from accepting this one.
    other: Option<Revision>,
    is_conflict: bool,
    /// Why the machine cannot read a confidential name.
    exclusion: Option<String>,
}

impl Rollout<'_> {
    pub(crate) fn counts(&self, machines: &BTreeMap<PeerId, Machine>) -> RolloutCounts {
        let mut counts = RolloutCounts::default();
        for (id, machine) in machines {
            let Assessment { state, reported, other, is_conflict, facts: Facts { holds, .. }, .. } =
                self.assess(id, machine);
            counts.add(state);
            if machine.is_online() && !is_conflict {
                counts.reached += u32::from(reported.is_some() || other.is_some() || holds);
                counts.holding += u32::from(holds);
            }
        }
        counts
    }

    fn assess<'m>(&self, id: &PeerId, machine: &'m Machine) -> Assessment<'m> {
        let reported = machine.files.get(self.file, self.slots, self.revision);
        let newest = machine.files.history(self.file, self.slots).next().map(|(revision, _)| revision);
        let other = newest.filter(|newest| *newest != self.revision && newest.version >= self.revision.version);
        let is_conflict = other.is_some_and(|other| {
            let is_unsigned = self.highest_signed.is_some_and(|highest| other.version > highest);
            self.is_overtaken || is_unsigned || other.version == self.revision.version
        });
        let phase = reported.map(|reported| reported.phase);
        let probed = self.legacy.held_bytes.get(id);
        let holds = match probed {
            Some(held_bytes) => machine.info.stores_content && *held_bytes == self.size_bytes,
            None => other.is_none() && phase.is_some_and(|phase| machine.holds(phase)),
        };
        let exclusion = machine.exclusion(self.readers);
        let holds = holds && exclusion.is_none();
        let record = if other.is_none() { self.record(machine) } else { None };
        let has_departed = machine.state == MachineState::Stopped && self.enrolled.get(id) == Some(&true);
        let result = match phase {
            _ if exclusion.is_some() && machine.deploys(self.owner, self.name) => RolloutState::Failed,
            _ if exclusion.is_some() => RolloutState::Skipped,
            Some(Phase::Skipped) => RolloutState::Skipped,
            None if !machine.selects(self.owner, self.name) => RolloutState::Skipped,
            Some(_) if other.is_none() && machine.is_retrying(self.file) => RolloutState::Fetching,
            Some(Phase::Done) if !is_conflict && (!has_departed || record.is_none_or(is_working)) => RolloutState::Done,
            _ if has_departed => RolloutState::Skipped,
            _ if !machine.is_online() => RolloutState::Offline,
            _ if is_conflict => RolloutState::Failed,
            Some(Phase::DownloadFailed | Phase::ExportFailed) => RolloutState::Failed,
            Some(Phase::Announced | Phase::Stored) if other.is_none() => RolloutState::Fetching,
            None if self.legacy.accept && holds => RolloutState::Done,
            None if self.legacy.accept && probed.is_some() && !machine.info.stores_content => RolloutState::Skipped,
            None if machine.source == MachineSource::Legacy => RolloutState::Legacy,
            _ => RolloutState::Pending,
        };
        let has_failed = phase.is_some_and(Phase::is_failure);
        let is_held = machine.is_held() && machine.deploys(self.owner, self.name);
        let is_halted = self.halt.is_some();
        let presence = machine.presence();
        let facts = Facts { presence, result, has_failed, holds, record, part: None, is_held, is_halted };
        Assessment { state: facts.standing().delivery, facts, reported, other, is_conflict, exclusion }
    }

    fn record<'m>(&self, machine: &'m Machine) -> Option<&'m DeploymentReport> {
        machine.records.get(&self.key?).filter(|record| record.runs.as_ref().is_none_or(|runs| runs.file == *self.file))
    }

    /// Returns the state of a machine that deploys the name, or `None` if the name refers to another file there.
    pub(crate) fn release_state(
        &self,
        id: &PeerId,
        machine: &Machine,
        staged: Option<&StagedRollout>,
    ) -> Option<ReleaseState> {
        let facts =
            Facts { part: staged.and_then(|staged| machine.part(id, staged)), ..self.assess(id, machine).facts };
        (facts.result != RolloutState::Skipped).then(|| facts.standing().release)
    }

    pub(crate) fn error(&self, id: &PeerId, machine: &Machine) -> Option<String> {
        error(&self.assess(id, machine))
    }

    /// Returns `None` if the name refers to another file on the machine.
    pub(crate) fn finding(&self, id: &PeerId, machine: &Machine) -> Option<Finding> {
        let assessment = self.assess(id, machine);
        let Facts { result, record, .. } = assessment.facts;
        let failure = if result == RolloutState::Failed { error(&assessment) } else { None };
        let service = match record.and_then(|record| Some((record, record.runs.as_ref()?.version))) {
            Some((record, _)) if record.activity != Activity::Idle || record.candidate().is_some() => Service::Unknown,
            // A first release stays linked if it fails, which is no second piece of news.
            Some((_, version)) if failure.is_some() && version == self.revision.version => Service::Unknown,
            Some((record, version)) if machine.is_online() && record.health != Health::Unknown => {
                record.health.reason().map_or(Service::Healthy(version), |reason| Service::Unhealthy(version, reason))
            }
            Some(_) | None => Service::Unknown,
        };
        (result != RolloutState::Skipped).then(|| Finding { id: *id, name: machine.name.clone(), failure, service })
    }

    /// Describes one machine, with times relative to `stored_ms`.
    pub(crate) fn row(&self, id: PeerId, machine: &Machine, stored_ms: u64) -> RolloutMachine {
        let assessment = self.assess(&id, machine);
        let Assessment { state, reported, facts: Facts { holds, .. }, .. } = assessment;
        let progress = reported.and_then(|reported| reported.progress);
        let timing = reported.and_then(|reported| reported.timing);
        let announced_ms =
            timing.map(|timing| timing.announced_ms.saturating_sub(timing.committed_ms.unwrap_or(stored_ms)));
        let arrival = timing.map(|timing| timing.arrival).unwrap_or_default();
        let after = |ms: Option<u32>| Some(announced_ms?.saturating_add(ms?.into()));
        let held_bytes = match progress {
            _ if holds => Some(self.size_bytes),
            _ if machine.source == MachineSource::Legacy => self.legacy.held_bytes.get(&id).copied(),
            Some(progress) => Some(progress.held_bytes.min(self.size_bytes)),
            None => machine.is_online().then_some(0),
        };
        RolloutMachine {
            id,
            name: machine.name.clone(),
            state,
            error: error(&assessment),
            detail: printable(&self.detail(machine, &assessment, held_bytes)),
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
        let has_none = machine.reports_details() && machine.deploys(self.owner, self.name);
        let finished = machine.files.history(self.file, self.slots).find(|(_, phase)| *phase == Phase::Done);
        finished.filter(|_| !has_none).map(|(revision, _)| revision.version)
    }

    fn detail(&self, machine: &Machine, assessment: &Assessment<'_>, held_bytes: Option<u64>) -> String {
        let share = |held_bytes| format!("{} of {}", format::bytes(held_bytes), format::bytes(self.size_bytes));
        let deploys = machine.deploys(self.owner, self.name);
        let Facts { result, holds, record, is_held, .. } = assessment.facts;
        let is_waiting = record.is_some_and(|record| record.claim.need == Need::Wanted);
        match assessment.state {
            _ if is_held => machine.hold().map(|hold| hold.describe()).unwrap_or_default(),
            RolloutState::Fetching
                if let Some(name) = self.key.and_then(|key| machine.records.get(&key)?.awaited.as_ref()) =>
            {
                waiting_for(name)
            }
            RolloutState::Pending | RolloutState::Fetching if is_waiting => {
                self.halt.clone().unwrap_or_else(|| "waiting for its turn".to_owned())
            }
            RolloutState::Skipped if deploys && machine.state == MachineState::Stopped => {
                format!("ephemeral; {}", absence(machine))
            }
            RolloutState::Failed => error(assessment).unwrap_or_default().lines().take(1).collect(),
            _ if assessment.exclusion.is_some() => assessment.exclusion.clone().unwrap_or_default(),
            RolloutState::Offline => match error(assessment).as_deref().and_then(|error| error.lines().next()) {
                Some(reason) => format!("{}; last error: {reason}", absence(machine)),
                None => absence(machine),
            },
            _ if machine.source == MachineSource::Legacy && !machine.info.stores_content => {
                "too old to report, and holds no bytes without a data directory".to_owned()
            }
            RolloutState::Skipped if machine.info.deployments.is_empty() => "excluded by --content".to_owned(),
            RolloutState::Skipped if machine.info.conditions.iter().any(is_unknown_name) => {
                UNKNOWN_NAME_DETAIL.to_owned()
            }
            RolloutState::Skipped => "deploys other names".to_owned(),
            _ if machine.source == MachineSource::Legacy => match held_bytes {
                Some(held_bytes) => format!("holds {}; too old to report its export and hook", share(held_bytes)),
                None => "too old to report, and did not respond to a probe".to_owned(),
            },
            RolloutState::Pending | RolloutState::Legacy => match assessment.other {
                Some(newer) => format!("moved on to v{}; no result is recorded for this version", newer.version),
                None => "waiting for the announcement".to_owned(),
            },
            RolloutState::Fetching if result == RolloutState::Done => match record {
                Some(record) if record.activity == Activity::Reverting => "reverting".to_owned(),
                Some(record) if record.candidate().is_some() => "runs the candidate of a rollout".to_owned(),
                _ => "waiting for the health check".to_owned(),
            },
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
            RolloutState::Done if !machine.is_online() => format!("finished earlier; {}", absence(machine)),
            RolloutState::Done if deploys => "deployed".to_owned(),
            RolloutState::Done if machine.info.stores_content => "stored and verified".to_owned(),
            RolloutState::Done => "announcement only; holds no bytes without a data directory".to_owned(),
        }
    }
}

fn is_unknown_name(condition: &MachineCondition) -> bool {
    condition.name == DeployCondition::UnknownName.code()
}

fn error(assessment: &Assessment<'_>) -> Option<String> {
    if let Some(exclusion) = &assessment.exclusion {
        return (assessment.state == RolloutState::Failed).then(|| exclusion.clone());
    }
    if let Some(other) = assessment.other.filter(|_| assessment.is_conflict) {
        return Some(format!("has a conflicting v{} that is not in this server's catalogue", other.version));
    }
    if assessment.facts.result == RolloutState::Done {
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

fn absence(machine: &Machine) -> String {
    let age = machine.last_seen_ms.map(|ms| format::age(clock::now_ms().saturating_sub(ms) / 1000));
    match (machine.state, age) {
        (MachineState::Stopped, Some(age)) => format!("stopped {age} ago"),
        (_, Some(age)) => format!("last seen {age} ago"),
        (_, None) if machine.in_census => "joined the overlay but has never reported; see --report-to".to_owned(),
        (_, None) => "has never reported".to_owned(),
    }
}

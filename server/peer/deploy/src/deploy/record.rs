//! Converts the reports of deployments into what servers receive.

use grapevine_base::names::QualifiedName;
use grapevine_control::wire::deploy_report::{Definition, DeploymentReport};
use grapevine_control::wire::service::{Membership, Presence};
use grapevine_control::wire::trial::{Progress, TrialReport};
use grapevine_tree::unpack::inventory::Drift;
use shared::format::{counted, printable, truncated};
use shared::wire::status::{MAX_ITEMS, MAX_TEXT_BYTES, NameKey};

use crate::deploy::sequence::host::Report;
use crate::deploy::target::{Source, Target};

impl Report {
    /// `omitted` has the names that the fleet configuration has taken off the machine.
    pub fn record(&self, target: &Target, group: NameKey, omitted: &[String]) -> DeploymentReport {
        let Self { runs, activity, health, drift, claim, hold, policy, awaited, missing, .. } = self;
        let Target { deployment, source, .. } = target;
        let awaited = if missing.is_empty() { awaited.as_slice() } else { missing };
        let awaited = awaited.iter().map(ToString::to_string).reduce(|earlier, name| format!("{earlier}, {name}"));
        let path = deployment.path.to_string_lossy();
        DeploymentReport {
            activity: *activity,
            drift: drift.as_ref().map(|drift| truncated(&describe(drift), MAX_TEXT_BYTES).to_owned()),
            claim: *claim,
            hold: *hold,
            policy: policy.clone(),
            awaited: awaited.map(|names| truncated(&names, MAX_TEXT_BYTES).to_owned()),
            definitions: vec![Definition::new(&deployment.name.to_string(), &path, &source.to_string())],
            memberships: vec![self.membership(target, group, omitted)],
            ..DeploymentReport::new(deployment.name.key(), runs.clone(), health.clone())
        }
    }

    fn membership(&self, target: &Target, group: NameKey, omitted: &[String]) -> Membership {
        let Target { service, after, source, removal, .. } = target;
        let is_incomplete = !self.missing.is_empty() || (service.is_some() && !self.has_started && self.runs.is_none());
        let policy = service.as_ref().and_then(|service| service.policy.as_ref());
        Membership {
            group,
            service: service.as_ref().map(|service| service.name.clone()),
            policy: if self.is_one_run { None } else { policy.and_then(|policy| serde_json::to_string(policy).ok()) },
            presence: match removal {
                Some(_) if !self.is_bystander => Presence::Leaving,
                Some(_) | None if is_incomplete => Presence::Incomplete,
                Some(_) | None => Presence::Serving,
            },
            after: after.iter().map(QualifiedName::key).take(MAX_ITEMS).collect(),
            omitted: if *source == Source::ConfigFrom { omitted.to_vec() } else { Vec::new() },
            is_drained: self.is_drained,
        }
    }
}

/// Returns the progress of a name's deployments in its newest rollout.
pub fn least_advanced(reports: &[&Report]) -> Option<TrialReport> {
    let trials = || reports.iter().filter(|report| !report.is_bystander).map(|report| report.trial.as_ref());
    let newest = trials().flatten().max_by_key(|trial| trial.rollout)?;
    let progress = |trial: Option<&TrialReport>| {
        trial.filter(|it| it.rollout == newest.rollout).map_or(Progress::Preparing, |it| it.progress.clone())
    };
    let slowest = |a, b| match (&a, &b) {
        (Progress::Ready { .. }, Progress::Ready { .. }) => a.max(b),
        // One service has left the candidate, for example with another name's failure. The other's pass is not the machine's.
        (&Progress::Healthy { attempt }, Progress::Ended) | (Progress::Ended, &Progress::Healthy { attempt }) => {
            Progress::Trying { attempt }
        }
        _ => a.min(b),
    };
    Some(TrialReport { progress: trials().map(progress).reduce(slowest)?, ..newest.clone() })
}

pub(super) fn describe(Drift { count, first }: &Drift) -> String {
    let example = if *count > 1 { "such as " } else { "" };
    format!("{} modified or deleted locally ({example}{})", counted(*count, "file"), printable(first))
}

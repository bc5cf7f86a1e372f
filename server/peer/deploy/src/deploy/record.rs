//! Converts the reports of deployments into what servers receive.

use grapevine_base::names::QualifiedName;
use grapevine_control::wire::deploy_report::{Definition, DeploymentReport};
use grapevine_control::wire::service::{Membership, Presence};
use grapevine_control::wire::trial::{Progress, TrialReport};
use grapevine_tree::unpack::inventory::Drift;
use shared::format::{counted, printable, truncated};
use shared::wire::status::{MAX_ITEMS, MAX_TEXT_BYTES, NameKey};

use crate::deploy::deployment::Deployment;
use crate::deploy::sequence::host::Report;
use crate::deploy::service::Service;

impl Report {
    /// `omitted` has the names that the fleet configuration has taken off the machine.
    pub fn record(&self, deployment: &Deployment, group: NameKey, omitted: &[String]) -> DeploymentReport {
        let Self { runs, activity, health, drift, claim, hold, policy, awaited, missing, .. } = self;
        let Deployment { service, artifact } = deployment;
        let awaited = if missing.is_empty() { awaited.as_slice() } else { missing };
        let awaited = awaited.iter().map(ToString::to_string).reduce(|earlier, name| format!("{earlier}, {name}"));
        let path = artifact.path.to_string_lossy();
        DeploymentReport {
            activity: *activity,
            drift: drift.as_ref().map(|drift| truncated(&describe(drift), MAX_TEXT_BYTES).to_owned()),
            claim: *claim,
            hold: *hold,
            policy: policy.clone(),
            awaited: awaited.map(|names| truncated(&names, MAX_TEXT_BYTES).to_owned()),
            definitions: vec![Definition::new(&artifact.name.to_string(), &path, &service.source.to_string())],
            memberships: vec![self.membership(deployment, group, omitted)],
            ..DeploymentReport::new(artifact.name.key(), runs.clone(), health.clone())
        }
    }

    fn membership(&self, deployment: &Deployment, group: NameKey, omitted: &[String]) -> Membership {
        let Service { name, policy, removal, .. } = &*deployment.service;
        Membership {
            group,
            service: name.clone(),
            policy: policy.as_ref().filter(|_| !self.is_one_run).and_then(|policy| serde_json::to_string(policy).ok()),
            presence: match removal {
                Some(_) if !self.is_bystander => Presence::Leaving,
                Some(_) | None if !self.is_complete => Presence::Incomplete,
                Some(_) | None => Presence::Serving,
            },
            after: deployment.artifact.after.iter().map(QualifiedName::key).take(MAX_ITEMS).collect(),
            omitted: if deployment.service.is_configuration() { omitted.to_vec() } else { Vec::new() },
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

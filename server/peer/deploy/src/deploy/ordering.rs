//! Decides which other name a deployment waits for, and whether it has applied its definition. Does no I/O.

use std::collections::BTreeMap;
use std::ops::Deref;

use grapevine_base::names::QualifiedName;
use grapevine_control::wire::deploy_report::Health;
use grapevine_control::wire::trial::Progress;

use crate::deploy::deployment::Deployment;
use crate::deploy::sequence::host::{Fit, Outcome, Report, Wanted};
use crate::deploy::service::{Removal, Source};

/// One deployment of the machine.
#[derive(Debug)]
pub struct View<'a, W> {
    pub deployment: &'a Deployment,
    /// `None` until its state has been read.
    pub report: Option<&'a Report>,
    /// Its [`Wanted`], which may be computed at its first use.
    pub wanted: W,
}

/// How far a deployment has got with its definition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Adoption {
    /// This includes a deployment that can do nothing for now.
    Applied,
    Downloading,
    Applying,
    Failed(String),
}

impl<W: Deref<Target = Wanted>> View<'_, W> {
    /// Returns whether a release is live, and no reload of it has failed since.
    pub(crate) fn is_serving(&self) -> bool {
        self.report.is_some_and(Report::is_serving)
    }

    /// Returns the result of the latest version. One that cannot arrive has failed.
    pub(crate) fn result(&self) -> Option<Result<(), &str>> {
        let outcome = self.report.and_then(|report| report.outcome.as_ref());
        let result =
            outcome.filter(|it| Some(&it.update) == self.wanted.latest.as_ref()).and_then(|it| it.result.as_ref());
        let result = result.map(|result| result.as_ref().copied().map_err(String::as_str));
        result.or(self.wanted.is_stalled.then_some(Err("the machine cannot download it")))
    }

    /// Returns for each deployment the names that must be live before it changes to other content.
    pub fn awaited(all: &[Self]) -> Vec<Vec<QualifiedName>> {
        let mut defined: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for view in all.iter().filter(|it| it.deployment.removal().is_none()) {
            defined.entry(view.deployment.name()).or_default().push(view);
        }

        let lagging = all.iter().find(|it| it.is_lagging_configuration());
        let awaited = |view: &Self| match (&view.deployment.service.source, lagging) {
            (Source::Fleet(_), Some(configuration)) => vec![configuration.deployment.name().clone()],
            _ => view.awaited_after(&defined),
        };
        all.iter().map(awaited).collect()
    }

    fn awaited_after(&self, defined: &BTreeMap<&QualifiedName, Vec<&Self>>) -> Vec<QualifiedName> {
        let has_started = self.report.is_none_or(|report| report.has_started);
        // Suppose that bad code has broken the service, and new settings have therefore failed too. The fix of the code must
        // not wait for them.
        let is_failing = self.report.is_some_and(|report| report.health > Health::Unknown);
        let is_ready = |other: &Self| {
            let is_hopeless = is_failing && matches!(other.result(), Some(Err(_)));
            if has_started && !is_hopeless { other.has_latest_push() } else { other.is_linked() }
        };
        let is_live = |name: &QualifiedName| defined.get(name).is_some_and(|all| all.iter().copied().all(is_ready));
        self.deployment.artifact.after.iter().filter(|name| !is_live(name)).cloned().collect()
    }

    /// Returns whether this is the fleet configuration, and has yet to apply the definitions of its latest version.
    fn is_lagging_configuration(&self) -> bool {
        let is_configuration = self.deployment.service.is_configuration() && self.deployment.removal().is_none();
        is_configuration && self.wanted.latest.is_some() && self.result().is_none() && !self.links_latest()
    }

    fn links_latest(&self) -> bool {
        let runs = self.report.and_then(|report| report.runs.as_ref()).zip(self.wanted.latest.as_ref());
        self.is_linked()
            && runs.is_some_and(|(runs, latest)| runs.file == latest.file && runs.version >= latest.version)
    }

    fn is_linked(&self) -> bool {
        self.report.is_some_and(|report| report.runs.is_some() && !report.is_reloading)
    }

    /// Returns whether the machine runs the candidate of the name's rollout, or else its latest version.
    fn has_latest_push(&self) -> bool {
        let participant = &self.wanted.participant;
        let trial = self.report.and_then(|report| report.trial.as_ref());
        let has_passed = trial
            .is_some_and(|it| it.rollout == participant.rollout() && matches!(it.progress, Progress::Healthy { .. }));
        if has_passed && participant.candidate().is_some() {
            return true;
        }
        let has_candidate =
            self.report.and_then(|report| report.runs.as_ref()).is_some_and(|runs| runs.rollout.is_some());
        let has_version = self.wanted.latest.is_none() || self.result() == Some(Ok(()));
        self.is_serving() && has_version && !has_candidate && !self.wanted.is_unsettled
    }

    /// `inherited` is its [`Report::stranded`] from before the fleet configuration.
    ///
    /// Suppose that a name's move has failed on one machine, whose configuration has stayed. No later configuration tries that
    /// version again, so counting the failure against each would keep them all from the fleet.
    pub fn adoption(&self, inherited: Option<&Outcome>) -> Adoption {
        let Some(report) = self.report.filter(|it| it.fit != Fit::Unknown && !self.wanted.is_outdated) else {
            return Adoption::Applying;
        };
        let name = self.deployment.name();
        match self.deployment.removal() {
            _ if report.hold.is_held || report.is_in_maintenance => Adoption::Applied,
            None => {
                self.progress(report, inherited).unwrap_or_else(|problem| Adoption::Failed(format!("{name} {problem}")))
            }
            Some(Removal::Stopped) if report.has_stop_failed => {
                Adoption::Failed(format!("{name} was not removed: {}", report.health.reason().unwrap_or_default()))
            }
            // The deployment at the new path has the result.
            Some(Removal::Moved) => Adoption::Applied,
            // It is undrained once its service has recovered.
            Some(Removal::Omitted) if report.health > Health::Unknown => Adoption::Applied,
            Some(_) => Adoption::Applying,
        }
    }

    fn progress(&self, report: &Report, inherited: Option<&Outcome>) -> Result<Adoption, String> {
        let latest = self.wanted.latest.as_ref();
        let is_failing = report.is_check_unproven && report.health > Health::Unknown;
        let has_candidate = report.runs.as_ref().is_some_and(|runs| runs.rollout.is_some());
        let runs_latest = report
            .live
            .as_ref()
            .zip(latest)
            .is_some_and(|(live, it)| (&live.file, live.version) == (&it.file, it.version));
        let is_overtaken =
            report.runs.as_ref().zip(latest).is_some_and(|(runs, it)| has_candidate && runs.version > it.version);
        let is_due = latest.is_some() && report.awaited.is_none() && !is_overtaken;
        let is_new = inherited.is_none() || inherited != report.outcome.as_ref();

        match self.result() {
            // A machine that is catching up may need the latest version for its new check.
            None if is_due && (report.fit != Fit::Current || is_failing) => {
                Ok(if self.wanted.version.is_some() { Adoption::Applying } else { Adoption::Downloading })
            }
            None if latest.is_none() && report.fit == Fit::Inherited => {
                Err("fails in place of another deployment: it has not been published".to_owned())
            }
            Some(Err(reason)) if is_new && report.fit == Fit::Inherited => {
                Err(format!("fails in place of another deployment: {reason}"))
            }
            Some(Err(reason))
                if is_new && report.fit == Fit::Absent && report.has_program_run && !self.wanted.is_stalled =>
            {
                Err(format!("fails in the running service: {reason}"))
            }
            _ if is_failing => Err(format!("has become unhealthy: {}", report.health.reason().unwrap_or_default())),
            // The rejection of a newer version is no fault of the definition.
            Some(Err(reason)) if runs_latest && !has_candidate && !self.wanted.is_stalled => {
                Err(format!("fails now: {reason}"))
            }
            result if report.fit == Fit::OtherAttributes && result.map_or(is_overtaken, |it| it.is_ok()) => {
                Ok(Adoption::Applying)
            }
            _ if report.is_check_unproven && report.runs.is_some() && report.health == Health::Unknown => {
                Ok(Adoption::Applying)
            }
            _ => Ok(Adoption::Applied),
        }
    }
}

impl Report {
    /// Returns the failure that has left the deployment without a release of its own.
    pub fn stranded(&self) -> Option<Outcome> {
        let failure = self.outcome.clone().filter(|it| matches!(it.result, Some(Err(_))));
        if matches!(self.fit, Fit::Inherited | Fit::Absent) { failure } else { None }
    }

    pub(super) fn is_serving(&self) -> bool {
        self.live.is_some() && self.runs.is_some() && !matches!(self.health, Health::ReloadFailed(_))
    }
}

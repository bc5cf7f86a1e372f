//! One artifact of a service on this machine, which is the unit that has releases and that servers are told about.

use std::sync::Arc;
use std::time::Duration;

use grapevine_base::names::QualifiedName;
use serde_json::Value;
use shared::gossip::runtime::millis;

use crate::deploy::service::{Artifact, HealthCheck, Program, Removal, Service, UrlOptions, systemctl_arguments};
use crate::hook::Step;

/// The budget of a fleet configuration. A server renews it while the machine's services wait for their slots.
const CONFIGURATION_BUDGET: Duration = Duration::from_mins(10);

/// Two are equal whatever other artifacts their services have.
#[derive(Debug, Clone, Eq)]
pub struct Deployment {
    pub service: Arc<Service>,
    pub artifact: Arc<Artifact>,
}

/// Returns the deployments of `services`, in the order of their definitions.
pub fn deployments(services: &[Arc<Service>]) -> impl Iterator<Item = Deployment> + Clone {
    services.iter().flat_map(|service| {
        let deployment = |artifact| Deployment { service: Arc::clone(service), artifact: Arc::clone(artifact) };
        service.artifacts.iter().map(deployment)
    })
}

impl PartialEq for Deployment {
    fn eq(&self, other: &Self) -> bool {
        self.artifact == other.artifact && self.service.has_settings_of(&other.service)
    }
}

impl Deployment {
    pub fn name(&self) -> &QualifiedName {
        &self.artifact.name
    }

    pub fn removal(&self) -> Option<Removal> {
        self.service.removal
    }

    /// Returns it as a service of its own, with these settings.
    pub(super) fn alone(&self) -> Service {
        self.service.with_artifacts(vec![Arc::clone(&self.artifact)])
    }

    /// Returns what the machine remembers of it once it has been omitted, and has nothing left to do.
    #[must_use]
    pub fn ended(&self) -> Self {
        let service = Service { removal: Some(Removal::Ended), ..self.alone() };
        Self { service: Arc::new(service), artifact: Arc::clone(&self.artifact) }
    }

    /// Returns whether `other` is the same name at the same path, possibly with other settings.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        self.artifact.is_same(&other.artifact)
    }

    /// Returns whether `defined` removes the service of this former deployment. One without a name is known by its artifact.
    pub fn is_ended_by(&self, defined: &Service) -> bool {
        let has_artifact = || {
            self.service.name.is_none()
                && self.removal() != Some(Removal::Ended)
                && defined.artifacts.iter().any(|artifact| artifact.name == *self.name())
        };
        defined.removal == Some(Removal::Stopped) && (self.service.is_same(defined) || has_artifact())
    }

    /// Returns whether one is the other's name at its former path.
    pub(super) fn is_other_path_of(&self, other: &Self) -> bool {
        let removals = [self.removal(), other.removal()];
        self.name() == other.name() && removals.contains(&None) && removals.contains(&Some(Removal::Moved))
    }

    pub(crate) fn program(&self, step: Step) -> Option<&Program> {
        self.service.program(step, &self.artifact)
    }

    pub(super) fn inherits_reload(&self) -> bool {
        self.program(Step::Reload) == self.service.reload.as_ref()
    }

    /// Returns whether its `reload` is the one that `unit` supplies.
    pub(super) fn restarts_units(&self) -> bool {
        self.program(Step::Reload)
            .is_some_and(|it| it.args == systemctl_arguments("restart", &self.service.systemd.units))
    }

    /// Returns whether its `reload` is meant to replace the processes of the former release.
    pub(super) fn must_switch(&self) -> bool {
        self.program(Step::Reload).is_some() && !self.service.reloads_in_place
    }

    /// Returns the time after which the command of a step has failed. The time that units take to stop is not part of it.
    pub(super) fn timeout(&self, step: Step) -> Duration {
        if step == Step::Reload && !self.restarts_units() {
            self.service.reload_timeout()
        } else {
            self.service.timeout()
        }
    }

    /// Returns the longest time that the commands of one change may take, apart from the soak.
    pub(super) fn budget_ms(&self) -> u64 {
        let service = &self.service;
        if service.is_configuration() {
            return millis(CONFIGURATION_BUDGET);
        }

        let steps = [Step::Check, Step::Drain, Step::Reload, Step::Undrain];
        let commands = steps.into_iter().filter(|step| self.program(*step).is_some()).map(|step| self.timeout(step));
        let checks = u32::from(service.health.is_some() || service.has_units() || self.must_switch())
            + u32::from(service.ready.is_some());
        // The last health check may begin just before the start-up deadline.
        let checks = service.timeout().saturating_mul(2 * checks);
        commands.chain([checks]).chain(service.connection_wait()).map(millis).fold(0, u64::saturating_add)
    }

    /// Identifies the settings that a reload's success can depend on. It is stored with each rejection.
    pub(super) fn fingerprint(&self) -> String {
        let programs = [words(self.program(Step::Reload)), self.health_words()];
        let shared: Vec<_> = self.artifact.shared.iter().map(|path| path.as_ref().to_string_lossy()).collect();
        let settings = serde_json::json!([programs, self.service.timeout(), self.artifact.attributes, shared]);

        let unit_files = &self.service.systemd.unit_files;
        let unit_files: Vec<_> = unit_files.iter().map(|(_, path)| path.to_string_lossy()).collect();
        let settings = if unit_files.is_empty() { settings } else { serde_json::json!([settings, unit_files]) };
        blake3::hash(settings.to_string().as_bytes()).to_string()
    }

    pub(super) fn health_fingerprint(&self) -> String {
        format!("{:.16}", blake3::hash(self.health_words().to_string().as_bytes()).to_hex())
    }

    fn health_words(&self) -> Value {
        let service = &self.service;
        let of = |step| match service.probe(step) {
            Some(HealthCheck::Url(url, options)) if *options == UrlOptions::default() => url.as_str().into(),
            Some(HealthCheck::Url(url, options)) => serde_json::json!([url, options]),
            Some(HealthCheck::Command(_)) | None => words(self.program(step)),
        };
        let checks =
            if service.ready.is_some() { [Step::Health, Step::Ready].map(of).into() } else { of(Step::Health) };
        if service.has_units() { serde_json::json!([checks, service.systemd.units]) } else { checks }
    }
}

/// Stored fingerprints depend on this form.
fn words(program: Option<&Program>) -> Value {
    serde_json::json!(program.map(|program| (program.path.to_string_lossy(), &program.args)))
}

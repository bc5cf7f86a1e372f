//! The definition of a deployment.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use grapevine_base::names::QualifiedName;
pub use grapevine_control::wire::known::{Lack, Removal, Source, UrlOptions};
use grapevine_control::wire::policy::Policy;
use grapevine_control::wire::systemd::Systemd;
use serde_json::Value;
use shared::gossip::runtime::millis;
use shared::wire::deployment::Attributes;
use shared::wire::status::MAX_DEPLOYMENTS;

use crate::deploy::releases::{has_releases, releases_path};
use crate::deploy::shared_paths::SharedPath;
use crate::deploy::{Deployment, Program};
use crate::hook::Step;

/// The budget of a fleet configuration. A server renews it while the machine's services wait for their slots.
const CONFIGURATION_BUDGET: Duration = Duration::from_mins(10);
const DRAIN_WAIT: Duration = Duration::from_secs(30);
/// All new clients wait for as long, and repeat their SYN ever more rarely.
const DELAYING_DRAIN_WAIT: Duration = Duration::from_secs(10);

/// A deployment with the settings that [`Deployment`] has no field for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Target {
    pub deployment: Deployment,
    /// Paths whose content outlives the releases.
    pub shared: Vec<SharedPath>,
    /// Whether nothing writes to the releases, which may then share their files.
    pub has_hard_links: bool,
    /// Whether a swap leaves the times of the files alone, because `check` has recorded them.
    pub keeps_times: bool,
    /// Succeeds while the service works.
    pub health: Option<HealthCheck>,
    /// Succeeds while the load balancer would send requests to the machine.
    pub ready: Option<HealthCheck>,
    /// Takes the machine out of its load balancer before each swap.
    pub drain: Option<Program>,
    /// Puts it back once the service is healthy.
    pub undrain: Option<Program>,
    /// Whether the machine goes first in staged rollouts.
    pub is_canary: bool,
    /// The names that must be live on the machine before a new release of this one.
    pub after: Vec<QualifiedName>,
    pub source: Source,
    /// `None` for a `[[peer.deploy]]` table. Otherwise `health`, `ready`, `drain` and `undrain` are those of the service.
    pub service: Option<Service>,
    /// The units of its service. The commands that they supply are in the other fields.
    pub systemd: Systemd,
    pub removal: Option<Removal>,
    /// While this is set, the programs and the attributes are incomplete, and the service waits.
    pub lack: Option<Lack>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HealthCheck {
    Command(Program),
    /// Must respond to a GET request with a 2xx status.
    Url(String, UrlOptions),
}

/// The settings of a `[[peer.service]]` table that its deployments do not inherit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Service {
    pub name: String,
    pub policy: Option<Policy>,
    /// A deployment may have another.
    pub reload: Option<Program>,
    pub stop: Option<Program>,
}

impl From<Deployment> for Target {
    fn from(deployment: Deployment) -> Self {
        Self {
            deployment,
            shared: Vec::new(),
            has_hard_links: false,
            keeps_times: false,
            health: None,
            ready: None,
            drain: None,
            undrain: None,
            is_canary: false,
            after: Vec::new(),
            source: Source::Local,
            service: None,
            systemd: Systemd::default(),
            removal: None,
            lack: None,
        }
    }
}

impl Target {
    /// Returns the deployment of the fleet configuration `name`. `data_dir` is absolute.
    pub fn config_from(name: QualifiedName, data_dir: &Path) -> Self {
        // Each name has its own path, so that the definitions of a former one never apply.
        let path = data_dir.join("config").join(format!("{:.16}", blake3::hash(name.to_string().as_bytes()).to_hex()));
        // The built-in health check waits for the other deployments itself, so its first failure is final.
        let timeout = Duration::ZERO;
        let deployment =
            Deployment { name, path, check: None, reload: None, timeout, attributes: Attributes::default() };
        Self { source: Source::ConfigFrom, ..deployment.into() }
    }

    /// Explains why the deployment cannot run together with `others`.
    pub fn conflict(&self, others: &[Self]) -> Option<String> {
        if others.len() >= MAX_DEPLOYMENTS {
            return Some(format!("a peer supports at most {MAX_DEPLOYMENTS} deployments"));
        }
        if let Some(other) = others.iter().find(|other| self.overlaps(other)) {
            let paths = [other, self].map(|target| target.deployment.path.display().to_string()).join(" and ");
            let source = if other.source == self.source { String::new() } else { format!(" ({})", other.source) };
            return Some(format!("the deployment paths {paths} overlap; the first is for {}{source}", other.name()));
        }
        let awaited = self.after.iter().find(|awaited| leads_to(awaited, self.name(), others))?;
        Some(format!("`after` forms a cycle: {} waits for {awaited}, which waits for it", self.name()))
    }

    pub fn name(&self) -> &QualifiedName {
        &self.deployment.name
    }

    pub(super) fn overlaps(&self, other: &Self) -> bool {
        let [own, other] = [self, other].map(|target| &target.deployment.path);
        own.starts_with(other) || other.starts_with(own)
    }

    /// Returns whether `other` is this deployment, possibly with other settings.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        (self.name(), &self.deployment.path) == (other.name(), &other.deployment.path)
    }

    pub fn service_name(&self) -> Option<&str> {
        self.service.as_ref().map(|service| service.name.as_str())
    }

    /// Returns whether both are of one declared service.
    pub(super) fn is_declared_with(&self, other: &Self) -> bool {
        self.service.is_some() && self.service_name() == other.service_name()
    }

    /// Returns whether `defined` removes the service that this former deployment belongs to.
    pub fn is_ended_by(&self, defined: &Self) -> bool {
        let is_converted =
            self.service.is_none() && self.name() == defined.name() && self.removal != Some(Removal::Ended);
        defined.removal == Some(Removal::Stopped) && (self.is_declared_with(defined) || is_converted)
    }

    /// Returns whether one is the other's name at its former path.
    pub(super) fn is_other_path_of(&self, other: &Self) -> bool {
        let removals = [self.removal, other.removal];
        self.name() == other.name() && removals.contains(&None) && removals.contains(&Some(Removal::Moved))
    }

    /// Returns whether a change of one can disturb the program behind the other.
    pub(super) fn shares_turn_with(&self, other: &Self) -> bool {
        // A table that waits must not keep the others from applying.
        let can_run = self.lacks().is_none() && other.lacks().is_none();
        let is_equal = |own: &Option<Program>, other: &Option<Program>| can_run && own.is_some() && own == other;
        self.is_declared_with(other)
            || self.is_other_path_of(other)
            || is_equal(&self.deployment.reload, &other.deployment.reload)
            || is_equal(&self.drain, &other.drain)
            || (can_run && self.systemd.units.iter().any(|unit| other.systemd.units.contains(unit)))
    }

    /// Returns the command of a step. A health check may be a URL instead.
    pub(crate) fn program(&self, step: Step) -> Option<&Program> {
        match (step, self.probe(step)) {
            (Step::Check, _) => self.deployment.check.as_ref(),
            (Step::Drain, _) => self.drain.as_ref(),
            (Step::Reload, _) => self.deployment.reload.as_ref(),
            (Step::Health | Step::Ready, Some(HealthCheck::Command(program))) => Some(program),
            (Step::Health | Step::Ready, _) => None,
            (Step::Undrain, _) => self.undrain.as_ref(),
            (Step::Stop, _) => self.service.as_ref()?.stop.as_ref(),
        }
    }

    pub(super) fn probe(&self, step: Step) -> Option<&HealthCheck> {
        match step {
            Step::Health => self.health.as_ref(),
            Step::Ready => self.ready.as_ref(),
            Step::Check | Step::Drain | Step::Reload | Step::Undrain | Step::Stop => None,
        }
    }

    pub(super) fn inherits_reload(&self) -> bool {
        self.service.as_ref().is_some_and(|service| service.reload == self.deployment.reload)
    }

    /// Counts the deployments in `all` that it comes after, directly or not.
    pub(super) fn depth(&self, all: &[Self]) -> usize {
        all.iter().filter(|other| self.after.iter().any(|name| leads_to(name, other.name(), all))).count()
    }

    /// Returns whether anything has been deployed at its path, and not been deleted. Blocking.
    pub fn has_releases(&self) -> bool {
        has_releases(&self.deployment.path)
    }

    /// Returns what the deployment waits for. One that is ending waits for nothing.
    pub(super) fn lacks(&self) -> Option<&str> {
        if self.removal.is_none() { Some(&self.lack.as_ref()?.reason) } else { None }
    }

    pub(super) fn has_health(&self) -> bool {
        self.has_probe() || self.has_units()
    }

    /// Returns whether anything but its units shows that it works.
    pub(super) fn has_probe(&self) -> bool {
        self.health.is_some() || self.ready.is_some() || self.source == Source::ConfigFrom
    }

    pub(super) fn has_units(&self) -> bool {
        !self.systemd.units.is_empty()
    }

    pub(super) fn releases_path(&self) -> PathBuf {
        releases_path(&self.deployment.path)
    }

    /// Identifies the settings that a reload's success can depend on.
    pub(super) fn fingerprint(&self) -> String {
        let Deployment { reload, timeout, attributes, .. } = &self.deployment;
        let programs = [words(reload.as_ref()), self.health_words()];
        let shared: Vec<_> = self.shared.iter().map(|path| path.as_ref().to_string_lossy()).collect();
        let settings = serde_json::json!([programs, timeout, attributes, shared]);
        let unit_files: Vec<_> = self.systemd.unit_files.iter().map(|(_, path)| path.to_string_lossy()).collect();
        let settings = if unit_files.is_empty() { settings } else { serde_json::json!([settings, unit_files]) };
        blake3::hash(settings.to_string().as_bytes()).to_string()
    }

    pub(super) fn health_fingerprint(&self) -> String {
        format!("{:.16}", blake3::hash(self.health_words().to_string().as_bytes()).to_hex())
    }

    fn health_words(&self) -> Value {
        let of = |step| match self.probe(step) {
            Some(HealthCheck::Url(url, options)) if *options == UrlOptions::default() => url.as_str().into(),
            Some(HealthCheck::Url(url, options)) => serde_json::json!([url, options]),
            Some(HealthCheck::Command(_)) | None => words(self.program(step)),
        };
        let checks = if self.ready.is_some() { [Step::Health, Step::Ready].map(of).into() } else { of(Step::Health) };
        if self.has_units() { serde_json::json!([checks, self.systemd.units]) } else { checks }
    }

    /// Returns how long its port drain waits for open connections.
    pub fn connection_wait(&self) -> Option<Duration> {
        let usual = if self.systemd.drain?.delays { DELAYING_DRAIN_WAIT } else { DRAIN_WAIT };
        Some(self.systemd.drain_wait.unwrap_or(usual.min(self.deployment.timeout)))
    }

    /// Returns the longest time that the commands of one change may take, apart from the soak.
    pub(super) fn budget_ms(&self) -> u64 {
        if self.source == Source::ConfigFrom {
            return millis(CONFIGURATION_BUDGET);
        }
        let steps = [Step::Check, Step::Drain, Step::Reload, Step::Undrain];
        let commands = steps.into_iter().filter_map(|step| self.program(step)).count() as u64;
        let checks = u64::from(self.health.is_some() || self.has_units()) + u64::from(self.ready.is_some());
        // The last health check may begin just before the start-up deadline.
        let wait_ms = self.connection_wait().map_or(0, millis);
        millis(self.deployment.timeout).saturating_mul(commands + 2 * checks).saturating_add(wait_ms)
    }
}

/// Stored fingerprints depend on this form.
fn words(program: Option<&Program>) -> Value {
    serde_json::json!(program.map(|program| (program.path.to_string_lossy(), &program.args)))
}

/// Returns whether `from` is `to`, or waits for it through any of `targets`.
fn leads_to(from: &QualifiedName, to: &QualifiedName, targets: &[Target]) -> bool {
    let mut seen = BTreeSet::from([from]);
    let mut unvisited = vec![from];
    while let Some(name) = unvisited.pop() {
        let awaited = targets.iter().filter(|target| target.name() == name).flat_map(|target| &target.after);
        unvisited.extend(awaited.filter(|awaited| seen.insert(awaited)));
    }
    seen.contains(to)
}

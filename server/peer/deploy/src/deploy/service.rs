//! The definition of a service. The configuration produces it, and the sequence runs it.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use grapevine_base::names::QualifiedName;
pub use grapevine_control::wire::known::{Lack, Removal, Source, UrlOptions};
use grapevine_control::wire::policy::Policy;
use grapevine_control::wire::systemd::{Systemd, Unit};
use shared::wire::deployment::Attributes;

use crate::deploy::releases::{has_releases, releases_path};
use crate::deploy::shared_paths::SharedPath;
use crate::hook::Step;

const DEFAULT_TIMEOUT: Duration = Duration::from_mins(1);
/// A supervisor may wait for minutes before it kills a process that hangs, which is no fault of the next release.
const DEFAULT_RELOAD_TIMEOUT: Duration = Duration::from_mins(5);
const DRAIN_WAIT: Duration = Duration::from_secs(30);
/// All new clients wait for as long, and repeat their SYN ever more rarely.
const DELAYING_DRAIN_WAIT: Duration = Duration::from_secs(10);

/// A program with its artifacts, commands and checks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Service {
    /// Identifies it across the fleet. A service without one has a single artifact.
    pub name: Option<String>,
    pub source: Source,
    pub artifacts: Vec<Arc<Artifact>>,
    /// Makes the program use the linked releases.
    pub reload: Option<Program>,
    /// Whether its process stays in the release that it has started in, and still serves the linked one.
    pub reloads_in_place: bool,
    /// Ends the program when the service is removed.
    pub stop: Option<Program>,
    /// Succeeds while the service works.
    pub health: Option<HealthCheck>,
    /// Succeeds while the load balancer would send requests to the machine.
    pub ready: Option<HealthCheck>,
    /// Takes the machine out of its load balancer before each swap.
    pub drain: Option<Program>,
    /// Puts it back once the service is healthy.
    pub undrain: Option<Program>,
    /// `None` leaves each step its default.
    pub timeout: Option<Duration>,
    /// The commands that its units supply are in the other fields.
    pub systemd: Systemd,
    pub policy: Option<Policy>,
    /// Whether the machine goes first in staged rollouts.
    pub is_canary: bool,
    /// An artifact that leaves a service continues in a copy of its former definition, which has this set.
    pub removal: Option<Removal>,
    /// While this is set, the programs and the attributes are incomplete, and the service waits.
    pub lack: Option<Lack>,
}

/// A published file or directory that a service keeps live at a path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Artifact {
    pub name: QualifiedName,
    /// Absolute path of the symlink to the live release.
    pub path: PathBuf,
    /// The names that must be live on the machine before a new release of this one.
    pub after: Vec<QualifiedName>,
    /// Validates a release before it goes live.
    pub check: Option<Program>,
    /// Replaces the service's `reload`.
    pub reload: Option<Program>,
    /// Paths whose content outlives the releases.
    pub shared: Vec<SharedPath>,
    /// Whether nothing writes to the releases, which may then share their files.
    pub has_hard_links: bool,
    /// Whether a swap gives changed files a new time. By default it does, unless `check` may have recorded theirs.
    pub renews_times: Option<bool>,
    pub attributes: Attributes,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Program {
    /// Absolute, so that it never resolves to a published file in the working directory.
    pub path: PathBuf,
    pub args: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HealthCheck {
    Command(Program),
    /// Must respond to a GET request with a 2xx status.
    Url(String, UrlOptions),
}

impl Service {
    /// Returns the service that deploys the fleet configuration `name`. `data_dir` is absolute.
    pub fn config_from(name: QualifiedName, data_dir: &Path) -> Self {
        // Each name has its own path, so that the definitions of a former one never apply.
        let path = data_dir.join("config").join(format!("{:.16}", blake3::hash(name.to_string().as_bytes()).to_hex()));
        let service = Self {
            source: Source::ConfigFrom,
            // The built-in health check waits for the other services itself, so its first failure is final.
            timeout: Some(Duration::ZERO),
            ..Artifact::new(name, path).into()
        };
        Self { policy: service.implied_policy(), ..service }
    }

    /// Returns the policy that it has unless it declares another: the default, if a release can be seen to fail.
    pub fn implied_policy(&self) -> Option<Policy> {
        (self.has_health() || self.reloads().next().is_some()).then(|| self.default_policy())
    }

    /// Without a check, a soak would show nothing.
    pub fn default_policy(&self) -> Policy {
        let policy = Policy::of_service();
        Policy { soak_ms: if self.has_health() { policy.soak_ms } else { 0 }, ..policy }
    }

    /// Returns a copy that has only these artifacts.
    #[must_use]
    pub fn with_artifacts(&self, artifacts: Vec<Arc<Artifact>>) -> Self {
        Self { artifacts, ..self.clone() }
    }

    /// Returns whether they are equal apart from their artifacts.
    pub(super) fn has_settings_of(&self, other: &Self) -> bool {
        fn settings(service: &Service) -> impl PartialEq {
            let Service {
                name,
                source,
                artifacts: _,
                reload,
                reloads_in_place,
                stop,
                health,
                ready,
                drain,
                undrain,
                timeout,
                systemd,
                policy,
                is_canary,
                removal,
                lack,
            } = service;
            (
                (name, source, reloads_in_place, policy, is_canary, removal, lack),
                [reload, stop, drain, undrain],
                [health, ready],
                timeout,
                systemd,
            )
        }
        settings(self) == settings(other)
    }

    /// Returns whether `other` is this service, possibly in another definition.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        std::ptr::eq(self, other) || (self.name.is_some() && self.name == other.name)
    }

    pub fn is_configuration(&self) -> bool {
        self.source == Source::ConfigFrom
    }

    /// Returns the command of a step for one of its artifacts. A health check may be a URL instead.
    pub fn program<'a>(&'a self, step: Step, artifact: &'a Artifact) -> Option<&'a Program> {
        match (step, self.probe(step)) {
            (Step::Check, _) => artifact.check.as_ref(),
            (Step::Drain, _) => self.drain.as_ref(),
            (Step::Reload, _) => artifact.reload.as_ref().or(self.reload.as_ref()),
            (Step::Health | Step::Ready, Some(HealthCheck::Command(program))) => Some(program),
            (Step::Health | Step::Ready, _) => None,
            (Step::Undrain, _) => self.undrain.as_ref(),
            (Step::Stop, _) => self.stop.as_ref(),
        }
    }

    pub(super) fn probe(&self, step: Step) -> Option<&HealthCheck> {
        match step {
            Step::Health => self.health.as_ref(),
            Step::Ready => self.ready.as_ref(),
            Step::Check | Step::Drain | Step::Reload | Step::Undrain | Step::Stop => None,
        }
    }

    /// Returns the `reload` of each artifact that has one.
    pub fn reloads(&self) -> impl Iterator<Item = &Program> {
        self.artifacts.iter().filter_map(|artifact| self.program(Step::Reload, artifact))
    }

    /// Returns the time within which a check must first pass, and after which a command is killed.
    pub fn timeout(&self) -> Duration {
        self.timeout.unwrap_or(DEFAULT_TIMEOUT)
    }

    /// Returns that time for a `reload` command.
    pub(super) fn reload_timeout(&self) -> Duration {
        self.timeout.unwrap_or(DEFAULT_RELOAD_TIMEOUT)
    }

    /// Returns how long its port drain waits for open connections.
    pub fn connection_wait(&self) -> Option<Duration> {
        let usual = if self.systemd.drain?.delays { DELAYING_DRAIN_WAIT } else { DRAIN_WAIT };
        Some(self.systemd.drain_wait.unwrap_or(usual.min(self.timeout())))
    }

    /// Returns what it waits for. One that is ending waits for nothing.
    pub(super) fn lacks(&self) -> Option<&str> {
        if self.removal.is_none() { Some(&self.lack.as_ref()?.reason) } else { None }
    }

    pub(super) fn has_health(&self) -> bool {
        self.has_probe() || self.has_units()
    }

    /// Returns whether anything but its units shows that it works.
    pub(super) fn has_probe(&self) -> bool {
        self.health.is_some() || self.ready.is_some() || self.is_configuration()
    }

    pub(super) fn has_units(&self) -> bool {
        !self.systemd.units.is_empty()
    }
}

impl From<Artifact> for Service {
    fn from(artifact: Artifact) -> Self {
        Self { artifacts: vec![Arc::new(artifact)], ..Self::default() }
    }
}

impl Artifact {
    pub fn new(name: QualifiedName, path: PathBuf) -> Self {
        Self {
            name,
            path,
            after: Vec::new(),
            check: None,
            reload: None,
            shared: Vec::new(),
            has_hard_links: false,
            renews_times: None,
            attributes: Attributes::default(),
        }
    }

    /// Returns whether `other` is the same name at the same path, possibly with other settings.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        (&self.name, &self.path) == (&other.name, &other.path)
    }

    pub(super) fn overlaps(&self, other: &Self) -> bool {
        self.path.starts_with(&other.path) || other.path.starts_with(&self.path)
    }

    /// Returns whether anything has been deployed at its path, and not been deleted. Blocking.
    pub fn has_releases(&self) -> bool {
        has_releases(&self.path)
    }

    pub(super) fn releases_path(&self) -> PathBuf {
        releases_path(&self.path)
    }
}

/// Returns the arguments of `systemctl` for one verb.
pub fn systemctl_arguments(verb: &str, units: &[Unit]) -> Vec<String> {
    ["--no-ask-password", verb, "--"].into_iter().chain(units.iter().map(Unit::as_str)).map(str::to_owned).collect()
}

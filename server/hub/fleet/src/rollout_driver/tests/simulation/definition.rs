//! The simulated configuration: one service of up to three names.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use grapevine_base::names::QualifiedName;
use grapevine_control::wire::policy::Policy;
use grapevine_control::wire::systemd::{PortDrain, Systemd};
use grapevine_deploy::deploy::deployment::{Deployment, deployments};
use grapevine_deploy::deploy::service::{Artifact, HealthCheck, Program, Removal, Service, Source, UrlOptions};
use shared::wire::deployment::Attributes;
use shared::wire::status::NameKey;

use super::script::{Mode, Op, STRICT, Setup};

pub(crate) const TIMEOUT_MS: u64 = 20_000;
/// Indices of [`NAMES`]. The code has the shared path, and the key is added and removed.
pub(crate) const CODE: usize = 0;
pub(crate) const SETTINGS: usize = 1;
pub(crate) const KEY: usize = 2;
pub(crate) const FLEET: usize = 3;
pub(crate) static NAMES: LazyLock<[QualifiedName; 4]> =
    LazyLock::new(|| ["ci/site", "ci/env", "ci/key", "ci/fleet"].map(|name| name.parse().unwrap()));
pub(crate) static KEYS: LazyLock<[NameKey; 4]> = LazyLock::new(|| NAMES.each_ref().map(QualifiedName::key));
const WRONG_CHECK: &str = "/wrong";

#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "independent settings, not states")]
pub(crate) struct Definition {
    /// `None` for a service without a name or a policy for each artifact, all with the same commands.
    pub(crate) policy: Option<Policy>,
    /// Whether it comes from a fleet configuration.
    pub(crate) is_published: bool,
    pub(crate) has_key: bool,
    /// Whether the code comes `after` the settings.
    pub(crate) has_after: bool,
    pub(crate) has_ready: bool,
    pub(crate) has_url: bool,
    /// Like `port_drain`, it has an effect only on a declared service.
    pub(crate) has_unit: bool,
    pub(crate) port_drain: Option<PortDrain>,
    pub(crate) shares: bool,
    pub(crate) is_check_wrong: bool,
    /// Has an effect only on a declared service.
    pub(crate) is_removed: bool,
    /// Counts the changes of the commands that do not identify the service.
    pub(crate) checks: u32,
    pub(crate) paths: [u32; 3],
    pub(crate) modes: [Mode; 3],
}

pub(crate) fn index_of(deployment: &Deployment) -> usize {
    NAMES.iter().position(|name| name == deployment.name()).unwrap()
}

pub(crate) fn has_wrong_check(deployment: &Deployment) -> bool {
    match &deployment.service.health {
        Some(HealthCheck::Command(program)) => program.path.as_os_str() == WRONG_CHECK,
        Some(HealthCheck::Url(url, _)) => url.contains(WRONG_CHECK),
        None => false,
    }
}

/// Returns the one deployment of the service `worker`, whose definition never changes.
pub(crate) fn worker_deployment() -> Deployment {
    let shop = Definition { policy: Some(STRICT.policy()), ..Definition::default() }.services().remove(0);
    let program = |path: &str| Some(Program { path: path.into(), args: Vec::new() });
    let code = Artifact { path: "/worker/0".into(), ..Artifact::clone(&shop.artifacts[CODE]) };
    let worker = Service {
        name: Some("worker".to_owned()),
        reload: program("/reload-worker"),
        drain: program("/drain-worker"),
        ..shop.with_artifacts(vec![Arc::new(code)])
    };
    only_deployment(worker)
}

pub(crate) fn only_deployment(service: Service) -> Deployment {
    deployments(&[Arc::new(service)]).next().unwrap()
}

impl Definition {
    /// The policy is that of a declared service.
    pub(crate) fn new(setup: &[Setup], policy: Option<Policy>) -> Self {
        let has = |option| setup.contains(&option);
        let port_drain = PortDrain { port: 8080.try_into().unwrap(), delays: has(Setup::DelayDrain) };
        Self {
            policy,
            is_published: has(Setup::Fleet),
            has_after: has(Setup::After),
            has_ready: has(Setup::Ready),
            has_url: has(Setup::Url),
            has_unit: has(Setup::Unit),
            port_drain: (port_drain.delays || has(Setup::PortDrain)).then_some(port_drain),
            shares: has(Setup::Shares),
            ..Self::default()
        }
    }

    /// Returns whether `op` is an edit.
    pub(crate) fn edit(&mut self, op: Op) -> bool {
        match op {
            Op::AddKey | Op::RemoveKey => self.has_key = op == Op::AddKey,
            Op::SetAfter(has_after) => self.has_after = has_after,
            // The revert of a fleet configuration would end the sharing, which the simulated disk does not model.
            Op::Share => self.shares |= !self.is_published,
            Op::BreakCheck | Op::FixCheck => self.is_check_wrong = op == Op::BreakCheck,
            Op::EditCommands => self.checks += 1,
            Op::Move(part, path) => self.paths[part as usize] = path,
            Op::Chmod(part, mode) => self.modes[part as usize] = mode,
            Op::RemoveService | Op::RestoreService => self.is_removed = op == Op::RemoveService,
            Op::Declare(rules) => self.policy = Some(rules.policy()),
            Op::Undeclare => self.policy = None,
            _ => return false,
        }
        true
    }

    fn health(&self) -> HealthCheck {
        let path = if self.is_check_wrong { WRONG_CHECK } else { "/health" };
        if self.has_url {
            HealthCheck::Url(format!("http://127.0.0.1:8080{path}?{}", self.checks), UrlOptions::default())
        } else {
            HealthCheck::Command(Program { path: path.into(), args: vec![self.checks.to_string()] })
        }
    }

    fn systemd(&self) -> Systemd {
        let units = Vec::from_iter(self.has_unit.then(|| "shop".parse().unwrap()));
        if self.policy.is_some() {
            Systemd { units, drain: self.port_drain, ..Systemd::default() }
        } else {
            Systemd::default()
        }
    }

    pub(crate) fn names(&self) -> std::ops::Range<usize> {
        0..if self.has_key { KEY + 1 } else { KEY }
    }

    pub(crate) fn services(&self) -> Vec<Arc<Service>> {
        let program = |path: &str, number: u32| Program { path: path.into(), args: vec![number.to_string()] };
        let artifact = |index: usize| {
            Arc::new(Artifact {
                check: Some(program("/check", self.checks)),
                attributes: Attributes { mode: self.modes[index].bits(), ..Attributes::default() },
                shared: Vec::from_iter((self.shares && index == CODE).then(|| ".env".parse().unwrap())),
                after: Vec::from_iter((self.has_after && index == CODE).then(|| NAMES[SETTINGS].clone())),
                ..Artifact::new(NAMES[index].clone(), format!("/{index}/{}", self.paths[index]).into())
            })
        };
        let commands = Service {
            source: if self.is_published { Source::Fleet("shop.toml".to_owned()) } else { Source::Local },
            reload: Some(program("/reload", 0)),
            health: Some(self.health()),
            ready: self.has_ready.then(|| HealthCheck::Command(program("/ready", 0))),
            drain: Some(program("/drain", 0)),
            undrain: Some(program("/undrain", self.checks)),
            timeout: Some(Duration::from_millis(TIMEOUT_MS)),
            systemd: self.systemd(),
            ..Service::default()
        };

        if self.policy.is_none() {
            return self.names().map(|index| Arc::new(commands.with_artifacts(vec![artifact(index)]))).collect();
        }
        vec![Arc::new(Service {
            name: Some("shop".to_owned()),
            artifacts: self.names().map(artifact).collect(),
            stop: Some(program("/stop", 0)),
            policy: self.policy.clone(),
            removal: self.is_removed.then_some(Removal::Stopped),
            ..commands
        })]
    }

    pub(crate) fn correct(&mut self) {
        self.is_check_wrong = false;
        self.is_removed = false;
        self.modes = self.modes.map(|mode| if mode == Mode::Broken { Mode::Unset } else { mode });
    }
}

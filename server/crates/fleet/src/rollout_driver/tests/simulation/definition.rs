//! The simulated configuration: one service of up to three names.

use std::sync::LazyLock;
use std::time::Duration;

use grapevine_base::names::QualifiedName;
use grapevine_control::wire::policy::Policy;
use grapevine_deploy::deploy::target::{HealthCheck, Removal, Service, Source, Target};
use grapevine_deploy::deploy::{Deployment, Program};
use shared::rng::Rng;
use shared::wire::deployment::Attributes;
use shared::wire::status::NameKey;

pub(crate) const TIMEOUT_MS: u64 = 20_000;
/// Indices of [`NAMES`]. The code has the shared path, and the key is added and removed.
pub(crate) const CODE: usize = 0;
pub(crate) const SETTINGS: usize = 1;
pub(crate) const KEY: usize = 2;
pub(crate) const FLEET: usize = 3;
pub(crate) static NAMES: LazyLock<[QualifiedName; 4]> =
    LazyLock::new(|| ["ci/site", "ci/env", "ci/key", "ci/fleet"].map(|name| name.parse().unwrap()));
pub(crate) static KEYS: LazyLock<[NameKey; 4]> = LazyLock::new(|| NAMES.each_ref().map(QualifiedName::key));
/// The service does not work with a release that has this mode.
pub(crate) const BROKEN_MODE: u32 = 0;
const WRONG_CHECK: &str = "/wrong";

#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "independent settings, not states")]
pub(crate) struct Definition {
    /// `None` for `[[peer.deploy]]` tables with the same commands.
    pub(crate) policy: Option<Policy>,
    /// Whether it comes from a fleet configuration.
    pub(crate) is_published: bool,
    pub(crate) has_key: bool,
    /// Whether the code comes `after` the settings.
    pub(crate) has_after: bool,
    pub(crate) has_ready: bool,
    pub(crate) shares: bool,
    pub(crate) is_check_wrong: bool,
    /// Has an effect only on a declared service.
    pub(crate) is_removed: bool,
    /// Counts the changes of the commands that do not identify the service.
    pub(crate) checks: u32,
    pub(crate) paths: [u64; 3],
    pub(crate) modes: [Option<u32>; 3],
}

pub(crate) fn index_of(target: &Target) -> usize {
    NAMES.iter().position(|name| name == target.name()).unwrap()
}

pub(crate) fn has_wrong_check(target: &Target) -> bool {
    matches!(&target.health, Some(HealthCheck::Command(program)) if program.path.as_os_str() == WRONG_CHECK)
}

impl Definition {
    pub(crate) fn names(&self) -> std::ops::Range<usize> {
        0..if self.has_key { KEY + 1 } else { KEY }
    }

    pub(crate) fn targets(&self) -> Vec<Target> {
        let program = |path: &str, number: u32| Program { path: path.into(), args: vec![number.to_string()] };
        let reload = Some(program("/reload", 0));
        let stop = Some(program("/stop", 0));
        let service = |policy| Service {
            name: "shop".to_owned(),
            policy: Some(policy),
            reload: reload.clone(),
            stop: stop.clone(),
        };
        let target = |index: usize| {
            let deployment = Deployment {
                name: NAMES[index].clone(),
                path: format!("/{index}/{}", self.paths[index]).into(),
                check: Some(program("/check", self.checks)),
                reload: reload.clone(),
                timeout: Duration::from_millis(TIMEOUT_MS),
                attributes: Attributes { mode: self.modes[index], ..Attributes::default() },
            };
            let health = program(if self.is_check_wrong { WRONG_CHECK } else { "/health" }, self.checks);
            Target {
                shared: Vec::from_iter((self.shares && index == CODE).then(|| ".env".parse().unwrap())),
                health: Some(HealthCheck::Command(health)),
                ready: self.has_ready.then(|| HealthCheck::Command(program("/ready", 0))),
                drain: Some(program("/drain", 0)),
                undrain: Some(program("/undrain", self.checks)),
                after: Vec::from_iter((self.has_after && index == CODE).then(|| NAMES[SETTINGS].clone())),
                service: self.policy.clone().map(service),
                removal: (self.is_removed && self.policy.is_some()).then_some(Removal::Stopped),
                source: if self.is_published { Source::Fleet("shop.toml".to_owned()) } else { Source::Local },
                ..deployment.into()
            }
        };
        self.names().map(target).collect()
    }

    /// Makes any change but that of the policy.
    pub(crate) fn change(&mut self, rng: &mut Rng) {
        let index = rng.pick(self.names()).unwrap();
        match rng.below(10) {
            _ if self.is_removed && rng.chance(1, 2) => self.is_removed = false,
            9 => self.is_removed = rng.chance(1, 2),
            0 | 1 => self.has_key ^= true,
            2 => self.has_after ^= true,
            // The revert of a fleet configuration would end the sharing, which the simulated disk does not model.
            3 => self.shares |= !self.is_published,
            4 => self.is_check_wrong ^= true,
            5 => self.checks += 1,
            6 | 7 => self.paths[index] = rng.below(3),
            _ => self.modes[index] = rng.pick([None, Some(0o640), Some(BROKEN_MODE)]).unwrap(),
        }
    }

    pub(crate) fn correct(&mut self) {
        self.is_check_wrong = false;
        self.is_removed = false;
        self.modes = self.modes.map(|mode| mode.filter(|mode| *mode != BROKEN_MODE));
    }
}

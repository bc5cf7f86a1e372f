//! Stores the deployments that the peer runs, so that its next run can tell which have moved or been removed.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use grapevine_base::blocking::spawn_blocking;
use grapevine_base::private_file;
use grapevine_control::wire::known::{Command, KnownDeployment, KnownService};
use shared::gossip::runtime::millis;
use tokio::sync::watch;
use tracing::warn;

use crate::deploy::releases::has_releases;
use crate::deploy::shared_paths::SharedPath;
use crate::deploy::target::{HealthCheck, Service, Target, UrlOptions};
use crate::deploy::{Deployment, Program};

/// In the peer's data directory.
const FILE: &str = "deployments.json";

/// Leaves out those whose releases are gone. Blocking.
pub(super) fn load(data_dir: &Path) -> Vec<Arc<Target>> {
    let path = data_dir.join(FILE);
    let Ok(json) = fs::read(&path) else { return Vec::new() };
    let stored: Vec<KnownDeployment> = serde_json::from_slice(&json).unwrap_or_else(|error| {
        warn!("[Deploy] {} is damaged ({error}); any changed path counts as a new deployment", path.display());
        Vec::new()
    });
    stored.into_iter().filter(|it| has_releases(&it.path)).filter_map(restore).map(Arc::new).collect()
}

/// Saves each change. A file that is out of date only makes the next run repeat a removal.
pub(super) async fn keep(data_dir: PathBuf, mut known: watch::Receiver<Vec<Arc<Target>>>) {
    while known.changed().await.is_ok() {
        let targets: Vec<_> = known.borrow_and_update().iter().map(|target| store(target)).collect();
        let path = data_dir.join(FILE);
        let save = move || private_file::write(&path, &serde_json::to_vec_pretty(&targets)?);
        if let Ok(Err(error)) = spawn_blocking(save).await {
            warn!("[Deploy] failed to write {}: {error}", data_dir.join(FILE).display());
        }
    }
}

fn store(target: &Target) -> KnownDeployment {
    let Target {
        deployment,
        shared,
        has_hard_links,
        keeps_times,
        health,
        ready,
        drain,
        undrain,
        is_canary,
        after,
        source,
        service,
        removal,
        lack,
        systemd,
    } = target.clone();
    let Deployment { name, path, check, reload, timeout, attributes } = deployment;
    let command = |program: Option<Program>| program.map(|Program { path, args }| (path, args));
    let split = |check| match check {
        Some(HealthCheck::Command(program)) => (Some(program), None, UrlOptions::default()),
        Some(HealthCheck::Url(url, options)) => (None, Some(url), options),
        None => (None, None, UrlOptions::default()),
    };
    let (health, health_url, health_options) = split(health);
    let (ready, ready_url, ready_options) = split(ready);

    KnownDeployment {
        name: name.to_string(),
        path,
        check: command(check),
        reload: command(reload),
        health: command(health),
        health_url,
        health_options,
        ready: command(ready),
        ready_url,
        ready_options,
        drain: command(drain),
        undrain: command(undrain),
        timeout_ms: millis(timeout),
        attributes,
        shared: shared.into_iter().map(|it| (it.path, it.is_directory)).collect(),
        has_hard_links,
        keeps_times,
        is_canary,
        after: after.iter().map(ToString::to_string).collect(),
        source,
        service: service.map(|it| KnownService {
            name: it.name,
            policy: it.policy,
            reload: command(it.reload),
            stop: command(it.stop),
        }),
        removal,
        lack,
        systemd,
    }
}

fn restore(known: KnownDeployment) -> Option<Target> {
    let program = |command: Option<Command>| command.map(|(path, args)| Program { path, args });
    let deployment = Deployment {
        name: known.name.parse().ok()?,
        path: known.path,
        check: program(known.check),
        reload: program(known.reload),
        timeout: Duration::from_millis(known.timeout_ms),
        attributes: known.attributes,
    };
    let service = |it: KnownService| Service {
        name: it.name,
        policy: it.policy,
        reload: program(it.reload),
        stop: program(it.stop),
    };
    Some(Target {
        deployment,
        shared: known.shared.into_iter().map(|(path, is_directory)| SharedPath { path, is_directory }).collect(),
        health: program(known.health)
            .map(HealthCheck::Command)
            .or(known.health_url.map(|url| HealthCheck::Url(url, known.health_options))),
        ready: program(known.ready)
            .map(HealthCheck::Command)
            .or(known.ready_url.map(|url| HealthCheck::Url(url, known.ready_options))),
        drain: program(known.drain),
        undrain: program(known.undrain),
        has_hard_links: known.has_hard_links,
        keeps_times: known.keeps_times,
        is_canary: known.is_canary,
        after: known.after.iter().filter_map(|name| name.parse().ok()).collect(),
        source: known.source,
        service: known.service.map(service),
        removal: known.removal,
        lack: known.lack,
        systemd: known.systemd,
    })
}

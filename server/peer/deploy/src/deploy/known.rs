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

use crate::deploy::deployment::Deployment;
use crate::deploy::releases::has_releases;
use crate::deploy::service::{Artifact, HealthCheck, Program, Service, UrlOptions};
use crate::deploy::shared_paths::SharedPath;
use crate::hook::Step;

/// In the peer's data directory.
const FILE: &str = "deployments.json";

/// Leaves out those whose releases are gone. Blocking.
pub(super) fn load(data_dir: &Path) -> Vec<Deployment> {
    let path = data_dir.join(FILE);
    let Ok(json) = fs::read(&path) else { return Vec::new() };
    let stored: Vec<KnownDeployment> = serde_json::from_slice(&json).unwrap_or_else(|error| {
        warn!("[Deploy] {} is damaged ({error}); any changed path counts as a new deployment", path.display());
        Vec::new()
    });
    stored.into_iter().filter(|it| has_releases(&it.path)).filter_map(restore).collect()
}

/// Saves each change. A file that is out of date only makes the next run repeat a removal.
pub(super) async fn keep(data_dir: PathBuf, mut known: watch::Receiver<Vec<Deployment>>) {
    while known.changed().await.is_ok() {
        let stored: Vec<_> = known.borrow_and_update().iter().map(store).collect();
        let path = data_dir.join(FILE);
        let save = move || private_file::write(&path, &serde_json::to_vec_pretty(&stored)?);
        if let Ok(Err(error)) = spawn_blocking(save).await {
            warn!("[Deploy] failed to write {}: {error}", data_dir.join(FILE).display());
        }
    }
}

fn store(deployment: &Deployment) -> KnownDeployment {
    let Deployment { service, artifact } = deployment;
    let command = |program: Option<&Program>| program.cloned().map(|Program { path, args }| (path, args));
    let of = |step| command(deployment.program(step));
    let url = |step| match service.probe(step).cloned() {
        Some(HealthCheck::Url(url, options)) => (Some(url), options),
        Some(HealthCheck::Command(_)) | None => (None, UrlOptions::default()),
    };
    let (health_url, health_options) = url(Step::Health);
    let (ready_url, ready_options) = url(Step::Ready);

    KnownDeployment {
        name: artifact.name.to_string(),
        path: artifact.path.clone(),
        check: of(Step::Check),
        reload: of(Step::Reload),
        health: of(Step::Health),
        health_url,
        health_options,
        ready: of(Step::Ready),
        ready_url,
        ready_options,
        drain: of(Step::Drain),
        undrain: of(Step::Undrain),
        timeout_ms: service.timeout.map(millis),
        attributes: artifact.attributes,
        shared: artifact.shared.iter().map(|it| (it.path.clone(), it.is_directory)).collect(),
        has_hard_links: artifact.has_hard_links,
        keeps_times: artifact.renews_times == Some(false),
        is_canary: service.is_canary,
        after: artifact.after.iter().map(ToString::to_string).collect(),
        source: service.source.clone(),
        service: Some(KnownService {
            name: service.name.clone(),
            policy: service.policy.clone(),
            reload: command(service.reload.as_ref()),
            stop: of(Step::Stop),
        }),
        removal: service.removal,
        lack: service.lack.clone(),
        systemd: service.systemd.clone(),
    }
}

fn restore(known: KnownDeployment) -> Option<Deployment> {
    let program = |command: Option<Command>| command.map(|(path, args)| Program { path, args });
    let check = |command, url: Option<String>, options| {
        program(command).map(HealthCheck::Command).or(url.map(|url| HealthCheck::Url(url, options)))
    };
    let KnownService { name, policy, reload, stop } =
        known.service.unwrap_or(KnownService { reload: known.reload.clone(), ..KnownService::default() });

    let artifact = Arc::new(Artifact {
        name: known.name.parse().ok()?,
        path: known.path,
        after: known.after.iter().filter_map(|name| name.parse().ok()).collect(),
        check: program(known.check),
        reload: if known.reload == reload { None } else { program(known.reload) },
        shared: known.shared.into_iter().map(|(path, is_directory)| SharedPath { path, is_directory }).collect(),
        has_hard_links: known.has_hard_links,
        renews_times: known.keeps_times.then_some(false),
        attributes: known.attributes,
    });
    let service = Arc::new(Service {
        name,
        source: known.source,
        artifacts: vec![Arc::clone(&artifact)],
        reload: program(reload),
        // A deployment that is only known begins no trial.
        reloads_in_place: false,
        stop: program(stop),
        health: check(known.health, known.health_url, known.health_options),
        ready: check(known.ready, known.ready_url, known.ready_options),
        drain: program(known.drain),
        undrain: program(known.undrain),
        timeout: known.timeout_ms.map(Duration::from_millis),
        systemd: known.systemd,
        policy,
        is_canary: known.is_canary,
        removal: known.removal,
        lack: known.lack,
    });
    Some(Deployment { service, artifact })
}

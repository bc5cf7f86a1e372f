//! Installs a service's unit files from its linked release, and removes them with the service.

use std::collections::BTreeSet;
use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::slice;

use grapevine_base::blocking::spawn_blocking;
use grapevine_control::wire::systemd::{Systemd, Unit};
use rustix::process::geteuid;
use tracing::info;

use crate::deploy::deployment::Deployment;
use crate::deploy::systemd::systemctl;

const DIRECTORY: &str = "/etc/systemd/system";
const PACKAGE_DIRECTORIES: [&str; 2] = ["/usr/lib/systemd/system", "/lib/systemd/system"];
/// Begins each file that the peer may replace and delete.
const MARK: &str = "# Installed by Grapevine from a release. For local changes, use `systemctl edit`.\n";
const MAX_BYTES: u64 = 1 << 20;

/// Fails unless the unit files can be installed. Reads those that are part of `release`.
pub(super) async fn check(deployment: &Deployment, release: &Path) -> Result<(), String> {
    for (unit, path) in &deployment.service.systemd.unit_files {
        if !geteuid().is_root() {
            return Err(format!(
                "`unit-file` needs a root peer; run `install.sh --unconfined` on the machine, or install {unit} yourself"
            ));
        }
        if let Ok(relative) = path.strip_prefix(&deployment.artifact.path) {
            let relative = if relative.as_os_str().is_empty() { Path::new(unit.as_str()) } else { relative };
            let source = release.join(relative);
            let installed = installed_path(unit);
            // A rollback may go to a version from before the file. That another release has had it rules out a typo.
            let read =
                blocking(move || if is_own(&installed) && !source.exists() { Ok(()) } else { read(&source).map(drop) })
                    .await;
            read.map_err(|error| format!("unit-file: failed to read {} in the release: {error}", relative.display()))?;
        }
    }
    Ok(())
}

/// Compares the content, because systemd compares only times. Unless the caller `restarts` the units, it leaves them running.
pub(super) async fn install(systemd: &Systemd, restarts: bool) -> Result<(), String> {
    let mut has_changed = false;
    for (unit, source) in systemd.unit_files.clone() {
        let path = installed_path(&unit);
        // A revert must not leave the failed release's new worker running.
        if !systemd.units.contains(&unit) && !unit.is_template() && !source.exists() && is_own(&path) {
            retire(&unit).await?;
            continue;
        }
        if unit.is_socket() && !unit.is_template() {
            stop_outdated_socket(&unit, path.clone(), source.clone()).await?;
        }
        has_changed |= blocking(move || update(&path, &source))
            .await
            .map_err(|error| format!("failed to install {unit}: {error}"))?;
    }
    if has_changed {
        systemctl::run("daemon-reload", &[]).await?;
    }

    for unit in installed_units(systemd) {
        let status = systemctl::show(unit).await?;
        if status.file == "disabled" && is_published(systemd, unit) {
            systemctl::run("enable", slice::from_ref(unit)).await?;
        } else if status.needs_daemon_reload {
            // The peer may have been killed just after it wrote the file.
            systemctl::run("daemon-reload", &[]).await?;
        }
    }

    for socket in installed_units(systemd).into_iter().filter(|unit| unit.is_socket() && is_published(systemd, unit)) {
        start_socket(systemd, socket, restarts).await?;
    }
    Ok(())
}

/// `daemon-reload` closes a socket whose address has changed, and leaves its unit active. So it stops before its file changes.
async fn stop_outdated_socket(socket: &Unit, path: PathBuf, source: PathBuf) -> Result<(), String> {
    let is_outdated = blocking(move || Ok(fs::read_to_string(path).ok() != Some(read(&source)?))).await;
    if is_outdated.unwrap_or(false) && !systemctl::show(socket).await?.has_ended() {
        systemctl::run("stop", slice::from_ref(socket)).await?;
    }
    Ok(())
}

/// systemd refuses to start a socket while its service runs.
async fn start_socket(systemd: &Systemd, socket: &Unit, restarts: bool) -> Result<(), String> {
    let status = systemctl::show(socket).await?;
    if status.is_active() {
        return Ok(());
    }

    for service in &status.triggers {
        if !systemctl::show(service).await?.has_ended() {
            systemctl::run("stop", slice::from_ref(service)).await?;
        }
    }
    // After a crash loop, the first connection would find the service's starts used up, which fails the socket too.
    drop(systemctl::run("reset-failed", &[slice::from_ref(socket), &status.triggers].concat()).await);
    let started = systemctl::run("start", slice::from_ref(socket)).await;
    started.map_err(|_reason| format!("{socket} failed to start; see `journalctl -u {socket}`"))?;

    let stopped: Vec<_> = status.triggers.into_iter().filter(|service| systemd.units.contains(service)).collect();
    if restarts || stopped.is_empty() { Ok(()) } else { systemctl::run("start", &stopped).await }
}

/// Starts what the next boot would, such as a timer, or a worker that is not in `unit` yet.
pub(super) async fn start_others(systemd: &Systemd) -> Result<(), String> {
    for unit in installed_units(systemd) {
        if !systemd.units.contains(unit) && systemctl::show(unit).await?.file == "enabled" {
            systemctl::run("start", slice::from_ref(unit)).await?;
        }
    }
    Ok(())
}

pub(super) async fn remove(systemd: &Systemd) -> Result<(), String> {
    // A peer without root has installed nothing.
    if systemd.unit_files.is_empty() || !geteuid().is_root() {
        return Ok(());
    }

    for unit in installed_units(systemd) {
        retire(unit).await?;
    }
    for (unit, _) in &systemd.unit_files {
        let path = installed_path(unit);
        blocking(move || uninstall(&path)).await.map_err(|error| format!("failed to delete {unit}: {error}"))?;
    }
    systemctl::run("daemon-reload", &[]).await
}

async fn retire(unit: &Unit) -> Result<(), String> {
    if systemctl::show(unit).await?.load == "loaded" {
        systemctl::run("stop", slice::from_ref(unit)).await?;
        systemctl::run("disable", slice::from_ref(unit)).await?;
    }
    Ok(())
}

/// Returns `false` if the linked release lacks the unit's own file.
fn is_published(systemd: &Systemd, unit: &Unit) -> bool {
    systemd.unit_files.iter().all(|(file, source)| file != unit || source.exists())
}

fn installed_units(systemd: &Systemd) -> BTreeSet<&Unit> {
    let all = systemd.unit_files.iter().map(|(unit, _)| unit).chain(&systemd.units);
    all.filter(|unit| systemd.installs(unit) && !unit.is_template()).collect()
}

fn installed_path(unit: &Unit) -> PathBuf {
    Path::new(DIRECTORY).join(unit.as_str())
}

fn backup_path(path: &Path) -> PathBuf {
    path.with_added_extension("before-grapevine")
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    spawn_blocking(work).await.map_err(io::Error::other)?
}

/// Returns the text to install. systemd accepts a byte order mark only at the start.
fn read(source: &Path) -> io::Result<String> {
    let found = source.metadata()?;
    if !found.is_file() || found.len() > MAX_BYTES {
        return Err(io::Error::other("expected a file of at most 1 MiB"));
    }
    Ok([MARK, fs::read_to_string(source)?.trim_start_matches('\u{feff}')].concat())
}

fn has_predecessor(path: &Path) -> bool {
    let packaged = PACKAGE_DIRECTORIES.iter().map(|dir| Path::new(dir).join(path.file_name().unwrap_or_default()));
    packaged.chain([backup_path(path)]).any(|path| path.exists())
}

fn is_own(path: &Path) -> bool {
    let mut start = [0; MARK.len()];
    File::open(path).and_then(|mut file| file.read_exact(&mut start)).is_ok() && start == MARK.as_bytes()
}

/// Returns whether it has changed anything.
fn update(path: &Path, source: &Path) -> io::Result<bool> {
    let text = match read(source) {
        // This is a revert to a release from before `unit-file`, which ran under the machine's own unit, if any.
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(has_predecessor(path) && uninstall(path)?),
        text => text?,
    };
    if fs::read(path).is_ok_and(|present| present == text.as_bytes()) {
        return Ok(false);
    }

    if fs::read_link(path).is_ok_and(|target| target == Path::new("/dev/null")) {
        return Err(io::Error::other("it is masked; run `systemctl unmask`"));
    }

    let temp = path.with_added_extension("new");
    let mut file = File::create(&temp)?;
    // A unit of a confidential release may have secrets.
    file.set_permissions(Permissions::from_mode(source.metadata()?.permissions().mode() & 0o644))?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;

    if path.symlink_metadata().is_ok() && !is_own(path) {
        drop(fs::remove_file(backup_path(path)));
        fs::hard_link(path, backup_path(path))?;
        info!("[Deploy] kept the machine's own unit file as {}", backup_path(path).display());
    }
    fs::rename(temp, path)?;
    File::open(path.parent().unwrap_or(path))?.sync_all().map(|()| true)
}

/// Restores the machine's own file, if it had one. Returns whether it has changed anything.
fn uninstall(path: &Path) -> io::Result<bool> {
    if !is_own(path) {
        return Ok(false);
    }
    match fs::rename(backup_path(path), path) {
        Err(error) if error.kind() == ErrorKind::NotFound => fs::remove_file(path)?,
        renamed => renamed?,
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn machines_own_unit_survives_updates_and_returns_with_the_removal() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("shop.service");
        let source = dir.path().join("source");
        fs::write(&path, "own").unwrap();
        assert!(!uninstall(&path).unwrap());

        for (text, has_changed) in [("one", true), ("\u{feff}one", false), ("two", true)] {
            fs::write(&source, text).unwrap();
            assert_eq!(update(&path, &source).unwrap(), has_changed);
        }
        assert_eq!(fs::read_to_string(&path).unwrap(), format!("{MARK}two"));

        assert!(uninstall(&path).unwrap());
        assert_eq!(fs::read_to_string(&path).unwrap(), "own");
    }
}

//! Finds the releases that a service still runs in, which must not be deleted. All functions block.
//!
//! `/proc` shows only the processes that the peer's user may inspect. The invocations of a `unit` need no such access.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};

use crate::deploy::error::DeployError;
use crate::deploy::releases::{Releases, invocations_path, linked_release, releases_in};

/// A process that has its working directory or its executable in a release.
#[derive(Debug)]
struct Occupant {
    pid: u32,
    release: OsString,
}

impl Releases {
    /// Returns those of `releases` in which nothing is known to run.
    pub(super) fn vacant(mut releases: Vec<PathBuf>) -> Vec<PathBuf> {
        let occupants = occupants(&releases);
        let is_occupied = |release: &Path| occupants.iter().any(|it| release.ends_with(&it.release));
        releases.retain(|release| !is_occupied(release) && !invocations_path(release).exists());
        releases
    }

    /// Forgets the invocations that have ended. This runs before each swap, so a new one has begun with the linked release.
    pub(super) fn note_invocations(&self, mut running: BTreeSet<String>) -> Result<(), DeployError> {
        let linked = linked_release(self.link())?;
        let mut releases: Vec<_> = releases_in(self.path()).collect();
        let is_linked = |release: &PathBuf| release.file_name() == linked.as_deref();
        releases.sort_by_key(is_linked);

        for release in &releases {
            let path = invocations_path(release);
            let before = fs::read_to_string(&path).unwrap_or_default();
            let own = running.extract_if(.., |id| is_linked(release) || before.lines().any(|line| line == id));
            match own.collect::<Vec<_>>().join("\n") {
                now if now.is_empty() => drop(fs::remove_file(path)),
                now if now != before => fs::write(path, now)?,
                _ => {}
            }
        }
        Ok(())
    }

    /// Describes a process in an earlier release, unless another runs in the linked one.
    pub(super) fn describe_old_process(&self) -> Option<String> {
        let linked = linked_release(self.link()).ok()??;
        let mut occupants = occupants(&releases_in(self.path()).collect::<Vec<_>>());
        occupants.retain(|it| !is_own_command(it.pid));
        if occupants.iter().any(|it| it.release == linked) {
            return None;
        }

        let Occupant { pid, release } = occupants.into_iter().min_by_key(|it| it.pid)?;
        let name = fs::read_to_string(format!("/proc/{pid}/comm")).ok()?;
        let (version, _) = release.to_str()?.split_once('-')?;
        Some(format!(
            "process {pid} ({}) still runs in {version}, and none in the live release; if it loads its code from there, \
             make `reload` restart it",
            name.trim()
        ))
    }
}

/// Compares only the unique name of a release, because a container sees it under other parents.
fn occupants(releases: &[PathBuf]) -> Vec<Occupant> {
    let mut found = Vec::new();
    if releases.is_empty() {
        return found;
    }

    for process in fs::read_dir("/proc").into_iter().flatten().flatten() {
        let Some(pid) = process.file_name().to_str().and_then(|name| name.parse().ok()) else { continue };
        for place in ["cwd", "exe"].into_iter().filter_map(|link| fs::read_link(process.path().join(link)).ok()) {
            let release = place.iter().find(|part| releases.iter().any(|it| it.file_name() == Some(part)));
            found.extend(release.map(|release| Occupant { pid, release: release.to_owned() }));
        }
    }
    found
}

/// A running command, such as a health check, is in a release without being the service. Each leads a process group.
fn is_own_command(pid: u32) -> bool {
    let field = |pid: u32, index| {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        stat.rsplit_once(')')?.1.split_whitespace().nth(index)?.parse::<u32>().ok()
    };
    let parent = |pid| field(pid, 1);
    let group = field(pid, 2);
    group.is_none_or(|leader| parent(leader) == Some(std::process::id()))
}

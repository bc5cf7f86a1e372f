//! Finds the releases that a service still runs in or has mounted, which must not be deleted. All functions block.
//!
//! `/proc` shows only the processes that the peer's user may inspect. The invocations of a `unit` need no such access.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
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

        let mounted = mounted(&releases);
        releases.retain(|release| !mounted.iter().any(|name| release.ends_with(name)));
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

    /// Returns the processes in earlier releases, oldest first, unless another runs in the linked one.
    fn old_processes(&self) -> Vec<Occupant> {
        let Ok(Some(linked)) = linked_release(self.link()) else { return Vec::new() };
        let mut occupants = occupants(&releases_in(self.path()).collect::<Vec<_>>());
        occupants.retain(|it| !is_own_command(it.pid));
        if occupants.iter().any(|it| it.release == linked) {
            return Vec::new();
        }
        occupants.sort_by_key(|it| it.pid);
        occupants
    }

    pub(super) fn describe_old_process(&self) -> Option<String> {
        let (process, version) = self.old_processes().first()?.describe()?;
        Some(format!(
            "{process} still runs in {version}, and none in the live release; if it loads its code from there, make `reload` \
             restart it"
        ))
    }

    /// Describes such a process that still accepts connections, and so may be what the checks reach.
    pub(super) fn describe_old_listener(&self) -> Option<String> {
        let (process, version) = self.old_processes().iter().find(|it| is_listening(it.pid))?.describe()?;
        Some(format!(
            "{process} still listens in {version}, and none runs in the new release; make `reload` restart it, or set \
             `reloads-in-place = true` if it serves the new release from there"
        ))
    }
}

impl Occupant {
    /// Returns the process, and the version of its release.
    fn describe(&self) -> Option<(String, String)> {
        let name = fs::read_to_string(format!("/proc/{}/comm", self.pid)).ok()?;
        let (version, _) = self.release.to_str()?.split_once('-')?;
        Some((format!("process {} ({})", self.pid, name.trim()), version.to_owned()))
    }
}

/// Returns each process with its directory in `/proc`.
fn processes() -> impl Iterator<Item = (u32, PathBuf)> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| Some((entry.file_name().to_str()?.parse().ok()?, entry.path())))
}

/// Compares only the unique name of a release, because a container sees it under other parents.
fn release_in(place: &Path, releases: &[PathBuf]) -> Option<OsString> {
    place.iter().find(|part| releases.iter().any(|it| it.file_name() == Some(part))).map(OsStr::to_owned)
}

fn occupants(releases: &[PathBuf]) -> Vec<Occupant> {
    let mut found = Vec::new();
    for (pid, process) in processes().take_while(|_| !releases.is_empty()) {
        for place in ["cwd", "exe"].into_iter().filter_map(|link| fs::read_link(process.join(link)).ok()) {
            found.extend(release_in(&place, releases).map(|release| Occupant { pid, release }));
        }
    }
    found
}

/// Returns the names of the releases that are the source of a mount, as after `docker run -v /srv/shop/live:/app`.
fn mounted(releases: &[PathBuf]) -> BTreeSet<OsString> {
    let mut namespaces = BTreeSet::new();
    let mut found = BTreeSet::new();
    for (_, process) in processes().take_while(|_| !releases.is_empty()) {
        // Any user may read the mounts of a process, but not the ID of its namespace.
        if fs::read_link(process.join("ns/mnt")).is_ok_and(|namespace| !namespaces.insert(namespace)) {
            continue;
        }
        let mounts = fs::read(process.join("mountinfo")).unwrap_or_default();
        let sources = mounts.split(|byte| *byte == b'\n').filter_map(|line| line.split(|byte| *byte == b' ').nth(3));
        found.extend(sources.filter_map(|source| release_in(OsStr::from_bytes(source).as_ref(), releases)));
    }
    found
}

/// Returns whether a process has a TCP or Unix socket that accepts connections.
fn is_listening(pid: u32) -> bool {
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    let open: BTreeSet<_> = descriptors.filter_map(|entry| fs::read_link(entry.path()).ok()).collect();

    // In each table, the fourth column marks a listener with this value. The number is the column of its inode.
    [("tcp", "0A", 9), ("tcp6", "0A", 9), ("unix", "00010000", 6)].into_iter().any(|(table, listens, column)| {
        let sockets = fs::read(format!("/proc/{pid}/net/{table}")).unwrap_or_default();
        String::from_utf8_lossy(&sockets).lines().any(|line| {
            let field = |index| line.split_whitespace().nth(index).unwrap_or_default();
            field(3) == listens && open.contains(Path::new(&format!("socket:[{}]", field(column))))
        })
    })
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

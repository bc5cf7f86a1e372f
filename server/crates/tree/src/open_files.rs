//! Finds the files that processes have open or mapped, as far as `/proc` shows them to this user.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

/// Returns the paths relative to the directory `name`, which must be unique. A container sees it under other parents.
pub(crate) fn below(name: &OsStr) -> BTreeSet<PathBuf> {
    let list = |dir: &Path| fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let is_process = |dir: &PathBuf| dir.file_name().is_some_and(|it| it.as_bytes().iter().all(u8::is_ascii_digit));
    let relative = |path: &Path| {
        let mut parts = path.iter();
        parts.find(|part| *part == name).map(|_| parts.as_path().to_owned())
    };
    let mut found = BTreeSet::new();
    for process in list(Path::new("/proc")).filter(is_process) {
        found.extend(list(&process.join("fd")).filter_map(|link| relative(&fs::read_link(link).ok()?)));
        let maps = fs::read(process.join("maps")).unwrap_or_default();
        found.extend(maps.split(|byte| *byte == b'\n').filter_map(|line| relative(OsStr::from_bytes(line).as_ref())));
    }
    found
}

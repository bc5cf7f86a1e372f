//! Summarises the `stat` fields of an unpacked entry that show a local change.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustix::fs::{FileType, Stat};
use shared::content::tree_index::Stamp;

pub(super) fn digest(bytes: &[u8]) -> Stamp {
    blake3::hash(bytes).as_bytes().first_chunk().copied().unwrap_or_default()
}

pub(super) fn of_directory() -> Stamp {
    digest(b"directory")
}

/// Omits the change time, which every new or deleted hard link advances.
pub(super) fn of(stat: &Stat) -> Stamp {
    if FileType::from_raw_mode(stat.st_mode) == FileType::Directory {
        return of_directory();
    }
    let fields: [i128; 7] = [
        stat.st_ino.into(),
        stat.st_size.into(),
        stat.st_mtime.into(),
        stat.st_mtime_nsec.into(),
        stat.st_mode.into(),
        stat.st_uid.into(),
        stat.st_gid.into(),
    ];
    digest(fields.map(i128::to_le_bytes).as_flattened())
}

pub(super) fn modified(stat: &Stat) -> Option<SystemTime> {
    time(stat.st_mtime.into(), stat.st_mtime_nsec.into())
}

pub(super) fn changed(stat: &Stat) -> Option<SystemTime> {
    time(stat.st_ctime.into(), stat.st_ctime_nsec.into())
}

fn time(seconds: i128, nanos: i128) -> Option<SystemTime> {
    UNIX_EPOCH.checked_add(Duration::new(seconds.try_into().ok()?, nanos.try_into().ok()?))
}

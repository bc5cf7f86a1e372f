//! Prints a history without outcomes and notes, and names without rollouts and drift.

use std::io::{self, Write};

use grapevine_control::wire::deploy_status::VersionOut;
use grapevine_control::wire::releases::Note;
use shared::wire::fleet::RolloutOut;
use shared::wire::names::PublishOut;
use shared::wire::rest::FileOut;

use crate::deployed::Deployed;
use crate::publish::print;

/// # Errors
/// Fails if `out` cannot be written.
pub fn published(published: &PublishOut, restored: Option<u64>, out: &mut impl Write) -> io::Result<()> {
    print::publication(&published.clone().into(), restored, out)
}

/// # Errors
/// Fails if `out` cannot be written.
pub fn rollout(rollout: &RolloutOut, out: &mut impl Write) -> io::Result<()> {
    print::delivery(&rollout.clone().into(), out)
}

/// # Errors
/// Fails if `out` cannot be written.
pub fn names(files: &[FileOut], out: &mut impl Write) -> io::Result<()> {
    print::own_names(files, &Deployed::default(), out)
}

/// # Errors
/// Fails if `out` cannot be written.
pub fn history(versions: &[FileOut], out: &mut impl Write) -> io::Result<()> {
    let plain = |file: &FileOut| VersionOut {
        objection: None,
        last_good: None,
        file: file.clone(),
        outcome: None,
        running: 0,
        note: Note::default(),
        aborted: Vec::new(),
    };
    print::versions(&versions.iter().map(plain).collect::<Vec<_>>(), out)
}

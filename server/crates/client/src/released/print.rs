//! Prints a history without outcomes and notes, and names without rollouts and drift.

use std::io::{self, Write};

use shared::wire::deploy_status::VersionOut;
use shared::wire::releases::Note;
use shared::wire::rest::FileOut;

use crate::deployed::Deployed;
use crate::publish::print;
use crate::status::Report;

impl Report {
    /// Prints a summary and a table. With `json`, prints the rollout or the array of rollouts instead.
    ///
    /// # Errors
    /// Fails if `out` cannot be written.
    pub fn print(&self, json: bool, out: &mut impl Write) -> io::Result<()> {
        self.print_with(&Deployed::default(), json, out)
    }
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

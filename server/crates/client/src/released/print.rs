//! Prints a history without outcomes and notes.

use std::io::{self, Write};

use shared::wire::deploy_status::VersionOut;
use shared::wire::releases::Note;
use shared::wire::rest::FileOut;

use crate::publish::print;

/// # Errors
/// Fails if `out` cannot be written.
pub fn history(versions: &[FileOut], out: &mut impl Write) -> io::Result<()> {
    let plain = |file: &FileOut| VersionOut {
        file: file.clone(),
        outcome: None,
        running: 0,
        note: Note::default(),
        aborted: Vec::new(),
    };
    print::versions(&versions.iter().map(plain).collect::<Vec<_>>(), out)
}

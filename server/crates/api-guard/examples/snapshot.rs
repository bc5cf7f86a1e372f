//! Prints the snapshot of a source tree. Further arguments name the internal crates and modules to leave out.

use std::io::{self, Write};
use std::path::Path;

fn main() -> Result<(), String> {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    let (root, internal) = arguments.split_first().ok_or("usage: snapshot DIRECTORY [INTERNAL_PATH]...")?;
    let snapshot = grapevine_api_guard::snapshot(Path::new(root), internal).map_err(|error| error.to_string())?;
    io::stdout().write_all(snapshot.as_bytes()).map_err(|error| format!("cannot write the snapshot: {error}"))
}

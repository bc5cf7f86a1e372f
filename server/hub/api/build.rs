//! Lists the manual's files, which `src/manual/files.rs` embeds.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::{env, fs, io};

/// Relative to the workspace root.
const SOURCES: [&str; 2] = ["docs", "CHANGELOG.md"];
/// Leaves out an editor's backups.
const EXTENSIONS: [&str; 4] = ["md", "png", "svg", "webp"];

fn main() -> io::Result<()> {
    let root = Path::new("../../..").canonicalize()?;
    let mut pending = SOURCES.map(str::to_owned).to_vec();
    for source in SOURCES {
        println!("cargo::rerun-if-changed={}", root.join(source).display());
    }

    let mut files = Vec::new();
    while let Some(source) = pending.pop() {
        let path = root.join(&source);
        if path.is_dir() {
            for entry in fs::read_dir(path)? {
                let name = entry?.file_name();
                pending
                    .extend(name.to_str().filter(|name| !name.starts_with('.')).map(|name| format!("{source}/{name}")));
            }
        } else if path.extension().is_some_and(|found| EXTENSIONS.iter().any(|known| found == *known)) {
            files.push((source, path.display().to_string()));
        }
    }
    files.sort();

    let mut list = String::new();
    for (source, path) in files {
        let _infallible = writeln!(list, "File {{ source: {source:?}, bytes: include_bytes!({path:?}) }},");
    }
    let out = env::var_os("OUT_DIR").ok_or_else(|| io::Error::other("OUT_DIR is not set"))?;
    fs::write(PathBuf::from(out).join("manual.rs"), format!("&[\n{list}]"))
}

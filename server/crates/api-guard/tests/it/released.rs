//! Checks this source tree against the snapshot of each release.

use std::fs;
use std::path::{Path, PathBuf};

use grapevine_api_guard::check;
use tempfile::TempDir;

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(3).unwrap()
}

/// Copies the manifests and Rust files under `from`, and returns the copies.
fn copy_source(from: &Path, to: &Path) -> Vec<PathBuf> {
    if from.is_dir() && !from.ends_with("target") {
        fs::create_dir_all(to).unwrap();
        let names = fs::read_dir(from).unwrap().map(|entry| entry.unwrap().file_name());
        names.flat_map(|name| copy_source(&from.join(&name), &to.join(&name))).collect()
    } else if from.extension().is_some_and(|extension| extension == "rs" || extension == "toml") {
        fs::copy(from, to).unwrap();
        vec![to.to_owned()]
    } else {
        Vec::new()
    }
}

#[test]
fn released_rust_items_are_unchanged() {
    let releases = fs::read_dir(root().join("server/tests/fixtures")).unwrap();
    let paths: Vec<_> =
        releases.map(|release| release.unwrap().path().join("rust-api.txt")).filter(|path| path.exists()).collect();
    assert!(!paths.is_empty(), "no release has a rust-api.txt");
    for path in paths {
        if let Err(error) = check(root(), &fs::read_to_string(&path).unwrap()) {
            panic!("{}: {error}", path.display());
        }
    }
}

#[test]
fn a_field_added_to_a_released_struct_is_rejected() {
    const OPENING: &str = "pub struct FileUpdate {";
    let copy = TempDir::new().unwrap();
    let files = ["Cargo.toml", "dashboard", "server", "shared", "web"]
        .map(|name| copy_source(&root().join(name), &copy.path().join(name)));
    for file in files.concat() {
        let text = fs::read_to_string(&file).unwrap();
        fs::write(file, text.replace(OPENING, &format!("{OPENING} pub priority: u8,"))).unwrap();
    }

    let snapshot = fs::read_to_string(root().join("server/tests/fixtures/0.2.0/rust-api.txt")).unwrap();
    let message = check(copy.path(), &snapshot).unwrap_err().to_string();
    assert!(message.contains("::FileUpdate: added `field priority: u8`"), "{message}");
    assert!(message.contains("\"Compatibility\" in CONTRIBUTING.md"), "{message}");
}

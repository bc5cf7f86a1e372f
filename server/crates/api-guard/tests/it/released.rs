//! Checks this source tree against the released items.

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

/// Returns the items of release 0.2.0, followed by those that 0.3.0 made visible.
fn snapshot() -> String {
    let paths = ["0.2.0", "0.3.0"].map(|release| root().join(format!("server/tests/fixtures/{release}/rust-api.txt")));
    paths.map(|path| fs::read_to_string(path).unwrap()).concat()
}

#[test]
fn released_rust_items_are_unchanged() {
    if let Err(error) = check(root(), &snapshot()) {
        panic!("{error}");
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

    let message = check(copy.path(), &snapshot()).unwrap_err().to_string();
    assert!(message.contains("::FileUpdate: added `field priority: u8`"), "{message}");
    assert!(message.contains("\"Compatibility\" in CONTRIBUTING.md"), "{message}");
}

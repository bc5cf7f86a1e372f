//! Compares two versions of a small workspace.

use std::fs;

use grapevine_api_guard::{GuardError, check, snapshot};
use tempfile::TempDir;

/// Writes a workspace. `source` is the root of crate `a`; a line such as `--- b/src/lib.rs` starts another file.
pub(crate) fn workspace(source: &str) -> TempDir {
    let root = TempDir::new().unwrap();
    fs::write(root.path().join("Cargo.toml"), "[workspace]\nmembers = ['crates/*']").unwrap();
    for file in format!("a/src/lib.rs\n{source}").split("--- ") {
        let (name, text) = file.split_once('\n').unwrap();
        let path = root.path().join("crates").join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
        let (package, _) = name.split_once('/').unwrap();
        let manifest = root.path().join("crates").join(package).join("Cargo.toml");
        fs::write(manifest, format!("[package]\nname = '{package}'")).unwrap();
    }
    root
}

pub(crate) fn compare(before: &str, after: &str) -> Result<(), GuardError> {
    check(workspace(after).path(), &snapshot(workspace(before).path()).unwrap())
}

/// Returns the breaking changes.
fn changes(before: &str, after: &str) -> String {
    match compare(before, after) {
        Ok(()) | Err(GuardError::Visible(_)) => String::new(),
        Err(GuardError::Incompatible(changes)) => changes.join("\n"),
        Err(error) => panic!("{error}"),
    }
}

#[track_caller]
pub(crate) fn assert_accepted(before: &str, after: &str) {
    assert_eq!(changes(before, after), "", "{after}");
}

/// Applies each edit `[old, new, expected message]` to `before` on its own.
#[track_caller]
pub(crate) fn assert_rejected(before: &str, edits: &[[&str; 3]]) {
    assert_accepted(before, before);
    for [old, new, message] in edits {
        let changes = changes(before, &before.replacen(old, new, 1));
        assert!(changes.contains(message), "`{old}` to `{new}`: expected {message:?}, got {changes:?}");
    }
}

//! Looks up the machine's users and groups.
//!
//! A static binary reads only `/etc/passwd` and `/etc/group`. `getent` also asks LDAP and the other name services.

use std::process::Command;

pub(super) fn user_id(name: &str) -> Option<u32> {
    uzers::get_user_by_name(name).map(|user| user.uid()).or_else(|| getent("passwd", name))
}

pub(super) fn group_id(name: &str) -> Option<u32> {
    uzers::get_group_by_name(name).map(|group| group.gid()).or_else(|| getent("group", name))
}

/// The ID is the third field in both databases.
fn getent(database: &str, name: &str) -> Option<u32> {
    // Not every `getent` accepts `--`.
    if name.starts_with('-') {
        return None;
    }
    let output = Command::new("getent").args([database, name]).output().ok()?;
    String::from_utf8_lossy(&output.stdout).split(':').nth(2)?.parse().ok()
}

//! Runs a child process in new Linux namespaces.

use std::process::Command;

use grapevine_testbed::prerequisites::missing;

/// Returns an `unshare` command with `flags`.
pub(crate) fn unshare(flags: &[&str]) -> Command {
    let command = |user: &[&str]| {
        let mut command = Command::new("unshare");
        command.args(user).args(flags);
        command
    };
    let works = |user: &&[&str]| command(user).arg("true").output().is_ok_and(|done| done.status.success());
    let user = [&[][..], &["--map-root-user"]].into_iter().find(works);
    command(user.unwrap_or_else(|| missing("root or user namespaces")))
}

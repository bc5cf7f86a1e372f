//! Runs a child process in new Linux namespaces.

use std::process::Command;

/// Returns an `unshare` command with `flags`. Without permission, the test is skipped, or fails in CI.
pub(crate) fn unshare(flags: &[&str]) -> Option<Command> {
    let command = |user: &[&str]| {
        let mut command = Command::new("unshare");
        command.args(user).args(flags);
        command
    };
    let works = |user: &&[&str]| command(user).arg("true").output().is_ok_and(|done| done.status.success());
    let user = [&[][..], &["--map-root-user"]].into_iter().find(works);
    if user.is_none() {
        assert!(std::env::var_os("CI").is_none(), "`unshare {flags:?}` must be permitted in CI");
        eprintln!("SKIPPED: `unshare {flags:?}` is not permitted");
    }
    user.map(command)
}

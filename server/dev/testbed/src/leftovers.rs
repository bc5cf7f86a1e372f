//! Kills the processes that a test leaves behind, also if it fails or is killed itself.
//!
//! A deployment's command runs in its own process group and may start a daemon, so killing the peer reaches neither. They
//! do inherit the peer's environment, which therefore names the test.

use std::os::unix::process::CommandExt as _;
use std::process::{self, Child, Command, Stdio};
use std::sync::LazyLock;

use crate::test_run;

const VARIABLE: &str = "TEST_OWNER";

/// Waits until the test's exit closes its input. It repeats the search, because a process may fork just before it dies.
const REAPER: &str = r#"
read -r _
while pids=$(grep -lsxzF "$1" /proc/[0-9]*/environ | cut -d / -f 3) && [ -n "$pids" ]; do
    kill -KILL $pids
    sleep 0.1
done
"#;

static OWNER: LazyLock<(String, Child)> = LazyLock::new(|| {
    let owner = test_run::identify(process::id());
    let mut reaper = Command::new("sh");
    reaper.args(["-c", REAPER, "reaper", &format!("{VARIABLE}={owner}")]);
    // In its own process group, so that it survives Ctrl+C and the runner's time limit.
    reaper.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).process_group(0);
    (owner, reaper.spawn().unwrap())
});

/// Makes the process of `command` and all its descendants end with this one.
pub fn end_with_test(command: &mut Command) -> &mut Command {
    command.env(VARIABLE, &OWNER.0)
}

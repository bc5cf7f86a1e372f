//! Reruns the current test in a child process.

use std::process::Command;

/// Reruns the current test through `command`, which must execute this test binary, and forwards its standard error.
///
/// The harness also exits successfully when no test matches, so this asserts that exactly one test passed.
pub(crate) fn rerun_current_test(command: &mut Command) {
    // The harness names each test's thread after the test.
    let test = std::thread::current().name().expect("the test thread has no name").to_owned();
    let output = command.args(["--exact", &test, "--nocapture", "--color", "never"]).output().unwrap();
    let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{test} failed in the child process:\n{stdout}\n{stderr}");
    assert!(stdout.contains("test result: ok. 1 passed;"), "the child process did not run {test}:\n{stdout}");
    eprintln!("{stderr}");
}

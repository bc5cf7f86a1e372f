//! Checks that `install.sh` still reads its released options and variables. Every run ends while it parses them.

use std::process::{Command, Stdio};

use super::PACKAGING;
use super::snapshot::Snapshot;

/// Returns the error message if the script fails.
fn install(args: &[&str], variables: &[(&str, &str)]) -> Result<(), String> {
    let mut shell = Command::new("/bin/sh");
    shell.arg(format!("{PACKAGING}/install.sh")).args(args).env_clear().envs(variables.iter().copied());
    let output = shell.stdin(Stdio::null()).output().unwrap();
    if output.status.success() { Ok(()) } else { Err(String::from_utf8(output.stderr).unwrap()) }
}

#[test]
fn options_and_variables_remain() {
    assert_eq!(install(&["--help"], &[]), Ok(()));
    assert!(install(&["--no-such-option", "--help"], &[]).unwrap_err().contains("--no-such-option"));
    for (kind, name) in Snapshot::of("installer.txt").entries {
        match kind.as_str() {
            "switch" => assert_eq!(install(&[&name, "--help"], &[]), Ok(())),
            "value" => assert_eq!(install(&[&name, "a", &format!("{name}=a"), "--help"], &[]), Ok(())),
            "variable" if name == "GRAPEVINE_INVITATION" => {
                let message = install(&[], &[(&name, "invalid")]).unwrap_err();
                assert!(message.contains("found no invitation"), "{name} has no effect: {message}");
            }
            _ => panic!("no check for {name}"),
        }
    }
}

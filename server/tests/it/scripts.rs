//! Build, install and setup scripts. They run in temporary directories, with stubs for commands that modify the host.

use std::path::{Path, PathBuf};
use std::process::Command;

use grapevine_testbed::process::write_script;

mod test_setup;

/// Stub that reports build progress, waits for the script to record it, prints the record and fails.
const CARGO: &str = r#"#!/bin/bash
printf '   Compiling serde v1.0.0\n    Building [==>      ] 3/9: serde, syn(build.rs)      \r' >&2
for _ in {1..600}; do [ -s "$GRAPEVINE_STAGES/the server" ] && break; sleep 0.1; done
cat "$GRAPEVINE_STAGES/the server"
printf '   Compiling server v0.1.0\nerror[E0425]: cannot find value `y`\n\n  --> src/main.rs:1:38\n' >&2
exit 101
"#;

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// Installs a stub `rustc` in `prefix` that prints its `name`, and has standard libraries for `targets`.
fn install_compiler(prefix: &Path, name: &str, targets: &[&str]) {
    for directory in targets.iter().chain(&["bin"]) {
        std::fs::create_dir_all(prefix.join(directory)).unwrap();
    }
    for target in targets {
        std::fs::write(prefix.join(target).join("libstd-0.rlib"), "").unwrap();
    }
    let script =
        format!("#!/bin/sh\nif [ \"$1\" = --print ]; then echo \"{}/$4\"; else echo {name}; fi\n", prefix.display());
    write_script(prefix.join("bin/rustc"), &script);
}

#[test]
fn fallback_compiler_builds_only_the_targets_that_the_users_lacks() {
    let home = tempfile::tempdir().unwrap();
    install_compiler(&home.path().join("cargo"), "own", &["native"]);
    install_compiler(&home.path().join("grapevine-tools/rust"), "fallback", &["native", "wasm"]);

    let script = ". scripts/say.sh; . scripts/tools.sh
        with_compiler_for native rustc; with_compiler_for wasm rustc; rustc
        can_compile_for wasm && ! can_compile_for macos";
    let mut bash = Command::new("bash");
    bash.args(["-ec", script]).current_dir(root()).env_remove("RUSTC");
    let done = bash.env("CARGO_HOME", home.path().join("cargo")).env("XDG_DATA_HOME", home.path()).output().unwrap();

    assert!(done.status.success(), "{done:?}");
    assert_eq!(String::from_utf8_lossy(&done.stdout), "own\nfallback\nown\n");
}

#[test]
fn uninstall_removes_installed_binary() {
    let (built, machine) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let make = |target: &str| {
        let destination = format!("DESTDIR={}", machine.path().display());
        let args = [target, "PREFIX=/opt/grape vine", &destination];
        Command::new("make").current_dir(root()).args(args).env("CARGO_TARGET_DIR", built.path()).output().unwrap()
    };
    let early = make("install");
    assert!(!early.status.success() && String::from_utf8_lossy(&early.stderr).contains("run make build first"));
    std::fs::create_dir(built.path().join("release")).unwrap();
    std::fs::copy(env!("CARGO_BIN_EXE_grapevine"), built.path().join("release/grapevine")).unwrap();
    assert!(make("install").status.success());
    let installed = machine.path().join("opt/grape vine/bin/grapevine");
    let version = Command::new(&installed).arg("--version").output().unwrap();
    assert!(String::from_utf8_lossy(&version.stdout).starts_with("grapevine "));
    assert!(make("uninstall").status.success());
    assert!(!installed.exists());
}

#[test]
fn build_records_progress_and_prints_full_errors() {
    let dir = tempfile::tempdir().unwrap();
    let cargo = dir.path().join("cargo");
    write_script(&cargo, CARGO);
    let script = r#"set -euo pipefail; . scripts/say.sh; . scripts/progress.sh; counted "the server" "$1" build"#;
    let mut bash = Command::new("bash");
    bash.args(["-c", script, "bash"]).arg(&cargo).current_dir(root()).env_remove("GRAPEVINE_STAGES");
    let done = bash.output().unwrap();
    let stdout = String::from_utf8(done.stdout).unwrap();
    assert_eq!(stdout, "3 of 9 (serde)\nerror[E0425]: cannot find value `y`\n\n  --> src/main.rs:1:38\n");
    assert_eq!(done.status.code(), Some(101));
}

#[test]
fn run_uses_the_debug_build_and_install_uses_release() {
    let dry_run = |target: &str| {
        let mut make = Command::new("make");
        make.args(["--dry-run", "--no-print-directory", target]).current_dir(root()).env("CARGO_TARGET_DIR", "built");
        String::from_utf8(make.output().unwrap().stdout).unwrap()
    };
    assert_eq!(dry_run("run"), "scripts/build.sh --quick\n\"built/debug/grapevine\" serve --demo\n");
    assert_eq!(dry_run("build"), "scripts/build.sh\n");
    assert!(dry_run("install").contains("built/release/grapevine"));
}

/// Linux distributions package neither Bash 3.2 nor the tools of macOS, so this looks for the usual mistakes.
#[test]
fn build_scripts_avoid_what_macos_lacks() {
    let scripts = ["build", "progress", "say", "test-quick-start", "wasm-setup", "web-build"];
    let patterns = [
        r"\b(mapfile|readarray|coproc|wait -n|(declare|local) -[Agn])\b|exec \{|\|&|&>>|;&|(,,|\^\^|@Q)\}|read .*-t 0?\.",
        r"\b(sed -i |ls -I|install -D|stat -c|grep -P|date -d|timeout [0-9]|realpath|nproc|flock)|(\||-0) sha256sum",
    ];

    let mut grep = Command::new("grep");
    grep.current_dir(root()).args(["-nE", &patterns.join("|"), "Makefile"]);
    let found = grep.args(scripts.map(|name| format!("scripts/{name}.sh"))).output().unwrap();
    assert_eq!(found.status.code(), Some(1), "{found:?}");
}

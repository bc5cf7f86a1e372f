//! Build, install and setup scripts. They run in temporary directories, with stubs for commands that modify the host.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use grapevine_testbed::process::write_script;
use tempfile::TempDir;

mod test_setup;

/// Stub that keeps overrides in a file, in the format of `rustup override list`, and records all other calls.
const RUSTUP: &str = r#"#!/bin/sh
overrides=$HOME/overrides
case "$1 $2" in
    "override list") cat "$overrides" ;;
    "override unset") grep -Fv "$4	" "$overrides" >"$overrides.new"; mv "$overrides.new" "$overrides" ;;
    *) echo "rustup $*" >>"$HOME/calls" ;;
esac
"#;
/// Stub that records its arguments and deletes nothing.
const RM: &str = "#!/bin/sh\necho \"rm $*\" >>\"$HOME/calls\"\n";

/// Stub that reports build progress, waits for the script to record it, prints the record and fails.
const CARGO: &str = r#"#!/bin/bash
printf '   Compiling serde v1.0.0\n    Building [==>      ] 3/9: serde, syn(build.rs)      \r' >&2
for _ in {1..600}; do [ -s "$GRAPEVINE_STAGES/the server" ] && break; sleep 0.1; done
cat "$GRAPEVINE_STAGES/the server"
printf '   Compiling server v0.1.0\nerror[E0425]: cannot find value `y`\n\n  --> src/main.rs:1:38\n' >&2
exit 101
"#;

const SUDO: &str = "#!/bin/sh\nexec \"$@\"\n";

/// A temporary home directory whose checkouts each have a `rustup` override.
struct Machine(TempDir);

impl Machine {
    fn with_checkouts(names: &[&str]) -> Self {
        let machine = Self(tempfile::tempdir().unwrap());
        let overrides: Vec<String> =
            names.iter().map(|name| format!("{}\tdebian-web\n", machine.checkout(name).display())).collect();
        std::fs::write(machine.0.path().join("overrides"), overrides.concat()).unwrap();
        for (name, text) in [("rustup", RUSTUP), ("rm", RM), ("sudo", SUDO)] {
            let bin = machine.0.path().join(".cargo/bin");
            std::fs::create_dir_all(&bin).unwrap();
            write_script(bin.join(name), text);
        }
        machine
    }

    fn checkout(&self, name: &str) -> PathBuf {
        let scripts = self.0.path().join(name).join("scripts");
        std::fs::create_dir_all(&scripts).unwrap();
        for script in ["prerequisites.sh", "say.sh", "tools.sh", "wasm-setup.sh"] {
            std::fs::copy(root().join("scripts").join(script), scripts.join(script)).unwrap();
        }
        self.0.path().join(name)
    }

    fn setup(&self, checkout: &str, arg: &str) -> Output {
        let home = self.0.path();
        let path = format!("{}:{}", home.join(".cargo/bin").display(), std::env::var("PATH").unwrap());
        let mut command = Command::new(home.join(checkout).join("scripts/wasm-setup.sh"));
        for variable in ["CARGO_HOME", "XDG_DATA_HOME", "XDG_STATE_HOME"] {
            command.env_remove(variable);
        }
        command.arg(arg).env("HOME", home).env("PATH", path).output().unwrap()
    }

    fn reads(&self, file: &str) -> String {
        std::fs::read_to_string(self.0.path().join(file)).unwrap_or_default()
    }
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

#[test]
fn undo_keeps_toolchain_used_by_other_checkouts() {
    let machine = Machine::with_checkouts(&["one", "two with spaces"]);
    let refused = machine.setup("one", "--undo-all");
    assert_eq!(refused.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&refused.stderr).contains("two with spaces"), "{refused:?}");
    assert_eq!(machine.reads("overrides").lines().count(), 2, "a refused undo must change nothing");

    assert!(machine.setup("one", "--undo").status.success());
    let left = machine.reads("overrides");
    assert!(left.lines().count() == 1 && left.contains("two with spaces"), "{left}");
    assert_eq!(machine.reads("calls"), "", "the shared toolchain must be kept");

    assert!(machine.setup("two with spaces", "--undo-all").status.success());
    assert_eq!(machine.reads("overrides"), "");
    assert!(machine.reads("calls").contains("rustup toolchain uninstall debian-web"));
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
    let scripts = ["build", "bundler-rustc", "progress", "say", "test-quick-start", "wasm-setup", "web-build"];
    let patterns = [
        r"\b(mapfile|readarray|coproc|wait -n|(declare|local) -[Agn])\b|exec \{|\|&|&>>|;&|(,,|\^\^|@Q)\}|read .*-t 0?\.",
        r"\b(sed -i |ls -I|install -D|stat -c|grep -P|date -d|timeout [0-9]|realpath|nproc|flock)|(\||-0) sha256sum",
    ];

    let mut grep = Command::new("grep");
    grep.current_dir(root()).args(["-nE", &patterns.join("|"), "Makefile"]);
    let found = grep.args(scripts.map(|name| format!("scripts/{name}.sh"))).output().unwrap();
    assert_eq!(found.status.code(), Some(1), "{found:?}");
}

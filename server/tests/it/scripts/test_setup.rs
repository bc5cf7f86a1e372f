//! `make test` on machines that lack something. The scripts run in a copy of the checkout, for a user without root.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::process::Command;

use grapevine_testbed::client::Outcome;
use grapevine_testbed::prerequisites::{is_snap, missing, program, require};
use grapevine_testbed::process::write_script;
use tempfile::TempDir;

use super::root;

/// A home directory that is also a checkout. Programs in its `bin` replace the system's.
struct Home(TempDir);

impl Home {
    fn new() -> Self {
        let home = Self(tempfile::tempdir().unwrap());
        let mut copy = Command::new("cp");
        copy.current_dir(root()).args(["-r", "scripts", "Cargo.toml"]).arg(home.path(""));
        assert!(copy.status().unwrap().success());

        fs::create_dir(home.path("bin")).unwrap();
        home.stub("id", "case $1 in -u) echo 1000 ;; *) exec /usr/bin/id \"$@\" ;; esac");
        home.stub("sudo", "touch \"$HOME/used-sudo\"; exit 1");
        home
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn write(&self, name: &str, text: &str) {
        fs::create_dir_all(self.path(name).parent().unwrap()).unwrap();
        fs::write(self.path(name), text).unwrap();
    }

    fn stub(&self, name: &str, body: &str) {
        write_script(self.path("bin").join(name), format!("#!/bin/sh\n{body}\n"));
    }

    fn run(&self, script: &str) -> Outcome {
        let path = format!("{}:{}", self.path("bin").display(), std::env::var("PATH").unwrap());
        let mut bash = Command::new("bash");
        bash.env_clear().env("HOME", self.0.path()).env("PATH", path).current_dir(self.0.path());
        bash.args(["-ec", script]).output().unwrap().into()
    }
}

#[test]
fn old_compiler_gets_one_line_before_any_work() {
    let oldest = env!("CARGO_PKG_RUST_VERSION");
    let home = Home::new();
    home.stub("rustc", "echo rustc 1.63.0");
    for script in ["build.sh --quick", "test.sh", "lint.sh"] {
        let refused = home.run(&format!("scripts/{script}"));
        let expected = format!("error: Grapevine needs Rust {oldest} or later, but rustc is 1.63.0;");
        assert!(refused.status == Some(1) && refused.stderr.starts_with(&expected), "{refused:?}");
        assert!(refused.stdout.is_empty() && refused.stderr.lines().count() == 1, "{refused:?}");
    }

    for version in [&format!("{oldest}.0"), "1.200.0-nightly (0000000 2039-01-01)"] {
        home.stub("rustc", &format!("echo 'rustc {version}'"));
        assert_eq!(home.run(". scripts/say.sh; require_rust").status, Some(0), "{version}");
    }
    assert!(fs::read_to_string(root().join("README.md")).unwrap().contains(&format!("{oldest} or later")));
}

#[test]
fn setup_on_arm64_continues_without_what_it_cannot_install() {
    let home = Home::new();
    home.write("scripts/prerequisites.txt", "absent-server absent absent\n");
    home.stub("uname", "echo aarch64");
    home.stub("cargo-nextest", "");
    for offline in ["apt-get", "apt-cache", "curl", "micromamba", "python3"] {
        home.stub(offline, "exit 1");
    }

    let setup = home.run("scripts/test-setup.sh");
    assert!(setup.status == Some(0) && setup.stdout.contains("continuing without absent-server"), "{setup:?}");
    assert!(!home.path("used-sudo").exists());
}

#[test]
fn package_is_unpacked_without_root_or_its_install_script() {
    require(&["apt-get", "dpkg-deb"]);
    let home = Home::new();
    home.write("scripts/prerequisites.txt", "sample-server sample sample\nabsent-server absent absent\n");
    let control = "Package: sample\nVersion: 1\nArchitecture: all\nMaintainer: none\nDescription: sample\n";
    home.write("sample/DEBIAN/control", control);
    home.write("sample/DEBIAN/postinst", "#!/bin/sh\ntouch \"$HOME/enabled\"\n");
    home.write("sample/usr/sbin/sample-server", "#!/bin/sh\necho \"serving $1\"\n");
    let repository = home.run(
        r#"chmod -R 755 sample && dpkg-deb --build sample sample.deb && cp sample/DEBIAN/control Packages
        printf 'Filename: sample.deb\nSize: %s\nSHA256: %.64s\n' "$(wc -c <sample.deb)" "$(sha256sum sample.deb)" >>Packages
        echo "deb [trusted=yes] file:$HOME ./" >sources.list && echo "Dir::Etc \"$HOME\";" >apt.conf"#,
    );
    assert_eq!(repository.status, Some(0), "{repository:?}");

    let prelude = "export APT_CONFIG=$HOME/apt.conf; . scripts/say.sh; . scripts/tools.sh";
    let first = home.run(&format!("{prelude}; provide || missing_names; sample-server 'a b'"));
    assert!(first.stdout.ends_with("\nabsent-server\nserving a b\n"), "{first:?}");
    assert!(!home.path("enabled").exists() && !home.path("used-sudo").exists());

    let second = home.run(&format!("{prelude}; provide sample-server"));
    assert!(second.status == Some(0) && second.stdout.is_empty(), "{second:?}");
}

#[test]
fn installed_package_neither_starts_nor_enables_its_service() {
    require(&["deb-systemd-helper"]);
    let home = Home::new();
    home.write("root/lib/systemd/system/sample.service", "[Install]\nWantedBy=multi-user.target\n");
    home.stub("sudo", r#"exec "$@""#);
    // Does what a package's script does, with the `PATH` that apt would give it. A real start of this service would fail.
    home.stub(
        "apt-get",
        r"case $* in *update) exit ;; esac
        for option; do case $option in DPkg::Path=*) PATH=${option#*=} ;; esac; done
        export DPKG_ROOT=$HOME/root DPKG_MAINTSCRIPT_PACKAGE=sample
        deb-systemd-helper enable sample.service && invoke-rc.d sample start && deb-systemd-invoke start sample.service",
    );

    let installed = home.run(". scripts/say.sh; apt_install sample");
    assert_eq!(installed.status, Some(0), "{installed:?}");
    assert!(!home.path("root/etc/systemd/system/multi-user.target.wants").exists());
    assert!(home.path("root/var/lib/systemd/deb-systemd-helper-enabled/sample.service.dsh-also").exists());
}

#[test]
fn fedoras_browser_is_accepted_and_ubuntus_snap_is_recognised() {
    let home = Home::new();
    home.stub("chromedriver", "");
    let check =
        ". scripts/say.sh; . scripts/tools.sh; PATH=$HOME/bin have_programs chromedriver chromium-headless-shell";
    assert_eq!(home.run(check).status, Some(1));
    home.stub("chromium-browser", "exec /usr/lib64/chromium-browser/chromium-browser \"$@\"");
    assert_eq!(home.run(check).status, Some(0));
    assert!(!is_snap(&home.path("bin/chromium-browser")));

    home.stub("chromium-browser", "exec /snap/bin/chromium \"$@\"");
    home.stub("snap", "");
    symlink("snap", home.path("bin/chromium")).unwrap();
    assert!(is_snap(&home.path("bin/chromium-browser")) && is_snap(&home.path("bin/chromium")));
}

mod slow {
    use super::*;

    /// Runs the real nextest on a small crate, one of whose tests calls back into this one to lack a prerequisite.
    #[test]
    fn missing_prerequisite_is_skipped_by_name_and_fails_in_ci() {
        const TESTS: &str = r#"
        #[test] fn passes() {}
        #[test] fn fails() { panic!("wrong result") }
        #[test] fn lacks() { assert!(std::process::Command::new("lack").status().unwrap().success()) }"#;
        if std::env::var_os("TEST_LACKS").is_some() {
            missing("a tape drive");
        }
        let home = Home::new();
        home.write("Cargo.toml", "[package]\nname = 'sample'\nedition = '2024'\n[workspace]\n");
        home.write("src/lib.rs", TESTS);
        home.write(".config/nextest.toml", "[profile.default]\nstatus-level = 'pass'\nfail-fast = false\n");
        let this_program = std::env::current_exe().unwrap();
        home.stub("lack", &format!("TEST_LACKS=1 exec '{}' missing_prerequisite_is_skipped", this_program.display()));
        symlink(program("cargo-nextest"), home.path("bin/cargo-nextest")).unwrap();
        // rustup's proxies find no toolchain in another home directory.
        let run = |command: &str| home.run(&format!("PATH=$(dirname '{}'):$PATH {command}", env!("CARGO")));

        let skipped = run("scripts/test-run.sh passes lacks");
        assert!(skipped.status == Some(0) && !skipped.stdout.contains("PASS"), "{skipped:?}");
        assert!(skipped.stdout.contains("because they need a tape drive:\n    lacks\n"), "{skipped:?}");
        assert!(skipped.stdout.ends_with("make test-skipped\n\ntests: 1 passed, 0 failed, 1 skipped\n"), "{skipped:?}");
        let log = fs::read_to_string(home.path("target/tests.log")).unwrap();
        assert!(log.lines().any(|line| line.contains("SKIP") && line.ends_with(" lacks")), "{log}");

        for filters in ["passes pases", "pases"] {
            let misspelt = run(&format!("scripts/test-run.sh {filters}"));
            assert!(misspelt.status != Some(0) && misspelt.stderr.contains("contains 'pases'"), "{misspelt:?}");
        }

        run("scripts/test-run.sh passes");
        assert_eq!(fs::read_to_string(home.path("target/skipped-tests.txt")).unwrap(), "a tape drive\tlacks\n");

        let failed = run("scripts/test-run.sh");
        assert!(failed.status != Some(0) && failed.stdout.contains("wrong result"), "{failed:?}");
        assert!(failed.stdout.ends_with("tests: 1 passed, 1 failed, 1 skipped\n"), "{failed:?}");

        let strict = run("CI=true scripts/test-run.sh passes lacks");
        assert!(strict.status != Some(0) && strict.stdout.ends_with("1 passed, 1 failed, 0 skipped\n"), "{strict:?}");
    }
}

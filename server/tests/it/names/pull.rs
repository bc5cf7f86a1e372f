//! What `pull` does to its destination.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command};
use std::time::Duration;

use grapevine_testbed::client::{Outcome, Workspace};
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::process::binary;
use grapevine_testbed::proxy::{Interruption, Proxy};
use grapevine_testbed::wait::Polling;
use rustix::process::{Pid, Signal, geteuid, kill_process};

use crate::support::disk::small_disk;

const NOBODY: u32 = 65534;

fn entries(dir: &Path) -> Vec<String> {
    let names = dir.read_dir().unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let mut names: Vec<_> = names.collect();
    names.sort();
    names
}

fn set_mode(path: impl AsRef<Path>, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

fn signal(child: &Child, signal: Signal) {
    kill_process(Pid::from_child(child), signal).unwrap();
}

/// Runs a command without root's privileges.
fn run_unprivileged(workspace: &Workspace, args: &str) -> Outcome {
    let model = workspace.command(args);
    // That user may be unable to reach the binary by its path.
    let mut command = Command::new("/proc/self/fd/0");
    command.stdin(File::open(binary()).unwrap()).args(model.get_args()).current_dir(workspace.path(""));
    command.envs(model.get_envs().filter_map(|(name, value)| Some((name, value?))));
    if geteuid().is_root() {
        set_mode(workspace.path(""), 0o755);
        command.uid(NOBODY).gid(NOBODY);
    }
    command.output().unwrap().into()
}

#[test]
fn replaced_file_keeps_its_owner_and_acl() {
    const ACL: &str = "system.posix_acl_access";
    /// `user::rw- user:33:r-- group::--- mask::r-- other::r--` in the kernel's encoding.
    const ENTRIES: [u32; 11] = [2, 0x6_0001, !0, 0x4_0002, 33, 0x4, !0, 0x4_0010, !0, 0x4_0020, !0];
    let fleet = Fleet::open(0, &[]);
    let workspace = Workspace::new(&fleet);
    workspace.write("app.conf", "new");
    workspace.run("push app.conf");
    workspace.write("etc/app.conf", "old");
    let path = workspace.path("etc/app.conf");
    xattr::set(&path, ACL, ENTRIES.map(u32::to_le_bytes).as_flattened()).unwrap();
    if geteuid().is_root() {
        chown(&path, Some(34), Some(35)).unwrap();
        set_mode(workspace.path("etc"), 0o777);
        let refused = run_unprivileged(&workspace, "pull app.conf etc");
        assert!(refused.status == Some(2) && refused.stderr.contains("cannot keep the owner 34:35"), "{refused:?}");
        assert_eq!(workspace.read("etc/app.conf"), "old");
    }
    let attributes = |path: &Path| {
        let found = path.metadata().unwrap();
        (found.uid(), found.gid(), found.mode(), xattr::get(path, ACL).unwrap())
    };
    let before = attributes(&path);
    workspace.run("pull app.conf etc/app.conf");
    assert_eq!(attributes(&path), before);
    assert_eq!(workspace.read("etc/app.conf"), "new");
    assert_eq!(entries(&workspace.path("etc")), ["app.conf"]);

    workspace.run("pull app.conf new.conf");
    assert_eq!(attributes(&workspace.path("new.conf")), attributes(&workspace.path("app.conf")));
}

#[test]
fn killed_download_leaves_nothing() {
    let fleet = Fleet::open(0, &[]);
    let workspace = Workspace::new(&fleet);
    workspace.write("site/large", vec![1; 1 << 20]);
    workspace.run("push site");
    fs::create_dir(workspace.path("out")).unwrap();
    for (destination, how) in [("out", Signal::INT), ("out", Signal::KILL), ("out/new", Signal::KILL)] {
        let stalled = Proxy::start(fleet.port).interrupt("GET /files", Interruption::Response(100_000));
        let mut pull = workspace.command(&format!("pull site {destination} --url {}", stalled.url)).spawn().unwrap();
        stalled.meanwhile(|| {
            signal(&pull, how);
            // A shell makes its background jobs ignore SIGINT.
            signal(&pull, Signal::TERM);
            assert!(!pull.wait().unwrap().success());
        });
        assert_eq!(entries(&workspace.path("out")), [""; 0]);
    }
}

#[test]
fn unprivileged_user_fills_a_volume_of_another_owner() {
    let fleet = Fleet::open(0, &[]);
    let workspace = Workspace::new(&fleet);
    workspace.write("site/read-only/index.html", "page");
    set_mode(workspace.path("site/read-only"), 0o555);
    set_mode(workspace.path("site"), 0o555);
    workspace.run("push site");
    let volume = workspace.path("volume");
    fs::create_dir_all(volume.join("lost+found")).unwrap();
    set_mode(&volume, 0o1777);

    let outcome = run_unprivileged(&workspace, "pull site volume");
    assert_eq!(outcome.status, Some(0), "{outcome:?}");
    assert_eq!(entries(&volume), ["lost+found", "read-only"]);
    assert_eq!(workspace.read("volume/read-only/index.html"), "page");
    let mode = |name| workspace.path(name).metadata().unwrap().mode() & 0o7777;
    assert_eq!([mode("volume"), mode("volume/read-only")], [0o1777, 0o555]);
    for dir in ["site", "site/read-only", "volume/read-only"] {
        set_mode(workspace.path(dir), 0o755);
    }
}

#[test]
fn mounted_directory_and_mounted_file_are_filled() {
    let Some(disk) = small_disk(4) else { return };
    let fleet = Fleet::open(0, &[]);
    let workspace = Workspace::new(&fleet);
    workspace.write("site/app.conf", "new");
    workspace.write("large/data", vec![1; 3 << 20]);
    for path in ["site", "site/app.conf", "large"] {
        workspace.run(&format!("push {path}"));
    }
    // The archive fits, but not together with its files.
    workspace.expect(1, &format!("pull large {}", disk.display()));
    assert_eq!(entries(&disk), [""; 0]);
    workspace.run(&format!("pull site {}", disk.display()));
    assert_eq!(entries(&disk), ["app.conf"]);

    workspace.write("host.conf", "old and longer");
    let mut bind = Command::new("mount");
    assert!(bind.arg("--bind").arg(workspace.path("host.conf")).arg(disk.join("app.conf")).status().unwrap().success());
    workspace.refuses(&format!("pull site {}/app.conf", disk.display()), "not an empty directory");
    workspace.run(&format!("pull app.conf {}/app.conf", disk.display()));
    assert_eq!(workspace.read("host.conf"), "new");
}

#[test]
fn links_to_standard_output_get_only_the_content() {
    let fleet = Fleet::open(0, &[]);
    let workspace = Workspace::new(&fleet);
    workspace.write("app", "content");
    workspace.run("push app");
    for link in ["/dev/stdout", "/dev/fd/1"] {
        assert_eq!(workspace.run(&format!("pull app {link}")), "content");
        workspace.refuses(&format!("pull app {link} --json"), "--json");
    }
    workspace.write("log", "earlier ");
    let log = File::options().append(true).open(workspace.path("log")).unwrap();
    assert!(workspace.command("pull app /dev/stdout").stdout(log).status().unwrap().success());
    assert_eq!(workspace.read("log"), "earlier content");
    assert_eq!(workspace.run("pull app /dev/null"), "app v1: saved as /dev/null\n");
}

mod slow {
    use super::*;

    #[test]
    fn interrupted_unpacking_is_undone_and_does_not_block_the_next_pull() {
        const FILES: usize = 3000;
        // Syncing and deleting this many files is slow on a real disk.
        let Some(disk) = small_disk(16) else { return };
        let fleet = Fleet::open(0, &[]);
        let workspace = Workspace::new(&fleet);
        for number in 0..FILES {
            workspace.write(&format!("site/{number}"), "");
        }
        workspace.run("push site");
        for (parent, destination) in [("filled", "filled"), ("parent", "parent/new")] {
            let parent = disk.join(parent);
            let destination = disk.join(destination);
            fs::create_dir(&parent).unwrap();
            let args = format!("pull site {}", destination.display());
            // The pull runs in short steps, so that it is stopped when the test sees its first file.
            let freeze_while_unpacking = || {
                let pull = workspace.command(&args).spawn().unwrap();
                let polling = Polling::start();
                while !entries(&parent).first().is_some_and(|staging| parent.join(staging).join("0").exists()) {
                    assert!(polling.has_time(), "the pull did not unpack");
                    signal(&pull, Signal::CONT);
                    #[expect(clippy::disallowed_methods, reason = "the step must be shorter than a poll")]
                    std::thread::sleep(Duration::from_millis(2));
                    signal(&pull, Signal::STOP);
                }
                pull
            };

            let pull = freeze_while_unpacking();
            workspace.refuses(&args, "another pull is writing to");
            signal(&pull, Signal::INT);
            signal(&pull, Signal::CONT);
            let outcome = Outcome::from(pull.wait_with_output().unwrap());
            assert!(outcome.status == Some(1) && outcome.stderr.contains("interrupted"), "{outcome:?}");
            assert_eq!(entries(&parent), [""; 0]);

            let mut pull = freeze_while_unpacking();
            pull.kill().unwrap();
            pull.wait().unwrap();
            workspace.run(&args);
            assert_eq!(entries(&destination).len(), FILES);
            assert!(entries(&parent).iter().all(|name| !name.starts_with('.')));
        }
    }
}

//! `grapevine backup` beside a running server: consistency, interruptions, damage and refusals.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use grapevine_storage::blobs::BlobStore;
use grapevine_testbed::client::Workspace;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::prerequisites::program;
use grapevine_testbed::wait::eventually;
use reqwest::Method;
use shared::wire::backup::BackupManifest;
use shared::wire::rest::FileOut;

mod earlier_states;
mod restore;

/// Returns the arguments that back the server up to the workspace's directory `b`.
fn backup_of(fleet: &Fleet) -> String {
    format!("backup b --data-dir {}", fleet.server.dir().display())
}

fn manifest(workspace: &Workspace) -> BackupManifest {
    serde_json::from_str(&workspace.read("b/backup.json")).unwrap()
}

fn blob(dir: &Path, file: &FileOut) -> PathBuf {
    dir.join("contents").join(&file.content_hash)
}

async fn delete(fleet: &Fleet, file: &FileOut) {
    let request = fleet.request(Method::DELETE, &format!("/files/{}", file.id)).header("If-Match", "*");
    request.send().await.unwrap().error_for_status().unwrap();
}

/// Returns every path below `dir`.
fn tree(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    entries.flat_map(|path| if path.is_dir() { [tree(&path), vec![path]].concat() } else { vec![path] }).collect()
}

/// Runs a command in the workspace, and kills it when it enters one of `syscalls` for the `nth` time in any thread.
fn kill_at(workspace: &Workspace, args: &str, syscalls: &str, nth: u32) {
    let mut strace = Command::new(program("strace"));
    strace.current_dir(workspace.path("")).args(["-f", "-o", "/dev/null", "-e"]);
    strace.arg(format!("inject={syscalls}:signal=KILL:when={nth}")).arg(env!("CARGO_BIN_EXE_grapevine"));
    let output = strace.args(args.split(' ')).output().unwrap();
    assert_eq!(output.status.code(), None, "`{args}` was not killed at {syscalls}: {output:?}");
}

#[tokio::test]
async fn repeated_backup_copies_only_new_blobs_and_stays_private() {
    let mut fleet = Fleet::cluster(1, &[]);
    let (workspace, first) = (Workspace::new(&fleet), fleet.upload("zeros", &vec![0; 1 << 20]).await);
    fleet.enrol(&["--uses", "2"]);
    assert!(workspace.run(&backup_of(&fleet)).contains("copied 1 new blob."));
    let copy = fs::metadata(blob(&workspace.path("b"), &first)).unwrap();
    assert_eq!((copy.len(), copy.blocks()), (1 << 20, 0));

    fleet.upload("b", b"b").await;
    // The last commits are then only in the WAL.
    fleet.server.kill();
    assert!(workspace.run(&backup_of(&fleet)).contains("2 blobs (1.0 MB); copied 1 new blob."));
    assert_eq!(fs::metadata(blob(&workspace.path("b"), &first)).unwrap().modified().unwrap(), copy.modified().unwrap());
    let state = manifest(&workspace).state;
    assert!(state.contains_key("cluster/authority.key") && state.contains_key("peers/1/identity.key"), "{state:?}");
    assert!(state.keys().all(|name| !name.contains("invitations")), "{state:?}");
    for path in [tree(&workspace.path("b")), vec![workspace.path("b")]].concat() {
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o077, 0, "{}", path.display());
    }
}

#[tokio::test]
async fn corrupt_blob_on_the_server_is_omitted_and_reported() {
    let fleet = Fleet::cluster(0, &[]);
    let (workspace, bad, _good) =
        (Workspace::new(&fleet), fleet.upload("a", b"a").await, fleet.upload("b", b"b").await);
    fs::write(blob(fleet.server.dir(), &bad), b"x").unwrap();
    for args in [&backup_of(&fleet), "backup --verify b"] {
        assert!(workspace.expect(1, args).stdout.contains(&bad.content_hash));
    }
    assert!(workspace.run("restore b --data-dir new").contains("Skipped 1 damaged file."));
}

#[tokio::test]
async fn server_that_lost_data_cannot_replace_its_backup() {
    let mut fleet = Fleet::open(0, &[]);
    let (workspace, args, data) = (Workspace::new(&fleet), backup_of(&fleet), fleet.server.dir().to_owned());
    fleet.upload("a", b"a").await;
    workspace.run(&format!("user add alice --role admin --data-dir {}", data.display()));
    workspace.run(&args);
    let good = manifest(&workspace);
    fleet.server.stop();
    fs::remove_file(data.join("users.json")).unwrap();
    workspace.refuses(&args, "lacks the accounts");
    workspace.refuses(&format!("backup first --data-dir {}", data.display()), "users.json is missing");
    workspace.run(&format!("user remove-all --data-dir {}", data.display()));

    fs::remove_file(data.join("grapevine.db")).unwrap();
    fleet.server.restart_with(&["--new-catalogue"]);
    fleet.upload("b", b"b").await;
    fleet.upload("c", b"c").await;
    workspace.refuses(&args, "lacks file versions");
    workspace.run("restore b --data-dir new");
    workspace.refuses("backup b --data-dir new", "has not finished recovering");
    assert_eq!(manifest(&workspace), good);
}

#[tokio::test]
async fn links_in_a_backup_are_replaced_instead_of_followed() {
    let fleet = Fleet::open(0, &[]);
    let (workspace, file) = (Workspace::new(&fleet), fleet.upload("a", b"abcd").await);
    workspace.run(&backup_of(&fleet));
    workspace.write("other", "mine");
    let copy = blob(&workspace.path("b"), &file);
    fs::remove_file(&copy).unwrap();
    symlink(workspace.path("other"), &copy).unwrap();
    workspace.run(&backup_of(&fleet));
    assert_eq!((workspace.read("other").as_str(), fs::read(copy).unwrap().as_slice()), ("mine", &b"abcd"[..]));

    fs::remove_dir_all(workspace.path("b/contents")).unwrap();
    symlink(fleet.server.dir().join("contents"), workspace.path("b/contents")).unwrap();
    workspace.refuses(&backup_of(&fleet), "contains other files");
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn backups_verify_while_versions_are_replaced_and_pruned() {
        let fleet = Fleet::cluster(1, &["--keep-versions", "1"]);
        let (workspace, args, is_done) = (Workspace::new(&fleet), backup_of(&fleet), AtomicBool::new(false));
        let churn = async |name: &str| {
            let mut file = fleet.upload(name, name.as_bytes()).await;
            while !is_done.load(Ordering::Relaxed) {
                file = fleet.replace(&file, format!("{name} {}", file.version).as_bytes()).await;
            }
        };
        let backups = async {
            let runs = tokio::task::spawn_blocking(move || {
                for _ in 0..8 {
                    workspace.run(&args);
                    workspace.run("backup --verify b");
                }
                workspace
            });
            let finished = runs.await;
            is_done.store(true, Ordering::Relaxed);
            finished.unwrap()
        };
        let ((), (), (), workspace) = tokio::join!(churn("a"), churn("b"), churn("c"), backups);
        assert_eq!(manifest(&workspace).blobs.len(), 3);

        // The first run replaces the last state that has older versions, and the second lets it expire.
        for _ in 0..2 {
            earlier_states::let_days_pass(&workspace, 7);
            workspace.run(&backup_of(&fleet));
        }
        assert_eq!(tree(&workspace.path("b/contents")).len(), 3, "blobs of expired states remain");
    }

    #[tokio::test]
    async fn deletions_wait_for_the_end_of_a_backup() {
        let mut fleet = Fleet::cluster(0, &[]);
        let (deleted, returning) = (fleet.upload("a", b"a").await, fleet.upload("b", b"b").await);
        let backup = BlobStore::at(fleet.server.dir().join("contents")).postpone_deletions().unwrap();
        delete(&fleet, &deleted).await;
        delete(&fleet, &returning).await;
        fleet.upload("again", b"b").await;
        assert!(blob(fleet.server.dir(), &deleted).exists());
        fleet.server.kill();
        fleet.server.restart();
        assert!(blob(fleet.server.dir(), &deleted).exists());
        drop(backup);
        eventually("the blob is deleted", async || !blob(fleet.server.dir(), &deleted).exists()).await;
        fleet.upload("later", b"c").await;
        assert!(blob(fleet.server.dir(), &returning).exists() && !fleet.server.dir().join("contents/lost").exists());
    }

    #[tokio::test]
    async fn killed_backup_never_verifies_and_leaves_the_previous_one_intact() {
        let fleet = Fleet::cluster(0, &[]);
        let (workspace, args) = (Workspace::new(&fleet), backup_of(&fleet));
        let old = fleet.upload("old", b"old").await;
        // In a database's copy, before the data is durable, and before a manifest is written.
        let points = [("pwrite64", 3), ("syncfs,fsync", 1), ("/^rename", 1)];
        for (syscalls, nth) in points {
            kill_at(&workspace, &args, syscalls, nth);
            workspace.refuses("backup --verify b", "holds no complete backup");
            workspace.refuses("restore b --data-dir new", "holds no complete backup");
        }
        workspace.run(&args);
        let previous = manifest(&workspace);

        delete(&fleet, &old).await;
        let new = fleet.upload("new", b"new").await;
        // An update writes the manifest of the earlier state first, and then its own.
        for (syscalls, nth) in points.into_iter().chain([("/^rename", 2)]) {
            kill_at(&workspace, &args, syscalls, nth);
            workspace.run("backup --verify b");
            assert_eq!(manifest(&workspace), previous);
        }
        // A power failure can leave an unlisted blob with the right size and the wrong content.
        fs::write(blob(&workspace.path("b"), &new), b"\0\0\0").unwrap();
        assert!(workspace.run(&args).contains("1 blob (3 B); copied 1 new blob."));
        workspace.run("backup --verify b");
    }

    #[tokio::test]
    async fn damage_is_reported_file_by_file() {
        let fleet = Fleet::cluster(1, &[]);
        let (workspace, mut blobs) = (Workspace::new(&fleet), Vec::new());
        for name in ["flipped", "truncated", "removed", "intact"] {
            blobs.push(blob(Path::new("b"), &fleet.upload(name, name.as_bytes()).await));
        }
        workspace.run(&backup_of(&fleet));
        let names: Vec<&str> = blobs.iter().map(|path| path.to_str().unwrap()).collect();
        workspace.write(names[0], "FLIPPED");
        workspace.write(names[1], "t");
        fs::remove_file(workspace.path(names[2])).unwrap();
        workspace.write("b/state-1/peers/1/identity.key", "");

        let report = workspace.expect(1, "backup --verify b");
        for (name, problem) in names.iter().zip(["does not match its checksum", "has 1 bytes instead of 9", "missing"])
        {
            assert!(report.stdout.contains(&format!("{name}: {problem}\n")), "{}", report.stdout);
        }
        assert!(report.stdout.lines().count() == 4 && report.stderr.contains("4 damaged files"), "{}", report.stdout);

        let refused = workspace.expect(2, "restore b --data-dir new");
        assert!(refused.stdout == report.stdout && refused.stderr.contains("--skip-damaged"), "{}", refused.stderr);
        assert_eq!(tree(&workspace.path("new")), [workspace.path("new/lock")]);
        assert!(workspace.run("restore b --data-dir new --skip-damaged").contains("Skipped 4 damaged files."));
        assert_eq!(tree(&workspace.path("new/contents")).len(), 1);

        // The documented repair.
        fs::remove_file(workspace.path(names[0])).unwrap();
        fs::remove_dir_all(workspace.path("b/state-1")).unwrap();
        assert!(workspace.run(&backup_of(&fleet)).contains("copied 3 new blobs"));
        workspace.run("backup --verify b");
    }

    #[tokio::test]
    async fn unsuitable_directories_are_refused_and_unchanged() {
        let (fleet, other) = (Fleet::cluster(0, &[]), Fleet::open(0, &[]));
        let (workspace, data, peer) = (Workspace::new(&fleet), fleet.server.dir().display(), fleet.peer("web", &[]));
        workspace.run(&backup_of(&fleet));
        for name in ["notes.txt", "backup.lock", "backup.json", "state-2024/taxes"] {
            workspace.write(&format!("home/{name}"), "mine");
        }
        let before = (manifest(&workspace), tree(&workspace.path("")).len());
        for (args, reason) in [
            (format!("backup home --data-dir {data}"), "contains other files"),
            (format!("backup home/notes.txt --data-dir {data}"), "home/notes.txt is a file"),
            ("fsck --data-dir b".to_owned(), "backup --verify"),
            (format!("backup {data}/b --data-dir {data}"), "must not contain each other"),
            (format!("backup x --data-dir {}", peer.dir().display()), "is not a server's data directory"),
            ("backup x --data-dir missing".to_owned(), "is not a server's data directory"),
            (backup_of(&other), "backup of another server"),
            ("backup --verify missing".to_owned(), "cannot use missing as a directory"),
            ("backup --verify home".to_owned(), "is damaged"),
            ("restore b --data-dir /proc/new".to_owned(), "cannot use /proc/new as a directory"),
            ("restore b --data-dir home".to_owned(), "never overwrites"),
            (format!("restore b --data-dir {data}"), "never overwrites"),
            ("restore b --data-dir b/new".to_owned(), "must not contain each other"),
        ] {
            workspace.refuses(&args, reason);
        }
        let lock = fs::File::open(workspace.path("b/.grapevine-backup")).unwrap();
        lock.lock().unwrap();
        workspace.refuses(&backup_of(&fleet), "another backup, verification or restore is using b");
        workspace.refuses("backup --verify b", "another backup");
        lock.unlock().unwrap();
        assert_eq!((manifest(&workspace), tree(&workspace.path("")).len()), before);

        let json = workspace.read("b/backup.json");
        for (from, to, reason) in [
            ("\"format\": 1", "\"format\": 3", "needs a newer release"),
            ("\"cluster/member.json\"", "\"../escaped\"", "outside the data directory"),
            ("\"cluster/member.json\"", "\"/escaped\"", "outside the data directory"),
            ("\"identity.key\"", "\"other\"", "does not list identity.key"),
            ("}", "", "is damaged"),
        ] {
            workspace.write("b/backup.json", json.replace(from, to));
            workspace.refuses("restore b --data-dir new", reason);
        }
        assert!(!workspace.path("new").exists());
    }
}

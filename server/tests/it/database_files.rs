//! Databases that were restored from a dump, are symlinked or have unusual paths.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use grapevine_base::log_lines::READY;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::prerequisites::require;
use grapevine_testbed::process::Process;
use rusqlite::Connection;
use shared::wire::rest::FileOut;

const SERVE: [&str; 7] = ["serve", "--port", "0", "--peer-port", "0", "--peers", "1"];

/// A command whose data directory is `dir`, relative to `base`.
fn command(base: &Path, dir: impl AsRef<OsStr>, args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_grapevine"));
    command.current_dir(base).args(args).arg("--data-dir").arg(dir);
    command
}

fn assert_exits(mut command: Command, status: i32, text: &str) {
    let done = command.output().unwrap();
    let output = String::from_utf8([done.stdout, done.stderr].concat()).unwrap();
    assert!(done.status.code() == Some(status) && output.contains(text), "{command:?}: {output}");
}

fn assert_healthy(base: &Path, dir: impl AsRef<OsStr>) {
    assert_exits(command(base, dir, &["fsck"]), 0, " 0 problems");
}

#[test]
fn fsck_rejects_the_databases_that_startup_rejects() {
    for (file, change, reason) in [
        ("grapevine.db", "PRAGMA user_version = 1", "duplicate column"),
        ("grapevine.db", "DROP TABLE idempotency", "idempotency.seq is missing"),
        ("fleet.sqlite", "PRAGMA user_version = 99", "newer Grapevine"),
    ] {
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path();
        Connection::open(dir.join("grapevine.db")).unwrap().execute_batch(include_str!("catalogues/2.sql")).unwrap();
        Connection::open(dir.join(file)).unwrap().execute_batch(change).unwrap();
        assert_exits(command(dir, ".", &["fsck"]), 1, reason);
        Process::start_via(command(dir, ".", &SERVE), &[]).wait_for_log(reason);
    }
}

mod slow {
    use super::*;

    #[tokio::test]
    async fn databases_restored_from_a_dump_keep_their_data() {
        require(&["sqlite3"]);
        let (mut fleet, export) = (Fleet::cluster(0, &[]), tempfile::tempdir().unwrap());
        let mut peer = fleet.peer("web", &["--export", export.path().to_str().unwrap()]);
        let file = fleet.upload("Ä's.txt", b"one").await;
        fleet.wait_for_rollout(&file, |rollout| rollout.counts.done == 1).await;
        peer.stop();
        fleet.server.stop();
        let restore = "for db in $(find . -name '*.db' -o -name '*.sqlite'); do
                       sqlite3 $db .dump | sqlite3 restored; mv restored $db
                   done";
        for dir in [fleet.server.dir(), peer.dir()] {
            assert!(Command::new("sh").args(["-ec", restore]).current_dir(dir).status().unwrap().success());
            assert_healthy(dir, ".");
        }
        fleet.server.restart();
        assert_eq!(fleet.machines().await[0].name, "web");
        peer.restart();
        let file = fleet.replace(&file, b"two").await;
        fleet.wait_for_rollout(&file, |rollout| rollout.counts.done == 1).await;
        assert_eq!(fs::read(export.path().join("alice/Ä's.txt")).unwrap(), b"two");
        assert_eq!(peer.process().count("damaged"), 0);
    }

    #[tokio::test]
    async fn wal_of_a_symlinked_catalogue_is_found() {
        let mut fleet = Fleet::cluster(0, &[]);
        fleet.server.stop();
        let dir = fleet.server.dir().to_owned();
        fs::create_dir(dir.join("ssd")).unwrap();
        fs::rename(dir.join("grapevine.db"), dir.join("ssd/catalogue")).unwrap();
        symlink("ssd/catalogue", dir.join("grapevine.db")).unwrap();
        fleet.server.restart();
        fleet.upload("a", b"only in the WAL").await;
        fleet.server.kill();
        assert_healthy(&dir, ".");
        // SQLite would delete the WAL of a missing database.
        fs::rename(dir.join("ssd/catalogue"), dir.join("moved")).unwrap();
        let server = Process::start_via(command(&dir, ".", &SERVE), &["--new-catalogue"]);
        server.wait_for_log(READY);
        assert!(server.terminate().success());
        fs::rename(dir.join("ssd/catalogue-wal.lost"), dir.join("ssd/catalogue-wal")).unwrap();
        fs::rename(dir.join("moved"), dir.join("ssd/catalogue")).unwrap();
        fleet.server.restart();
        assert_eq!(fleet.get::<Vec<FileOut>>("/files").await.len(), 1);
    }

    #[tokio::test]
    async fn data_directory_may_have_any_name() {
        let base = tempfile::tempdir().unwrap();
        let mut fleet = Fleet::cluster(1, &[]);
        fleet.upload("a", b"only in the WAL").await;
        fleet.server.kill();
        let double_slash = format!("/{}/data", base.path().display());
        for dir in [double_slash.as_bytes(), b"file:a?mode=ro#b%41 c", b"caf\xe9"].map(OsStr::from_bytes) {
            let copied = Command::new("cp").arg("-a").arg(fleet.server.dir()).arg(base.path().join(dir)).status();
            assert!(copied.unwrap().success());
            assert_healthy(base.path(), dir);
            let server = Process::start_via(command(base.path(), dir, &SERVE), &[]);
            server.wait_for_log(READY);
            assert!(server.terminate().success());
            assert_healthy(base.path(), dir);
        }
        assert_eq!(fs::read_dir(base.path()).unwrap().count(), 3);
    }
}

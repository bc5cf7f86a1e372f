//! The states that a backup keeps after later runs have replaced them.

use std::fs;

use grapevine_testbed::client::Workspace;
use grapevine_testbed::fleet::Fleet;
use shared::wire::backup::BackupManifest;
use shared::wire::fleet::MachineState;

use super::{backup_of, blob, delete, tree};

const DAY_MS: u64 = 24 * 3_600_000;

/// Moves every state of the backup into the past.
pub(super) fn let_days_pass(workspace: &Workspace, days: u64) {
    for path in tree(&workspace.path("b")).into_iter().filter(|path| path.ends_with("backup.json")) {
        let Ok(mut manifest) = serde_json::from_slice::<BackupManifest>(&fs::read(&path).unwrap()) else { continue };
        manifest.created_ms -= days * DAY_MS;
        fs::write(path, serde_json::to_vec(&manifest).unwrap()).unwrap();
    }
}

#[tokio::test]
async fn deleted_file_is_recovered_from_an_earlier_state() {
    let mut fleet = Fleet::cluster(1, &[]);
    let workspace = Workspace::new(&fleet);
    let _web = fleet.peer("web", &[]);
    fleet.wait_for_machine("web", MachineState::Online).await;
    let file = fleet.upload("contract", b"the only copy").await;
    // The roster is saved periodically, and at shutdown.
    fleet.server.stop();
    workspace.run(&backup_of(&fleet));
    fleet.server.restart();

    workspace.run("rm contract");
    assert!(workspace.run(&backup_of(&fleet)).contains("It also keeps 1 earlier state"));
    assert!(workspace.run("backup --verify b").starts_with("Earlier state 1: "));
    workspace.refuses("restore b --state 3 --data-dir new", "b has no state 3");
    assert!(workspace.run("restore b --state 2 --data-dir latest").contains(" 0 blobs"));

    // The manual's steps.
    let dir = tempfile::tempdir().unwrap();
    workspace.run(&format!("restore b --state 1 --data-dir {}", dir.path().display()));
    fs::remove_file(dir.path().join("fleet.sqlite")).unwrap();
    let copy = Fleet::start(dir, true, 0, &[]);
    assert_eq!(copy.download(&file.id).await, b"the only copy");
}

#[tokio::test]
async fn state_expires_seven_days_after_it_was_replaced() {
    let fleet = Fleet::open(0, &[]);
    let workspace = Workspace::new(&fleet);
    let deleted = fleet.upload("deleted", b"a").await;
    fleet.upload("kept", b"b").await;
    workspace.run(&backup_of(&fleet));
    delete(&fleet, &deleted).await;

    for (days, states, has_blob) in [(30, "1 earlier", true), (6, "2 earlier", true), (1, "2 earlier", false)] {
        let_days_pass(&workspace, days);
        assert!(workspace.run(&backup_of(&fleet)).contains(states), "after {days} days");
        assert_eq!(blob(&workspace.path("b"), &deleted).exists(), has_blob);
        assert_eq!(workspace.path("b/state-1").exists(), has_blob);
        workspace.run("backup --verify b");
    }
}

#[tokio::test]
async fn damaged_earlier_state_is_reported_and_stops_no_backup() {
    let fleet = Fleet::open(0, &[]);
    let workspace = Workspace::new(&fleet);
    let deleted = fleet.upload("deleted", b"a").await;
    workspace.run(&backup_of(&fleet));
    delete(&fleet, &deleted).await;
    workspace.run(&backup_of(&fleet));

    let copy = blob(&workspace.path("b"), &deleted);
    fs::write(&copy, "x").unwrap();
    assert!(workspace.expect(1, "backup --verify b").stdout.contains("does not match its checksum (earlier state 1)"));
    workspace.run("restore b --data-dir new");

    workspace.write("b/state-1/backup.json", "{");
    workspace.run(&backup_of(&fleet));
    assert!(copy.exists(), "the unreadable state may need the blob");
    assert!(workspace.expect(1, "backup --verify b").stdout.contains("b/state-1: "));

    // The documented repair.
    fs::remove_dir_all(workspace.path("b/state-1")).unwrap();
    workspace.run(&backup_of(&fleet));
    workspace.run("backup --verify b");
    assert!(!copy.exists());
}

//! Servers that start from a restored backup, at a new address.

use std::fs;
use std::os::unix::fs::MetadataExt as _;

use grapevine_base::log_lines::READY;
use grapevine_control::wire::delivery::DeliveryMachine;
use grapevine_control::wire::readiness::ReadyOut;
use grapevine_testbed::client::Workspace;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::ports::free_ports;
use grapevine_testbed::process::{Process, short_timers};
use grapevine_testbed::wait::eventually;
use reqwest::Method;
use shared::wire::condition::Condition;
use shared::wire::fleet::{MachineState, RolloutState};
use shared::wire::rest::FileOut;

use super::{backup_of, delete, kill_at, tree};
use crate::support::app::{assert_problem, form};

const RECOVERED: &str = "finished recovering after the restore";

fn start_restored(workspace: &Workspace, local_peers: u32) -> Fleet {
    let dir = tempfile::tempdir().unwrap();
    workspace.run(&format!("restore b --data-dir {}", dir.path().display()));
    Fleet::start_with(dir, true, local_peers, &[], vec![short_timers()])
}

async fn assert_refuses_writes(fleet: &Fleet) {
    let upload = fleet.request(Method::POST, "/files").multipart(form("uploaded", "x", "x")).send().await.unwrap();
    assert_eq!(upload.headers()["retry-after"], "1");
    assert_problem(upload, 503, "restoring").await;
    for (method, path) in [
        (Method::GET, "/commits/k"),
        (Method::GET, "/files/x/rollback"),
        (Method::POST, "/checks/x"),
        (Method::POST, "/sets"),
        (Method::PUT, "/policies/x"),
        (Method::POST, "/services/x/restart"),
    ] {
        assert_problem(fleet.request(method, path).send().await.unwrap(), 503, "restoring").await;
    }
    assert_eq!(fleet.request(Method::GET, "/ready").send().await.unwrap().status(), 503);
}

async fn content(fleet: &Fleet, file: &FileOut) -> Vec<u8> {
    let response = fleet.request(Method::GET, &format!("/files/{}", file.id)).send().await.unwrap();
    response.bytes().await.unwrap().to_vec()
}

#[tokio::test]
async fn restored_server_recovers_newer_versions_before_accepting_writes() {
    let mut original = Fleet::cluster(1, &[]);
    let (workspace, mut web) = (Workspace::new(&original), original.peer("web", &[]));
    let large: Vec<u8> = (0..1_000_000_u32).flat_map(u32::to_le_bytes).collect();
    let unchanged = original.upload("unchanged", &large).await;
    let (edited, deleted) = (original.upload("edited", b"1").await, original.upload("deleted", b"d").await);
    original.wait_for_rollout(&deleted, |rollout| rollout.done == 2).await;
    // The roster is saved periodically, and at shutdown.
    original.server.stop();
    original.server.restart();
    workspace.run(&backup_of(&original));
    delete(&original, &deleted).await;
    let (edited, added) = (original.replace(&edited, b"2").await, original.upload("added", b"a").await);
    for file in [&unchanged, &edited, &added] {
        original.wait_for_rollout(file, |rollout| rollout.done == 2).await;
    }
    original.server.kill();
    web.kill();

    let mut restored = start_restored(&workspace, 1);
    assert_refuses_writes(&restored).await;
    restored.server.kill();
    restored.server.restart();
    assert_refuses_writes(&restored).await;
    assert_eq!(content(&restored, &edited).await, b"1", "downloads work meanwhile");

    web.restart();
    restored.server.process().wait_for_log(RECOVERED);
    let files: Vec<FileOut> = restored.get("/files?sort=name").await;
    let versions: Vec<_> = files.iter().map(|file| (file.filename.as_str(), file.version)).collect();
    assert_eq!(versions, [("added", 1), ("edited", 2), ("unchanged", 1)]);
    assert_eq!([content(&restored, &added).await, content(&restored, &edited).await], [b"a", b"2"]);
    let edited = restored.replace(&edited, b"3").await;
    assert_eq!(restored.wait_for_rollout(&edited, |rollout| rollout.complete).await.done, 2);

    // The restored CA enrols a machine, which needs chunk lists that the backup does not contain.
    web.stop();
    restored.server.stop();
    fs::remove_dir_all(restored.server.dir().join("peers/1")).unwrap();
    restored.server.restart();
    let _new = restored.peer("new", &[]);
    let has_file = |machine: &DeliveryMachine| machine.name == "new" && machine.state == RolloutState::Done;
    restored.wait_for_rollout(&unchanged, |rollout| rollout.machines.iter().any(has_file)).await;
    assert_eq!(restored.server.process().count("after a restore"), 0);
}

mod slow {
    use super::*;

    #[tokio::test]
    async fn restored_reports_are_unknown_and_a_recovered_directory_stays_one() {
        let mut fleet = Fleet::open(0, &[]);
        let workspace = Workspace::new(&fleet);
        let mut web = fleet.peer("web", &[]);
        fleet.wait_for_machine("web", MachineState::Online).await;
        let push = |path: &str, content: &str| {
            workspace.write(path, content);
            workspace.run(&format!("push {} --wait 1m", path.trim_end_matches("/index")));
        };
        push("app", "one");
        fleet.server.stop();
        workspace.run(&backup_of(&fleet));
        fleet.server.restart();
        push("app", "two");
        push("site/index", "one");
        fleet.server.kill();
        web.kill();
        fs::remove_dir_all(fleet.server.dir()).unwrap();
        workspace.run(&format!("restore b --data-dir {}", fleet.server.dir().display()));
        fleet.server.restart();
        assert!(workspace.expect(1, "status app").stdout.starts_with("app v1: 0 of 1 machine done"));
        assert_refuses_writes(&fleet).await;

        web.restart();
        let is_recovered = async || {
            fleet.post("/recover").await;
            let files: Vec<FileOut> = fleet.get("/names?name=site").await;
            files.first().is_some_and(|file| file.content_type == shared::wire::directory::MEDIA_TYPE)
        };
        eventually("the directory is recovered", is_recovered).await;
        push("site/index", "two");
    }

    #[tokio::test]
    async fn recovered_version_whose_content_no_peer_has_is_pruned_by_the_next_one() {
        let mut fleet = Fleet::open(0, &[]);
        let workspace = Workspace::new(&fleet);
        let _web = fleet.peer("web", &["--content", "other"]);
        let first = fleet.upload("app", b"one").await;
        fleet.server.stop();
        workspace.run(&backup_of(&fleet));
        fleet.server.restart();
        let second = fleet.replace(&first, b"two").await;
        fleet.wait_for_states(&second, &[("web", RolloutState::Skipped)]).await;
        eventually("the peer has the update", async || fleet.rollout(&second).await.counts.reached == 1).await;
        fleet.server.kill();
        fs::remove_dir_all(fleet.server.dir()).unwrap();
        workspace.run(&format!("restore b --data-dir {}", fleet.server.dir().display()));
        fleet.server.restart();
        let has_bad_content =
            |ready: &ReadyOut| ready.conditions.iter().any(|found| found.name == Condition::BadContents);
        let is_recovered = async || {
            fleet.post("/recover").await;
            has_bad_content(&fleet.get("/ready").await)
        };
        eventually("the version is recovered without its content", is_recovered).await;
        fleet.replace(&second, b"three").await;
        fleet.wait_for("/ready", |ready: &ReadyOut| !has_bad_content(ready)).await;
        workspace.expect(2, "rollback app");
        workspace.run("rollback app --to 1");
        assert_eq!(content(&fleet, &first).await, b"one");
        workspace.run(&format!("backup later --data-dir {}", fleet.server.dir().display()));
    }

    #[tokio::test]
    async fn unsigned_versions_are_left_for_the_operator_to_recover() {
        let mut original = Fleet::cluster_allowing_unsigned(0, &[]);
        let (workspace, _web) = (Workspace::new(&original), original.peer("web", &[]));
        let file = original.upload("a", b"1").await;
        original.wait_for_machine("web", MachineState::Online).await;
        original.server.stop();
        workspace.run(&backup_of(&original));
        original.server.restart();
        let newer = original.replace(&file, b"2").await;
        original.wait_for_rollout(&newer, |rollout| rollout.complete).await;
        original.server.kill();

        let restored = start_restored(&workspace, 0);
        let is_behind = async || {
            let ready: ReadyOut = restored.get_response("/ready").await.json().await.unwrap();
            ready.conditions.iter().any(|it| it.name == Condition::Restoring && it.detail.contains("unsigned versions"))
        };
        eventually("the server has compared its catalogue", is_behind).await;
        assert_refuses_writes(&restored).await;
        assert_eq!(content(&restored, &file).await, b"1");
        // The machine has another version than the one that this server considers current.
        assert!(!restored.wait_for_states(&file, &[("web", RolloutState::Failed)]).await.complete);

        restored.post("/recover").await.error_for_status().unwrap();
        assert_eq!(restored.replace(&newer, b"3").await.version, 3);
    }

    #[tokio::test]
    async fn outdated_minority_does_not_end_the_wait() {
        let mut original = Fleet::cluster(0, &[]);
        let (workspace, mut peers) = (Workspace::new(&original), original.peers(2).await);
        let file = original.upload("a", b"1").await;
        original.wait_for_rollout(&file, |rollout| rollout.complete).await;
        original.server.stop();
        workspace.run(&backup_of(&original));
        peers[0].stop();
        original.server.restart();
        let newer = original.replace(&file, b"2").await;
        original.wait_for_rollout(&newer, |rollout| rollout.done == 1).await;
        original.server.kill();
        peers[1].stop();
        peers[0].restart();

        let restored = start_restored(&workspace, 0);
        restored.wait_for_machine("web-01", MachineState::Online).await;
        // Outlasts the time allowed for reconnecting.
        tokio::time::sleep(std::time::Duration::from_secs(4)).await;
        assert_refuses_writes(&restored).await;
        peers[1].restart();
        restored.server.process().wait_for_log(RECOVERED);
        assert_eq!(restored.get::<Vec<FileOut>>("/files").await[0].version, 2);
    }

    #[tokio::test]
    async fn recover_request_ends_the_wait_for_lost_machines() {
        let mut original = Fleet::cluster(0, &[]);
        let (workspace, file) = (Workspace::new(&original), original.upload("a", b"1").await);
        workspace.run(&backup_of(&original));
        original.server.kill();

        let restored = start_restored(&workspace, 0);
        assert_refuses_writes(&restored).await;
        restored.request(Method::POST, "/recover").send().await.unwrap().error_for_status().unwrap();
        restored.upload("b", b"b").await;
        let _web = restored.peer("web", &[]);
        restored.wait_for_rollout(&file, |rollout| rollout.done == 1).await;
    }

    #[tokio::test]
    async fn restored_server_never_starts_without_its_accounts() {
        let original = Fleet::open(0, &[]);
        let (workspace, [port]) = (Workspace::new(&original), free_ports());
        original.upload("a", b"1").await;
        let data = original.server.dir().display();
        workspace.run(&format!("user add alice --role admin --data-dir {data}"));
        let token = workspace.run(&format!("token create alice --data-dir {data}"));
        workspace.run(&backup_of(&original));
        let serve = |dir: &str| {
            format!("serve --peers 1 --peer-port 0 --port {port} --data-dir {}", workspace.path(dir).display())
        };

        kill_at(&workspace, "restore b --data-dir killed", "pwrite64", 2);
        workspace.refuses(&serve("killed"), "did not finish");
        workspace.run("restore b --data-dir stripped");
        fs::remove_file(workspace.path("stripped/users.json")).unwrap();
        workspace.refuses(&serve("stripped"), "users.json is missing");

        workspace.run("restore b --data-dir new");
        assert!(
            tree(&workspace.path("new"))
                .iter()
                .all(|path| path.ends_with("lock") || path.metadata().unwrap().mode().trailing_zeros() >= 6)
        );
        let server = Process::start(&serve("new").split(' ').collect::<Vec<_>>());
        server.wait_for_logs(&[READY, RECOVERED, "[P2P] holds"]);
        let list = || reqwest::Client::new().get(format!("http://127.0.0.1:{port}/files"));
        assert_eq!(list().header("X-User-Id", "alice").send().await.unwrap().status(), 401);
        assert_eq!(
            list().bearer_auth(token.trim()).send().await.unwrap().json::<Vec<FileOut>>().await.unwrap().len(),
            1
        );

        fs::remove_file(workspace.path("b/state-1/users.json")).unwrap();
        let refused = workspace.expect(2, "restore b --data-dir other --skip-damaged");
        assert!(refused.stdout.contains("users.json: missing") && refused.stderr.contains("use another backup"));
    }
}

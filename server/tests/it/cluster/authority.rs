//! Backup, restore and key rotation of the cluster's certificate authority (CA).

use std::net::{Ipv4Addr, SocketAddr};
use std::process::Command;

use grapevine_base::log_lines::Line;
use grapevine_net::connection::Connection;
use grapevine_net::dial::Resolver;
use grapevine_net::pki::certificates::LeafKind;
use grapevine_net::pki::open_invitations::Terms;
use grapevine_net::pki::{self, admin, rotation};
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::ports::free_ports;
use grapevine_testbed::process::Process;
use grapevine_testbed::wait::TIMEOUT;
use shared::ids::{FileId, Version};
use shared::wire::enrolment::{Admission, Role};
use shared::wire::labels::Labels;
use tempfile::TempDir;
use tokio::task::spawn_blocking;

use crate::cluster::{CLUSTER, HOUR, first_member, member, path, path_of, run};

#[test]
fn new_ca_discards_old_members_and_invitations() {
    let dir = tempfile::tempdir().unwrap();
    let begin = || pki::init(dir.path(), &CLUSTER.parse().unwrap()).unwrap();
    let (former, folder) = (begin(), dir.path().join("cluster"));
    admin::invite(dir.path(), &"127.0.0.1:9".parse().unwrap(), Terms::new(Role::Peer, 1, HOUR), &Labels::default())
        .unwrap();
    for file in ["member.json", "authority.key", "../identity.key"] {
        std::fs::remove_file(folder.join(file)).unwrap();
    }
    let own = begin();
    let members: Vec<_> = admin::members(dir.path()).unwrap().into_iter().map(|member| member.record.machine).collect();
    assert!(members == [own] && own != former, "{members:?}");
    assert!(!folder.join("invitations").exists());
}

#[test]
fn revocations_survive_restoring_a_rotated_key() {
    let [first, second, files] = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let own = pki::init(first.path(), &CLUSTER.parse().unwrap()).unwrap().to_string();
    let hand_on = |name: &str| {
        let file = files.path().join(name);
        let key = pki::backup::save(first.path(), &file).unwrap();
        pki::backup::restore(second.path(), &file, &key).unwrap();
    };
    hand_on("before");
    let thief = "ab".repeat(32);
    for id in [&thief, &own] {
        admin::revoke(second.path(), id).unwrap();
    }
    // The first machine rotates the key without knowing about the revocations.
    rotation::rotate(first.path()).unwrap();
    hand_on("after");
    let is_revoked = |id: &str| {
        let members = admin::members(second.path()).unwrap();
        members.iter().find(|member| member.record.machine.to_string() == id).unwrap().record.revoked
    };
    assert!(is_revoked(&thief), "the revocation was lost");
    assert!(!is_revoked(&own), "the holder of the current CA key must not stay revoked");
}

#[tokio::test(flavor = "multi_thread")]
async fn certificate_is_reloaded_without_restart() {
    let fleet = first_member();
    let dir = member(&fleet, Role::Peer).await;
    let member = pki::Cluster::of(dir.path()).unwrap().unwrap();
    let credentials = member.passing(LeafKind::Peer).unwrap();
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, fleet.origin_port().await)).into();
    let try_dial = async || Connection::dial(&address, &Resolver::System, &credentials).await.map(drop);
    try_dial().await.unwrap();
    // Trusting another CA makes the dial fail, which proves that the credentials were reloaded.
    let file = dir.path().join("cluster/member.json");
    let kept = std::fs::read(&file).unwrap();
    let other = first_member();
    let others = self::member(&other, Role::Peer).await;
    let mut wrong: Admission = serde_json::from_slice(&kept).unwrap();
    let foreign: Admission =
        serde_json::from_slice(&std::fs::read(others.path().join("cluster/member.json")).unwrap()).unwrap();
    wrong.authority = foreign.authority;
    std::fs::write(&file, serde_json::to_vec(&wrong).unwrap()).unwrap();
    member.refresh(dir.path()).unwrap();
    assert!(try_dial().await.is_err(), "the old CA is still trusted");
    std::fs::write(&file, kept).unwrap();
    member.refresh(dir.path()).unwrap();
    try_dial().await.unwrap();
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn ca_can_be_restored_on_another_machine() {
        let mut first = first_member();
        let (peer, files) = (member(&first, Role::Peer).await, tempfile::tempdir().unwrap());
        let file = files.path().join("authority.backup");
        let save = Command::new(env!("CARGO_BIN_EXE_grapevine"))
            .args(["cluster", "backup", path_of(&file), "--data-dir", path_of(first.server.dir())])
            .output()
            .unwrap();
        let key = String::from_utf8(save.stdout).unwrap().trim().to_owned();
        // Enrolled after the backup, so missing from the restored member registry.
        let later = member(&first, Role::Peer).await;
        first.server.kill();

        let second = tempfile::tempdir().unwrap();
        let restore = |key: &str| run(&["restore", path_of(&file), "--recovery-key", key, "--data-dir", path(&second)]);
        let (code, output) = restore(&format!("gvk1.{}", "A".repeat(43)));
        assert!(code == 2 && output.contains("failed to decrypt"), "{output}");
        let (code, output) = restore(&key);
        assert!(code == 0 && output.contains("can now enrol machines in the cluster home"), "{output}");
        let fleet = Fleet::start(second, false, 1, &[]);
        let file = fleet.upload("plan.txt", b"plan").await;
        let newcomer = member(&fleet, Role::Peer).await;
        let address = format!("127.0.0.1:{}", fleet.origin_port().await);
        for dir in [&peer, &later, &newcomer] {
            let [port] = free_ports();
            let peer = Process::start(&["peer", "--port", &port.to_string(), "--data-dir", path(dir)]);
            let (code, output) = run(&["renew", &address, "--data-dir", path(dir)]);
            assert_eq!(code, 0, "{output}");
            peer.wait_for_log(Line::Holds(&file.id.parse().unwrap(), Version(1)));
        }
        let stranger = tempfile::tempdir().unwrap();
        pki::init(stranger.path(), &CLUSTER.parse().unwrap()).unwrap();
        let (code, output) = run(&["renew", &address, "--data-dir", path(&stranger)]);
        assert!(code == 1 && output.contains("failed to reach the cluster's CA"), "{output}");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn members_reconnect_without_the_ca_machine() {
        let mut first = first_member();
        let (one, two) = (member(&first, Role::Peer).await, member(&first, Role::Peer).await);
        let ports: [u16; 2] = free_ports();
        let starts =
            |dir: &TempDir, port: u16| Process::start(&["peer", "--port", &port.to_string(), "--data-dir", path(dir)]);
        let (stays, goes) = (starts(&one, ports[0]), starts(&two, ports[1]));
        let linked = Line::Connected(([127, 0, 0, 1], ports[1]).into()).to_string();
        stays.wait_for_log(&linked);
        first.server.kill();
        assert!(goes.terminate().success());
        let _back = starts(&two, ports[1]);
        stays.wait_for_log_count(linked, 2, TIMEOUT);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn members_follow_key_rotation_without_losing_updates() {
        let fleet = first_member();
        let address = format!("127.0.0.1:{}", fleet.origin_port().await);
        let (follows, away, files) =
            (member(&fleet, Role::Peer).await, member(&fleet, Role::Peer).await, tempfile::tempdir().unwrap());
        let starts = |dir: &TempDir| {
            let [port] = free_ports();
            let args = ["peer", "--port", &port.to_string(), "--data-dir", path(dir), "--peer", &address];
            let peer = Process::start(&args);
            peer.wait_for_log("[P2P] connected ");
            peer
        };
        // An attacker enrols a machine with a stolen CA key.
        let (backup, thiefs) = (files.path().join("stolen"), tempfile::tempdir().unwrap());
        let first_key = pki::backup::save(fleet.server.dir(), &backup).unwrap();
        pki::backup::restore(thiefs.path(), &backup, &first_key).unwrap();
        let (peer, thief) = (starts(&follows), starts(&thiefs));
        let renews = || run(&["renew", &address, "--data-dir", path(&thiefs)]);
        assert_eq!(renews().0, 0, "a certificate signed by the current CA key must be renewable");
        let id = pki::status(thiefs.path()).unwrap().machine.short();

        let dir = path_of(fleet.server.dir()).to_owned();
        let rotated = spawn_blocking(move || run(&["rotate", "--data-dir", &dir]));
        let uploaded = async {
            let mut uploaded = Vec::new();
            for number in 0..200_u8 {
                uploaded.push(fleet.upload(&format!("{number}.txt"), &[number]).await.id.parse::<FileId>().unwrap());
            }
            uploaded
        };
        let (rotated, uploaded) = tokio::join!(rotated, uploaded);
        let (code, output) = rotated.unwrap();
        let (followers, others) = output.split_once("These machines are no longer members").unwrap();
        assert!(code == 0 && !followers.contains(&id) && others.contains(&id), "{output}");
        peer.wait_for_log("[Cluster] the CA key was rotated");
        for file in &uploaded {
            peer.wait_for_log(Line::Holds(file, Version(1)));
        }
        let last = fleet.upload("secret.txt", b"secret").await.id.parse().unwrap();
        peer.wait_for_log(Line::Holds(&last, Version(1)));
        assert_eq!(thief.count(&last), 0, "the holder of the old key still receives updates");

        // An offline member catches up across several rotations.
        for _ in 1..4 {
            assert_eq!(run(&["rotate", "--data-dir", path_of(fleet.server.dir())]).0, 0);
        }
        starts(&away).wait_for_log(Line::Holds(&last, Version(1)));
        let again = pki::backup::restore(fleet.server.dir(), &backup, &first_key);
        assert!(again.is_err(), "a backup of the old key was restored");
        let (code, output) = renews();
        assert!(code == 1 && output.contains("is not a known member"), "{output}");
        drop(thief);
        let new_backup = files.path().join("new");
        let key = pki::backup::save(fleet.server.dir(), &new_backup).unwrap();
        pki::backup::restore(thiefs.path(), &new_backup, &key).unwrap();
        starts(&thiefs).wait_for_log(Line::Holds(&last, Version(1)));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn second_ca_machine_reports_superseded_key() {
        let (first, files, dir) = (first_member(), tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let file = files.path().join("backup");
        let address = format!("127.0.0.1:{}", first.origin_port().await);
        let key = pki::backup::save(first.server.dir(), &file).unwrap();
        pki::backup::restore(dir.path(), &file, &key).unwrap();
        let second = Fleet::start(dir, false, 1, &["--peer", &address]);
        second.server.process().wait_for_log("[P2P] connected ");
        let member = member(&second, Role::Peer).await;

        assert_eq!(run(&["rotate", "--data-dir", path_of(first.server.dir())]).0, 0);
        second.server.process().wait_for_log("CA key superseded: ");
        let ready = second.get_response("/ready").await.text().await.unwrap();
        assert!(ready.contains("authority_superseded"), "{ready}");
        let on_second = |command: &str| run(&[command, "--data-dir", path_of(second.server.dir())]);
        for command in ["invite", "status"] {
            let (_code, output) = on_second(command);
            assert!(output.contains("CA key was rotated on another machine"), "{output}");
        }
        let (code, output) =
            run(&["renew", &format!("127.0.0.1:{}", second.origin_port().await), "--data-dir", path(&member)]);
        assert!(code == 1 && output.contains("CA key was rotated on another machine"), "{output}");
        // If an attacker did the rotation, this machine can rotate again.
        assert_eq!(on_second("rotate").0, 0);
        second.server.process().wait_for_log("condition cleared: CA key superseded");
        assert_eq!(on_second("invite").0, 0);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn unreachable_ca_is_reported_until_renewal() {
        let first = first_member();
        let dir = member(&first, Role::Api).await;
        let address = format!("127.0.0.1:{}", first.origin_port().await);
        // Simulate a CA that has changed its address.
        let (file, [gone]) = (dir.path().join("cluster/member.json"), free_ports());
        let mut admission: Admission = serde_json::from_slice(&std::fs::read(&file).unwrap()).unwrap();
        admission.peers = vec![format!("127.0.0.1:{gone}")];
        std::fs::write(&file, serde_json::to_vec(&admission).unwrap()).unwrap();
        let second = Fleet::start(dir, false, 1, &["--peer", &address]);
        second.server.process().wait_for_log("[P2P] connected ");

        assert_eq!(run(&["rotate", "--data-dir", path_of(first.server.dir())]).0, 0);
        second.server.process().wait_for_log("CA unreachable: ");
        let ready = second.get_response("/ready").await.text().await.unwrap();
        assert!(ready.contains("authority_unheard"), "{ready}");
        let (code, output) = run(&["renew", &address, "--data-dir", path_of(second.server.dir())]);
        assert_eq!(code, 0, "{output}");
        second.server.process().wait_for_log("condition cleared: CA unreachable");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn superseded_ca_machine_becomes_an_ordinary_member() {
        let (mut first, files) = (first_member(), tempfile::tempdir().unwrap());
        let (dir, file) = (member(&first, Role::Peer).await, files.path().join("backup"));
        let key = pki::backup::save(first.server.dir(), &file).unwrap();
        pki::backup::restore(dir.path(), &file, &key).unwrap();
        let address = format!("127.0.0.1:{}", first.origin_port().await);
        let [port] = free_ports();
        let second =
            Process::start(&["peer", "--port", &port.to_string(), "--data-dir", path(&dir), "--peer", &address]);
        second.wait_for_log("[P2P] connected ");

        let rotate = || assert_eq!(run(&["rotate", "--data-dir", path_of(first.server.dir())]).0, 0);
        rotate();
        second.wait_for_log("CA key was rotated on another machine");
        let outdated = pki::backup::restore(dir.path(), &file, &key).unwrap_err().to_string();
        assert!(outdated.contains("predates the current CA key"), "{outdated}");
        let (code, output) = run(&["renew", &address, "--data-dir", path(&dir)]);
        assert!(code == 0 && output.contains("can no longer enrol others"), "{output}");
        // The machine follows the next rotation like any member.
        rotate();
        let plan = first.upload("plan.txt", b"plan").await;
        second.wait_for_log(Line::Holds(&plan.id.parse().unwrap(), Version(1)));
        // Once for the manual renewal and once automatically.
        second.wait_for_log_count("[Cluster] the CA key was rotated", 2, TIMEOUT);

        // Replication does not need the CA key.
        first.server.kill();
        std::fs::remove_file(first.server.dir().join("cluster/authority.key")).unwrap();
        first.server.restart();
        let after = first.upload("after.txt", b"after").await;
        second.wait_for_log(Line::Holds(&after.id.parse().unwrap(), Version(1)));
    }
}

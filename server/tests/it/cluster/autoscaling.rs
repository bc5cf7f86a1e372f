//! Unattended enrolment: repeated joins, peers that enrol themselves, invitation management and revocation by name.

use std::fs::File;
use std::process::Command;
use std::time::Duration;

use grapevine_base::log_lines::Line;
use grapevine_net::pki::invitation::EncodedInvitation;
use grapevine_net::pki::{self, Cluster, renewal};
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::ports::free_ports;
use grapevine_testbed::process::Process;
use grapevine_testbed::wait::{TIMEOUT, eventually};
use shared::ids::{PeerId, Version};
use shared::wire::enrolment::InvitationOut;
use tempfile::{TempDir, tempdir};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};

use crate::cluster::{CLUSTER, first_member, path, path_of, run};

/// Runs `grapevine cluster` in `dir`, checks its exit status and output, and returns the output.
#[track_caller]
fn expect(dir: &str, args: &[&str], status: i32, text: &str) -> String {
    let (code, output) = run(&[args, &["--data-dir", dir]].concat());
    assert!(code == status && output.contains(text), "status {code}: {output}");
    output
}

async fn invite(fleet: &Fleet, flags: &[&str]) -> String {
    invite_at(fleet, fleet.origin_port().await, flags)
}

fn invite_at(fleet: &Fleet, peer_port: u16, flags: &[&str]) -> String {
    let address = format!("127.0.0.1:{peer_port}");
    let output = expect(path_of(fleet.server.dir()), &[&["invite", "--address", &address], flags].concat(), 0, "gv1.");
    output.split_whitespace().nth(3).unwrap().to_owned()
}

/// Runs the stopped `server` with a fixed peer port, so that invitations stay usable across restarts.
fn serve_at(fleet: &Fleet, peer_port: u16) -> Process {
    let port = peer_port.to_string();
    let dir = path_of(fleet.server.dir());
    let process = Process::start(&["serve", "--port", "0", "--peers", "0", "--peer-port", &port, "--data-dir", dir]);
    process.wait_for_log(Line::Ready(None));
    process
}

fn invitations(fleet: &Fleet) -> Vec<InvitationOut> {
    serde_json::from_str(&expect(path_of(fleet.server.dir()), &["invitations", "--json"], 0, "[")).unwrap()
}

fn join(invitation: &str, name: &str) -> (TempDir, PeerId) {
    let dir = tempdir().unwrap();
    expect(path(&dir), &["join", invitation, "--machine-name", name], 0, "is now a member");
    let machine = pki::status(dir.path()).unwrap().machine;
    (dir, machine)
}

fn invited_peer(invitation: &str, flags: &[&str]) -> Process {
    let mut command = Command::new(env!("CARGO_BIN_EXE_grapevine"));
    command.env("GRAPEVINE_INVITATION", invitation);
    Process::start_via(command, &[&["peer", "--port", "0"], flags].concat())
}

async fn wait_until_online(fleet: &Fleet, name: &str) {
    let listed = async {
        while fleet.get::<Vec<serde_json::Value>>(&format!("/machines?state=online&q={name}")).await.is_empty() {
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(TIMEOUT, listed).await.unwrap_or_else(|_elapsed| panic!("{name} is not online"));
}

#[tokio::test(flavor = "multi_thread")]
async fn unenrolled_peer_logs_why_it_is_refused() {
    let fleet = first_member();
    let contact = format!("127.0.0.1:{}", fleet.origin_port().await);
    Process::start(&["peer", "--port", "0", "--peer", &contact]).wait_for_log("only cluster members may connect");
}

#[tokio::test(flavor = "multi_thread")]
async fn renewal_does_not_make_the_server_read_the_registry() {
    let fleet = first_member();
    let invitation = invite(&fleet, &["--uses", "2"]).await;
    let (dir, _) = join(&invitation, "web-1");
    let ca = Cluster::of(fleet.server.dir()).unwrap().unwrap();
    let before = ca.registry_modified().unwrap();
    renewal::renew(dir.path()).await.unwrap();
    assert_eq!(ca.registry_modified(), Some(before));
    join(&invitation, "web-2");
    assert!(ca.registry_modified() > Some(before));
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn join_is_idempotent_only_for_the_same_cluster() {
        let (mut server, namesake) = (first_member(), first_member());
        let (spent, expired) = (invite(&server, &[]).await, invite(&server, &["--expires", "1ms"]).await);
        let (dir, machine) = join(&spent, "web-1");
        expect(path(&dir), &["join", &invite(&namesake, &[]).await], 2, "already belongs to the cluster home");
        let _running = invited_peer(&spent, &["--data-dir", path(&dir)]);
        wait_until_online(&server, "web-1").await;
        server.server.stop();
        for invitation in [&spent, &expired] {
            expect(path(&dir), &["join", invitation], 0, "already a member");
        }
        assert_eq!(pki::status(dir.path()).unwrap().machine, machine);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn join_stays_idempotent_across_key_rotation() {
        let (mut server, [port]) = (first_member(), free_ports());
        server.server.stop();
        let (ca, before) = (serve_at(&server, port), invite_at(&server, port, &["--uses", "2", "--ephemeral"]));
        let [(renewed, _), (outdated, _)] = ["web-1", "web-2"].map(|name| join(&before, name));
        ca.kill();
        expect(path_of(server.server.dir()), &["rotate"], 0, "Rotated");
        let (_ca, after) = (serve_at(&server, port), invite_at(&server, port, &[]));
        renewal::renew(renewed.path()).await.unwrap();
        expect(path(&renewed), &["join", &before], 0, "already a member");
        expect(path(&outdated), &["join", &after], 0, "already a member");
        let peers = Cluster::of(server.server.dir()).unwrap().unwrap().enrolled_peers().unwrap().unwrap();
        assert_eq!(peers.iter().filter(|peer| peer.ephemeral).count(), 2);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn invited_peer_waits_for_the_ca_then_replicates() {
        let (mut server, dir, [port]) = (first_member(), tempdir().unwrap(), free_ports());
        let file = server.upload("plan.txt", b"plan").await;
        let invitation = invite_at(&server, port, &[]);
        server.server.stop();
        let start = || {
            let peer = invited_peer(&invitation, &["--data-dir", path(&dir), "--machine-name", "web-1"]);
            peer.wait_for_log(format!("waiting to join the cluster {CLUSTER}"));
            peer
        };
        assert!(start().terminate().success(), "a waiting peer must shut down gracefully");
        let peer = start();
        let _ca = serve_at(&server, port);
        peer.wait_for_log(Line::Holds(&file.id.parse().unwrap(), Version(1)));
        expect(path_of(server.server.dir()), &["members"], 0, "web-1");
        assert_eq!(peer.count(&invitation), 0, "the invitation is a secret");

        let late = tempdir().unwrap();
        for (flags, status, text) in [
            (&["--data-dir", path(&late)][..], 1, "no such invitation"),
            (&[][..], 2, "--invitation requires --data-dir"),
        ] {
            let refused = invited_peer(&invitation, flags);
            refused.wait_for_log(text);
            assert_eq!(refused.wait().code(), Some(status));
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn invitations_are_listed_and_cancelled() {
        let fleet = first_member();
        let ca = path_of(fleet.server.dir());
        expect(ca, &["invitations"], 0, "No open invitations");
        let limited = invite(&fleet, &["--uses", "3"]).await;
        let unlimited = invite(&fleet, &["--uses", "unlimited", "--ephemeral", "--expires", "90d"]).await;
        let members = [join(&limited, "db"), join(&unlimited, "web-1"), join(&unlimited, "web-2")];
        let listed = invitations(&fleet);
        let terms: Vec<_> = listed.iter().map(|open| (open.used, open.remaining, open.ephemeral)).collect();
        assert_eq!(terms, [(1, Some(2), false), (2, None, true)]);
        expect(ca, &["invitations"], 0, "2 used, unlimited  ephemeral");

        expect(ca, &["cancel", &listed[1].id[..5]], 2, "0 open invitations match");
        assert!(!expect(ca, &["cancel", &limited[..limited.len() - 4]], 2, "0 open").contains("gv1."));
        for (invitation, id) in [(&unlimited, &listed[1].id[..8]), (&limited, limited.as_str())] {
            expect(ca, &["cancel", id], 0, "Cancelled");
            expect(path(&tempdir().unwrap()), &["join", invitation], 1, "no such invitation");
        }
        assert_eq!(invitations(&fleet), []);
        for (dir, _) in &members {
            renewal::renew(dir.path()).await.unwrap();
        }
        let peers = Cluster::of(fleet.server.dir()).unwrap().unwrap().enrolled_peers().unwrap().unwrap();
        let mut peers: Vec<_> = peers.iter().map(|peer| (peer.name.as_str(), peer.ephemeral)).collect();
        peers.sort_unstable();
        assert_eq!(peers, [("db", false), ("web-1", true), ("web-2", true)]);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn revoke_accepts_only_an_unambiguous_name() {
        let mut fleet = first_member();
        let invitation = invite(&fleet, &["--uses", "unlimited"]).await;
        let [first, second, third] = ["web", "cache", "db"].map(|name| join(&invitation, name));
        // One machine reports the name under which another enrolled.
        let _peers = [(&second, "web"), (&first, "edge")]
            .map(|((dir, _), name)| invited_peer(&invitation, &["--data-dir", path(dir), "--machine-name", name]));
        wait_until_online(&fleet, "edge").await;
        wait_until_online(&fleet, "web").await;
        // Shutting down flushes the roster.
        fleet.server.stop();
        let ca = path_of(fleet.server.dir());
        let revoked = |machine: PeerId| format!("Revoked machine {}", machine.short());
        expect(ca, &["revoke", "nobody"], 2, "no machine has the name");
        let output = expect(ca, &["revoke", "web"], 2, "matches several machines");
        assert!([first.1, second.1].iter().all(|id| output.contains(&id.to_string())), "{output}");
        assert!(expect(ca, &["revoke", "db"], 0, &revoked(third.1)).contains("is no longer valid"));
        assert_eq!(invitations(&fleet), [], "a revoked machine could return with a new key");
        expect(ca, &["revoke", "edge"], 0, &revoked(first.1));
        expect(ca, &["revoke", "web"], 0, &revoked(second.1));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn retired_machine_is_forgotten_and_its_invitation_stays_valid() {
        let fleet = first_member();
        let ca = path_of(fleet.server.dir());
        let invitation = invite(&fleet, &["--uses", "unlimited"]).await;
        let (dir, machine) = join(&invitation, "web-1");
        let peer = invited_peer(&invitation, &["--data-dir", path(&dir)]);
        wait_until_online(&fleet, "web-1").await;
        peer.kill();
        expect(ca, &["retire", "web-1"], 0, &format!("Revoked machine {}", machine.short()));
        fleet.wait_for_machines(|machines| machines.iter().all(|it| it.name != "web-1")).await;
        assert!(renewal::renew(dir.path()).await.unwrap_err().to_string().contains("was revoked"));
        for name in ["web-2", "web-3"] {
            join(&invitation, name);
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn waiting_enrolments_block_no_request_and_abandoned_ones_are_dropped() {
        // More than the server has blocking threads or handshake slots.
        const WAITING: usize = 70;
        let fleet = first_member();
        let EncodedInvitation(invitation) = invite(&fleet, &["--uses", "unlimited"]).await.parse().unwrap();
        let lock = File::create(fleet.server.dir().join("cluster/authority.lock")).unwrap();
        lock.lock().unwrap();
        let server = fleet.server.process();
        let idle = server.sockets();
        let mut joins = JoinSet::new();
        let mut handles = Vec::new();
        for count in 1..=WAITING {
            let invitation = invitation.clone();
            handles.push(joins.spawn(async move { pki::join(tempdir().unwrap().path(), &invitation, None).await }));
            eventually("the request waits", async || server.sockets() >= idle + count).await;
        }
        fleet.upload("meanwhile", b"stored").await;
        handles[10..].iter().for_each(AbortHandle::abort);
        eventually("the abandoned requests are gone", async || server.sockets() < idle + 20).await;
        drop(lock);
        let mut joined = 0;
        while let Some(result) = joins.join_next().await {
            joined += u32::from(result.is_ok_and(|admission| admission.is_ok()));
        }
        assert_eq!(joined, 10);
        assert!(invitations(&fleet)[0].used < 20);
    }
}

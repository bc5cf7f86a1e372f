//! File delivery when addresses change or the server is behind NAT.

use std::net::SocketAddr;

use grapevine_testbed::client::Workspace;
use grapevine_testbed::fleet::{Fleet, cluster_command};
use grapevine_testbed::process::Process;
use serde_json::Value;
use shared::wire::rest::FileOut;
use tempfile::TempDir;

use crate::content::random_bytes;
use crate::support::network::{Machine, configure, private_network};

const EXTERNAL: &str = "10.78.0.1:7001";
const RAISED: &str = "content source unreachable: ";

fn first_port(fleet: &Fleet) -> u16 {
    fleet.server.addr.parse::<SocketAddr>().unwrap().port()
}

fn start_peer(machine: &Machine, flags: &[&str]) -> (Process, TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let args = ["peer", "--host", "0.0.0.0", "--port", "9001", "--machine-name", "far", "--data-dir"];
    (machine.start(&[&args[..], &[dir.path().to_str().unwrap()], flags].concat()), dir)
}

fn start_member(machine: &Machine, fleet: &Fleet, server: &str) -> (Process, TempDir) {
    let output = cluster_command(fleet.server.dir(), &["invite", "--address", server]);
    start_peer(machine, &["--invitation", output.split_whitespace().nth(3).unwrap()])
}

/// Waits for status reports, so this also checks the status connections.
async fn wait_until_done(fleet: &Fleet, file: &FileOut, machines: u32) {
    fleet.wait_for_rollout(file, |rollout| rollout.done == machines).await;
}

/// Forwards `count` ports from [`EXTERNAL`] upwards and drops other inbound connections. The server itself has no route
/// to that address.
fn put_behind_nat(fleet: &Fleet, remote: &Machine, count: u16) {
    remote.ip("route add 10.78.0.1 via 10.77.0.1");
    configure("nft add table ip router");
    configure("nft add chain ip router ports { type nat hook prerouting priority 0 ; }");
    for offset in 0..count {
        let (external, local) = (7001 + offset, first_port(fleet) + offset);
        configure(&format!("nft add rule ip router ports tcp dport {external} dnat to 10.77.0.1:{local}"));
    }
    configure("nft add rule ip router ports drop");
}

#[tokio::test(flavor = "multi_thread")]
async fn peer_downloads_through_the_forwarded_port_that_it_joined_through() {
    let Some(remote) = private_network() else { return };
    let fleet = Fleet::cluster(0, &["--peer-host", "0.0.0.0"]);
    put_behind_nat(&fleet, &remote, 1);
    let (peer, _dir) = start_member(&remote, &fleet, EXTERNAL);
    wait_until_done(&fleet, &fleet.upload("a", b"content").await, 1).await;
    assert_eq!(peer.count(RAISED), 0);
}

#[test]
fn advertise_rejects_ports_that_cannot_be_mapped() {
    let dir = tempfile::tempdir().unwrap();
    for (advertise, port, error) in
        [("127.0.0.1:9", "0", "a fixed --peer-port"), ("127.0.0.1:65531", "9", "above 65535")]
    {
        let data = dir.path().to_str().unwrap();
        let server = Process::start(&["serve", "--advertise", advertise, "--peer-port", port, "--data-dir", data]);
        server.wait_for_log(error);
        assert_eq!(server.wait().code(), Some(2));
    }
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn delivery_resumes_after_either_end_changes_its_address() {
        let Some(remote) = private_network() else { return };
        let fleet = Fleet::cluster(0, &["--peer-host", "0.0.0.0"]);
        let _peer = start_member(&remote, &fleet, &format!("10.77.0.1:{}", first_port(&fleet)));
        wait_until_done(&fleet, &fleet.upload("a", b"opens the connections").await, 1).await;

        remote.ip("address flush dev cable");
        remote.ip("address add 10.77.0.9/24 dev cable");
        wait_until_done(&fleet, &fleet.upload("b", b"the peer has moved").await, 1).await;
        assert_eq!(fleet.machines().await[0].addr.unwrap().to_string(), "10.77.0.9:9001");

        configure("ip address flush dev cable");
        configure("ip address add 10.77.0.8/24 dev cable");
        wait_until_done(&fleet, &fleet.upload("c", b"the server has moved").await, 1).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn path_that_drops_large_packets_is_named_until_it_delivers() {
        const FAULT: &str = "the peer did not respond in time";

        let Some(remote) = private_network() else { return };
        let fleet = Fleet::open(0, &["--peer-host", "0.0.0.0", "--allow-unauthenticated"]);
        let workspace = Workspace::new(&fleet);
        let server = format!("10.77.0.1:{}", first_port(&fleet));
        let deployment = format!("alice/site={}", workspace.path("live").display());
        let (peer, _dir) =
            start_peer(&remote, &["--allow-unauthenticated", "--peer", &server, "--deploy", &deployment]);
        fleet.wait_for_machines(|all| all.iter().any(|it| !it.deployments.is_empty())).await;
        workspace.write("site", "one");
        workspace.run("push site");

        configure("nft add table ip tunnel");
        configure("nft add chain ip tunnel out { type filter hook postrouting priority 0 ; }");
        configure("nft add rule ip tunnel out oifname cable meta length gt 1420 drop");
        workspace.write("site", random_bytes(2, 300_000));
        workspace.run("push site --detach");
        assert!(peer.wait_for_log(RAISED).contains(FAULT));
        fleet.wait_for("/ready", |ready: &Value| ready["conditions"].to_string().contains(FAULT)).await;
        assert!(workspace.expect(1, "status site").stdout.contains(FAULT));
        workspace.write("other", random_bytes(4, 300_000));
        let waited = workspace.expect(3, "push other --name site --wait 6s");
        assert!(waited.stdout.contains(FAULT) && waited.stderr.contains(FAULT), "{waited:#?}");

        // A candidate has no report of its own.
        workspace.run("policy site --stages 1 --soak 0");
        workspace.write("site", random_bytes(3, 300_000));
        let waited = workspace.expect(3, "push site --wait 4s");
        assert!(waited.stdout.contains("stalled on far: ") && waited.stdout.contains(FAULT), "{waited:#?}");

        configure("nft delete table ip tunnel");
        workspace.run("status site --wait 1m");
        peer.wait_for_log("condition cleared: content source unreachable");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn server_behind_nat_is_reported_unreachable_until_it_advertises() {
        let Some(remote) = private_network() else { return };
        let flags = ["--peer-host", "0.0.0.0", "--allow-unauthenticated", "--own-copies", "--peer", "10.77.0.2:9001"];
        let mut fleet = Fleet::open(2, &flags);
        put_behind_nat(&fleet, &remote, 3);
        // Upload first: while local peers download, they open connections that the remote peer could use.
        let file = fleet.upload("a", b"content").await;
        wait_until_done(&fleet, &file, 2).await;
        let (peer, _dir) = start_peer(&remote, &["--allow-unauthenticated", "--report-to", EXTERNAL]);

        let is_raised = |ready: &Value| ready["conditions"].to_string().contains("source_unreachable");
        let origin = format!("10.77.0.1:{}", first_port(&fleet) + 2);
        for message in [fleet.wait_for("/ready", is_raised).await.to_string(), peer.wait_for_log(RAISED)] {
            assert!(message.contains(&origin) && message.contains("serve --advertise"), "{message}");
        }

        fleet.server.stop();
        fleet.server.restart_with(&["--advertise", EXTERNAL]);
        fleet.server.process().wait_for_log("advertised as 10.78.0.1:7003");
        wait_until_done(&fleet, &file, 3).await;
        peer.wait_for_log("condition cleared: content source unreachable");
        fleet.wait_for("/ready", |ready| !is_raised(ready)).await;

        // Local peers must reach the origin peer without help from the router or the remote peer.
        peer.kill();
        wait_until_done(&fleet, &fleet.upload("b", b"local").await, 2).await;
    }
}

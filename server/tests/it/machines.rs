//! Peers on two multi-homed IPv4 and IPv6 hosts, simulated by network namespaces joined with veth pairs.

use std::process::Command;

use grapevine_control::wire::delivery::DeliveryOut;
use grapevine_testbed::fleet::{cluster_command, states};
use grapevine_testbed::prerequisites::require;
use grapevine_testbed::wait::eventually;
use shared::wire::fleet::RolloutState;
use shared::wire::rest::FileOut;

use crate::support::network::Machine;

/// Creates two machines joined by two veth pairs.
fn two_machines() -> [Machine; 2] {
    let machines = [Machine::new(), Machine::new()];
    for cable in 0..2 {
        let [one, other] = [machines[0].pid(), machines[1].pid()];
        let args = format!("link add cable{cable} netns {one} type veth peer name cable{cable} netns {other}");
        assert!(Command::new("ip").args(args.split(' ')).status().unwrap().success(), "ip {args}");
        for (host, machine) in (1..).zip(&machines) {
            machine.ip(&format!("address add 10.77.{cable}.{host}/24 dev cable{cable}"));
            machine.ip(&format!("address add fd77:{cable}::{host}/64 dev cable{cable} nodad"));
            machine.ip(&format!("link set cable{cable} up"));
        }
    }
    machines
}

/// Checks propagation between a server on one machine and peers on the other, all bound to the wildcard address. The
/// first peer joins through the server, and the second through the first over loopback.
fn check_propagation(machines: &[Machine; 2], wildcard: &str, loopback: &str, server: &str) {
    let (data, allow) = (tempfile::tempdir().unwrap(), "--allow-unauthenticated");
    let path = data.path().to_str().unwrap();
    let args = ["serve", "--host", wildcard, allow, "--port", "8000", "--peer-port", "9001", "--data-dir", path];
    let here = machines[0].start(&args);
    here.wait_for_log("Grapevine is ready");
    here.wait_for_log_count("[P2P] connected", 8, grapevine_testbed::wait::TIMEOUT);
    let peer = |port: &str, contact: &str, file: &str| {
        machines[1].start(&["peer", "--host", wildcard, allow, "--port", port, "--peer", contact, "--inject", file])
    };
    let first = peer("9001", &format!("{server}:9001"), "first:1");
    first.wait_for_log(format!("[P2P] connected {server}:9001"));
    let second = peer("9002", &format!("{loopback}:9001"), "second:1");
    for file in ["first", "second"] {
        here.wait_for_log_count(format!("[P2P] event applied {file} -> v1"), 5, grapevine_testbed::wait::TIMEOUT);
    }
    // The second peer can only have learned this address through gossip.
    second.wait_for_log(format!("[P2P] connected {server}:"));
    assert_eq!(second.count(format!("[P2P] connected {loopback}:9003")), 0, "a remote peer was dialled over loopback");
    // Propagation continues without the peer that first connected the machines.
    first.kill();
    let third = peer("9003", &format!("{loopback}:9002"), "third:1");
    here.wait_for_log_count("[P2P] event applied third -> v1", 5, grapevine_testbed::wait::TIMEOUT);
    third.wait_for_log("[P2P] event applied first -> v1");
}

#[tokio::test(flavor = "multi_thread")]
async fn machine_behind_nat_is_done() {
    require(&["curl"]);
    let [public, private] = two_machines();
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let [server_dir, peer_dir] = dirs.each_ref().map(|dir| dir.path().to_str().unwrap());
    cluster_command(dirs[0].path(), &["init"]);
    let server = public.start(&["serve", "--peer-host", "10.77.0.1", "--peers", "0", "--data-dir", server_dir]);
    server.wait_for_log("Grapevine is ready");
    let output = cluster_command(dirs[0].path(), &["invite", "--address", "10.77.0.1:9001"]);
    let invitation = output.split_whitespace().nth(3).unwrap();
    assert!(private.start(&["cluster", "join", invitation, "--data-dir", peer_dir]).wait().success());

    // As behind NAT, the peer's own address has no route, and its source address accepts no connections.
    private.ip("address add 192.168.77.2/32 dev lo");
    let args = ["peer", "--host", "192.168.77.2", "--port", "9001", "--machine-name", "nat", "--data-dir", peer_dir];
    let peer = private.start(&args);
    peer.wait_for_log("[P2P] connected");
    let curl = |args: &[&str]| {
        public.enter("curl").args(["--noproxy", "*", "-m", "60", "-H", "X-User-Id: alice"]).args(args).output().unwrap()
    };
    for addr in ["192.168.77.2:9001", "10.77.0.2:9001"] {
        assert_eq!(curl(&[addr]).status.code(), Some(7), "curl must fail to connect to {addr}");
    }

    let response = curl(&["-F", "uploaded=content;filename=a", "127.0.0.1:8000/files"]);
    let file: FileOut = serde_json::from_slice(&response.stdout).unwrap();
    eventually("the machine is done", async || {
        let response = curl(&[&format!("127.0.0.1:8000/files/{}/rollout?wait=5s", file.id)]);
        let rollout: DeliveryOut = serde_json::from_slice(&response.stdout).unwrap();
        states(&rollout) == [("nat", RolloutState::Done)] && rollout.machines[0].held_bytes == Some(file.size_bytes)
    })
    .await;
}

mod slow {
    use super::*;

    #[test]
    fn wildcard_peers_connect_across_machines() {
        let machines = two_machines();
        check_propagation(&machines, "0.0.0.0", "127.0.0.1", "10.77.0.1");
        check_propagation(&machines, "::", "[::1]", "[fd77:1::1]");
    }
}

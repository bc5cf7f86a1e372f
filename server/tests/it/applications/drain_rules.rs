//! The nftables rules of the packaged drain units, between two network namespaces.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{Ipv6Addr, TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;

use grapevine_testbed::prerequisites::{missing, program};
use grapevine_testbed::process::Process;
use grapevine_testbed::wait::{TIMEOUT, wait_for};

use crate::support::network::{Machine, configure, private_network};

const DRAIN: &str = include_str!("../../../../packaging/systemd/grapevine-drain@.service");
const DELAY: &str = include_str!("../../../../packaging/systemd/grapevine-delay@.service");
const PORT: u16 = 8080;
const OTHER_PORT: u16 = 8081;
/// The addresses at which the balancer reaches the service.
const ADDRESSES: [&str; 2] = ["10.77.0.1", "fd77::1"];
const CONNECTED: &str = "connected";

/// A service in the test's own namespace, and the machine of its load balancer.
struct Network {
    balancer: Machine,
    service: TcpListener,
}

impl Network {
    /// Returns `None` in the parent process, like [`private_network`].
    fn enter() -> Option<Self> {
        let balancer = private_network()?;
        if !Path::new("/proc/net/if_inet6").exists() {
            missing("IPv6");
        }
        configure("ip address add fd77::1/64 dev cable nodad");
        balancer.ip("address add fd77::2/64 dev cable nodad");
        Some(Self { balancer, service: TcpListener::bind((Ipv6Addr::UNSPECIFIED, PORT)).unwrap() })
    }

    fn dial(&self, host: &str) -> Process {
        start_client(self.balancer.enter("bash"), host, PORT)
    }

    fn accept(&self, client: Process) -> Connection {
        client.wait_for_log(CONNECTED);
        Connection { stream: self.service.accept().unwrap().0, _client: client }
    }

    fn assert_other_port_is_open(&self) {
        let _listener = TcpListener::bind((Ipv6Addr::UNSPECIFIED, OTHER_PORT)).unwrap();
        for host in ADDRESSES {
            start_client(self.balancer.enter("bash"), host, OTHER_PORT).wait_for_log(CONNECTED);
        }
    }
}

struct Connection {
    stream: TcpStream,
    _client: Process,
}

impl Connection {
    fn assert_works(&mut self) {
        let mut echo = [0; 4];
        self.stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        self.stream.write_all(b"ping").unwrap();
        self.stream.read_exact(&mut echo).unwrap();
        assert_eq!(&echo, b"ping");
    }
}

/// Starts a client that connects once, and echoes what it receives.
fn start_client(mut bash: Command, host: &str, port: u16) -> Process {
    bash.env("LC_ALL", "C");
    let script = format!("exec 3<>/dev/tcp/{host}/{port} && echo {CONNECTED} >&2 && exec cat <&3 >&3");
    Process::start_via(bash, &["-c", &script])
}

fn dial_locally(host: &str) -> Process {
    start_client(Command::new("bash"), host, PORT)
}

/// Returns the words of a key such as `ExecStart`, as systemd expands them.
fn words(unit: &str, key: &str) -> Vec<String> {
    let line = unit.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('=')).unwrap();
    shlex::split(&line.replace("%i", &PORT.to_string()).replace("$$", "$")).unwrap()
}

fn variable(unit: &str) -> String {
    words(unit, "Environment")[0].strip_prefix("RULES=").unwrap().to_owned()
}

fn execute(unit: &str, key: &str) {
    // nft joins its arguments, so they need no quotes.
    configure(&words(unit, key).join(" ").replace("${RULES}", &variable(unit)));
}

fn rules() -> String {
    let listing = Command::new(program("nft")).args(["list", "ruleset"]).output().unwrap();
    assert!(listing.status.success(), "{listing:?}");
    String::from_utf8(listing.stdout).unwrap()
}

/// Counts the sockets in the namespace of a process that have had to repeat their SYN, and still have no answer.
fn held_connections(process: &str) -> usize {
    const SYN_SENT: &str = "02";
    let tables =
        ["tcp", "tcp6"].map(|name| fs::read_to_string(format!("/proc/{process}/net/{name}")).unwrap()).concat();
    let sockets = tables.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    sockets.filter(|columns| columns[3] == SYN_SENT && columns[6] != "00000000").count()
}

#[test]
fn drain_refuses_only_new_connections_from_other_hosts() {
    let Some(network) = Network::enter() else { return };
    let mut open = ADDRESSES.map(|host| network.accept(network.dial(host)));
    execute(DRAIN, "ExecStartPre");
    for host in ADDRESSES {
        network.dial(host).wait_for_log("Connection refused");
    }
    for host in ["127.0.0.1", "127.0.0.2", "::1"].into_iter().chain(ADDRESSES) {
        network.accept(dial_locally(host)).assert_works();
    }
    open.iter_mut().for_each(Connection::assert_works);
    network.assert_other_port_is_open();

    execute(DRAIN, "ExecStopPost");
    for host in ADDRESSES {
        network.accept(network.dial(host)).assert_works();
    }
}

#[test]
fn commands_can_be_repeated_and_a_stop_leaves_only_the_rules_of_others() {
    let Some(_balancer) = private_network() else { return };
    configure("nft add table inet firewall");
    let before = rules();
    for unit in [DRAIN, DELAY] {
        execute(unit, "ExecStartPre");
        let drained = rules();
        assert_ne!(drained, before);
        // The second stop and the second reload find no table, as after a flush by the firewall.
        for key in ["ExecStartPre", "ExecReload", "ExecStopPost", "ExecStopPost", "ExecReload", "ExecStopPost"] {
            execute(unit, key);
            assert_eq!(&rules(), if key == "ExecStopPost" { &before } else { &drained }, "{key}");
        }
    }
}

mod slow {
    use super::*;

    #[test]
    fn rule_returns_after_a_flush() {
        let Some(_balancer) = private_network() else { return };
        for unit in [DRAIN, DELAY] {
            execute(unit, "ExecStartPre");
            let drained = rules();
            let words = words(unit, "ExecStart");
            let mut shell = Command::new(words[0].trim_start_matches('-'));
            shell.env("RULES", variable(unit));
            shell.env("PATH", format!("{}:/usr/bin:/bin", Path::new(&program("nft")).parent().unwrap().display()));
            let keeper = Process::start_via(shell, &[&words[1], &words[2]]);

            configure("nft flush ruleset");
            wait_for("the rule returns", || rules() == drained);
            drop(keeper);
            execute(unit, "ExecStopPost");
        }
    }

    #[test]
    fn delay_holds_new_connections_except_those_of_health_checks() {
        let Some(network) = Network::enter() else { return };
        let mut open = ADDRESSES.map(|host| network.accept(network.dial(host)));
        execute(DELAY, "ExecStartPre");
        for host in ["127.0.0.1", "::1"] {
            network.accept(dial_locally(host)).assert_works();
        }
        open.iter_mut().for_each(Connection::assert_works);
        network.assert_other_port_is_open();

        let clients = [network.dial(ADDRESSES[0]), network.dial(ADDRESSES[1]), dial_locally("127.0.0.2")];
        wait_for("three held connections", || {
            held_connections(&network.balancer.pid()) + held_connections("self") == 3
        });
        execute(DELAY, "ExecStopPost");
        // They arrive in any order, so no client may end before all are checked.
        let mut released = clients.map(|client| network.accept(client));
        released.iter_mut().for_each(Connection::assert_works);
    }
}

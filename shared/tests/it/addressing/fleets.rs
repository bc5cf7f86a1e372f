//! Fleets without a cluster stay apart when an address passes from one to the other, and join when an operator asks for it.

use std::sync::Arc;
use std::time::Duration;

use shared::gossip::catalogue::Catalogue;
use shared::gossip::config::Config;
use shared::gossip::io::{Identity, Input};
use shared::gossip::node::Node;
use shared::hybrid_clock::Stamp;
use shared::ids::Version;
use shared::wire::update::FileUpdate;

use crate::addressing::{Net, Peer, addr, id};

/// Longer than any pause between partition probes.
const LONG: Duration = Duration::from_mins(10);
const SHORT: Duration = Duration::from_secs(3);

// The ports of the first four peers, which are also their positions in the network.
const STAGING: u8 = 0;
const STAGING_MACHINE: u8 = 1;
const PRODUCTION: u8 = 2;
const PRODUCTION_MACHINE: u8 = 3;

fn file_of(server: u8) -> Arc<FileUpdate> {
    let bare = FileUpdate::injected(format!("file-{server}").parse().unwrap(), Version(1), Stamp(1), id(server));
    Arc::new(FileUpdate { owner: "ci".parse().ok(), ..bare })
}

impl Net {
    fn of_two_fleets() -> Self {
        let mut net = Self::of_two_machines();
        for [server, machine] in [[STAGING, STAGING_MACHINE], [PRODUCTION, PRODUCTION_MACHINE]] {
            net.start_server(server, &[]);
            net.start_machine(machine, &[server]);
        }
        net.run(SHORT);
        net
    }

    /// Starts a server with a new identity and one file.
    fn start_server(&mut self, port: u8, seeds: &[u8]) -> usize {
        let number = u8::try_from(self.peers.len()).unwrap();
        self.start_member(port, true, [file_of(number)].into_iter().collect(), seeds)
    }

    fn start_machine(&mut self, port: u8, seeds: &[u8]) -> usize {
        self.start_member(port, false, Catalogue::default(), seeds)
    }

    fn start_member(&mut self, port: u8, is_server: bool, catalogue: Catalogue, seeds: &[u8]) -> usize {
        let at = |port: u8| addr(&format!("10.0.0.1:90{port:02}"));
        let number = u8::try_from(self.peers.len()).unwrap();
        let peer = id(number);
        let listen = at(port);
        let me = Identity { peer, listen, durable: false, content: false, began_ms: 1, version: String::new() };
        let node = Node::new(me, Config::default(), catalogue, number.into(), self.now);
        let node = node.with_affiliation(is_server.then_some(peer));

        self.peers.push(Peer { node, machine: 0, listen, events: Vec::new() });
        for seed in seeds {
            self.feed(number.into(), Input::Contact { addr: at(*seed) });
        }
        number.into()
    }

    /// Returns the servers whose files `peer` knows.
    fn origins(&self, peer: impl Into<usize>) -> Vec<u8> {
        let catalogue = self.peers[peer.into()].node.catalogue();
        (0..30).filter(|server| catalogue.of_file(&file_of(*server).file).is_some()).collect()
    }
}

#[test]
fn reused_address_of_a_machine_or_a_seed_joins_no_fleets() {
    for [dead, survivor] in [[STAGING_MACHINE, STAGING], [STAGING, STAGING_MACHINE]] {
        let mut net = Net::of_two_fleets();
        net.kill(dead.into());
        net.run(SHORT);
        let heir = net.start_machine(dead, &[PRODUCTION]);
        net.run(LONG);

        assert_eq!([net.origins(heir), net.origins(PRODUCTION_MACHINE)], [[PRODUCTION]; 2]);
        assert_eq!(net.origins(survivor), [STAGING]);
        let refused = net.peers[heir].node.take_refused_fleet();
        assert_eq!(refused, Some(net.peers[usize::from(survivor)].listen));
    }
}

#[test]
fn new_machine_waits_for_its_own_server() {
    let mut net = Net::of_two_fleets();
    net.kill(STAGING_MACHINE.into());
    let heir = net.start_machine(STAGING_MACHINE, &[5]);
    net.run(LONG);
    assert_eq!(net.origins(heir).len(), 0);

    net.start_server(5, &[]);
    net.run(LONG);
    assert_eq!(net.origins(heir), [5]);
}

#[test]
fn restarted_machine_knows_its_fleet_from_its_catalogue() {
    let mut net = Net::of_two_fleets();
    net.kill(STAGING_MACHINE.into());
    let moved = net.start_member(STAGING_MACHINE, false, [file_of(PRODUCTION)].into_iter().collect(), &[]);
    net.run(LONG);
    assert_eq!(net.origins(moved), [PRODUCTION]);
}

#[test]
fn seed_joins_two_fleets_if_either_end_is_a_server() {
    let mut net = Net::of_two_fleets();
    net.start_server(4, &[STAGING_MACHINE]);
    net.run(LONG);
    assert_eq!(net.origins(STAGING), [STAGING, 4]);

    net.start_machine(5, &[STAGING, PRODUCTION]);
    net.run(LONG);
    assert_eq!(net.origins(PRODUCTION_MACHINE), [STAGING, PRODUCTION, 4]);
}

#[test]
fn machines_join_the_replacement_of_a_lost_server() {
    let mut net = Net::of_two_fleets();
    net.kill(PRODUCTION.into());
    let replacement = net.start_server(PRODUCTION, &[]);
    net.run(LONG);
    assert_eq!(net.origins(replacement), [PRODUCTION, 4]);
}

#[test]
fn fleet_with_more_servers_than_a_hello_lists_stays_whole() {
    let mut net = Net::of_two_machines();
    net.start_member(0, false, (0..30).map(file_of).collect(), &[]);
    for server in 1..30 {
        let machine = net.start_member(server, false, [file_of(server)].into_iter().collect(), &[0]);
        net.run(SHORT);
        assert_eq!(net.origins(machine).len(), 30);
    }
}

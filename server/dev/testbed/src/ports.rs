//! Port allocation for processes that must restart on the same address.

use std::net::{Ipv4Addr, TcpListener};
use std::{env, process};

use crate::test_run;

/// Below the ephemeral range (from 32,768 on Linux), so that no outgoing connection takes a port during a restart.
const LOWEST: u16 = 20_000;
const COUNT: u16 = 12_000;
/// Ports left out after each call, for the peers that a server starts on the ports after its own.
const GAP: u16 = 8;

/// Returns free ports, consecutive where possible. All test processes of a build take their ports from one cycle, so no
/// other test gets these until it has gone round.
pub fn free_ports<const N: usize>() -> [u16; N] {
    // Each test program has a directory of its own, below the one that Cargo locks.
    let program = env::current_exe().unwrap();
    let cursor = program.ancestors().find(|dir| dir.join(".cargo-lock").exists()).unwrap().join("test-ports");
    let mut ports = [0; N];
    test_run::update(&cursor, |last: Option<u16>| {
        // Other builds on this machine start elsewhere.
        let last = last.unwrap_or_else(|| u16::try_from(process::id() % u32::from(COUNT)).unwrap()) % COUNT;
        let offsets = (1..=COUNT).map(|step| (last + step) % COUNT);
        let mut free = offsets.filter(|offset| TcpListener::bind((Ipv4Addr::LOCALHOST, LOWEST + offset)).is_ok());
        ports.fill_with(|| LOWEST + free.next().unwrap());
        ports.last().map_or(last, |port| port - LOWEST + GAP)
    });
    ports
}

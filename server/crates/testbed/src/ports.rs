//! Port allocation for processes that must restart on the same address.

use std::env;
use std::net::{Ipv4Addr, TcpListener};

use rustix::process::geteuid;

use crate::test_run;

/// Below the ephemeral range (from 32,768 on Linux), so that no outgoing connection takes a port during a restart.
const LOWEST: u16 = 20_000;
const COUNT: u16 = 12_000;

/// Returns free ports, consecutive where possible. All of a user's test processes take their ports from one cycle, so no
/// other test gets these until it has gone round.
///
/// A server's origin peer uses the port after those of its local peers, so reserve that one too.
pub fn free_ports<const N: usize>() -> [u16; N] {
    let cursor = env::temp_dir().join(format!("grapevine-test-ports-{}", geteuid().as_raw()));
    let mut ports = [0; N];
    test_run::update(&cursor, |last: Option<u16>| {
        let last = last.unwrap_or(0) % COUNT;
        let offsets = (1..=COUNT).map(|step| (last + step) % COUNT);
        let mut free = offsets.filter(|offset| TcpListener::bind((Ipv4Addr::LOCALHOST, LOWEST + offset)).is_ok());
        ports.fill_with(|| LOWEST + free.next().unwrap());
        ports.last().map_or(last, |port| port - LOWEST)
    });
    ports
}

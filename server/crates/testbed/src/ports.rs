//! Port allocation for processes that must restart on the same address.

use std::net::{Ipv4Addr, TcpListener};
use std::sync::Mutex;

/// Below the ephemeral range (from 32,768 on Linux), so that no outgoing connection takes a port during a restart.
const LOWEST: u16 = 20_000;
const COUNT: u16 = 12_000;

static NEXT: Mutex<u16> = Mutex::new(0);

/// Returns free ports, consecutive where possible, that no other call returns.
///
/// A server's origin peer uses the port after those of its local peers, so reserve that one too.
pub fn free_ports<const N: usize>() -> [u16; N] {
    let mut next = NEXT.lock().unwrap();
    std::array::from_fn(|_| free_port(&mut next))
}

fn free_port(next: &mut u16) -> u16 {
    let start = u16::try_from(std::process::id() % u32::from(COUNT)).unwrap();
    let mut candidates = (0..COUNT).map(|_| {
        *next = next.wrapping_add(1);
        LOWEST + start.wrapping_add(*next) % COUNT
    });
    candidates.find(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_ok()).unwrap()
}

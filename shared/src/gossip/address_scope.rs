//! Translates loopback and wildcard addresses in messages between machines.
//!
//! ```text
//!   P (0.0.0.0:9001, local neighbour Q at 127.0.0.1:9002)         R, linked with P at 10.0.0.1
//!   │ ── Hello {listen 0.0.0.0:9001} ──────────────────────────▶ │   P is at 10.0.0.1:9001
//!   │ ── Shuffle {0.0.0.0:9001, 0.0.0.0:9002} ─────────────────▶ │   P, and Q at 10.0.0.1:9002
//! ```
//!
//! On the wire, a wildcard IP stands for the sender's machine. The receiver replaces it with the connection's remote IP
//! before processing the message. Loopback addresses are sent to other machines as wildcards.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use crate::wire::peer::PeerMessage;

/// Placeholder for an advertised address that this node cannot reach.
const UNREACHABLE: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);

/// Resolves an address advertised by the peer at `remote`, replacing a wildcard or loopback IP with that peer's IP.
pub(crate) fn resolve_advertised(advertised: SocketAddr, remote: SocketAddr) -> SocketAddr {
    let (ip, observed) = (advertised.ip(), remote.ip());
    if !(ip.is_unspecified() || ip.is_loopback() && !observed.is_loopback()) {
        advertised
    } else if observed.is_ipv6() && ip.is_ipv4() {
        // An IPv4-only listener is not reachable at its host's IPv6 address.
        UNREACHABLE
    } else {
        SocketAddr::new(observed, advertised.port())
    }
}

/// Returns `message` with loopback IPs replaced by wildcards for sending to another machine, or `None` if it has none.
pub(crate) fn rewrite_loopback(message: &PeerMessage) -> Option<PeerMessage> {
    if !message.kind().tells_addrs {
        return None;
    }
    let mut rewritten = message.clone();
    rewritten.relocate(|addr| match addr.ip() {
        ip if !ip.is_loopback() => addr,
        IpAddr::V4(_) => SocketAddr::from(([0; 4], addr.port())),
        IpAddr::V6(_) => SocketAddr::from(([0_u16; 8], addr.port())),
    });
    (rewritten != *message).then_some(rewritten)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_addresses_resolve_to_sender_ip() {
        for (advertised, remote, expected) in [
            ("10.0.0.9:1", "10.0.0.2:7", "10.0.0.9:1"),
            ("0.0.0.0:1", "10.0.0.2:7", "10.0.0.2:1"),
            ("[::]:1", "10.0.0.2:7", "10.0.0.2:1"),
            ("[::]:1", "[fd00::2]:7", "[fd00::2]:1"),
            ("0.0.0.0:1", "[fd00::2]:7", "0.0.0.0:0"),
            ("127.0.0.1:1", "10.0.0.2:7", "10.0.0.2:1"),
            ("[::1]:1", "[fd00::2]:7", "[fd00::2]:1"),
            ("127.0.0.1:1", "127.0.0.1:7", "127.0.0.1:1"),
            ("0.0.0.0:1", "127.0.0.1:7", "127.0.0.1:1"),
        ] {
            let parse = |text: &str| text.parse::<SocketAddr>().unwrap();
            assert_eq!(
                resolve_advertised(parse(advertised), parse(remote)),
                parse(expected),
                "{advertised} from {remote}"
            );
        }
    }

    #[test]
    fn loopback_addresses_never_leave_their_machine() {
        let addrs = ["127.0.0.1:1", "[::1]:2", "10.0.0.9:3"].map(|addr| addr.parse().unwrap()).to_vec();
        let rewritten = rewrite_loopback(&PeerMessage::Welcome { others: addrs });
        let expected = ["0.0.0.0:1", "[::]:2", "10.0.0.9:3"].map(|addr| addr.parse().unwrap()).to_vec();
        assert_eq!(rewritten, Some(PeerMessage::Welcome { others: expected.clone() }));
        assert_eq!(rewrite_loopback(&PeerMessage::Welcome { others: expected }), None);
        assert_eq!(rewrite_loopback(&PeerMessage::Prune), None);
    }
}

//! Log lines with stable wording, inherited from the legacy system or quoted in the manual. Code that logs or waits for
//! one takes the text from here.

use std::fmt;
use std::net::SocketAddr;

use shared::ids::{FileId, Version};

/// Prefix of the line logged when the server accepts requests.
pub const READY: &str = "Grapevine is ready";
/// Prefix of the line logged when a peer starts listening.
pub const LISTENING: &str = "[P2P] listening";
/// Prefix of the line logged when a peer has a version's content.
pub const HOLDS: &str = "[P2P] holds";

/// A log line whose wording must not change.
#[derive(Debug, Clone, Copy)]
pub enum Line<'a> {
    /// The server accepts requests. Holds the URL scheme and address, if known.
    Ready(Option<(&'a str, SocketAddr)>),
    /// A peer started listening.
    Listening(SocketAddr),
    /// A peer learned another peer's address.
    Learned(SocketAddr),
    /// Two peers became neighbours.
    Connected(SocketAddr),
    /// A neighbour disconnected. Holds its short ID, its address and the reason.
    Lost(&'a str, SocketAddr, &'a str),
    /// A connection was rejected for the given protocol violation.
    Refused(SocketAddr, &'a str),
    /// A peer applied a change to its catalogue.
    Applied(&'a FileId, Version),
    /// A peer has the complete, verified content of a version.
    Holds(&'a FileId, Version),
    /// The bridge connected to an entry peer.
    Forwarding(SocketAddr),
    /// An entry peer accepted a change from the bridge.
    Forwarded(&'a FileId, Version),
}

impl fmt::Display for Line<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ready(None) => f.write_str(READY),
            Self::Ready(Some((scheme, addr))) => write!(f, "{READY}: open {scheme}://{addr}/ui/"),
            Self::Listening(addr) => write!(f, "{LISTENING} {addr}"),
            Self::Learned(addr) => write!(f, "[P2P] learned peer {addr}"),
            Self::Connected(addr) => write!(f, "[P2P] connected {addr}"),
            Self::Lost(peer, addr, reason) => write!(f, "[P2P] lost neighbour {peer} at {addr}: {reason}"),
            Self::Refused(remote, reason) => write!(f, "[P2P] refused {remote}: {reason}"),
            Self::Applied(file, version) => write!(f, "[P2P] event applied {file} -> v{version}"),
            Self::Holds(file, version) => write!(f, "{HOLDS} {file} v{version}"),
            Self::Forwarding(entry) => write!(f, "[Bridge] forwarding to {entry}"),
            Self::Forwarded(file, version) => write!(f, "[Bridge] forwarded event: {file} -> v{version}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Users' scripts and runbooks depend on this exact wording.
    #[test]
    fn wording_is_stable() {
        let addr = SocketAddr::from(([127, 0, 0, 1], 9001));
        let (file, version) = ("track_a".parse().unwrap(), Version(1));
        for (line, known) in [
            (Line::Ready(None), "Grapevine is ready"),
            (Line::Ready(Some(("http", addr))), "Grapevine is ready: open http://127.0.0.1:9001/ui/"),
            (Line::Listening(addr), "[P2P] listening 127.0.0.1:9001"),
            (Line::Learned(addr), "[P2P] learned peer 127.0.0.1:9001"),
            (Line::Connected(addr), "[P2P] connected 127.0.0.1:9001"),
            (Line::Lost("1a2b3c", addr, "closed"), "[P2P] lost neighbour 1a2b3c at 127.0.0.1:9001: closed"),
            (Line::Refused(addr, "bad frame"), "[P2P] refused 127.0.0.1:9001: bad frame"),
            (Line::Applied(&file, version), "[P2P] event applied track_a -> v1"),
            (Line::Holds(&file, version), "[P2P] holds track_a v1"),
            (Line::Forwarding(addr), "[Bridge] forwarding to 127.0.0.1:9001"),
            (Line::Forwarded(&file, version), "[Bridge] forwarded event: track_a -> v1"),
        ] {
            assert_eq!(line.to_string(), known);
        }
    }
}

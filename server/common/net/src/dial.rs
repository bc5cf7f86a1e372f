//! Parses and connects to `HOST:PORT` addresses. Host names are resolved on every dial, and their addresses are tried
//! as in RFC 8305 (Happy Eyeballs).

use std::collections::VecDeque;
use std::fmt;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

pub mod hairpin;

/// Maximum length of a host name (RFC 1035, section 2.3.4).
const MAX_NAME_BYTES: usize = 253;
/// Maximum addresses tried per name. Chosen to match the address limit of a peer message.
const MAX_ADDRS: usize = 16;
/// Delay before also trying the next address (RFC 8305, section 5).
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// An unresolved host name or an IP address, with a port.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HostPort {
    host: Host,
    port: u16,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Host {
    Addr(SocketAddr),
    Name(String),
}

impl HostPort {
    /// A delay to `localhost` comes from a busy machine or a tunnel, so more connections do not shorten it.
    pub fn is_localhost(&self) -> bool {
        match &self.host {
            Host::Addr(addr) => addr.ip() == Ipv4Addr::LOCALHOST || addr.ip() == Ipv6Addr::LOCALHOST,
            Host::Name(name) => name == "localhost",
        }
    }

    /// Returns the socket address, or `None` for a host name.
    pub fn addr(&self) -> Option<SocketAddr> {
        match &self.host {
            Host::Addr(addr) => Some(*addr),
            Host::Name(_) => None,
        }
    }

    #[must_use]
    pub fn with_port(&self, port: u16) -> Self {
        match &self.host {
            Host::Addr(addr) => SocketAddr::new(addr.ip(), port).into(),
            Host::Name(_) => Self { port, ..self.clone() },
        }
    }

    /// Combines a host name, or an IP address without brackets, with a port.
    ///
    /// # Errors
    /// Fails if `host` is neither.
    pub fn new(host: &str, port: u16) -> Result<Self, String> {
        if let Ok(ip) = host.parse::<IpAddr>() {
            return Ok(SocketAddr::new(ip, port).into());
        }
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        let last = host.trim_end_matches('.').rsplit('.').next().unwrap_or_default();
        if host.is_empty() || host.len() > MAX_NAME_BYTES || !host.bytes().all(is_allowed) || last.is_empty() {
            return Err(format!("{host:?} is not a valid host name or IP address"));
        }
        if last.bytes().all(|byte| byte.is_ascii_digit()) {
            return Err(format!("{host:?} is not a valid IP address, and a host name cannot end in a numeric label"));
        }
        Ok(Self { host: Host::Name(host.to_owned()), port })
    }
}

impl From<SocketAddr> for HostPort {
    fn from(addr: SocketAddr) -> Self {
        Self { host: Host::Addr(addr), port: addr.port() }
    }
}

impl FromStr for HostPort {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let target = match text.parse::<SocketAddr>() {
            Ok(addr) => addr.into(),
            Err(_a_name) => {
                let (host, port) = text.rsplit_once(':').ok_or("expected HOST:PORT")?;
                if host.contains(':') {
                    return Err("an IPv6 address must be in brackets: [ADDRESS]:PORT".to_owned());
                }
                Self::new(host, port.parse().map_err(|_digits| format!("{port:?} is not a valid port"))?)?
            }
        };
        if target.port == 0 {
            return Err("cannot connect to port 0".to_owned());
        }
        match target.addr().map(|addr| addr.ip()) {
            Some(ip) if ip.is_unspecified() => {
                Err(format!("cannot connect to the wildcard address {ip}; specify a host"))
            }
            Some(ip) if ip.is_multicast() => Err(format!("cannot connect to the multicast address {ip}")),
            Some(_) | None => Ok(target),
        }
    }
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.host {
            Host::Addr(addr) => addr.fmt(f),
            Host::Name(name) => write!(f, "{name}:{}", self.port),
        }
    }
}

/// Returns the address for connecting to a local listener: a wildcard becomes loopback.
pub fn wildcard_to_loopback(addr: SocketAddr) -> SocketAddr {
    match addr.ip() {
        ip if !ip.is_unspecified() => addr,
        IpAddr::V4(_) => SocketAddr::from((Ipv4Addr::LOCALHOST, addr.port())),
        IpAddr::V6(_) => SocketAddr::from((Ipv6Addr::LOCALHOST, addr.port())),
    }
}

/// A function that resolves a host name.
pub type Lookup = dyn Fn(&str) -> io::Result<Vec<IpAddr>> + Send + Sync;

#[derive(Clone, Default)]
pub enum Resolver {
    #[default]
    System,
    /// A custom lookup function, for tests.
    Fixed(Arc<Lookup>),
}

impl fmt::Debug for Resolver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::System => "System",
            Self::Fixed(_) => "Fixed",
        })
    }
}

impl Resolver {
    /// Resolves `to` into addresses, in the order to try them.
    ///
    /// # Errors
    /// Fails if the lookup fails or returns no address.
    pub(crate) async fn resolve(&self, to: &HostPort) -> io::Result<Vec<SocketAddr>> {
        let name = match &to.host {
            Host::Addr(addr) => return Ok(vec![hairpin::redirect(*addr)]),
            Host::Name(name) => name,
        };
        let found: io::Result<Vec<SocketAddr>> = match self {
            Self::System => tokio::net::lookup_host((name.as_str(), to.port)).await.map(Iterator::collect),
            Self::Fixed(find) => find(name).map(|ips| ips.into_iter().map(|ip| SocketAddr::new(ip, to.port)).collect()),
        };
        let found =
            found.map_err(|error| io::Error::new(error.kind(), format!("failed to resolve {name}: {error}")))?;
        if found.is_empty() {
            return Err(io::Error::new(io::ErrorKind::NotFound, format!("{name} has no address")));
        }
        Ok(interleave(found))
    }
}

/// Alternates between IPv6 and IPv4, starting with the first address's family (RFC 8305, section 4). Keeps the system's
/// order (RFC 6724) within each family.
fn interleave(addrs: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let first_is_v6 = addrs.first().is_some_and(SocketAddr::is_ipv6);
    let (mut one, mut other): (VecDeque<_>, VecDeque<_>) =
        addrs.into_iter().partition(|addr| addr.is_ipv6() == first_is_v6);
    let mut mixed = Vec::new();
    while !one.is_empty() || !other.is_empty() {
        mixed.extend(one.pop_front());
        mixed.extend(other.pop_front());
    }
    mixed.dedup();
    mixed.truncate(MAX_ADDRS);
    mixed
}

/// Resolves and connects to `to` within `limit`. Returns the stream and the address used. Cancel safe.
///
/// # Errors
/// Fails if the name does not resolve or no address accepts in time. Reports the last error.
pub async fn connect(to: &HostPort, resolver: &Resolver, limit: Duration) -> io::Result<(TcpStream, SocketAddr)> {
    let connecting = async { race(resolver.resolve(to).await?).await };
    let timed_out = || io::Error::new(io::ErrorKind::TimedOut, format!("connection timed out after {limit:?}"));
    timeout(limit, connecting).await.unwrap_or_else(|_elapsed| Err(timed_out()))
}

/// Races connection attempts, starting the next after a failure or after [`ATTEMPT_DELAY`].
async fn race(addrs: Vec<SocketAddr>) -> io::Result<(TcpStream, SocketAddr)> {
    let named = addrs.len() > 1;
    let attempt = async |addr: SocketAddr| match TcpStream::connect(addr).await {
        Ok(stream) => Ok((stream, addr)),
        Err(error) if named => Err(io::Error::new(error.kind(), format!("{addr}: {error}"))),
        Err(error) => Err(error),
    };
    let mut untried = addrs.into_iter();
    let mut in_flight = FuturesUnordered::new();
    let mut failure = io::Error::from(io::ErrorKind::NotFound);
    loop {
        in_flight.extend(untried.next().map(&attempt));
        let more = untried.len() > 0;
        tokio::select! {
            tried = in_flight.next() => match tried {
                Some(Ok(connected)) => return Ok(connected),
                Some(Err(error)) => failure = error,
                None => return Err(failure),
            },
            () = sleep(ATTEMPT_DELAY), if more => {}
        }
    }
}

/// Returns the key for per-address limits. IPv6 addresses are masked to /64, because one client typically controls the
/// whole prefix.
pub fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(v6) => IpAddr::V6(Ipv6Addr::from_bits(v6.to_bits() & (!0 << 64))),
        v4 @ IpAddr::V4(_) => v4,
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    const LIMIT: Duration = Duration::from_secs(20);

    fn fixed(ips: &[&str]) -> Resolver {
        let ips: Vec<IpAddr> = ips.iter().map(|ip| ip.parse().unwrap()).collect();
        Resolver::Fixed(Arc::new(move |_| Ok(ips.clone())))
    }

    #[test]
    fn parsing_checks_syntax_without_resolving() {
        for good in
            ["10.0.0.1:9001", "[::1]:9001", "localhost:1", "peer-0.peers.default.svc.cluster.local:9001", "a_b:2"]
        {
            assert_eq!(good.parse::<HostPort>().unwrap().to_string(), good);
        }
        for bad in ["", "peer", ":9001", "peer:", "peer:x", "peer:70000", "peer:0", "::1:9001", "a b:1", "http://a:1"] {
            assert!(bad.parse::<HostPort>().is_err(), "{bad}");
        }
        for bad in ["0.0.0.0:9001", "[::]:9001", "224.0.0.1:9001", "1.2.3:9001", "999.1.1.1:1", "[::1:9001", ".:1"] {
            assert!(bad.parse::<HostPort>().is_err(), "{bad}");
        }
    }

    #[tokio::test]
    async fn address_families_alternate() {
        let resolver = fixed(&["::1", "::2", "::3", "10.0.0.1"]);
        let found = resolver.resolve(&"name:7".parse().unwrap()).await.unwrap();
        let expected = ["[::1]:7", "10.0.0.1:7", "[::2]:7", "[::3]:7"];
        assert_eq!(found, expected.map(|addr| addr.parse().unwrap()));
    }

    #[tokio::test]
    async fn connect_falls_back_to_reachable_address() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let target = HostPort::new("name", port).unwrap();
        // The first two refuse.
        let resolver = fixed(&["127.0.0.3", "127.0.0.2", "127.0.0.1"]);
        let (_stream, addr) = connect(&target, &resolver, LIMIT).await.unwrap();
        assert_eq!(addr, listener.local_addr().unwrap());
        let nowhere = connect(&target, &fixed(&["127.0.0.3", "127.0.0.2"]), LIMIT).await.unwrap_err();
        assert_eq!(nowhere.kind(), io::ErrorKind::ConnectionRefused);
        assert!(nowhere.to_string().starts_with("127.0.0.2:"), "{nowhere}");
        assert!(connect(&target, &fixed(&[]), LIMIT).await.is_err());
    }

    #[tokio::test]
    async fn name_is_resolved_on_every_dial() {
        let listener = TcpListener::bind("127.0.0.2:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let target = HostPort::new("name", port).unwrap();
        let lookups = std::sync::atomic::AtomicU8::new(0);
        let moves = Resolver::Fixed(Arc::new(move |_| {
            Ok(vec![IpAddr::from([127, 0, 0, lookups.fetch_add(1, std::sync::atomic::Ordering::Relaxed) + 1])])
        }));
        assert!(connect(&target, &moves, LIMIT).await.is_err());
        assert_eq!(connect(&target, &moves, LIMIT).await.unwrap().1, listener.local_addr().unwrap());
    }
}

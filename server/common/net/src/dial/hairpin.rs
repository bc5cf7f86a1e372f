//! Redirects connections to this process's own external addresses, which many NAT routers cannot loop back (RFC 5382,
//! section 7.2). The table is process-wide because every component that dials a local peer needs it.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use parking_lot::RwLock;

/// One entry per forwarded port. Entries stay valid when a listener closes, since the router still forwards its port.
static FORWARDED: RwLock<BTreeMap<SocketAddr, SocketAddr>> = RwLock::new(BTreeMap::new());

/// Makes this process connect to `local` whenever it dials `external`.
pub fn register(external: SocketAddr, local: SocketAddr) {
    FORWARDED.write().insert(external, local);
}

pub(super) fn redirect(addr: SocketAddr) -> SocketAddr {
    FORWARDED.read().get(&addr).copied().unwrap_or(addr)
}

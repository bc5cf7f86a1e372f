//! Keeps the peers of a server to themselves while it has accounts, but no cluster.
//!
//! Without certificates, a peer port gives every user's files to any process that connects. So the server's peers
//! accept only the connections that its own process has dialled, and dial only each other.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{Shutdown, SocketAddr, TcpStream as Socket};
use std::os::fd::AsFd as _;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::net::TcpStream;

pub const REFUSAL: &str = "this server has accounts but no cluster, so its peers refuse other processes, which would get \
     every user's files. Create a cluster with `grapevine cluster init` and enrol them, or pass --allow-unauthenticated \
     to the server";

/// Shared by all peers of one process, and its bridge.
#[derive(Debug, Default)]
pub struct Enclosure(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    is_closed: bool,
    /// The process's listeners, each with the sources of its own connections that are yet to be accepted.
    listeners: BTreeMap<SocketAddr, BTreeSet<SocketAddr>>,
    /// The connections to other processes, which must end when the first user is added.
    outside: Vec<Weak<Socket>>,
    has_refused: bool,
}

/// A second handle to a connection with another process. Its owner must drop it along with the connection.
pub(crate) type Tether = Option<Arc<Socket>>;

/// Counts a listener as the process's own until it is dropped.
#[derive(Debug)]
pub struct OwnListener(Arc<Enclosure>, SocketAddr);

impl Drop for OwnListener {
    fn drop(&mut self) {
        self.0.0.lock().listeners.remove(&self.1);
    }
}

impl Enclosure {
    /// `bound` is a loopback address.
    pub fn listen(self: &Arc<Self>, bound: SocketAddr) -> OwnListener {
        self.0.lock().listeners.insert(bound, BTreeSet::new());
        OwnListener(Arc::clone(self), bound)
    }

    /// Ends all connections to other processes, and refuses further ones.
    pub fn close(&self) {
        let mut state = self.0.lock();
        state.is_closed = true;
        for socket in std::mem::take(&mut state.outside).iter().filter_map(Weak::upgrade) {
            // It may have ended already.
            drop(socket.shutdown(Shutdown::Both));
        }
    }

    /// Returns whether another process has been refused since the last call.
    pub fn take_refusal(&self) -> bool {
        std::mem::take(&mut self.0.lock().has_refused)
    }

    /// Must precede the first write, after which the listener calls [`Self::accepted`].
    pub(crate) fn dialled(&self, stream: &TcpStream) -> io::Result<Tether> {
        let mut state = self.0.lock();
        match state.listeners.get_mut(&stream.peer_addr()?) {
            Some(sources) => {
                sources.insert(stream.local_addr()?);
                Ok(None)
            }
            None => state.admit_outsider(stream),
        }
    }

    pub(crate) fn accepted(&self, stream: &TcpStream, remote: SocketAddr) -> io::Result<Tether> {
        if self.forget(stream, remote) { Ok(None) } else { self.0.lock().admit_outsider(stream) }
    }

    /// Returns whether this process has dialled the connection. Another process may get its source port later.
    pub(crate) fn forget(&self, stream: &TcpStream, remote: SocketAddr) -> bool {
        let Ok(listener) = stream.local_addr() else { return false };
        self.0.lock().listeners.get_mut(&listener).is_some_and(|sources| sources.remove(&remote))
    }
}

impl State {
    fn admit_outsider(&mut self, stream: &TcpStream) -> io::Result<Tether> {
        if self.is_closed {
            self.has_refused = true;
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, REFUSAL));
        }

        let socket = Arc::new(Socket::from(stream.as_fd().try_clone_to_owned()?));
        self.outside.retain(|socket| socket.strong_count() > 0);
        self.outside.push(Arc::downgrade(&socket));
        Ok(Some(socket))
    }
}

//! A TCP proxy that counts bytes, simulates outages, and cuts a PostgreSQL connection around a commit.

use std::io::{self, Read as _, Write as _};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use crate::pause;

/// PostgreSQL's simple query message for `COMMIT`.
const COMMIT: &[u8] = b"Q\0\0\0\x0bCOMMIT\0";
/// Long enough for the server to commit, and for the client to ask for the outcome.
const CUT_PAUSE: Duration = Duration::from_millis(700);

/// When the client loses its connection, relative to the commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cut {
    /// The server never receives the commit.
    Before,
    /// The server receives the commit only after the client has lost the connection.
    During,
    /// The server commits, and its response is lost.
    After,
}

#[derive(Debug, Clone)]
pub struct Proxy {
    pub port: u16,
    state: Arc<State>,
}

#[derive(Debug, Default)]
struct State {
    is_down: AtomicBool,
    response_bytes: AtomicU64,
    clients: Mutex<Vec<Arc<TcpStream>>>,
    /// Applies to the next transaction that contains the text.
    cut: Mutex<Option<(Cut, String)>>,
}

impl Proxy {
    /// Forwards connections to `target` on loopback until the process exits.
    pub fn start(target: u16) -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let proxy = Self { port: listener.local_addr().unwrap().port(), state: Arc::default() };
        let state = Arc::clone(&proxy.state);
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let state = Arc::clone(&state);
                thread::spawn(move || state.serve(&Arc::new(client), target));
            }
        });
        proxy
    }

    /// While down, closes every connection.
    pub fn set_down(&self, is_down: bool) {
        let clients = self.state.clients.lock().unwrap();
        self.state.is_down.store(is_down, Ordering::Relaxed);
        clients.iter().filter(|_| is_down).for_each(|client| drop(client.shutdown(Shutdown::Both)));
    }

    pub fn response_bytes(&self) -> u64 {
        self.state.response_bytes.load(Ordering::Relaxed)
    }

    /// Cuts the next transaction that contains `text`.
    pub fn cut(&self, cut: Cut, text: &str) {
        *self.state.cut.lock().unwrap() = Some((cut, text.to_owned()));
    }

    pub fn has_cut(&self) -> bool {
        self.state.cut.lock().unwrap().is_none()
    }
}

impl State {
    fn serve(&self, client: &Arc<TcpStream>, target: u16) -> io::Result<()> {
        let server = TcpStream::connect((Ipv4Addr::LOCALHOST, target))?;
        client.set_nodelay(true).and(server.set_nodelay(true))?;
        let mut clients = self.clients.lock().unwrap();
        if self.is_down.load(Ordering::Relaxed) {
            return Ok(());
        }
        clients.push(Arc::clone(client));
        drop(clients);
        let is_muted = AtomicBool::new(false);
        thread::scope(|scope| {
            scope.spawn(|| self.forward_responses(&server, client, &is_muted).and(client.shutdown(Shutdown::Both)));
            drop(self.forward_requests(client, &server, &is_muted));
            drop([&server, client].map(|stream| stream.shutdown(Shutdown::Both)));
        });
        self.clients.lock().unwrap().retain(|other| !Arc::ptr_eq(other, client));
        Ok(())
    }

    fn forward_responses(
        &self,
        mut server: &TcpStream,
        mut client: &TcpStream,
        is_muted: &AtomicBool,
    ) -> io::Result<()> {
        let mut buffer = vec![0; 1 << 16];
        while let count @ 1.. = server.read(&mut buffer)? {
            self.response_bytes.fetch_add(count as u64, Ordering::Relaxed);
            if !is_muted.load(Ordering::SeqCst) {
                client.write_all(buffer.split_at(count).0)?;
            }
        }
        Ok(())
    }

    fn forward_requests(
        &self,
        mut client: &TcpStream,
        mut server: &TcpStream,
        is_muted: &AtomicBool,
    ) -> io::Result<()> {
        let (mut buffer, mut armed) = (vec![0; 1 << 16], None);
        while let count @ 1.. = client.read(&mut buffer)? {
            let data = buffer.split_at(count).0;
            armed = armed.or_else(|| {
                Some(self.cut.lock().unwrap().take_if(|(_, text)| find(data, text.as_bytes()).is_some())?.0)
            });
            let Some((cut, at)) = armed.and_then(|cut| Some((cut, find(data, COMMIT)?))) else {
                server.write_all(data)?;
                continue;
            };
            is_muted.store(true, Ordering::SeqCst);
            server.write_all(data.split_at(at).0)?;
            if cut == Cut::During {
                client.shutdown(Shutdown::Both)?;
                pause(CUT_PAUSE);
            }
            if cut != Cut::Before {
                server.write_all(COMMIT)?;
                pause(CUT_PAUSE);
            }
            break;
        }
        Ok(())
    }
}

fn find(data: &[u8], text: &[u8]) -> Option<usize> {
    data.windows(text.len()).position(|window| window == text)
}

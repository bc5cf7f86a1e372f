//! A TCP proxy that counts bytes, simulates outages, and cuts a PostgreSQL connection around a commit.

use std::io::{self, Read as _, Write as _};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use crate::pause;

/// PostgreSQL's simple query message for `COMMIT`.
const COMMIT: &[u8] = b"Q\0\0\0\x0bCOMMIT\0";
/// A query whose result shows that the server has run everything sent before it.
const BARRIER_QUERY: &[u8] = b"Q\0\0\0\x15SELECT 'barrier'\0";
const BARRIER_RESULT: &[u8] = b"barrier";
/// Time for the client to ask for the outcome while the transaction is still open.
const CUT_PAUSE: Duration = Duration::from_millis(700);
const CUT_TIMEOUT: Duration = Duration::from_mins(1);

/// When the client loses its connection, relative to the commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cut {
    /// The server never receives the commit.
    Before,
    /// The server receives the statements and the commit only in [`PendingCut::finish`].
    Delayed,
    /// The server runs the statements, and receives the commit only after the client has lost the connection.
    During,
    /// The server commits, and its response is lost.
    After,
}

/// The test's end of a cut.
#[derive(Debug)]
pub struct PendingCut {
    resume: Sender<()>,
    done: Receiver<()>,
}

/// The proxy's end of a cut.
#[derive(Debug)]
struct PlannedCut {
    cut: Cut,
    text: String,
    resume: Receiver<()>,
    done: Sender<()>,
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
    cut: Mutex<Option<PlannedCut>>,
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

    /// Cuts the next transaction that contains `text`. The client must pipeline everything from there to its commit.
    pub fn cut(&self, cut: Cut, text: &str) -> PendingCut {
        let ((send_resume, resume), (done, receive_done)) = (channel(), channel());
        *self.state.cut.lock().unwrap() = Some(PlannedCut { cut, text: text.to_owned(), resume, done });
        PendingCut { resume: send_resume, done: receive_done }
    }
}

impl PendingCut {
    /// Waits until the server has run all that it will receive of the transaction.
    pub fn finish(self) {
        drop(self.resume);
        assert_eq!(self.done.recv_timeout(CUT_TIMEOUT), Ok(()), "no commit was cut");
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
        let (is_muted, (barrier_passed, barriers)) = (Mutex::new(false), channel());
        thread::scope(|scope| {
            scope.spawn(|| {
                self.forward_responses(&server, client, &is_muted, &barrier_passed).and(client.shutdown(Shutdown::Both))
            });
            if let Ok(Some((planned, statements))) = self.forward_requests(client, &server) {
                *is_muted.lock().unwrap() = true;
                drop(planned.run(&statements, client, &server, &barriers));
            }
            drop([&server, client].map(|stream| stream.shutdown(Shutdown::Both)));
        });
        self.clients.lock().unwrap().retain(|other| !Arc::ptr_eq(other, client));
        Ok(())
    }

    fn forward_responses(
        &self,
        mut server: &TcpStream,
        mut client: &TcpStream,
        is_muted: &Mutex<bool>,
        barrier_passed: &Sender<()>,
    ) -> io::Result<()> {
        let mut buffer = vec![0; 1 << 16];
        while let count @ 1.. = server.read(&mut buffer)? {
            self.response_bytes.fetch_add(count as u64, Ordering::Relaxed);
            // Locked during the write, which a cut would otherwise make fail.
            let (data, is_muted) = (buffer.split_at(count).0, is_muted.lock().unwrap());
            if !*is_muted {
                client.write_all(data)?;
            } else if find(data, BARRIER_RESULT).is_some() {
                barrier_passed.send(()).map_err(io::Error::other)?;
            }
        }
        Ok(())
    }

    /// Stops at a transaction to cut, and returns its statements that the server has not received, without the commit.
    fn forward_requests(
        &self,
        mut client: &TcpStream,
        mut server: &TcpStream,
    ) -> io::Result<Option<(PlannedCut, Vec<u8>)>> {
        let (mut buffer, mut held, mut planned) = (vec![0; 1 << 16], Vec::new(), None);
        while let count @ 1.. = client.read(&mut buffer)? {
            let data = buffer.split_at(count).0;
            let applies = |planned: &mut PlannedCut| find(data, planned.text.as_bytes()).is_some();
            planned = planned.or_else(|| self.cut.lock().unwrap().take_if(applies));
            if planned.is_none() {
                server.write_all(data)?;
                continue;
            }
            held.extend(data);
            if let Some(at) = find(&held, COMMIT) {
                held.truncate(at);
                return Ok(planned.zip(Some(held)));
            }
        }
        Ok(None)
    }
}

impl PlannedCut {
    fn run(
        self,
        statements: &[u8],
        client: &TcpStream,
        mut server: &TcpStream,
        barriers: &Receiver<()>,
    ) -> io::Result<()> {
        let mut execute = |requests: &[&[u8]]| {
            server.write_all(&[&requests.concat(), BARRIER_QUERY].concat())?;
            barriers.recv_timeout(CUT_TIMEOUT).map_err(io::Error::other)
        };
        match self.cut {
            Cut::Before => execute(&[statements])?,
            Cut::Delayed => {
                client.shutdown(Shutdown::Both)?;
                self.resume.iter().for_each(drop);
                execute(&[statements, COMMIT])?;
            }
            Cut::During => {
                execute(&[statements])?;
                client.shutdown(Shutdown::Both)?;
                pause(CUT_PAUSE);
                execute(&[COMMIT])?;
            }
            Cut::After => execute(&[statements, COMMIT])?,
        }
        self.done.send(()).map_err(io::Error::other)
    }
}

fn find(data: &[u8], text: &[u8]) -> Option<usize> {
    data.windows(text.len()).position(|window| window == text)
}

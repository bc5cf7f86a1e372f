//! A TCP proxy that counts or records traffic, simulates outages, and cuts HTTP and PostgreSQL connections at chosen points.

mod commit;
mod interruption;

use std::io::{self, Read as _};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::thread;

use parking_lot::Mutex;

use crate::proxy::commit::{BARRIER_RESULT, COMMIT, PlannedCut};
use crate::proxy::interruption::PlannedInterruption;

pub use crate::proxy::commit::{Cut, PendingCut};
pub use crate::proxy::interruption::{Interruption, PendingInterruption};

#[derive(Debug, Clone)]
pub struct Proxy {
    pub port: u16,
    state: Arc<State>,
}

#[derive(Debug, Default)]
struct State {
    target: AtomicU16,
    is_down: AtomicBool,
    request_bytes: AtomicU64,
    response_bytes: AtomicU64,
    /// The traffic in both directions, if it is recorded.
    recording: Option<Mutex<Vec<u8>>>,
    clients: Mutex<Vec<Arc<TcpStream>>>,
    cut: Mutex<Option<PlannedCut>>,
    interruption: Mutex<Option<PlannedInterruption>>,
}

/// The faults applied to one connection's responses.
#[derive(Default)]
struct Responses {
    are_muted: bool,
    interruption: Option<PlannedInterruption>,
}

impl Proxy {
    /// Forwards connections to `target` on loopback until the process exits.
    pub fn start(target: u16) -> Self {
        Self::listen(target, State::default())
    }

    /// Like [`Self::start`], but keeps all traffic in memory.
    pub fn recording(target: u16) -> Self {
        Self::listen(target, State { recording: Some(Mutex::default()), ..State::default() })
    }

    fn listen(target: u16, state: State) -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let proxy = Self { port: listener.local_addr().unwrap().port(), state: Arc::new(state) };
        proxy.set_target(target);
        let state = Arc::clone(&proxy.state);
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let state = Arc::clone(&state);
                thread::spawn(move || state.serve(&Arc::new(client)));
            }
        });
        proxy
    }

    /// Forwards new connections to `target`. Open ones stay, as with a load balancer.
    pub fn set_target(&self, target: u16) {
        self.state.target.store(target, Ordering::Relaxed);
    }

    /// While down, closes every connection.
    pub fn set_down(&self, is_down: bool) {
        let clients = self.state.clients.lock();
        self.state.is_down.store(is_down, Ordering::Relaxed);
        clients.iter().filter(|_| is_down).for_each(|client| drop(client.shutdown(Shutdown::Both)));
    }

    pub fn request_bytes(&self) -> u64 {
        self.state.request_bytes.load(Ordering::Relaxed)
    }

    pub fn response_bytes(&self) -> u64 {
        self.state.response_bytes.load(Ordering::Relaxed)
    }

    /// Counts the occurrences of `text` in the recorded traffic.
    pub fn count(&self, text: &str) -> usize {
        let recording = self.state.recording.as_ref().unwrap().lock();
        recording.windows(text.len()).filter(|window| *window == text.as_bytes()).count()
    }

    pub fn contains(&self, text: &str) -> bool {
        self.count(text) > 0
    }

    /// Cuts the next transaction that contains `text`. The client must pipeline everything from there to its commit.
    pub fn cut(&self, cut: Cut, text: &str) -> PendingCut {
        let (planned, pending) = PlannedCut::new(cut, text);
        *self.state.cut.lock() = Some(planned);
        pending
    }

    /// Interrupts the next HTTP exchange whose request begins with `request_start`.
    pub fn interrupt(&self, request_start: &'static str, at: Interruption) -> PendingInterruption {
        let (planned, pending) = PlannedInterruption::new(self.port, request_start, at);
        *self.state.interruption.lock() = Some(planned);
        pending
    }
}

impl State {
    fn serve(&self, client: &Arc<TcpStream>) -> io::Result<()> {
        let server = TcpStream::connect((Ipv4Addr::LOCALHOST, self.target.load(Ordering::Relaxed)))?;
        client.set_nodelay(true).and(server.set_nodelay(true))?;
        let mut clients = self.clients.lock();
        if self.is_down.load(Ordering::Relaxed) {
            return Ok(());
        }
        clients.push(Arc::clone(client));
        drop(clients);
        let responses = Mutex::default();
        let (barrier_passed, barriers) = channel();
        thread::scope(|scope| {
            scope.spawn(|| {
                self.forward_responses(&server, client, &responses, &barrier_passed)
                    .and(client.shutdown(Shutdown::Both))
            });
            if let Ok(Some((planned, statements))) = self.forward_requests(client, &server, &responses) {
                responses.lock().are_muted = true;
                drop(planned.run(&statements, client, &server, &barriers));
            }
            drop([&server, client].map(|stream| stream.shutdown(Shutdown::Both)));
        });
        self.clients.lock().retain(|other| !Arc::ptr_eq(other, client));
        Ok(())
    }

    fn record(&self, counter: &AtomicU64, data: &[u8]) {
        counter.fetch_add(data.len() as u64, Ordering::Relaxed);
        if let Some(recording) = &self.recording {
            recording.lock().extend(data);
        }
    }

    fn forward_responses(
        &self,
        mut server: &TcpStream,
        client: &TcpStream,
        responses: &Mutex<Responses>,
        barrier_passed: &Sender<()>,
    ) -> io::Result<()> {
        let mut buffer = vec![0; 1 << 16];
        while let count @ 1.. = server.read(&mut buffer)? {
            let data = buffer.split_at(count).0;
            self.record(&self.response_bytes, data);
            // Locked during the write, which a cut would otherwise make fail.
            let mut responses = responses.lock();
            if !responses.are_muted {
                PlannedInterruption::forward(&mut responses.interruption, data, client)?;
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
        server: &TcpStream,
        responses: &Mutex<Responses>,
    ) -> io::Result<Option<(PlannedCut, Vec<u8>)>> {
        let mut buffer = vec![0; 1 << 16];
        let mut held = Vec::new();
        let mut cut = None;
        let mut interruption = None;
        while let count @ 1.. = client.read(&mut buffer)? {
            let data = buffer.split_at(count).0;
            self.record(&self.request_bytes, data);
            // An HTTP client waits for each response, so a request begins a read.
            match self.interruption.lock().take_if(|planned| data.starts_with(planned.request_start.as_bytes())) {
                Some(planned) if matches!(planned.remaining, Interruption::Response(_)) => {
                    responses.lock().interruption = Some(planned);
                }
                planned => interruption = interruption.or(planned),
            }
            cut = cut.or_else(|| self.cut.lock().take_if(|planned| find(data, planned.text.as_bytes()).is_some()));
            if cut.is_none() {
                PlannedInterruption::forward(&mut interruption, data, server)?;
                continue;
            }
            held.extend(data);
            if let Some(at) = find(&held, COMMIT) {
                held.truncate(at);
                return Ok(cut.zip(Some(held)));
            }
        }
        Ok(None)
    }
}

fn find(data: &[u8], text: &[u8]) -> Option<usize> {
    data.windows(text.len()).position(|window| window == text)
}

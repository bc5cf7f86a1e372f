//! Cuts a PostgreSQL connection around a commit.

use std::io::{self, Write as _};
use std::net::{Shutdown, TcpStream};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use crate::wait::{TIMEOUT, pause};

/// PostgreSQL's simple query message for `COMMIT`.
pub(super) const COMMIT: &[u8] = b"Q\0\0\0\x0bCOMMIT\0";
/// A query whose result shows that the server has run everything sent before it.
const BARRIER_QUERY: &[u8] = b"Q\0\0\0\x15SELECT 'barrier'\0";
pub(super) const BARRIER_RESULT: &[u8] = b"barrier";
/// Time for the client to ask for the outcome while the transaction is still open.
const CUT_PAUSE: Duration = Duration::from_millis(700);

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
pub(super) struct PlannedCut {
    cut: Cut,
    pub(super) text: String,
    resume: Receiver<()>,
    done: Sender<()>,
}

impl PendingCut {
    /// Waits until the server has run all that it will receive of the transaction.
    pub fn finish(self) {
        drop(self.resume);
        assert_eq!(self.done.recv_timeout(TIMEOUT), Ok(()), "no commit was cut");
    }
}

impl PlannedCut {
    pub(super) fn new(cut: Cut, text: &str) -> (Self, PendingCut) {
        let (send_resume, resume) = channel();
        let (done, receive_done) = channel();
        (Self { cut, text: text.to_owned(), resume, done }, PendingCut { resume: send_resume, done: receive_done })
    }

    pub(super) fn run(
        self,
        statements: &[u8],
        client: &TcpStream,
        mut server: &TcpStream,
        barriers: &Receiver<()>,
    ) -> io::Result<()> {
        let mut execute = |requests: &[&[u8]]| {
            server.write_all(&[&requests.concat(), BARRIER_QUERY].concat())?;
            barriers.recv_timeout(TIMEOUT).map_err(io::Error::other)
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

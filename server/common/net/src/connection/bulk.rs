//! Connections for blob transfers, which send from files and read into the caller's buffers. They can move from the
//! accepting runtime to another one.

use std::cell::RefCell;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;

use grapevine_base::os;
use tokio::io::Interest;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::connection::tls_session::Session;
use crate::connection::{Connection, WRITE_TIMEOUT, encrypt_if_tls, write_all};
use crate::enclosure::Tether;
use crate::pki::certificates::Member;
use crate::pki::clearance::Clearance;

const CIPHERTEXT_BYTES: usize = 256 * 1024;
/// Bytes of a file copied at a time. Estimated to fit in the CPU cache.
const PIECE_BYTES: u64 = 128 * 1024;

/// A connection being moved from one Tokio runtime to another.
#[derive(Debug)]
pub struct Detached(std::net::TcpStream, Option<Arc<Session>>, Tether);

/// A blob transfer connection. Supports concurrent reading and writing.
#[derive(Debug)]
pub struct Bulk {
    stream: TcpStream,
    session: Option<Arc<Session>>,
    _tether: Tether,
}

impl Connection {
    /// Deregisters the socket from the current runtime. Data already read is not carried over.
    ///
    /// # Errors
    /// Fails if the socket cannot be deregistered.
    pub fn detach(self) -> io::Result<Detached> {
        Ok(Detached(self.stream.into_std()?, self.session, self.tether))
    }
}

impl Detached {
    /// Registers the socket with the current runtime.
    ///
    /// # Errors
    /// Fails if the socket cannot be registered.
    pub fn attach(self) -> io::Result<Bulk> {
        Ok(Bulk { stream: TcpStream::from_std(self.0)?, session: self.1, _tether: self.2 })
    }
}

impl Bulk {
    /// Returns the authenticated remote identity, or `None` without TLS.
    pub fn member(&self) -> Option<Member> {
        self.session.as_ref().map(|session| session.member)
    }

    pub fn clearance(&self) -> Clearance {
        self.session.as_ref().map_or_default(|session| session.clearance())
    }

    /// Reads into `buffer`. Returns the byte count, or 0 at end of stream. Cancel safe.
    ///
    /// # Errors
    /// Fails if the connection is broken.
    pub async fn read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        let Some(session) = &self.session else { return self.read_when_ready(|stream| stream.try_read(buffer)).await };
        loop {
            // Drain buffered plaintext first.
            match session.decrypt(&[], buffer)? {
                Some(0) => {}
                buffered => return Ok(buffered.unwrap_or_default()),
            }
            let read = |stream: &TcpStream| {
                CIPHERTEXT_BUFFER.with_borrow_mut(|ciphertext| {
                    let capacity = buffer.len().min(ciphertext.len());
                    let count = stream.try_read(ciphertext.get_mut(..capacity).unwrap_or_default())?;
                    if count == 0 {
                        Ok(None)
                    } else {
                        session.decrypt(ciphertext.get(..count).unwrap_or_default(), buffer)
                    }
                })
            };
            match self.read_when_ready(read).await? {
                // A partial TLS record yields no plaintext.
                Some(0) => {}
                received => return Ok(received.unwrap_or_default()),
            }
        }
    }

    /// Calls `read` once the socket is readable, retrying on `WouldBlock`.
    async fn read_when_ready<T>(&self, mut read: impl FnMut(&TcpStream) -> io::Result<T>) -> io::Result<T> {
        loop {
            self.stream.readable().await?;
            match read(&self.stream) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                read => return read,
            }
        }
    }

    /// Writes all of `bytes`. Not cancel safe: discard the connection if the future is dropped.
    ///
    /// # Errors
    /// Fails if the write stalls for [`WRITE_TIMEOUT`] or the connection is broken.
    pub async fn write_all(&self, bytes: &[u8]) -> io::Result<()> {
        write_all(&self.stream, &encrypt_if_tls(self.session.as_deref(), bytes)?).await
    }

    /// Sends a byte range of `file`, with `sendfile` if the connection is unencrypted. Not cancel safe: discard the
    /// connection if the future is dropped.
    ///
    /// # Errors
    /// Fails if the file is unreadable or too short, or for the same reasons as [`Bulk::write_all`].
    pub async fn send_file(&self, file: &File, range: Range<u64>) -> io::Result<()> {
        if self.session.is_some() {
            return self.copy_file(file, range).await;
        }
        let mut offset = range.start;
        while offset < range.end {
            timeout(WRITE_TIMEOUT, self.stream.writable()).await??;
            let left = usize::try_from(range.end - offset).unwrap_or(usize::MAX);
            let send = || Ok(os::send_file(&self.stream, file, &mut offset, left)?);
            match self.stream.try_io(Interest::WRITABLE, send) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                // File systems and sandboxes refuse `sendfile` with various codes. A real error recurs in the copy.
                Err(_) => return self.copy_file(file, offset..range.end).await,
            }
        }
        Ok(())
    }

    async fn copy_file(&self, file: &File, mut range: Range<u64>) -> io::Result<()> {
        let mut bytes = Vec::new();
        while !range.is_empty() {
            let end = range.end.min(range.start + PIECE_BYTES);
            bytes.resize(usize::try_from(end - range.start).unwrap_or_default(), 0);
            file.read_exact_at(&mut bytes, range.start)?;
            self.write_all(&bytes).await?;
            range.start = end;
        }
        Ok(())
    }
}

thread_local! {
    /// Ciphertext buffer shared by the thread's connections, each of which needs it for one read only.
    static CIPHERTEXT_BUFFER: RefCell<Vec<u8>> = RefCell::new(vec![0; CIPHERTEXT_BYTES]);
}

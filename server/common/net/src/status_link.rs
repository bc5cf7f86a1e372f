//! A status connection: length-delimited messages over a peer connection.

use std::io;
use std::net::SocketAddr;

use bytes::{Bytes, BytesMut};
use shared::format::printable;
use shared::ids::PeerId;
use shared::wire::status::{FIRST_BYTE, MAX_FRAME_BYTES, Message, StatusError};
use tokio_util::codec::{Decoder as _, Encoder as _, LengthDelimitedCodec};

use crate::connection::bulk::Bulk;
use crate::connection::{Connection, WRITE_TIMEOUT};
use crate::dial::{HostPort, Resolver};
use crate::pki::credentials::Credentials;

/// Size of one read. Small, because every idle connection holds a buffer of this size.
const READ_BYTES: usize = 4096;

#[derive(Debug, thiserror::Error)]
pub enum LinkError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the connection was closed")]
    Closed,
    #[error("status message exceeds the limit of {MAX_FRAME_BYTES} bytes")]
    TooLarge,
    #[error(transparent)]
    Invalid(#[from] StatusError),
    #[error("the peer at this address does not accept status reports; it is not a server")]
    NotAServer,
    #[error("the server refused the connection: {}", printable(.0))]
    Refused(String),
}

#[derive(Debug)]
pub struct Link {
    connection: Bulk,
    remote: SocketAddr,
    codec: LengthDelimitedCodec,
    received: BytesMut,
}

impl Link {
    fn new(connection: Connection) -> io::Result<Self> {
        let codec = LengthDelimitedCodec::builder().max_frame_length(MAX_FRAME_BYTES).new_codec();
        let remote = connection.remote();
        Ok(Self { connection: connection.detach()?.attach()?, remote, codec, received: BytesMut::new() })
    }

    pub fn remote(&self) -> SocketAddr {
        self.remote
    }

    /// Returns the peer at the other end, if its certificate says so. It may be any of a server's peers.
    pub fn peer(&self) -> Option<PeerId> {
        self.connection.member().map(|member| member.peer)
    }

    /// Connects to a server, which speaks first. In a cluster, only a member with the `api` role is a server.
    ///
    /// # Errors
    /// Fails if the address is unreachable or does not belong to a server.
    pub async fn dial(to: &HostPort, credentials: &Credentials) -> Result<Self, LinkError> {
        let mut connection = Connection::dial(to, &Resolver::System, credentials).await?;
        if credentials.uses_tls() && !connection.is_api_member() {
            return Err(LinkError::NotAServer);
        }
        // Servers do not respond to heartbeats, so TCP must detect a dead path, in time to reconnect before the server
        // counts this machine as offline.
        connection.limit_unacknowledged(WRITE_TIMEOUT);
        connection.write_all(&[FIRST_BYTE]).await?;
        Ok(Self::new(connection)?)
    }

    /// Takes over an inbound connection whose next byte is [`FIRST_BYTE`].
    pub async fn accept(connection: Connection) -> io::Result<Self> {
        let link = Self::new(connection)?;
        link.connection.read(&mut [0]).await?;
        Ok(link)
    }

    /// Sends one message. Not cancel safe: discard the link if the future is dropped.
    ///
    /// # Errors
    /// Fails if the message exceeds a limit, or the connection is broken or stalled.
    pub async fn send(&mut self, message: &impl Message) -> Result<(), LinkError> {
        let mut frame = BytesMut::new();
        self.codec.encode(Bytes::from(message.encode()?), &mut frame).map_err(|_length| LinkError::TooLarge)?;
        Ok(self.connection.write_all(&frame).await?)
    }

    /// Receives the next message of a known kind. Cancel safe.
    ///
    /// # Errors
    /// Fails if the message is invalid or the connection ends.
    pub async fn receive<M: Message>(&mut self) -> Result<M, LinkError> {
        let mut buffer = [0; READ_BYTES];
        loop {
            // Socket reads that never block would otherwise monopolise the thread.
            tokio::task::coop::consume_budget().await;
            if let Some(frame) = self.codec.decode(&mut self.received).map_err(|_length| LinkError::TooLarge)? {
                if self.received.is_empty() {
                    // Release the space of large frames.
                    self.received = BytesMut::new();
                }
                match M::decode(&frame)? {
                    Some(message) => return Ok(message),
                    None => continue,
                }
            }
            match self.connection.read(&mut buffer).await? {
                0 => return Err(LinkError::Closed),
                count => self.received.extend_from_slice(buffer.get(..count).unwrap_or_default()),
            }
        }
    }
}

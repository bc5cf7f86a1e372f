//! A framed client connection to a peer, which the bridge uses to submit changes.

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use shared::gossip::affiliation::{listed_servers, server_of};
use shared::wire::frame::{self, FrameError};
use shared::wire::peer::{DURABLE, Feature, Hello, MAJOR, MINOR, Mismatch, PeerMessage, Purpose, SIGNATURES};
use shared::wire::revocations::RevocationList;
use shared::wire::signed::{Signature, SignedUpdate};
use shared::wire::update::FileUpdate;
use tokio::time::{Instant, timeout};

use crate::connection::codec::{Codec, Decoded};
use crate::connection::{Connection, HELLO_TIMEOUT, WRITE_TIMEOUT};
use crate::dial::{HostPort, Resolver};
use crate::pki::certificates::Member;
use crate::pki::credentials::{Credentials, FORGED_REVOCATIONS};

/// How long the list of servers in a hello counts as current, and how long asking for a new one may take.
const SERVERS_TIME: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
pub enum LinkError {
    #[error("failed to connect to the peer")]
    Unreachable(#[source] io::Error),
    #[error("lost the connection to the peer")]
    Broken(#[source] io::Error),
    #[error("the peer closed the connection")]
    Closed,
    #[error("timed out waiting for the peer to {0}")]
    Silent(&'static str),
    #[error("the peer disconnected: {0}")]
    Goodbye(String),
    #[error("failed to encode peer message")]
    Frame(#[from] FrameError),
    #[error("the peer sent an invalid message: {0}")]
    Unreadable(String),
    #[error("the peer's first message was not a hello")]
    NoHello,
    #[error("the peer uses the legacy JSON lines protocol and cannot be the bridge's entry peer")]
    Original,
    /// The remote end uses another protocol, such as HTTP.
    #[error("the remote end is not a Grapevine peer: {0}")]
    NoPeer(String),
    #[error("certificate does not match the claimed peer ID")]
    Another,
    #[error("the peer uses protocol version {0}, expected {MAJOR}")]
    Major(u16),
    #[error("the peer belongs to the cluster {0:?}")]
    Cluster(String),
    #[error("the peer does not support signatures, which this cluster requires; upgrade it or add another --peer")]
    NoSignatures,
}

/// A client connection that has completed the hello exchange.
#[derive(Debug)]
pub struct Link {
    /// The peer's address as configured.
    pub entry: HostPort,
    /// The resolved address in use.
    pub addr: SocketAddr,
    /// Whether the peer persists the changes it accepts.
    pub durable: bool,
    supports_signatures: bool,
    cluster: String,
    /// The short IDs of the servers that the peer knew at `listed_at`. A cluster's peer lists none.
    servers: BTreeSet<u64>,
    listed_at: Instant,
    sent_revocations: Option<Arc<RevocationList>>,
    credentials: Credentials,
    connection: Connection,
    codec: Codec,
    /// Frames that the next [`Self::flush`] sends.
    unsent: Vec<u8>,
    /// Decoded messages not yet returned to the caller.
    pending: VecDeque<PeerMessage>,
    /// Decoding error to return after the pending messages.
    failure: Option<LinkError>,
}

impl Link {
    /// Connects to `entry` and exchanges hellos.
    ///
    /// # Errors
    /// Fails if the address is unreachable or is not a compatible peer of `cluster`.
    pub async fn open(entry: HostPort, credentials: &Credentials, cluster: &str) -> Result<Self, LinkError> {
        let connection =
            Connection::dial(&entry, &Resolver::System, credentials).await.map_err(LinkError::Unreachable)?;
        let mut link = Self {
            entry,
            addr: connection.remote(),
            durable: false,
            supports_signatures: false,
            cluster: cluster.to_owned(),
            servers: BTreeSet::new(),
            listed_at: Instant::now(),
            sent_revocations: None,
            credentials: credentials.clone(),
            connection,
            codec: Codec::Unknown { original: true },
            unsent: Vec::new(),
            pending: VecDeque::new(),
            failure: None,
        };
        let hello = Hello {
            major: MAJOR,
            minor: MINOR,
            cluster: cluster.to_owned(),
            peer: credentials.peer(),
            listen: None,
            purpose: Purpose::Submit,
            presence: None,
            features: vec![Feature { name: SIGNATURES.to_owned(), version: 1 }],
        };
        link.send(&PeerMessage::Hello(hello)).await?;
        let first = timeout(HELLO_TIMEOUT, link.next_message())
            .await
            .map_err(|_elapsed| LinkError::Silent("send its hello"))??;
        let theirs = check_hello(first, cluster, link.connection.member())?;
        link.durable = theirs.offers(DURABLE).is_some();
        link.supports_signatures = theirs.offers(SIGNATURES).is_some();
        link.servers = listed_servers(&theirs);
        link.check_signature_support()?;
        Ok(link)
    }

    /// Returns whether the peer is known to belong to the fleet that `update` comes from, or can verify that itself.
    pub fn knows_origin(&self, update: &FileUpdate) -> bool {
        self.credentials.uses_tls() || server_of(update).is_none_or(|server| self.servers.contains(&server))
    }

    /// Returns whether the peer now knows the server of `update`, or still knows none. It then learns of that one.
    pub async fn accepts_origin(&mut self, update: &FileUpdate) -> bool {
        // Only a hello lists the servers, and one may have joined the overlay since.
        if self.listed_at.elapsed() >= SERVERS_TIME {
            let probe = timeout(SERVERS_TIME, Self::open(self.addr.into(), &self.credentials, &self.cluster)).await;
            if let Ok(Ok(probe)) = probe {
                self.servers = probe.servers;
            }
            self.listed_at = Instant::now();
        }

        if self.servers.is_empty() {
            self.servers.extend(server_of(update));
        }
        self.knows_origin(update)
    }

    /// Submits an update at the next [`Self::flush`], with its signature if the peer supports signatures.
    ///
    /// # Errors
    /// Fails like [`Self::send`], or if the cluster requires signatures and the peer does not support them.
    pub async fn submit(
        &mut self,
        request: u64,
        update: Arc<FileUpdate>,
        signature: Option<Signature>,
        content_at: Option<SocketAddr>,
    ) -> Result<(), LinkError> {
        self.check_signature_support()?;
        self.send_new_revocations().await?;
        let message = match signature.filter(|_| self.supports_signatures) {
            Some(signature) => {
                PeerMessage::SignedSubmit { request, signed: Arc::new(SignedUpdate { update, signature }), content_at }
            }
            None => PeerMessage::Submit { request, update, content_at },
        };
        self.unsent.extend(frame::encode(&message)?);
        Ok(())
    }

    /// Sends the revocation list if it has changed. It carries the policy without which a peer drops signatures.
    async fn send_new_revocations(&mut self) -> Result<(), LinkError> {
        let newest = self.credentials.tls_context().and_then(|tls| tls.revocations.newest());
        if let Some(list) = newest.filter(|list| self.sent_revocations.as_ref() != Some(list)) {
            self.send(&PeerMessage::Revocations(list.clone())).await?;
            self.sent_revocations = Some(list);
        }
        Ok(())
    }

    /// Fails if the peer would lose a required signature. The requirement can begin while the link is open.
    fn check_signature_support(&self) -> Result<(), LinkError> {
        if !self.supports_signatures && self.credentials.requires_signatures() {
            return Err(LinkError::NoSignatures);
        }
        Ok(())
    }

    /// Sends one message.
    ///
    /// # Errors
    /// Fails if encoding or writing fails. The link stays usable only after [`LinkError::Frame`].
    pub async fn send(&mut self, message: &PeerMessage) -> Result<(), LinkError> {
        self.unsent.extend(frame::encode(message)?);
        self.flush().await
    }

    /// # Errors
    /// Fails if writing fails.
    pub async fn flush(&mut self) -> Result<(), LinkError> {
        let frames = std::mem::take(&mut self.unsent);
        if frames.is_empty() {
            return Ok(());
        }
        let written = timeout(WRITE_TIMEOUT, self.connection.write_all(&frames)).await;
        written.map_err(|_elapsed| LinkError::Silent("accept a frame"))?.map_err(LinkError::Broken)
    }

    /// Receives the next message. Cancel safe.
    ///
    /// # Errors
    /// Fails if the connection closes, the peer sends invalid data, or it lacks signature support that is now required.
    pub async fn receive(&mut self) -> Result<PeerMessage, LinkError> {
        let message = self.next_message().await?;
        self.check_signature_support()?;
        Ok(message)
    }

    async fn next_message(&mut self) -> Result<PeerMessage, LinkError> {
        loop {
            match self.pending.pop_front() {
                Some(PeerMessage::Revocations(list)) if self.credentials.tls_context().is_some() => {
                    if !self.credentials.take(list).await {
                        return Err(LinkError::Unreadable(FORGED_REVOCATIONS.to_owned()));
                    }
                    continue;
                }
                Some(message) => return Ok(message),
                None => {}
            }
            if let Some(failure) = self.failure.take() {
                return Err(failure);
            }
            if self.connection.hear(&mut self.codec).await.map_err(LinkError::Broken)? == 0 {
                return Err(LinkError::Closed);
            }
            let (decoded, failure) = self.codec.take();
            match decoded {
                Decoded::Messages(messages) => self.pending.extend(messages),
                Decoded::Lines(_) => return Err(LinkError::Original),
            }
            self.failure = failure.map(|reason| match &self.codec {
                Codec::Neither(_) => LinkError::NoPeer(reason),
                Codec::Unknown { .. } | Codec::Frames(_) | Codec::Lines(_) => LinkError::Unreadable(reason),
            });
        }
    }
}

fn check_hello(first: PeerMessage, cluster: &str, member: Option<Member>) -> Result<Hello, LinkError> {
    match first {
        PeerMessage::Hello(hello) if member.is_some_and(|member| member.disagrees_with(&hello).is_some()) => {
            Err(LinkError::Another)
        }
        PeerMessage::Hello(hello) => match hello.check(cluster) {
            Ok(()) => Ok(hello),
            Err(Mismatch::Major(theirs)) => Err(LinkError::Major(theirs)),
            Err(Mismatch::Cluster(theirs)) => Err(LinkError::Cluster(theirs)),
        },
        PeerMessage::Goodbye { reason, .. } => Err(LinkError::Goodbye(reason)),
        _ => Err(LinkError::NoHello),
    }
}

//! The enrolment protocol. A new machine dials a peer on a CA machine, verifies its certificate and proves that it
//! holds an invitation.
//!
//! ```text
//! new machine                                          CA machine
//!    ─── TLS, without a client certificate ──────────────▶
//!    ◀── certificate from the CA named in the invitation ─
//!    ─── JoinRequest: invitation ID, proof, public key ──▶
//!    ◀── EnrolmentResponse: certificates or a refusal ────
//! ```

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{SinkExt, StreamExt as _};
use grapevine_base::blocking::spawn_blocking;
use grapevine_base::identity::{Key, peer_id_of, verify_bound};
use rustls::client::Resumption;
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::{Der, ServerName};
use rustls::version::TLS13;
use rustls::{AlertDescription, ClientConfig, ConnectionCommon, RootCertStore};
use serde::Serialize;
use serde::de::DeserializeOwned;
use shared::ids::{ClusterName, PeerId};
use shared::wire::binary;
use shared::wire::enrolment::{Admission, EnrolmentResponse, Invitation, JoinRequest, MAX_BYTES, Renewal, Request};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::{Mutex, Semaphore};
use tokio::time::timeout;
use tokio_rustls::server::TlsStream;
use tokio_rustls::{TlsConnector, client};
use tokio_util::codec::{Framed, LengthDelimitedCodec};

use crate::dial::{self, HostPort, Resolver};
use crate::pki::authority::{AdmissionError, Authority, renewal_request};
use crate::pki::certificates::{self, LeafKind};
use crate::pki::credentials::{CredentialsError, ENROLMENT_ALPN, ca_public_key, machine_certificate};
use crate::pki::key_chain;
use crate::pki::open_invitations::join_request;
use crate::tls::validity;

/// Timeout for each step of the exchange, on either side.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for the response, which waits for those to earlier requests.
const QUEUE_TIMEOUT: Duration = Duration::from_mins(1);
/// Number of requests that may wait. The connections of further ones are closed, and their machines try again.
const MAX_WAITING: usize = 256;
/// TLS exporter label for the channel binding (RFC 8446, section 7.5).
const EXPORTER_LABEL: &[u8] = b"EXPORTER-grapevine-join";

static WAITING: Semaphore = Semaphore::const_new(MAX_WAITING);
/// Requests get it in the order of their arrival. Only its holder uses a blocking thread, which the catalogue needs too.
static TURN: Mutex<()> = Mutex::const_new(());

#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    #[error("invalid address in the invitation: {0}")]
    Nowhere(String),
    #[error("failed to reach the cluster's CA at {place}")]
    Unreachable { place: HostPort, source: io::Error },
    /// The CA refused the request for the given reason.
    #[error("{0}")]
    Refused(String),
    /// The response is not signed by the CA. TLS alone cannot prove that, since any member can complete the handshake.
    #[error("the response did not come from the cluster's CA")]
    NotTheAuthority,
    #[error(transparent)]
    Credentials(#[from] CredentialsError),
}

/// Requests a machine certificate for `key` with an invitation.
pub(super) async fn join(invitation: &Invitation, key: &Key, name: &str) -> Result<Admission, JoinError> {
    let request = |binding: &[u8]| {
        join_request(invitation.secret, key, name, binding).map(Request::Join).map_err(io::Error::other)
    };
    request_certificate(&invitation.place, &invitation.cluster, invitation.authority, key, request).await
}

/// Requests a new certificate from the first peer listed in `admission`.
pub(super) async fn renew(admission: &Admission, key: &Key) -> Result<Admission, JoinError> {
    let known = ca_public_key(admission)?;
    let addr = admission.peers.first().ok_or_else(|| JoinError::Nowhere("no peer address is recorded".to_owned()))?;
    let request =
        |binding: &[u8]| renewal_request(key, admission, binding).map(Request::Renew).map_err(io::Error::other);
    request_certificate(addr, &admission.cluster, known, key, request).await
}

/// Fetches a CA machine's current public key, following cross-certificates from the `known` key.
pub(super) async fn fetch_ca_key(
    addr: &HostPort,
    cluster: &ClusterName,
    known: [u8; 32],
) -> Result<[u8; 32], JoinError> {
    let reached = timeout(TIMEOUT, connect_to_ca(addr, config(cluster, &known)?, known)).await;
    let reached = reached.map_err(io::Error::from).flatten();
    reached.map(|(_stream, newest)| newest).map_err(|source| JoinError::Unreachable { place: addr.clone(), source })
}

/// Builds a TLS client configuration that trusts only the CA public key `authority`.
fn config(cluster: &ClusterName, authority: &[u8; 32]) -> Result<Arc<ClientConfig>, CredentialsError> {
    // Only the key of the root certificate varies, so generate a template and substitute the key.
    let template = certificates::authority(cluster, &Key::generate()?)?;
    let mut roots = RootCertStore::empty();
    roots.add(template.der().clone())?;
    for root in &mut roots.roots {
        let mut key = root.subject_public_key_info.to_vec();
        key.truncate(key.len().saturating_sub(authority.len()));
        key.extend(authority);
        root.subject_public_key_info = Der::from(key);
    }
    let mut config = ClientConfig::builder_with_provider(aws_lc_rs::default_provider().into())
        .with_protocol_versions(&[&TLS13])?
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.alpn_protocols = vec![ENROLMENT_ALPN.to_vec()];
    config.resumption = Resumption::disabled();
    Ok(config.into())
}

/// Connects to a CA machine. Also returns its current public key, following cross-certificates from `known`.
async fn connect_to_ca(
    addr: &HostPort,
    config: Arc<ClientConfig>,
    known: [u8; 32],
) -> io::Result<(client::TlsStream<TcpStream>, [u8; 32])> {
    let (stream, _addr) = dial::connect(addr, &Resolver::System, TIMEOUT).await?;
    let name = ServerName::try_from(LeafKind::Peer.name()).map_err(io::Error::other)?;
    let stream = TlsConnector::from(config).connect(name, stream).await.map_err(explain_handshake_error)?;
    let chain = stream.get_ref().1.peer_certificates();
    // Cross-certificates follow the leaf and machine certificates.
    let newest = key_chain::newest_key(known, chain.and_then(|chain| chain.get(2..)).unwrap_or_default());
    Ok((stream, newest))
}

fn explain_handshake_error(error: io::Error) -> io::Error {
    let cause = error.get_ref().and_then(|error| error.downcast_ref());
    if let Some(reason) = cause.and_then(validity::explain) {
        return io::Error::other(reason);
    }
    let reason = match cause {
        Some(rustls::Error::AlertReceived(AlertDescription::NoApplicationProtocol)) => {
            "that machine does not hold the CA key"
        }
        Some(rustls::Error::InvalidCertificate(_)) => {
            "that peer belongs to another cluster, or the invitation was altered"
        }
        Some(rustls::Error::InvalidMessage(_)) => {
            "that is not the peer port of a cluster member; the dashboard and API use a different port"
        }
        _ => return error,
    };
    io::Error::other(reason)
}

/// Sends the CA a request built from the channel binding, and checks that the returned certificate is for `key`.
/// `known` is the trusted CA public key, which may since have been rotated.
async fn request_certificate(
    addr: &str,
    cluster: &ClusterName,
    known: [u8; 32],
    key: &Key,
    request: impl FnOnce(&[u8]) -> io::Result<Request>,
) -> Result<Admission, JoinError> {
    let addr: HostPort = addr.parse().map_err(JoinError::Nowhere)?;
    let config = config(cluster, &known)?;
    let exchange = async {
        let (stream, newest) = connect_to_ca(&addr, config, known).await?;
        let binding = binding(stream.get_ref().1)?;
        let request = request(&binding)?;
        let mut stream = framed(stream);
        send_message(&mut stream, &request).await?;
        Ok((stream, binding, newest))
    };
    let unreachable = |source| JoinError::Unreachable { place: addr.clone(), source };
    let sent = timeout(TIMEOUT, exchange).await.map_err(io::Error::from).flatten();
    let (mut stream, binding, newest) = sent.map_err(unreachable)?;
    let response = timeout(QUEUE_TIMEOUT, receive_message(&mut stream)).await.map_err(io::Error::from).flatten();
    let response = response.map_err(unreachable)?;
    let admission = verify_response(response, newest, &binding)?;
    let is_mine = certificates::public_key(&machine_certificate(&admission)?).is_ok_and(|of| of == key.public());
    let matches_request = is_mine && admission.cluster == *cluster && ca_public_key(&admission)? == newest;
    if matches_request { Ok(admission) } else { Err(JoinError::NotTheAuthority) }
}

/// Verifies a response against the CA public key and the channel `binding`, then decodes it.
///
/// # Errors
/// Fails if the response is a refusal or is not signed by the CA.
pub(super) fn verify_response(
    response: EnrolmentResponse,
    authority: [u8; 32],
    binding: &[u8],
) -> Result<Admission, JoinError> {
    match response {
        EnrolmentResponse::Refused(reason) => Err(JoinError::Refused(reason)),
        EnrolmentResponse::Admitted { admission, signature }
            if verify_bound(&authority, binding, &admission, &signature) =>
        {
            binary::decode(&admission).map_err(|_newer| JoinError::NotTheAuthority)
        }
        EnrolmentResponse::Admitted { .. } => Err(JoinError::NotTheAuthority),
    }
}

/// An inbound connection that requests enrolment or renewal.
#[derive(Debug)]
pub struct Applicant {
    stream: Box<TlsStream<TcpStream>>,
    authority: Authority,
}

impl Applicant {
    pub(crate) fn new(stream: TlsStream<TcpStream>, authority: Authority) -> Self {
        Self { stream: Box::new(stream), authority }
    }

    /// Reads one request, and fails if it is malformed or the connection breaks or times out.
    pub async fn receive(self) -> io::Result<Application> {
        let Self { stream, authority } = self;
        let binding = binding(stream.get_ref().1)?;
        let mut stream = framed(stream);
        let request = timeout(TIMEOUT, receive_message(&mut stream)).await??;
        Ok(Application { stream, authority, binding, request })
    }
}

/// A request for enrolment or renewal that has yet to be answered.
#[derive(Debug)]
pub struct Application {
    stream: Framed<Box<TlsStream<TcpStream>>, LengthDelimitedCodec>,
    authority: Authority,
    binding: [u8; 32],
    request: Request,
}

impl Application {
    /// Serves the request, unless its machine gives up while it waits. Returns the machine ID and the outcome: `true` for
    /// an enrolment, `false` for a renewal.
    ///
    /// # Errors
    /// Fails if the queue is full, the wait times out or the connection ends.
    pub async fn answer(self) -> io::Result<(PeerId, Result<bool, AdmissionError>)> {
        let Self { mut stream, authority, binding, request } = self;
        let (Request::Join(JoinRequest { key, .. }) | Request::Renew(Renewal { key, .. })) = &request;
        let machine = peer_id_of(key);
        let joins = matches!(request, Request::Join(_));
        let _place = WAITING.try_acquire().map_err(|_full| io::Error::other("too many requests wait for the CA"))?;
        let turn = tokio::select! {
            biased;
            _closed = stream.next() => return Err(io::ErrorKind::ConnectionAborted.into()),
            turn = timeout(QUEUE_TIMEOUT, TURN.lock()) => turn?,
        };
        let admitted = spawn_blocking(move || {
            let _turn = turn;
            let admission = match request {
                Request::Join(join) => authority.admit(&join, &binding),
                Request::Renew(renewal) => authority.renew(&renewal, &binding),
            }?;
            authority.signed_response(&admission, &binding)
        });
        let (response, done) = match admitted.await? {
            Ok(response) => (response, Ok(joins)),
            Err(error) => (EnrolmentResponse::Refused(error.to_string()), Err(error)),
        };
        let respond = async {
            send_message(&mut stream, &response).await?;
            // Flush the response before dropping the connection.
            SinkExt::<Bytes>::close(&mut stream).await
        };
        timeout(TIMEOUT, respond).await??;
        Ok((machine, done))
    }
}

fn binding<Side>(connection: &ConnectionCommon<Side>) -> io::Result<[u8; 32]> {
    connection.export_keying_material([0; 32], EXPORTER_LABEL, None).map_err(io::Error::other)
}

fn framed<S: AsyncRead + AsyncWrite>(stream: S) -> Framed<S, LengthDelimitedCodec> {
    LengthDelimitedCodec::builder().max_frame_length(MAX_BYTES).new_framed(stream)
}

async fn send_message<S: AsyncRead + AsyncWrite + Unpin>(
    stream: &mut Framed<S, LengthDelimitedCodec>,
    value: &impl Serialize,
) -> io::Result<()> {
    stream.send(Bytes::from(binary::encode(value).map_err(io::Error::other)?)).await
}

async fn receive_message<S: AsyncRead + AsyncWrite + Unpin, T: DeserializeOwned>(
    stream: &mut Framed<S, LengthDelimitedCodec>,
) -> io::Result<T> {
    let frame = stream.next().await.ok_or(io::ErrorKind::UnexpectedEof)??;
    binary::decode(&frame).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

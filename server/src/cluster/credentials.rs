//! Mutual TLS 1.3 configuration for peer connections. rustls verifies both ends against the cluster's CA.

use std::fmt;
use std::future::pending;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use rustls::client::{Resumption, WantsClientCert, WebPkiServerVerifier};
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, pem};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, VerifierBuilderError, WantsServerCert, WebPkiClientVerifier};
use rustls::version::TLS13;
use rustls::{ClientConfig, ConfigBuilder, RootCertStore, ServerConfig};
use shared::ids::{ClusterName, ContentHash, PeerId};
use shared::wire::joining::Admission;
use shared::wire::receipts::Receipt;
use shared::wire::revocations::RevocationList;
use tokio::sync::watch;
use tracing::warn;

use crate::cluster::authority::Authority;
use crate::cluster::certificates::{self, Member, Speaker};
use crate::cluster::key::{Key, KeyError};
use crate::cluster::receipts;
use crate::cluster::revocations::{Revocations, Signer};
use crate::dial::HostPort;

/// ALPN identifier (RFC 7301) of the peer protocol, with its major version.
const MEMBERS: &[u8] = b"grapevine/2";
/// Reason for disconnecting a peer that sent a forged revocation list.
pub(crate) const FORGED: &str = "revocation list is not signed by the cluster's CA";
/// Maximum number of remembered addresses that presented an untrusted certificate. An estimate of how many it takes to
/// include a CA machine.
const MOST_DOUBTED: usize = 64;
/// ALPN identifier of the enrolment and renewal protocol.
pub(crate) const APPLICANTS: &[u8] = b"grapevine-join/1";

/// An error loading or issuing TLS credentials.
#[derive(Debug, thiserror::Error)]
pub enum CredentialsError {
    #[error(transparent)]
    Key(#[from] KeyError),
    #[error("failed to create a certificate")]
    Certificate(#[from] rcgen::Error),
    #[error("failed to parse a certificate")]
    Pem(#[from] pem::Error),
    #[error("failed to configure TLS")]
    Setup(#[from] rustls::Error),
    #[error("this machine's certificate does not match its key: remove cluster/member.json and join again")]
    OtherKey,
    #[error("failed to read the revocation list")]
    Revocations(#[from] io::Error),
    #[error("invalid CA certificate")]
    Authority(#[from] VerifierBuilderError),
}

/// Returns the public key of the CA that issued `admission`.
///
/// # Errors
///
/// Fails if the CA certificate is malformed.
pub(super) fn authority_of(admission: &Admission) -> Result<[u8; 32], CredentialsError> {
    Ok(certificates::public_key(&CertificateDer::from_pem_slice(admission.authority.as_bytes())?)?)
}

/// Returns the machine certificate in `admission`.
///
/// # Errors
///
/// Fails if its PEM encoding is malformed.
pub(super) fn certificate_of(admission: &Admission) -> Result<CertificateDer<'static>, CredentialsError> {
    Ok(CertificateDer::from_pem_slice(admission.certificate.as_bytes())?)
}

/// Builds a verifier for member certificates issued by `authority`.
///
/// # Errors
///
/// Fails if the root store is unusable.
pub(super) fn members_of(authority: Arc<RootCertStore>) -> Result<Arc<dyn ClientCertVerifier>, CredentialsError> {
    let provider = Arc::new(aws_lc_rs::default_provider());
    Ok(WebPkiClientVerifier::builder_with_provider(authority, provider).build()?)
}

/// Builds a root store from the CA's PEM certificate.
///
/// # Errors
///
/// Fails if the certificate is malformed.
pub(super) fn believed(authority: &str) -> Result<Arc<RootCertStore>, CredentialsError> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(authority.as_bytes())?)?;
    Ok(Arc::new(roots))
}

/// The key, certificates and revocation state of an enrolled machine.
pub(super) struct Machine {
    cluster: ClusterName,
    key: Key,
    /// Replaced on each certificate renewal.
    papers: Mutex<Arc<Papers>>,
    revocations: Arc<Revocations>,
    /// Recently dialled addresses that presented a certificate from an unknown CA.
    doubt: watch::Sender<Vec<HostPort>>,
}

/// A machine's current certificate and the TLS configuration shared by its peers.
struct Papers {
    certificate: CertificateDer<'static>,
    /// Public key of the issuing CA.
    authority: [u8; 32],
    /// Configuration for outbound connections, lacking only the leaf certificate.
    client: ConfigBuilder<ClientConfig, WantsClientCert>,
    /// Configuration for inbound connections from members.
    server: ConfigBuilder<ServerConfig, WantsServerCert>,
    /// On a CA machine, the configuration for enrolment connections and the CA that serves them.
    applicants: Option<(ConfigBuilder<ServerConfig, WantsServerCert>, Authority)>,
}

/// The ID and TLS certificates of a peer or bridge. Without cluster membership there are no certificates and
/// connections are unencrypted. Clones share state.
#[derive(Debug, Clone)]
pub struct Credentials {
    peer: PeerId,
    voice: Option<Arc<Voice>>,
}

/// The identity of one peer or bridge on an enrolled machine.
#[derive(Debug)]
struct Voice {
    key: Key,
    speaker: Speaker,
    machine: Arc<Machine>,
    /// Cached TLS configuration, with the machine certificate it was built from.
    shown: Mutex<(Arc<Papers>, Arc<Shown>)>,
}

/// The complete TLS configuration of a peer or bridge.
#[derive(Debug)]
pub(crate) struct Shown {
    /// For outbound connections.
    pub(crate) client: Arc<ClientConfig>,
    /// For inbound connections from members.
    pub(crate) server: Arc<ServerConfig>,
    /// For inbound enrolment connections, on a CA machine.
    pub(crate) applicants: Option<(Arc<ServerConfig>, Authority)>,
    /// Signs storage receipts.
    pub(crate) signer: receipts::Signer,
    pub(crate) revocations: Arc<Revocations>,
    /// Public key of the issuing CA.
    pub(crate) authority: [u8; 32],
}

impl fmt::Debug for Machine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Machine({})", self.key.peer().short())
    }
}

impl fmt::Debug for Papers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("MachineTls")
    }
}

impl Papers {
    fn new(key: &Key, admission: &Admission, authority: Option<Authority>) -> Result<Self, CredentialsError> {
        let certificate = certificate_of(admission)?;
        if certificates::public_key(&certificate)? != key.public() {
            return Err(CredentialsError::OtherKey);
        }
        let (roots, provider) = (believed(&admission.authority)?, Arc::new(aws_lc_rs::default_provider()));
        let servers = WebPkiServerVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider)).build()?;
        let clients = members_of(roots)?;
        let client = ClientConfig::builder_with_provider(Arc::clone(&provider)).with_protocol_versions(&[&TLS13])?;
        let server = ServerConfig::builder_with_provider(provider).with_protocol_versions(&[&TLS13])?;
        Ok(Self {
            certificate,
            authority: authority_of(admission)?,
            client: client.with_webpki_verifier(servers),
            applicants: authority.map(|authority| (server.clone().with_no_client_auth(), authority)),
            server: server.with_client_cert_verifier(clients),
        })
    }

    fn signer(&self) -> Signer {
        let key = self.applicants.as_ref().map(|(_config, authority)| authority.key().clone());
        Signer { public: self.authority, key }
    }
}

impl Machine {
    /// Sets up an enrolled machine and loads its revocation list from `folder`. Blocking.
    ///
    /// # Errors
    ///
    /// Fails if the certificates are invalid or the list is unreadable.
    pub(super) fn new(
        key: Key,
        admission: &Admission,
        authority: Option<Authority>,
        folder: &Path,
    ) -> Result<Self, CredentialsError> {
        let papers = Papers::new(&key, admission, authority)?;
        let revocations = Arc::new(Revocations::of(folder, &admission.cluster, papers.signer(), key.peer())?);
        let (cluster, papers) = (admission.cluster.clone(), Mutex::new(Arc::new(papers)));
        Ok(Self { cluster, key, papers, revocations, doubt: watch::Sender::default() })
    }

    pub(super) fn revocations(&self) -> &Arc<Revocations> {
        &self.revocations
    }

    /// Switches to renewed certificates. Connections under a previous CA key close on their next read or write.
    /// Blocking.
    ///
    /// # Errors
    ///
    /// Fails if the new certificates are unusable. The previous ones then stay in effect.
    pub(super) fn replace(&self, admission: &Admission, authority: Option<Authority>) -> Result<(), CredentialsError> {
        let papers = Arc::new(Papers::new(&self.key, admission, authority)?);
        self.revocations.obey(papers.signer())?;
        *self.papers.lock().unwrap_or_else(PoisonError::into_inner) = papers;
        // Previously untrusted peers may verify now.
        self.doubt.send_replace(Vec::new());
        Ok(())
    }

    /// Waits until a dialled peer presents a certificate from an unknown CA, which may indicate a key rotation. Returns
    /// the addresses of such peers.
    pub(super) async fn doubted(&self) -> Vec<HostPort> {
        // Cannot fail: `self` owns the sender.
        drop(self.doubt.subscribe().wait_for(|places| !places.is_empty()).await);
        self.doubt.send_replace(Vec::new())
    }

    fn papers(&self) -> Arc<Papers> {
        Arc::clone(&self.papers.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn show(&self, papers: &Papers, speaker: Speaker, key: &Key) -> Result<Shown, CredentialsError> {
        let own = certificates::speaker(speaker, key, &self.key)?;
        let certificates = [own.der().clone(), papers.certificate.clone()];
        let mut client = papers.client.clone().with_client_auth_cert(certificates.to_vec(), key.der())?;
        client.alpn_protocols = vec![MEMBERS.to_vec()];
        // Resumed sessions skip certificate verification, which would readmit removed members.
        client.resumption = Resumption::disabled();
        let server = |builder: &ConfigBuilder<ServerConfig, WantsServerCert>, protocol: &[u8], successors: &[_]| {
            let mut server = builder.clone().with_single_cert([&certificates, successors].concat(), key.der())?;
            server.alpn_protocols = vec![protocol.to_vec()];
            server.session_storage = Arc::new(NoServerSessionStorage {});
            server.send_tls13_tickets = 0;
            Ok::<_, rustls::Error>(Arc::new(server))
        };
        let applicants = match &papers.applicants {
            Some((builder, authority)) => {
                Some((server(builder, APPLICANTS, authority.successors())?, authority.clone()))
            }
            None => None,
        };
        let (revocations, server) = (Arc::clone(&self.revocations), server(&papers.server, MEMBERS, &[])?);
        let signer = receipts::Signer::new(self.cluster.clone(), key.clone(), [own.der(), &papers.certificate]);
        Ok(Shown { client: client.into(), server, applicants, signer, revocations, authority: papers.authority })
    }
}

impl Voice {
    fn new(key: &Key, speaker: Speaker, machine: Arc<Machine>) -> Result<Self, CredentialsError> {
        let papers = machine.papers();
        let shown = Arc::new(machine.show(&papers, speaker, key)?);
        Ok(Self { key: key.clone(), speaker, machine, shown: Mutex::new((papers, shown)) })
    }

    /// Returns the TLS configuration, rebuilding it if the machine certificate has changed.
    fn shown(&self) -> Arc<Shown> {
        let papers = self.machine.papers();
        let mut shown = self.shown.lock().unwrap_or_else(PoisonError::into_inner);
        if !Arc::ptr_eq(&shown.0, &papers) {
            match self.machine.show(&papers, self.speaker, &self.key) {
                Ok(anew) => shown.1 = Arc::new(anew),
                Err(error) => {
                    warn!(
                        error = &error as &dyn std::error::Error,
                        "[Cluster] failed to reload the certificate; still using the previous one"
                    );
                }
            }
            shown.0 = papers;
        }
        Arc::clone(&shown.1)
    }
}

impl Credentials {
    /// Creates credentials for `key`, with a leaf certificate if `machine` is given.
    ///
    /// # Errors
    ///
    /// Fails if the certificate cannot be issued.
    pub(super) fn new(key: &Key, speaker: Speaker, machine: Option<Arc<Machine>>) -> Result<Self, CredentialsError> {
        let voice = machine.map(|machine| Voice::new(key, speaker, machine)).transpose()?;
        Ok(Self { peer: key.peer(), voice: voice.map(Arc::new) })
    }

    /// Creates credentials without certificates, for an unauthenticated cluster.
    pub fn of_nobody(peer: PeerId) -> Self {
        Self { peer, voice: None }
    }

    pub fn peer(&self) -> PeerId {
        self.peer
    }

    /// Applies a revocation list received from a peer. Returns `false` if it is forged. An unauthenticated cluster
    /// ignores all lists.
    pub async fn take(&self, list: Arc<RevocationList>) -> bool {
        match &self.voice {
            Some(voice) => voice.machine.revocations.take(list).await,
            None => true,
        }
    }

    /// Waits until `member`'s machine or this machine is revoked. Never completes in an unauthenticated cluster.
    pub async fn parted(&self, member: Option<Member>) {
        match self.voice.as_ref().zip(member) {
            Some((voice, member)) => voice.machine.revocations.parted(&member.machine).await,
            None => pending().await,
        }
    }

    /// Records that a dialled address presented a certificate from an unknown CA.
    pub(crate) fn report_untrusted(&self, place: &HostPort) {
        if let Some(voice) = &self.voice {
            voice.machine.doubt.send_if_modified(|places| {
                let is_news = places.len() < MOST_DOUBTED && !places.contains(place);
                if is_news {
                    places.push(place.clone());
                }
                is_news
            });
        }
    }

    /// Signs a receipt stating that this peer holds a blob. Returns `None` in an unauthenticated cluster, where it
    /// would prove nothing.
    pub fn receipt(&self, content: ContentHash, size_bytes: u64) -> Option<Receipt> {
        self.shown()?.signer.sign(content, size_bytes)
    }

    /// Returns the current TLS configuration, or `None` in an unauthenticated cluster.
    pub(crate) fn shown(&self) -> Option<Arc<Shown>> {
        self.voice.as_ref().map(|voice| voice.shown())
    }
}

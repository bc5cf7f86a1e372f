//! Mutual TLS 1.3 configuration for peer connections. rustls verifies both ends against the cluster's CA.

use std::future::pending;
use std::path::Path;
use std::sync::Arc;
use std::{fmt, io};

use grapevine_base::identity::{Key, KeyError};
use grapevine_base::pem::{self, PemError};
use parking_lot::Mutex;
use rustls::client::{Resumption, WantsClientCert, WebPkiServerVerifier};
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::CertificateDer;
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, VerifierBuilderError, WantsServerCert, WebPkiClientVerifier};
use rustls::version::TLS13;
use rustls::{ClientConfig, ConfigBuilder, RootCertStore, ServerConfig};
use shared::ids::{ClusterName, ContentHash, PeerId};
use shared::wire::enrolment::Admission;
use shared::wire::labels::Labels;
use shared::wire::receipts::Receipt;
use shared::wire::revocations::RevocationList;
use tokio::sync::watch;
use tracing::warn;

use crate::dial::HostPort;
use crate::enclosure::Enclosure;
use crate::pki::authority::Authority;
use crate::pki::certificates::{self, LeafKind, Member};
use crate::pki::receipt_signer;
use crate::pki::revocations::{CaKey, Revocations};

/// ALPN identifier (RFC 7301) of the peer protocol, with its major version.
const PEER_ALPN: &[u8] = b"grapevine/2";
/// Reason for disconnecting a peer that sent a forged revocation list.
pub const FORGED_REVOCATIONS: &str = "revocation list is not signed by the cluster's CA";
/// Maximum number of remembered addresses that presented an untrusted certificate. An estimate of how many it takes to
/// include a CA machine.
const MAX_UNTRUSTED: usize = 64;
/// ALPN identifier of the enrolment and renewal protocol.
pub(crate) const ENROLMENT_ALPN: &[u8] = b"grapevine-join/1";

#[derive(Debug, thiserror::Error)]
pub enum CredentialsError {
    #[error(transparent)]
    Key(#[from] KeyError),
    #[error("failed to create a certificate")]
    Certificate(#[from] rcgen::Error),
    #[error("failed to parse a cluster certificate")]
    Malformed(#[from] PemError),
    #[error("failed to configure TLS")]
    Setup(#[from] rustls::Error),
    #[error("this machine's certificate does not match its key: remove cluster/member.json and join again")]
    OtherKey,
    #[error("failed to read the revocation list")]
    Revocations(#[from] io::Error),
    #[error("invalid CA certificate")]
    Authority(#[from] VerifierBuilderError),
}

pub(super) fn ca_public_key(admission: &Admission) -> Result<[u8; 32], CredentialsError> {
    Ok(certificates::public_key(&pem::certificate(admission.authority.as_bytes())?)?)
}

pub(super) fn machine_certificate(admission: &Admission) -> Result<CertificateDer<'static>, CredentialsError> {
    Ok(pem::certificate(admission.certificate.as_bytes())?)
}

/// Builds a verifier for member certificates issued by `authority`.
pub(super) fn member_verifier(authority: Arc<RootCertStore>) -> Result<Arc<dyn ClientCertVerifier>, CredentialsError> {
    let provider = Arc::new(aws_lc_rs::default_provider());
    Ok(WebPkiClientVerifier::builder_with_provider(authority, provider).build()?)
}

/// Builds a root store from the CA's PEM certificate.
pub(super) fn root_store(authority: &str) -> Result<Arc<RootCertStore>, CredentialsError> {
    let mut roots = RootCertStore::empty();
    roots.add(pem::certificate(authority.as_bytes())?)?;
    Ok(Arc::new(roots))
}

/// The key, certificates and revocation state of an enrolled machine.
pub(super) struct Machine {
    cluster: ClusterName,
    key: Key,
    /// The machine's certificate and TLS configuration, replaced on each renewal.
    tls: Mutex<Arc<MachineTls>>,
    revocations: Arc<Revocations>,
    /// Recently dialled addresses that presented a certificate from an unknown CA.
    untrusted: watch::Sender<Vec<HostPort>>,
    /// The labels of the current certificate.
    pub(super) labels: watch::Sender<Labels>,
}

/// A machine's current certificate and the TLS configuration shared by its peers.
struct MachineTls {
    certificate: CertificateDer<'static>,
    /// Public key of the issuing CA.
    authority: [u8; 32],
    /// Configuration for outbound connections, lacking only the leaf certificate.
    client: ConfigBuilder<ClientConfig, WantsClientCert>,
    /// Configuration for inbound connections from members.
    server: ConfigBuilder<ServerConfig, WantsServerCert>,
    /// On a CA machine, the configuration for enrolment connections and the CA that serves them.
    enrolment: Option<(ConfigBuilder<ServerConfig, WantsServerCert>, Authority)>,
}

/// The ID and TLS certificates of a peer or bridge. Without cluster membership there are no certificates and
/// connections are unencrypted. Clones share state.
#[derive(Debug, Clone)]
pub struct Credentials {
    peer: PeerId,
    leaf: Option<Arc<Leaf>>,
    pub(crate) enclosure: Option<Arc<Enclosure>>,
}

/// The identity of one peer or bridge on an enrolled machine.
#[derive(Debug)]
struct Leaf {
    key: Key,
    kind: LeafKind,
    machine: Arc<Machine>,
    /// Cached TLS configuration, with the machine certificate it was built from.
    tls_context: Mutex<(Arc<MachineTls>, Arc<TlsContext>)>,
}

/// The complete TLS configuration of a peer or bridge.
#[derive(Debug)]
pub(crate) struct TlsContext {
    /// TLS configuration for outbound connections.
    pub(crate) client: Arc<ClientConfig>,
    /// TLS configuration for inbound connections from cluster members.
    pub(crate) server: Arc<ServerConfig>,
    /// TLS configuration and CA for enrolling other machines. `None` unless this machine holds the CA key.
    pub(crate) enrolment: Option<(Arc<ServerConfig>, Authority)>,
    pub(crate) signer: receipt_signer::Signer,
    pub(crate) revocations: Arc<Revocations>,
    /// Public key of the issuing CA.
    pub(crate) authority: [u8; 32],
    /// The labels that this configuration presents, and those that the machine has now.
    pub(crate) labels: (Labels, watch::Receiver<Labels>),
}

impl fmt::Debug for Machine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Machine({})", self.key.peer().short())
    }
}

impl fmt::Debug for MachineTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("MachineTls")
    }
}

impl MachineTls {
    fn new(key: &Key, admission: &Admission, authority: Option<Authority>) -> Result<Self, CredentialsError> {
        let certificate = machine_certificate(admission)?;
        if certificates::public_key(&certificate)? != key.public() {
            return Err(CredentialsError::OtherKey);
        }
        let (roots, provider) = (root_store(&admission.authority)?, Arc::new(aws_lc_rs::default_provider()));
        let servers = WebPkiServerVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider)).build()?;
        let clients = member_verifier(roots)?;
        let client = ClientConfig::builder_with_provider(Arc::clone(&provider)).with_protocol_versions(&[&TLS13])?;
        let server = ServerConfig::builder_with_provider(provider).with_protocol_versions(&[&TLS13])?;
        Ok(Self {
            certificate,
            authority: ca_public_key(admission)?,
            client: client.with_webpki_verifier(servers),
            enrolment: authority.map(|authority| (server.clone().with_no_client_auth(), authority)),
            server: server.with_client_cert_verifier(clients),
        })
    }

    fn ca_key(&self) -> CaKey {
        let key = self.enrolment.as_ref().map(|(_config, authority)| authority.key().clone());
        CaKey { public: self.authority, key }
    }
}

impl Machine {
    /// Sets up an enrolled machine and loads its revocation list from `cluster_dir`. Blocking.
    pub(super) fn new(
        key: Key,
        admission: &Admission,
        authority: Option<Authority>,
        cluster_dir: &Path,
    ) -> Result<Self, CredentialsError> {
        let tls = MachineTls::new(&key, admission, authority)?;
        let revocations = Arc::new(Revocations::load(cluster_dir, &admission.cluster, tls.ca_key(), key.peer())?);
        if certificates::requires_signatures(&tls.certificate) {
            revocations.require_signatures();
        }
        let labels = watch::Sender::new(certificates::labels(&tls.certificate));
        let tls = Mutex::new(Arc::new(tls));
        Ok(Self {
            cluster: admission.cluster.clone(),
            key,
            tls,
            revocations,
            untrusted: watch::Sender::default(),
            labels,
        })
    }

    pub(super) fn revocations(&self) -> &Arc<Revocations> {
        &self.revocations
    }

    pub(super) fn key(&self) -> &Key {
        &self.key
    }

    pub(super) fn ca_key(&self) -> [u8; 32] {
        self.tls().authority
    }

    /// Returns the current machine certificate and its issuer's public key.
    pub(super) fn certificate(&self) -> (Arc<[u8]>, [u8; 32]) {
        let tls = self.tls();
        (tls.certificate.as_ref().into(), tls.authority)
    }

    /// Returns the CA, if this machine holds its key.
    pub(super) fn authority(&self) -> Option<Authority> {
        self.tls().enrolment.as_ref().map(|(_config, authority)| authority.clone())
    }

    /// Switches to renewed certificates. Connections under a previous CA key or with other labels close on their next
    /// read or write. Blocking.
    ///
    /// # Errors
    /// Fails if the new certificates are unusable. The previous ones then stay in effect.
    pub(super) fn replace(&self, admission: &Admission, authority: Option<Authority>) -> Result<(), CredentialsError> {
        let tls = Arc::new(MachineTls::new(&self.key, admission, authority)?);
        if certificates::requires_signatures(&tls.certificate) {
            self.revocations.require_signatures();
        }
        let labels = certificates::labels(&tls.certificate);
        self.revocations.trust(tls.ca_key(), || *self.tls.lock() = tls)?;
        self.labels.send_if_modified(|known| std::mem::replace(known, labels) != *known);
        // Previously untrusted peers may verify now.
        self.untrusted.send_replace(Vec::new());
        Ok(())
    }

    /// Waits until a dialled peer presents a certificate from an unknown CA, which may indicate a key rotation. Returns
    /// the addresses of such peers.
    pub(super) async fn wait_for_untrusted(&self) -> Vec<HostPort> {
        // Cannot fail: `self` owns the sender.
        drop(self.untrusted.subscribe().wait_for(|addrs| !addrs.is_empty()).await);
        self.untrusted.send_replace(Vec::new())
    }

    fn tls(&self) -> Arc<MachineTls> {
        Arc::clone(&self.tls.lock())
    }

    fn build_tls_context(&self, tls: &MachineTls, kind: LeafKind, key: &Key) -> Result<TlsContext, CredentialsError> {
        let own = certificates::leaf(kind, key, &self.key)?;
        let certificates = [own.der().clone(), tls.certificate.clone()];
        let mut client = tls.client.clone().with_client_auth_cert(certificates.to_vec(), key.der())?;
        client.alpn_protocols = vec![PEER_ALPN.to_vec()];
        // Resumed sessions skip certificate verification, which would readmit removed members.
        client.resumption = Resumption::disabled();
        let server =
            |builder: &ConfigBuilder<ServerConfig, WantsServerCert>, protocol: &[u8], cross_certificates: &[_]| {
                let mut server =
                    builder.clone().with_single_cert([&certificates, cross_certificates].concat(), key.der())?;
                server.alpn_protocols = vec![protocol.to_vec()];
                server.session_storage = Arc::new(NoServerSessionStorage {});
                server.send_tls13_tickets = 0;
                Ok::<_, rustls::Error>(Arc::new(server))
            };
        let enrolment = match &tls.enrolment {
            Some((builder, authority)) => {
                Some((server(builder, ENROLMENT_ALPN, authority.cross_certificates())?, authority.clone()))
            }
            None => None,
        };
        let (revocations, server) = (Arc::clone(&self.revocations), server(&tls.server, PEER_ALPN, &[])?);
        let signer = receipt_signer::Signer::new(self.cluster.clone(), key.clone(), [own.der(), &tls.certificate]);
        let labels = (certificates::labels(&tls.certificate), self.labels.subscribe());
        Ok(TlsContext {
            client: client.into(),
            server,
            enrolment,
            signer,
            revocations,
            authority: tls.authority,
            labels,
        })
    }
}

impl Leaf {
    fn new(key: &Key, kind: LeafKind, machine: Arc<Machine>) -> Result<Self, CredentialsError> {
        let tls = machine.tls();
        let tls_context = Arc::new(machine.build_tls_context(&tls, kind, key)?);
        Ok(Self { key: key.clone(), kind, machine, tls_context: Mutex::new((tls, tls_context)) })
    }

    /// Returns the TLS configuration, rebuilding it if the machine certificate has changed.
    fn tls_context(&self) -> Arc<TlsContext> {
        let tls = self.machine.tls();
        let mut tls_context = self.tls_context.lock();
        if !Arc::ptr_eq(&tls_context.0, &tls) {
            match self.machine.build_tls_context(&tls, self.kind, &self.key) {
                Ok(rebuilt) => tls_context.1 = Arc::new(rebuilt),
                Err(error) => {
                    warn!(
                        error = &error as &dyn std::error::Error,
                        "[Cluster] failed to reload the certificate; still using the previous one"
                    );
                }
            }
            tls_context.0 = tls;
        }
        Arc::clone(&tls_context.1)
    }
}

impl Credentials {
    /// Whether connections with these credentials use mutual TLS, as they do in a cluster.
    pub fn uses_tls(&self) -> bool {
        self.tls_context().is_some()
    }

    /// Creates credentials for `key`, with a leaf certificate if `machine` is given.
    pub(super) fn new(
        key: &Key,
        kind: LeafKind,
        machine: Option<Arc<Machine>>,
        enclosure: Option<Arc<Enclosure>>,
    ) -> Result<Self, CredentialsError> {
        let leaf = machine.map(|machine| Leaf::new(key, kind, machine)).transpose()?;
        Ok(Self { peer: key.peer(), leaf: leaf.map(Arc::new), enclosure })
    }

    /// Creates credentials without certificates, for an unauthenticated cluster.
    pub fn of_nobody(peer: PeerId) -> Self {
        Self { peer, leaf: None, enclosure: None }
    }

    pub fn peer(&self) -> PeerId {
        self.peer
    }

    pub(crate) fn requires_signatures(&self) -> bool {
        self.leaf.as_ref().is_some_and(|leaf| leaf.machine.revocations.requires_signatures())
    }

    /// Applies a revocation list received from a peer. Returns `false` if it is forged. An unauthenticated cluster
    /// ignores all lists.
    pub async fn take(&self, list: Arc<RevocationList>) -> bool {
        match &self.leaf {
            Some(leaf) => leaf.machine.revocations.take(list).await,
            None => true,
        }
    }

    /// Waits until `member`'s machine or this machine is revoked. Never completes in an unauthenticated cluster.
    pub async fn parted(&self, member: Option<Member>) {
        match self.leaf.as_ref().zip(member) {
            Some((leaf, member)) => leaf.machine.revocations.parted(&member.machine).await,
            None => pending().await,
        }
    }

    /// Records that a dialled address presented a certificate from an unknown CA.
    pub(crate) fn report_untrusted(&self, addr: &HostPort) {
        if let Some(leaf) = &self.leaf {
            leaf.machine.untrusted.send_if_modified(|addrs| {
                let is_new = addrs.len() < MAX_UNTRUSTED && !addrs.contains(addr);
                if is_new {
                    addrs.push(addr.clone());
                }
                is_new
            });
        }
    }

    /// Signs a receipt stating that this peer holds a blob. Returns `None` in an unauthenticated cluster, where it
    /// would prove nothing.
    pub fn receipt(&self, content: ContentHash, size_bytes: u64) -> Option<Receipt> {
        self.tls_context()?.signer.sign(content, size_bytes)
    }

    /// Returns the current TLS configuration, or `None` in an unauthenticated cluster.
    pub(crate) fn tls_context(&self) -> Option<Arc<TlsContext>> {
        self.leaf.as_ref().map(|leaf| leaf.tls_context())
    }
}

//! TLS outside the cluster PKI: trust roots for outbound connections, the HTTPS certificate and an optionally encrypted
//! stream. The crypto provider (aws-lc-rs) is passed explicitly, so no process-wide default is needed.

use std::fs;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use grapevine_base::pem::{self, PemError};
use grapevine_base::private_file::FileStamp;
use parking_lot::Mutex;
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::{self};
use rustls::{CertificateError, ClientConfig, RootCertStore, ServerConfig};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsStream};
use tracing::{info, warn};

use crate::tls::any_name::AnyName;
use crate::tls::validity::Validity;

mod any_name;
pub mod self_signed;
pub(crate) mod validity;

#[derive(Debug, thiserror::Error)]
pub enum TrustError {
    #[error("failed to read PEM file {path}")]
    File { path: PathBuf, source: pki_types::pem::Error },
    #[error("no CA certificate found in {0}")]
    Empty(PathBuf),
    #[error("no system CA certificates found; install them (on Debian, the ca-certificates package) or pass --ca-file")]
    NoAuthorities,
    #[error("the key in {0} does not match the certificate; in a chain, the server's certificate must come first")]
    Mismatch(PathBuf),
    #[error("failed to generate a self-signed certificate")]
    Make(#[from] rcgen::Error),
    #[error("failed to write the certificate to {0}")]
    Write(PathBuf, #[source] io::Error),
    #[error("failed to configure TLS")]
    Setup(#[from] rustls::Error),
    #[error("failed to load {0}")]
    Pem(PathBuf, #[source] PemError),
    #[error("expected the path of a PEM file but found its content; save it to a file and pass the path")]
    ContentAsPath,
    #[error("the certificate in {0} is not valid X.509 v3; reissue it with a subjectAltName extension")]
    Certificate(PathBuf, #[source] rustls::Error),
    #[error("the key in {0} is damaged or unsupported; use RSA with at least 2048 bits, ECDSA or Ed25519")]
    Key(PathBuf, #[source] rustls::Error),
}

/// The CAs trusted for outbound TLS connections. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Trust {
    config: Arc<ClientConfig>,
}

impl Trust {
    /// Trusts only the CAs in `ca_file` (PEM), or the system's CAs if no file is given.
    ///
    /// # Errors
    /// Fails if no CA certificate can be loaded.
    pub fn new(ca_file: Option<&Path>) -> Result<Self, TrustError> {
        Self::with_options(ca_file, true, None)
    }

    /// Like [`Self::new`], but may accept any host name, and present the certificate and key in the files `identity`.
    pub fn with_options(
        ca_file: Option<&Path>,
        verifies_name: bool,
        identity: Option<[&Path; 2]>,
    ) -> Result<Self, TrustError> {
        Self::build(ca_file, ca_file.is_none(), verifies_name, identity)
    }

    /// Trusts the system's CAs, and those in `ca_file`.
    ///
    /// # Errors
    /// Fails if the file is unusable, or there is no CA certificate at all.
    pub fn with_system(ca_file: Option<&Path>) -> Result<Self, TrustError> {
        Self::build(ca_file, true, true, None)
    }

    fn build(
        ca_file: Option<&Path>,
        trusts_system: bool,
        verifies_name: bool,
        identity: Option<[&Path; 2]>,
    ) -> Result<Self, TrustError> {
        let mut roots = RootCertStore::empty();
        if let Some(path) = ca_file {
            match load(path, pem::certificates) {
                Err(TrustError::Pem(path, PemError::NoCertificate)) => return Err(TrustError::Empty(path)),
                certificates => roots.add_parsable_certificates(certificates?),
            };
        }
        if trusts_system {
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        }
        if roots.is_empty() {
            return Err(ca_file.map_or(TrustError::NoAuthorities, |path| TrustError::Empty(path.to_owned())));
        }
        let provider = Arc::new(aws_lc_rs::default_provider());
        let algorithms = provider.signature_verification_algorithms;
        let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
        let builder = if verifies_name {
            builder.with_root_certificates(roots)
        } else {
            builder.dangerous().with_custom_certificate_verifier(Arc::new(AnyName { roots, algorithms }))
        };
        let config = match identity {
            None => builder.with_no_client_auth(),
            Some([certificate, key]) => builder
                .with_client_auth_cert(load(certificate, pem::certificates)?, load(key, pem::private_key)?)
                .map_err(|error| identity_error(certificate, key, error))?,
        };
        Ok(Self { config: Arc::new(config) })
    }

    /// Returns the client configuration, for libraries that perform their own handshake.
    pub fn config(&self) -> Arc<ClientConfig> {
        self.config.clone()
    }
}

/// Strips the brackets from an IPv6 host, as certificates omit them.
pub fn strip_brackets(host: &str) -> &str {
    host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host)
}

/// Adds the host and a suggested remedy to a TLS handshake error.
pub fn handshake_error(host: &str, error: &io::Error) -> io::Error {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref::<rustls::Error>());
    if let Some(reason) = cause.and_then(validity::explain) {
        return io::Error::new(error.kind(), format!("TLS handshake with {host} failed: {reason}"));
    }
    let hint = match cause {
        Some(rustls::Error::InvalidCertificate(CertificateError::NotValidForNameContext { .. })) => {
            "; connect with one of those names, or reissue the certificate (if a Grapevine server issued it, add the \
             name to that server's --allowed-host)"
        }
        Some(rustls::Error::InvalidCertificate(reason)) if format!("{reason:?}").contains("CaUsedAsEndEntity") => {
            "; the server presented a CA certificate: recreate it with -addext basicConstraints=critical,CA:FALSE"
        }
        Some(rustls::Error::InvalidCertificate(_)) => "; use --ca-file to trust a private CA",
        Some(rustls::Error::InvalidMessage(_)) => "; check that this port uses TLS",
        Some(_) | None => "",
    };
    io::Error::new(error.kind(), format!("TLS handshake with {host} failed: {error}{hint}"))
}

/// A server's TLS certificate and key, reloaded when their files change. Clones share state.
#[derive(Debug, Clone)]
pub struct ServerCertificate(Arc<Files>);

#[derive(Debug)]
struct Files {
    certificate: PathBuf,
    key: PathBuf,
    /// The files' last seen metadata and the active configuration.
    read: Mutex<(Option<[FileStamp; 2]>, Loaded)>,
}

#[derive(Debug, Clone)]
struct Loaded {
    config: Arc<ServerConfig>,
    expiry: Option<u64>,
}

impl ServerCertificate {
    /// Loads a certificate chain and its private key from PEM files. Blocking.
    ///
    /// # Errors
    /// Fails if a file is unreadable or the key does not match the certificate.
    pub fn new(certificate: &Path, key: &Path) -> Result<Self, TrustError> {
        let read = Mutex::new((file_stamps(certificate, key), load_server_config(certificate, key)?));
        Ok(Self(Arc::new(Files { certificate: certificate.to_owned(), key: key.to_owned(), read })))
    }

    /// Performs the server side of a TLS handshake on `stream`.
    ///
    /// # Errors
    /// Fails if the client does not complete the handshake.
    pub async fn encrypt(&self, stream: TcpStream) -> io::Result<Stream> {
        let handshake = TlsAcceptor::from(self.current().config).accept(stream).await?;
        Ok(Stream::Encrypted(Box::new(handshake.into())))
    }

    /// Returns when the served certificate expires, in seconds since the Unix epoch. Blocking.
    pub fn expiry(&self) -> Option<u64> {
        self.current().expiry
    }

    fn current(&self) -> Loaded {
        let Files { certificate, key, read } = &*self.0;
        let mut read = read.lock();
        let stamps = file_stamps(certificate, key);
        if stamps != read.0 {
            read.0 = stamps;
            match load_server_config(certificate, key) {
                Ok(config) => {
                    info!("loaded the new certificate from {}", certificate.display());
                    read.1 = config;
                }
                Err(error) => warn!(
                    error = &error as &dyn std::error::Error,
                    "failed to reload the certificate; still using the previous one"
                ),
            }
        }
        read.1.clone()
    }
}

fn file_stamps(certificate: &Path, key: &Path) -> Option<[FileStamp; 2]> {
    Some([FileStamp::of(certificate).ok()?, FileStamp::of(key).ok()?])
}

fn load<T>(path: &Path, parse: fn(&[u8]) -> Result<T, PemError>) -> Result<T, TrustError> {
    match fs::read(path) {
        Ok(file) => parse(&file).map_err(|cause| TrustError::Pem(path.to_owned(), cause)),
        Err(_) if path.to_string_lossy().contains("-----BEGIN") => Err(TrustError::ContentAsPath),
        Err(error) => Err(TrustError::File { path: path.to_owned(), source: pki_types::pem::Error::Io(error) }),
    }
}

fn identity_error(certificate: &Path, key: &Path, error: rustls::Error) -> TrustError {
    match error {
        rustls::Error::InconsistentKeys(_) => TrustError::Mismatch(key.to_owned()),
        rustls::Error::InvalidCertificate(_) => TrustError::Certificate(certificate.to_owned(), error),
        _ => TrustError::Key(key.to_owned(), error),
    }
}

fn load_server_config(certificate: &Path, key: &Path) -> Result<Loaded, TrustError> {
    let chain = load(certificate, pem::certificates)?;
    let expiry = chain.first().and_then(Validity::of).map(Validity::expiry);
    // Not fatal: the local clock may be wrong, and a renewed file is loaded without a restart.
    if let Some(problem) = chain.iter().find_map(|link| Validity::of(link)?.problem()) {
        warn!("a certificate in {} {problem}; renew it or correct this machine's clock", certificate.display());
    }
    let mut config = ServerConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(chain, load(key, pem::private_key)?)
        .map_err(|error| identity_error(certificate, key, error))?;
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(Loaded { config: Arc::new(config), expiry })
}

#[derive(Debug)]
pub enum Stream {
    Plain(TcpStream),
    Encrypted(Box<TlsStream<TcpStream>>),
}

impl AsyncRead for Stream {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_read(context, buffer),
            Self::Encrypted(stream) => Pin::new(stream).poll_read(context, buffer),
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_write(context, bytes),
            Self::Encrypted(stream) => Pin::new(stream).poll_write(context, bytes),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_write_vectored(context, pieces),
            Self::Encrypted(stream) => Pin::new(stream).poll_write_vectored(context, pieces),
        }
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            Self::Plain(stream) => stream.is_write_vectored(),
            Self::Encrypted(stream) => stream.is_write_vectored(),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_flush(context),
            Self::Encrypted(stream) => Pin::new(stream).poll_flush(context),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_shutdown(context),
            Self::Encrypted(stream) => Pin::new(stream).poll_shutdown(context),
        }
    }
}

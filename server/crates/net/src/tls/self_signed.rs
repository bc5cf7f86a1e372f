//! Generates a self-signed HTTPS certificate. Clients must be configured to trust it.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};
use std::{fs, io};

use grapevine_base::private_file;
use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, KeyPair};
use rustls::client::verify_server_name;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::ParsedCertificate;

use crate::tls::TrustError;

pub const CERTIFICATE: &str = "tls.crt";
const KEY: &str = "tls.key";
/// Validity period. Some systems reject longer ones (Apple support article 103214).
const VALIDITY: Duration = Duration::from_hours(825 * 24);
/// The certificate is backdated by this much to tolerate clock skew.
const CLOCK_SKEW: Duration = Duration::from_hours(24);
/// Age at which the self-signed certificate is replaced at startup. Clients must then trust the new one.
const MAX_AGE: Duration = Duration::from_hours(400 * 24);

/// Returns the paths of the certificate and key in `dir`. Generates both if they are missing, old, or do not cover
/// `host` and `names`. Blocking.
///
/// # Errors
/// Fails if they cannot be generated or written.
pub fn files(dir: &Path, host: IpAddr, names: impl Iterator<Item = String>) -> Result<(PathBuf, PathBuf), TrustError> {
    let (certificate, key) = (dir.join(CERTIFICATE), dir.join(KEY));
    let own = ["localhost", "127.0.0.1", "::1"].map(str::to_owned).into_iter();
    let listens = (!host.is_unspecified()).then(|| host.to_string());
    // The system's host name may not be valid in a certificate.
    let all = own.chain(listens).chain(names).filter(|name| ServerName::try_from(name.as_str()).is_ok());
    let all: BTreeSet<String> = all.collect();
    if key.exists() && is_recent(&certificate) && covers(&certificate, &all) {
        return Ok((certificate, key));
    }
    let mut params = CertificateParams::new(Vec::from_iter(all))?;
    params.distinguished_name.push(DnType::CommonName, "Grapevine");
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    params.not_before = (SystemTime::now() - CLOCK_SKEW).into();
    params.not_after = (SystemTime::now() + VALIDITY - CLOCK_SKEW).into();
    let pair = KeyPair::generate()?;
    let made = params.self_signed(&pair)?.pem();
    let failed = |error: io::Error| TrustError::Write(dir.to_owned(), error);
    private_file::create_dir(dir).map_err(failed)?;
    private_file::write(&key, pair.serialize_pem().as_bytes()).map_err(failed)?;
    // The certificate is public, and a partly written one is regenerated.
    fs::write(&certificate, made).map_err(failed)?;
    Ok((certificate, key))
}

/// Returns whether the certificate is valid for all `names`.
fn covers(certificate: &Path, names: &BTreeSet<String>) -> bool {
    let Ok(certificate) = CertificateDer::from_pem_file(certificate) else { return false };
    let Ok(certificate) = ParsedCertificate::try_from(&certificate) else { return false };
    let is_in = |name: &ServerName<'_>| verify_server_name(&certificate, name).is_ok();
    names.iter().all(|name| ServerName::try_from(name.as_str()).is_ok_and(|name| is_in(&name)))
}

fn is_recent(path: &Path) -> bool {
    let made = fs::metadata(path).and_then(|found| found.modified());
    made.is_ok_and(|made| made.elapsed().unwrap_or_default() < MAX_AGE)
}

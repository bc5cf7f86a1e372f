//! Issues the server's HTTPS certificate from a CA of its own, which clients must be configured to trust.
//!
//! The cluster's CA cannot serve here. Every member holds an intermediate certificate of it, with which it could
//! impersonate the API's IP address, and browsers reject its Ed25519 signatures.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};
use std::{fs, io};

use grapevine_base::error_chain::explain;
use grapevine_base::{pem, private_file};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
};
use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::ParsedCertificate;
use tracing::{info, warn};
use x509_cert::Certificate;
use x509_cert::der::Decode as _;

use crate::tls::validity::Validity;
use crate::tls::{TrustError, load};

pub const CERTIFICATE: &str = "tls.crt";
pub const KEY: &str = "tls.key";
pub const CA_CERTIFICATE: &str = "tls-ca.crt";
pub const CA_KEY: &str = "tls-ca.key";
const BACKUP_SUFFIX: &str = ".previous";
/// Validity period. Some systems reject longer ones (Apple support article 103214).
const VALIDITY: Duration = Duration::from_hours(825 * 24);
/// The certificate is backdated by this much to tolerate clock skew.
const CLOCK_SKEW: Duration = Duration::from_hours(24);
/// Age at which the certificate is renewed.
const MAX_AGE: Duration = Duration::from_hours(400 * 24);

/// Returns the paths of the certificate and key in `dir`, generating them if necessary. Blocking.
///
/// A new certificate covers `host`, `names` and the machine's IP addresses. An existing one is replaced only
/// if it is unusable, old, or does not cover `host` and `names`.
///
/// It also covers `host_names`. As with addresses, no operator has asked for these to be covered, so they replace only a
/// certificate from the CA. Clients trust any other one directly.
///
/// # Errors
/// Fails if the files cannot be generated or written.
pub fn files_with_host_names(
    dir: &Path,
    host: IpAddr,
    names: impl Iterator<Item = String>,
    host_names: Vec<String>,
) -> Result<(PathBuf, PathBuf), TrustError> {
    let (path, key) = (dir.join(CERTIFICATE), dir.join(KEY));
    let loopback = ["localhost", "127.0.0.1", "::1"].map(str::to_owned);
    let required = valid_names(names.chain(loopback).chain((!host.is_unspecified()).then(|| host.to_string())));
    let addresses = interface_addresses();
    let served = addresses.iter().filter(|ip| host.is_unspecified() && (host.is_ipv6() || ip.is_ipv4()));
    let wanted = valid_names(served.map(IpAddr::to_string).chain(host_names.clone()));
    let has_ca = is_from_ca(dir);
    let reason = match reusable(&path, &key, &required, has_ca).map(|certificate| uncovered(&certificate, &wanted)) {
        Ok(None) => return Ok((path, key)),
        Ok(Some(missing)) if has_ca => format!("it did not cover {missing}"),
        Ok(Some(missing)) => {
            warn!(
                "the self-signed certificate {} does not cover {missing}; if clients need that, delete the file, \
                 restart and give them {CA_CERTIFICATE}",
                path.display()
            );
            return Ok((path, key));
        }
        Err(reason) => reason,
    };
    let existed = path.exists();
    let names = valid_names(addresses.iter().map(IpAddr::to_string).chain(host_names).chain(required));
    match generate(dir, &names) {
        // A full disk must not keep the server from starting.
        Err(error) if has_ca && key.exists() => {
            warn!("failed to renew the certificate {}, although {reason}: {}", path.display(), explain(&error));
            return Ok((path, key));
        }
        generated => generated?,
    }
    match (existed, has_ca) {
        (true, true) => info!("renewed the certificate {}: {reason}", path.display()),
        (true, false) => warn!(
            "replaced the self-signed certificate {}: {reason}. Clients must trust {CA_CERTIFICATE}; the old files have \
             the suffix {BACKUP_SUFFIX}",
            path.display()
        ),
        (false, _) => info!("created the self-signed certificate {} for {}", path.display(), names.join(", ")),
    }
    Ok((path, key))
}

/// Returns whether the certificate in `dir` comes with the CA's, which those up to Grapevine 0.4.0 do not. Blocking.
pub fn is_from_ca(dir: &Path) -> bool {
    let [chain, ca] =
        [CERTIFICATE, CA_CERTIFICATE].map(|name| load(&dir.join(name), pem::certificates).unwrap_or_default());
    ca.first().is_some_and(|ca| chain.contains(ca))
}

/// Returns the existing certificate, or the reason to replace it.
fn reusable(path: &Path, key: &Path, required: &[String], has_ca: bool) -> Result<CertificateDer<'static>, String> {
    let certificate = load(path, pem::certificate).map_err(|error| explain(&error))?;
    if !key.exists() {
        return Err(format!("{KEY} was missing"));
    }

    let validity = Validity::of(&certificate);
    if validity.is_some_and(|validity| validity.age() > MAX_AGE + CLOCK_SKEW) {
        return Err("it was due for renewal".to_owned());
    }
    // The clock may be wrong now instead, which must not cost clients a certificate that they trust directly.
    // A period that begins before 1970 is unreadable.
    if has_ca && validity.is_none_or(|validity| validity.problem().is_some()) {
        return Err("its dates did not match this machine's clock".to_owned());
    }

    // After a downgrade, Grapevine 0.5.0 issues under one fixed name, whatever the CA's.
    let issuer = Certificate::from_der(&certificate).ok().map(|it| it.tbs_certificate().issuer().to_string());
    if has_ca
        && common_name(&path.with_file_name(CA_CERTIFICATE)).is_some_and(|name| issuer != Some(format!("CN={name}")))
    {
        return Err("it did not name the CA as its issuer".to_owned());
    }

    match uncovered(&certificate, required) {
        Some(missing) => Err(format!("it did not cover {missing}")),
        None => Ok(certificate),
    }
}

fn generate(dir: &Path, names: &[String]) -> Result<(), TrustError> {
    let mut params = CertificateParams::new(names)?;
    params.distinguished_name.push(DnType::CommonName, "Grapevine");
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    params.not_before = (SystemTime::now() - CLOCK_SKEW).into();
    params.not_after = (SystemTime::now() + VALIDITY - CLOCK_SKEW).into();
    params.use_authority_key_identifier_extension = true;
    let pair = KeyPair::generate()?;
    let failed = |error: io::Error| TrustError::Write(dir.to_owned(), error);
    private_file::create_dir(dir).map_err(failed)?;
    let (issuer, ca) = authority(dir)?;
    // With the CA in it, a client's copy of this file also outlasts a renewal.
    let certificate = [params.signed_by(&pair, &issuer)?.pem(), ca].concat();
    let staged = [KEY, CERTIFICATE].map(|name| (name, dir.join(format!("{name}.new"))));
    private_file::write(&staged[0].1, pair.serialize_pem().as_bytes()).map_err(failed)?;
    fs::write(&staged[1].1, certificate).map_err(failed)?;
    for (name, new) in staged {
        if dir.join(name).exists() {
            fs::rename(dir.join(name), dir.join(format!("{name}{BACKUP_SUFFIX}"))).map_err(failed)?;
        }
        fs::rename(new, dir.join(name)).map_err(failed)?;
    }
    Ok(())
}

/// Loads the CA and its certificate, which does not expire, or creates them.
fn authority(dir: &Path) -> Result<(Issuer<'static, KeyPair>, String), TrustError> {
    let failed = |error: io::Error| TrustError::Write(dir.to_owned(), error);
    let key = dir.join(CA_KEY);
    let certificate = dir.join(CA_CERTIFICATE);
    if !key.exists() && !certificate.exists() {
        private_file::write(&key, KeyPair::generate()?.serialize_pem().as_bytes()).map_err(failed)?;
    }
    let pair = KeyPair::try_from(&load(&key, pem::private_key)?)?;
    // Clients find an issuer by its name, so two CAs need different names, and a stored CA must keep its own.
    let name = common_name(&certificate)
        .unwrap_or_else(|| format!("Grapevine HTTPS CA {:.16}", blake3::hash(pair.public_key_raw()).to_hex().as_str()));

    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    if !certificate.exists() {
        private_file::write(&certificate, params.self_signed(&pair)?.pem().as_bytes()).map_err(failed)?;
    }
    Ok((Issuer::new(params, pair), fs::read_to_string(certificate).map_err(failed)?))
}

fn common_name(path: &Path) -> Option<String> {
    let certificate = load(path, pem::certificate).ok()?;
    let subject = Certificate::from_der(&certificate).ok()?.tbs_certificate().subject().to_string();
    subject.strip_prefix("CN=").map(str::to_owned)
}

fn interface_addresses() -> Vec<IpAddr> {
    let interfaces = if_addrs::get_if_addrs()
        .inspect_err(|error| warn!("failed to list IP addresses for the certificate: {error}; use --allowed-host"));
    interfaces.unwrap_or_default().iter().map(if_addrs::Interface::ip).collect()
}

/// Sorts and deduplicates `names`. Drops those that a certificate cannot hold, as a system's host name may be.
fn valid_names(names: impl Iterator<Item = String>) -> Vec<String> {
    let valid: BTreeSet<_> = names.filter(|name| ServerName::try_from(name.as_str()).is_ok()).collect();
    valid.into_iter().collect()
}

/// Lists the `names` for which the certificate is not valid, if any.
fn uncovered(certificate: &CertificateDer<'_>, names: &[String]) -> Option<String> {
    let parsed = ParsedCertificate::try_from(certificate).ok();
    let verify = |name: &str| verify_server_name(parsed.as_ref()?, &ServerName::try_from(name).ok()?).ok();
    let missing: Vec<_> = names.iter().map(String::as_str).filter(|name| verify(name).is_none()).collect();
    (!missing.is_empty()).then(|| missing.join(", "))
}

#[cfg(test)]
mod tests {
    use std::iter;
    use std::net::Ipv4Addr;

    use rcgen::date_time_ymd;

    use super::*;

    fn issue(dir: &Path) -> String {
        let (path, _) = files_with_host_names(dir, Ipv4Addr::LOCALHOST.into(), iter::empty(), Vec::new()).unwrap();
        fs::read_to_string(path).unwrap()
    }

    #[test]
    fn each_ca_has_its_own_name() {
        let new_name = || {
            let dir = tempfile::tempdir().unwrap();
            issue(dir.path());
            common_name(&dir.path().join(CA_CERTIFICATE)).unwrap()
        };
        let first = new_name();
        assert_ne!(first, new_name());
    }

    #[test]
    fn certificate_under_another_issuer_name_is_replaced() {
        let [dir, other] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let ca = |dir: &Path| fs::read_to_string(dir.join(CA_CERTIFICATE)).unwrap();
        issue(dir.path());
        let misnamed = issue(other.path()).replace(&ca(other.path()), &ca(dir.path()));
        fs::write(dir.path().join(CERTIFICATE), &misnamed).unwrap();
        assert_ne!(issue(dir.path()), misnamed);
    }

    #[test]
    fn certificate_from_a_wrong_clock_is_replaced_unless_clients_trust_it_directly() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(CERTIFICATE);
        issue(dir.path());
        let ca = fs::read_to_string(dir.path().join(CA_CERTIFICATE)).unwrap();

        for year in [1969, 3000] {
            let mut params = CertificateParams::new(["localhost", "127.0.0.1", "::1"].map(str::to_owned)).unwrap();
            params.not_before = date_time_ymd(year, 1, 1);
            let (issuer, _) = authority(dir.path()).unwrap();
            let misdated = params.signed_by(&KeyPair::generate().unwrap(), &issuer).unwrap().pem();
            fs::write(&path, &misdated).unwrap();
            assert_eq!(issue(dir.path()), misdated);

            fs::write(&path, format!("{misdated}{ca}")).unwrap();
            let renewed = issue(dir.path());
            let validity = Validity::of(&pem::certificate(renewed.as_bytes()).unwrap()).unwrap();
            assert_eq!(validity.problem(), None);
            assert!(renewed.ends_with(&ca));
            assert_eq!(issue(dir.path()), renewed);
        }
    }
}

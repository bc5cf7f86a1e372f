//! Loads certificates and private keys from PEM (RFC 7468), repairing the changes that editors and shells make.
//!
//! The errors of rustls's parser quote their input, so they never leave this module.

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::text::{self, is_separator, unescape_line_breaks};

/// The reason that a PEM file is unusable. Holds none of the file's content.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PemError {
    #[error("the file is DER or PKCS #12, not PEM; convert it with `openssl x509`, `openssl pkey` or `openssl pkcs12`")]
    Binary,
    #[error("the file is neither UTF-8 nor UTF-16 with a byte order mark; save it as UTF-8")]
    Encoding,
    #[error("the PEM text is encoded in Base64 a second time; decode it with `base64 -d`")]
    DoubleEncoded,
    #[error("the private key is encrypted; remove the passphrase with `openssl pkey -in FILE -out NEW`")]
    Encrypted,
    #[error("a PEM section is incomplete or is not valid Base64; check that the file was copied in full")]
    Malformed,
    #[error("expected a certificate but found a private key; check whether the files are swapped")]
    UnexpectedKey,
    #[error("expected a private key but found a certificate; check whether the files are swapped")]
    UnexpectedCertificate,
    #[error("no certificate found; expected a CERTIFICATE section, not a request, public key or PKCS #7 bundle")]
    NoCertificate,
    #[error("no private key found; expected PEM with a PKCS #8, RSA or EC key, not a public or OpenSSH key")]
    NoKey,
}

/// Returns the certificates in `file`, of which there is at least one.
///
/// # Errors
/// Fails if there is none or the file is malformed.
pub fn certificates(file: &[u8]) -> Result<Vec<CertificateDer<'static>>, PemError> {
    match sections(file)? {
        found if !found.is_empty() => Ok(found),
        _ if decode(file).contains("PRIVATE KEY-----") => Err(PemError::UnexpectedKey),
        _ => Err(PemError::NoCertificate),
    }
}

/// Returns the first certificate in `file`.
///
/// # Errors
/// Fails if there is none or the file is malformed.
pub fn certificate(file: &[u8]) -> Result<CertificateDer<'static>, PemError> {
    certificates(file)?.into_iter().next().ok_or(PemError::NoCertificate)
}

/// Returns the first private key in `file`.
///
/// # Errors
/// Fails if there is none, or it is encrypted or malformed.
pub fn private_key(file: &[u8]) -> Result<PrivateKeyDer<'static>, PemError> {
    let key = sections(file).and_then(|keys| keys.into_iter().next().ok_or(PemError::NoKey));
    // Damage after a well-formed key does not matter.
    key.or_else(|error| PrivateKeyDer::from_pem_slice(file).or(Err(error))).map_err(|error| match decode(file) {
        text if text.contains("ENCRYPTED") => PemError::Encrypted,
        text if error == PemError::NoKey && text.contains("CERTIFICATE-----") => PemError::UnexpectedCertificate,
        _ => error,
    })
}

/// Returns all sections of type `T`, which may be none.
///
/// # Errors
/// Fails if the file is malformed.
pub fn sections<T: PemObject>(file: &[u8]) -> Result<Vec<T>, PemError> {
    let parse = |bytes: &[u8]| T::pem_slice_iter(bytes).collect::<Result<Vec<_>, _>>().or(Err(PemError::Malformed));
    // Explanatory text in a well-formed file may mention a marker, which defeats the repair.
    let unrepaired = |error| parse(file).ok().filter(|found| !found.is_empty()).ok_or(error);
    normalise(file).and_then(|text| parse(text.as_bytes())).or_else(unrepaired)
}

/// Rewrites `file` as UTF-8 with each marker on its own line, and without comments, quotes or indentation.
///
/// # Errors
/// Fails if the file has another format or a section has no end.
pub fn normalise(file: &[u8]) -> Result<String, PemError> {
    let text = decode(file);
    // A certificate that is commented out must not be trusted.
    let lines: Vec<_> = text.split(['\r', '\n']).filter(|line| !is_comment(line)).collect();
    let text = unescape_line_breaks(&lines.join("\n"));
    let repair = |section: &str| {
        let (label, body) = section.split_once("-----END")?.0.split_once("-----")?;
        let (label, body) = (words(label).join(" "), words(body).join("\n"));
        Some(format!("-----BEGIN {label}-----\n{body}\n-----END {label}-----\n"))
    };
    let repaired = text.split("-----BEGIN").skip(1).map(repair).collect::<Option<String>>();
    match repaired.ok_or(PemError::Malformed)? {
        repaired if !repaired.is_empty() => Ok(repaired),
        // DER begins with the tag of a sequence.
        _ if file.starts_with(&[0x30]) && text::decode(file).is_err() => Err(PemError::Binary),
        _ if text.contains('\0') => Err(PemError::Encoding),
        _ if text::unquote(&text).starts_with("LS0tLS1CRUdJTi") => Err(PemError::DoubleEncoded),
        empty => Ok(empty),
    }
}

/// Decodes `file`. Text outside the sections may have any encoding.
fn decode(file: &[u8]) -> String {
    text::decode(file).unwrap_or_else(|_other| String::from_utf8_lossy(file)).into_owned()
}

fn is_comment(line: &str) -> bool {
    let line = line.trim_start_matches(is_separator);
    // Base64 may also begin with slashes.
    line.starts_with(['#', ';']) || (line.starts_with("//") && line.contains("-----BEGIN"))
}

fn words(text: &str) -> Vec<&str> {
    text.split(is_separator).filter(|word| !word.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn section(label: &str) -> String {
        format!("-----BEGIN {label}-----\nAQID\n//8=\n-----END {label}-----\n")
    }

    #[test]
    fn saved_and_pasted_forms_load_every_section() {
        let text = ["CERTIFICATE", "PRIVATE KEY", "CERTIFICATE"].map(section).concat();
        let line_breaks = ["\n", "\r\n", "\r", "", " ", "\\n", "\\r\\n", "\n    ", "\n> ", "\n\n", "\n\u{feff}"];
        for text in line_breaks.map(|line_break| text.replace('\n', line_break)) {
            for file in [
                format!("\u{feff}{text}").into_bytes(),
                format!("KEY=\"{text}\"").into_bytes(),
                format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect(),
                [b"Issuer: \xc4\n", text.as_bytes()].concat(),
            ] {
                let der = [1, 2, 3, 255, 255];
                assert_eq!(certificates(&file).unwrap(), vec![CertificateDer::from(&der[..]); 2], "{text}");
                assert_eq!(private_key(&file).unwrap().secret_der(), der, "{text}");
            }
        }
    }

    #[test]
    fn comments_are_not_certificates() {
        let text = section("CERTIFICATE");
        for comment in [format!("# {text}"), format!("// {text}"), "Paste from -----BEGIN onwards\n".to_owned()] {
            assert_eq!(certificates(format!("{comment}{text}").as_bytes()).unwrap().len(), 1, "{comment}");
        }
    }

    #[test]
    fn errors_name_the_cause() {
        for (text, expected) in [
            (section("ENCRYPTED PRIVATE KEY"), PemError::Encrypted),
            (section("RSA PRIVATE KEY").replace("AQID", "Proc-Type: 4,ENCRYPTED\n\nAQID"), PemError::Encrypted),
            (section("CERTIFICATE"), PemError::UnexpectedCertificate),
            (section("OPENSSH PRIVATE KEY"), PemError::NoKey),
            (section("PRIVATE KEY").replace('Q', "?"), PemError::Malformed),
            ("-----BEGIN PRIVATE KEY----- AQID".to_owned(), PemError::Malformed),
            ("LS0tLS1CRUdJTiBQ".to_owned(), PemError::DoubleEncoded),
        ] {
            assert_eq!(private_key(text.as_bytes()).unwrap_err(), expected, "{text}");
        }
        assert_eq!(certificates(section("PRIVATE KEY").as_bytes()), Err(PemError::UnexpectedKey));
        assert_eq!(certificates(b"\x30\x82\x01\x00"), Err(PemError::Binary));
        let unmarked: Vec<_> = section("CERTIFICATE").encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(certificates(&unmarked), Err(PemError::Encoding));
    }
}

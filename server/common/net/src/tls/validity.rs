//! Certificate validity periods, and messages that tell an expired certificate from a wrong clock.

use std::time::Duration;

use grapevine_base::clock;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::{CertificateError, Error};
use x509_cert::Certificate;
use x509_cert::der::Decode as _;

#[derive(Debug, Clone, Copy)]
pub(super) struct Validity {
    not_before: UnixTime,
    not_after: UnixTime,
}

impl Validity {
    pub(super) fn of(certificate: &CertificateDer<'_>) -> Option<Self> {
        let period = *Certificate::from_der(certificate).ok()?.tbs_certificate().validity();
        let [not_before, not_after] =
            [period.not_before, period.not_after].map(|time| UnixTime::since_unix_epoch(time.to_unix_duration()));
        Some(Self { not_before, not_after })
    }

    /// Returns the end of the period, in seconds since the Unix epoch.
    pub(super) fn expiry(self) -> u64 {
        self.not_after.as_secs()
    }

    pub(super) fn age(self) -> Duration {
        Duration::from_secs(UnixTime::now().as_secs().saturating_sub(self.not_before.as_secs()))
    }

    /// Describes why the certificate is not valid now, if so.
    pub(super) fn problem(self) -> Option<String> {
        match UnixTime::now() {
            now if now > self.not_after => Some(format!("expired at {}", rfc3339(self.not_after))),
            now if now < self.not_before => Some(format!("is not valid until {}", rfc3339(self.not_before))),
            _ => None,
        }
    }
}

/// Describes a handshake error if it concerns the validity period. Gives only the local date, so that repeated messages
/// are equal and can be throttled.
pub(crate) fn explain(error: &Error) -> Option<String> {
    let (problem, limit, now) = match error {
        Error::InvalidCertificate(CertificateError::ExpiredContext { time, not_after }) => {
            ("has expired: it was valid until", not_after, time)
        }
        Error::InvalidCertificate(CertificateError::NotValidYetContext { time, not_before }) => {
            ("is not valid yet: it is valid from", not_before, time)
        }
        _ => return None,
    };
    let (limit, now) = (rfc3339(*limit), rfc3339(*now));
    Some(format!(
        "the remote certificate {problem} {limit}, and this machine's date is {now:.10}; check the clocks of both \
         machines, or renew the certificate"
    ))
}

fn rfc3339(time: UnixTime) -> String {
    clock::rfc3339(time.as_secs().saturating_mul(1000))
}

//! Which confidential names the other end of a connection may read.

use rustls::pki_types::CertificateDer;
use shared::wire::labels::Labels;

use crate::pki::certificates;

/// The default, as without TLS, reads none.
#[derive(Debug, Clone, Default)]
pub struct Clearance {
    pub labels: Labels,
    /// A server reads every name, because it recovers and repairs its content from the readers.
    pub(crate) is_server: bool,
}

impl Clearance {
    /// `machine` must have been verified.
    pub(crate) fn of(machine: &CertificateDer<'_>) -> Self {
        Self { labels: certificates::labels(machine), is_server: certificates::has_api_role(machine) }
    }

    pub fn may_read(&self, readers: &Labels) -> bool {
        self.is_server || self.labels.has_all(readers)
    }
}

//! Released items that the product does not use. Each converts into or calls its current counterpart.

pub(crate) mod admin {
    use std::path::Path;
    use std::time::Duration;

    use shared::wire::enrolment::{Invitation, Role};
    use shared::wire::labels::Labels;

    use crate::dial::HostPort;
    use crate::pki::ClusterError;
    use crate::pki::admin::create_invitation;
    use crate::pki::open_invitations::Terms;

    /// Creates an invitation to enrol through the given peer address. Blocking.
    ///
    /// # Errors
    /// Fails if `dir` has no current CA key or the invitation cannot be stored.
    pub fn invite(
        dir: &Path,
        addr: &HostPort,
        role: Role,
        uses: u32,
        validity: Duration,
    ) -> Result<Invitation, ClusterError> {
        invite_with(dir, addr, Terms::new(role, uses, validity))
    }

    /// Like [`invite`], but the invitation can be unlimited or ephemeral.
    ///
    /// # Errors
    /// Fails if `dir` has no current CA key or the invitation cannot be stored.
    pub fn invite_with(dir: &Path, addr: &HostPort, terms: Terms) -> Result<Invitation, ClusterError> {
        create_invitation(dir, addr, terms, &Labels::default())
    }
}

mod enrolment {
    use std::io;

    use shared::ids::PeerId;

    use crate::pki::authority::AdmissionError;
    use crate::pki::enrolment::Applicant;

    impl Applicant {
        /// Serves one request. Returns the machine ID and the outcome: `true` for an enrolment, `false` for a renewal.
        ///
        /// # Errors
        /// Fails if the request is malformed, or the connection breaks or times out.
        pub async fn admit(self) -> io::Result<(PeerId, Result<bool, AdmissionError>)> {
            self.receive().await?.answer().await
        }
    }
}

pub(crate) mod pki {
    use std::path::Path;

    use shared::wire::enrolment::{Admission, Invitation};

    use crate::pki::{ClusterError, join_as};

    /// Enrols this machine with `invitation` and stores its certificates in `dir`.
    ///
    /// # Errors
    /// Fails if `dir` already belongs to a cluster or the CA does not accept the request.
    pub async fn join(dir: &Path, invitation: &Invitation) -> Result<Admission, ClusterError> {
        join_as(dir, invitation, None).await
    }
}

pub(crate) mod self_signed {
    use std::net::IpAddr;
    use std::path::{Path, PathBuf};

    use crate::tls::TrustError;
    use crate::tls::self_signed::files_with_host_names;

    /// # Errors
    /// Fails like [`files_with_host_names`].
    pub fn files(
        dir: &Path,
        host: IpAddr,
        names: impl Iterator<Item = String>,
    ) -> Result<(PathBuf, PathBuf), TrustError> {
        files_with_host_names(dir, host, names, Vec::new())
    }
}

//! A failure that has been seen, and waits for the planner to say which releases it counts against.

use crate::deploy::sequence::check::CheckId;
use crate::deploy::sequence::host::Fault;
use crate::deploy::sequence::planner::Id;

#[derive(Debug)]
pub(crate) struct Failure {
    pub(super) subject: Subject,
    pub(super) fault: Fault,
}

/// What has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Subject {
    /// The current release of one name, whatever the others have done.
    Release(Id),
    /// The `reload` of this check's service.
    Reload(CheckId),
    /// A service's `health`, `ready` or `undrain`, which has had its time to pass.
    Check(CheckId),
}

impl Failure {
    pub(super) fn of_release(id: Id, message: &str) -> Self {
        Self { subject: Subject::Release(id), fault: Fault { message: message.to_owned(), ..Fault::default() } }
    }
}

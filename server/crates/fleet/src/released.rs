//! Released items that the product does not use. Each calls its current counterpart.

use shared::wire::status::{Digests, Report};

use crate::session::{Refusal, Session};

impl Session {
    /// Applies a report. Returns digests if the machine must synchronise again.
    ///
    /// # Errors
    /// Fails if the session has been replaced or the report is out of sequence.
    pub fn report(&self, report: Report) -> Result<Option<Digests>, Refusal> {
        self.handle(report.into())
    }
}

//! Released items that the product does not use. Each calls its current counterpart.

use grapevine_base::events::Hub;
use grapevine_base::shutdown::Tasks;
use shared::wire::status::{Digests, Report};

use crate::session::{Refusal, Session};
use crate::store::Loaded;
use crate::{Fleet, FleetConfig};

impl Fleet {
    /// Starts an empty roster that is not stored.
    pub fn in_memory(config: FleetConfig, hub: Hub, tasks: &Tasks) -> Self {
        Self::start(config, None, Loaded::default(), hub, tasks)
    }
}

impl Session {
    /// Applies a report. Returns digests if the machine must synchronise again.
    ///
    /// # Errors
    /// Fails if the session has been replaced or the report is out of sequence.
    pub fn report(&self, report: Report) -> Result<Option<Digests>, Refusal> {
        self.handle(report.into())
    }
}

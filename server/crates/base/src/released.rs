//! Released items that the product does not use. Each converts into or calls its current counterpart.

use std::io;

use bytes::Bytes;

use crate::events::Hub;
use crate::events::format::StreamFormat;
use crate::log_throttle::LogThrottle;

impl Hub {
    /// Like [`Hub::recording_in`], in the default format.
    ///
    /// # Errors
    /// Fails if serialisation fails.
    pub async fn recording(&self) -> io::Result<Bytes> {
        self.recording_in(StreamFormat::default()).await
    }
}

impl LogThrottle {
    /// Returns whether an outage is in progress.
    pub fn lasts(&self) -> bool {
        self.ongoing.is_some()
    }
}

//! The status messages of Grapevine 0.2.0. Later kinds are unknown to them.

use serde::{Deserialize, Serialize};

use crate::ids::PeerId;
use crate::wire::status::{
    Digests, FileReport, Hello, MAX_TEXT_BYTES, MachineInfo, Message, StatusError, limit, paginate,
};

/// A message from a machine to a server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Report {
    Hello(Hello),
    /// Replaces the machine's description.
    Info(MachineInfo),
    /// Replaces the status of the listed files.
    Files(Vec<FileReport>),
    /// Ends the response to [`ServerMessage::Sync`]. Bit `n` is set if every file of bucket `n` was sent.
    Synced {
        buckets: u64,
    },
    Heartbeat,
    /// The machine is shutting down gracefully.
    Goodbye,
}

/// A message from a server to a machine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ServerMessage {
    /// Identifies the server, which a machine may know by several addresses.
    Welcome { server: PeerId },
    /// Requests the files of every bucket whose digest differs from the server's.
    Sync(Digests),
    /// The server is closing the connection.
    Refused { reason: String },
}

impl Message for Report {
    const KINDS: u8 = 6;

    fn check(&self) -> Result<(), StatusError> {
        match self {
            Self::Hello(Hello { info, .. }) | Self::Info(info) => info.check(),
            Self::Files(files) => files.iter().try_for_each(FileReport::check),
            Self::Synced { .. } | Self::Heartbeat | Self::Goodbye => Ok(()),
        }
    }
}

impl Message for ServerMessage {
    const KINDS: u8 = 3;

    fn check(&self) -> Result<(), StatusError> {
        match self {
            Self::Welcome { .. } => Ok(()),
            Self::Sync(digests) => digests.check(),
            Self::Refused { reason } => limit("reason", reason.len(), MAX_TEXT_BYTES),
        }
    }
}

/// Splits `files` into [`Report::Files`] messages that each fit in a frame.
pub fn pages(files: impl IntoIterator<Item = FileReport>) -> impl Iterator<Item = Report> {
    paginate(files).map(Report::Files)
}

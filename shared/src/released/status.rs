//! The status messages of Grapevine 0.2.0. Later kinds are unknown to them.

use serde::{Deserialize, Serialize};

use crate::ids::PeerId;
use crate::wire::status::{Digests, FileReport, Hello, MachineInfo, Message, StatusError};
use crate::wire::status_message::{self, ToMachine, ToServer};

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

impl From<Report> for ToServer {
    fn from(report: Report) -> Self {
        match report {
            Report::Hello(hello) => Self::Hello(hello),
            Report::Info(info) => Self::Info(info),
            Report::Files(files) => Self::Files(files),
            Report::Synced { buckets } => Self::Synced { buckets },
            Report::Heartbeat => Self::Heartbeat,
            Report::Goodbye => Self::Goodbye,
        }
    }
}

impl From<ServerMessage> for ToMachine {
    fn from(message: ServerMessage) -> Self {
        match message {
            ServerMessage::Welcome { server } => Self::Welcome { server },
            ServerMessage::Sync(digests) => Self::Sync(digests),
            ServerMessage::Refused { reason } => Self::Refused { reason },
        }
    }
}

impl Message for Report {
    const KINDS: u8 = 6;

    fn check(&self) -> Result<(), StatusError> {
        ToServer::from(self.clone()).check()
    }
}

impl Message for ServerMessage {
    const KINDS: u8 = 3;

    fn check(&self) -> Result<(), StatusError> {
        ToMachine::from(self.clone()).check()
    }
}

/// Splits `files` into [`Report::Files`] messages that each fit in a frame.
pub fn pages(files: impl IntoIterator<Item = FileReport>) -> impl Iterator<Item = Report> {
    status_message::pages(files).map(Report::Files)
}

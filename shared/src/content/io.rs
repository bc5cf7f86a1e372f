//! Inputs and outputs exchanged between a fetcher and its driver.

use std::time::Duration;

use crate::ids::{ContentHash, ManifestHash, PeerId};
use crate::wire::content::{Held, Refusal, Run};
use crate::wire::manifest::ManifestError;

/// Identifies a content connection. The driver never reuses an ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SourceId(pub u64);

/// Identifies a request. IDs wrap around after 2³² requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u32);

/// An event that the driver passes to the fetcher.
#[derive(Debug)]
pub enum Input {
    /// A timer has expired.
    Wake,
    /// Starts downloading a blob.
    Want {
        /// Identifies the transfer in later inputs and outputs.
        manifest: ManifestHash,
        content: ContentHash,
        size_bytes: u64,
        /// The blob is already in shared local storage, so it needs no extra space.
        is_near: bool,
    },
    /// Cancels a download, for example because a newer version exists.
    Forget { manifest: ManifestHash },
    /// Response to [`Output::Look`]: the verified chunks that exist locally.
    Present { manifest: ManifestHash, runs: Vec<Run> },
    /// Response to [`Output::Check`]. The driver sends [`Input::Lost`] instead if it finds damaged chunks.
    Checked {
        manifest: ManifestHash,
        /// Whether the assembled blob matches its content hash.
        is_right: bool,
    },
    /// Stored chunks turned out to be missing or damaged on disk.
    Lost { manifest: ManifestHash, runs: Vec<Run> },
    /// Sets the disk space available to all transfers, including active ones.
    Room { bytes: u64 },
    /// A connection to a potential source opened.
    SourceUp { source: SourceId, peer: PeerId },
    /// A source announced that it shares an uplink with a server's store, and accepts [`Output::AskUnsent`].
    IsStore { source: SourceId },
    /// A connection to a source closed.
    SourceDown { source: SourceId },
    /// A source advertised chunks, in addition to those it advertised before.
    Have { source: SourceId, manifest: ManifestHash, held: Held },
    /// A source discarded a blob.
    Gone { source: SourceId, manifest: ManifestHash },
    /// Response to [`Output::AskRoot`].
    Root { source: SourceId, request: RequestId, bytes: Vec<u8> },
    /// One page of the response to [`Output::AskPages`].
    Page { source: SourceId, request: RequestId, number: u32, bytes: Vec<u8> },
    /// Chunk data arrived. Drives throughput measurement and flow control.
    Bytes { source: SourceId, request: RequestId, count: u32 },
    /// A complete chunk arrived.
    Chunk {
        source: SourceId,
        request: RequestId,
        chunk: u32,
        /// Whether the chunk matches its hash. If so, the driver has already stored it.
        is_right: bool,
    },
    /// A source rejected all or the remainder of a request.
    Refused { source: SourceId, request: RequestId, why: Refusal },
    /// A store declined an [`Output::AskUnsent`], because it has sent `chunks` to other peers.
    AlreadySent { source: SourceId, request: RequestId, chunks: Vec<Run> },
}

/// An action or notification for the fetcher's driver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    /// Subscribe to a source's chunk availability for a blob.
    Interest {
        source: SourceId,
        manifest: ManifestHash,
    },
    /// Cancel an [`Output::Interest`] subscription.
    NoInterest {
        source: SourceId,
        manifest: ManifestHash,
    },
    /// Request a manifest root.
    AskRoot {
        source: SourceId,
        request: RequestId,
        manifest: ManifestHash,
    },
    /// Request manifest pages.
    AskPages {
        source: SourceId,
        request: RequestId,
        manifest: ManifestHash,
        pages: Run,
    },
    /// Request a run of chunks.
    AskChunks {
        source: SourceId,
        request: RequestId,
        manifest: ManifestHash,
        chunks: Run,
    },
    /// Request a run of chunks from a store, unless it has sent any of them to another peer.
    AskUnsent {
        source: SourceId,
        request: RequestId,
        manifest: ManifestHash,
        chunks: Run,
    },
    /// Cancel a request and discard any further responses to it.
    Cancel {
        source: SourceId,
        request: RequestId,
    },
    /// Close a connection. The fetcher has already removed the source.
    Leave {
        source: SourceId,
        peer: PeerId,
        fault: SourceFault,
    },
    /// Find the manifest's chunks that exist locally, and respond with [`Input::Present`].
    Look {
        manifest: ManifestHash,
    },
    /// Verify the assembled blob against its content hash, and respond with [`Input::Checked`].
    Check {
        manifest: ManifestHash,
    },
    /// Find and connect to a peer that has the blob.
    Seek {
        manifest: ManifestHash,
    },
    /// A transfer was suspended for lack of a source. It requests no chunks until the next [`Output::Look`].
    Rest {
        manifest: ManifestHash,
    },
    State {
        manifest: ManifestHash,
        state: State,
    },
    /// A slow source is in backoff for `time`.
    Slow {
        source: SourceId,
        time: Duration,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum State {
    /// Queued behind other transfers.
    Waiting,
    /// Waiting for disk space.
    NoRoom,
    Fetching,
    /// No known peer has the missing data. The fetcher retries indefinitely.
    NoSource(NoSourceReason),
    /// All chunks have arrived and the blob is being verified.
    Checking,
    /// The blob is complete and verified. The fetcher has removed the transfer.
    Done,
    /// The download cannot succeed from any source. The fetcher has removed the transfer.
    Failed(FetchFailure),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NoSourceReason {
    #[error("no peer offers the file")]
    Nobody,
    #[error("no connected peer has the missing chunks")]
    Incomplete,
    /// The sources discarded the blob, usually for a newer version.
    #[error("the source peers no longer store this version")]
    GivenUp,
}

/// The reason a transfer failed permanently.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FetchFailure {
    /// The manifest is malformed or exceeds a limit.
    #[error("the file's manifest is invalid")]
    BadManifest(#[source] ManifestError),
    #[error("the manifest does not match the file's hash or size")]
    OtherContent,
    #[error("the assembled chunks do not match the file's hash")]
    WrongSum,
}

/// The reason a source is disconnected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SourceFault {
    /// Data failed hash verification. The peer is banned temporarily, for longer after each offence.
    #[error("the peer sent corrupt data")]
    Lied,
    #[error("the peer sent unrequested data")]
    Unasked,
    #[error("the peer did not respond in time")]
    Silent,
}

//! Reasons for closing a link or rejecting an update, with their messages and counter names.

use std::net::SocketAddr;

use crate::ids::ClusterName;
use crate::wire::peer::MAJOR;

/// Why a link was closed or a connection was rejected.
///
/// The message is sent in `Goodbye`. Peers match some messages by text ([`Reason::told`]), so those must not change.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Reason {
    // Protocol violations
    /// The remote peer exceeded the message rate limit.
    #[error("too many messages")]
    TooManyMessages,
    #[error("too many lines per second")]
    TooManyLines,
    /// The remote peer sent a batch of requests that would cause too many responses.
    #[error("too many requests at once")]
    TooMuchAsked,
    /// The total or per-IP connection limit was reached.
    #[error("too many links")]
    TooManyLinks,
    #[error("unsupported protocol version {0}; this peer speaks {MAJOR}")]
    OtherVersion(u16),
    #[error("cluster {theirs:?}; this peer is in {:?}", own.as_str())]
    OtherCluster { theirs: String, own: ClusterName },
    #[error("received a message before hello")]
    BeforeHello,
    #[error("received a second hello")]
    SecondHello,
    /// The purpose in `Hello` is invalid for the direction of the connection.
    #[error("received a hello with an unexpected purpose")]
    UnexpectedPurpose,
    #[error("client sent a message reserved for neighbours")]
    NoNeighbour,
    #[error("the legacy JSON lines protocol is disabled")]
    LinesTurnedOff,
    /// The driver could not decode the incoming data.
    #[error("{0}")]
    Unreadable(String),

    // Graceful closes
    /// The active view is full.
    #[error("full")]
    Full,
    /// The peer was evicted from the active view to admit another.
    #[error("making room")]
    MakingRoom,
    /// The link duplicates another link to the same peer.
    #[error("another link is in use")]
    AnotherLink,
    /// This node dialled itself.
    #[error("connected to self")]
    Myself,
    #[error("a peer with the same id is already connected from {0}")]
    Twin(SocketAddr),
    /// The remote peer has this node's ID and started later.
    #[error("an older peer has the same id; restart the newer one with --new-identity")]
    Younger,
    /// The remote peer has this node's ID and started earlier.
    #[error("duplicate peer id: yielding to the older peer")]
    IsYounger,
    #[error("entering standby: another peer has the same id")]
    StaysOut,
    /// The node is shutting down.
    #[error("leaving")]
    Leaving,
    /// Reason text from a peer's `Goodbye` that matches no other variant.
    #[error("{0}")]
    Told(String),

    // Failures
    /// The handshake timed out.
    #[error("no hello")]
    NoHello,
    /// The remote peer stopped responding.
    #[error("silent")]
    Silent,
    /// A presumed legacy peer responded in the binary protocol.
    #[error("not a legacy JSON-lines peer")]
    NotAnOriginal,
    /// The driver reported that the connection failed or closed.
    #[error("{0}")]
    Lost(String),
}

impl Reason {
    /// Parses the reason text of a received `Goodbye`.
    pub(crate) fn told(text: String) -> Self {
        let known = [Self::Full, Self::MakingRoom, Self::AnotherLink, Self::Leaving];
        known.into_iter().find(|reason| reason.to_string() == text).unwrap_or(Self::Told(text))
    }

    /// Whether this is a routine rejection: a full active view or a duplicate link.
    pub(crate) fn is_no_fault(&self) -> bool {
        matches!(self, Self::Full | Self::AnotherLink)
    }

    /// Returns the label used for this reason in counters.
    pub fn name(&self) -> &'static str {
        match self {
            Self::TooManyMessages => "too_many_messages",
            Self::TooManyLines => "too_many_lines",
            Self::TooMuchAsked => "too_much_asked",
            Self::TooManyLinks => "too_many_links",
            Self::OtherVersion(_) => "other_version",
            Self::OtherCluster { .. } => "other_cluster",
            Self::BeforeHello => "before_hello",
            Self::SecondHello => "second_hello",
            Self::UnexpectedPurpose => "unexpected_purpose",
            Self::NoNeighbour => "no_neighbour",
            Self::LinesTurnedOff => "lines_turned_off",
            Self::Unreadable(_) => "unreadable",
            Self::Full => "full",
            Self::MakingRoom => "making_room",
            Self::AnotherLink => "another_link",
            Self::Myself => "myself",
            Self::Twin(_) => "twin",
            Self::Younger => "younger",
            Self::IsYounger => "is_younger",
            Self::StaysOut => "stays_out",
            Self::Leaving => "leaving",
            Self::Told(_) => "told",
            Self::NoHello => "no_hello",
            Self::Silent => "silent",
            Self::NotAnOriginal => "not_an_original",
            Self::Lost(_) => "lost",
        }
    }
}

/// Why an update was rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("the file name is too long")]
    LongName,
    /// The update advances the file's version by more than the configured limit.
    #[error("the version is too far ahead of the known version")]
    VersionJump,
    /// The catalogue has reached its file limit.
    #[error("there are too many files")]
    TooManyFiles,
    /// A client submitted the update while this node was on standby for a duplicate identity.
    #[error("this peer is on standby: another peer has the same identity")]
    StandsBy,
    #[error("the update is unsigned, but this cluster requires signatures")]
    Unsigned,
    /// A client that cannot forward signatures submitted the update.
    #[error("this cluster requires signatures, which the bridge does not forward; upgrade the bridge")]
    OutdatedBridge,
    #[error("the signature does not match the update")]
    BadSignature,
    #[error("the signer's certificate is from another cluster or an earlier CA key")]
    UnknownSigner,
    #[error("the signer does not have the role api")]
    NotPublisher,
    #[error("the signer was revoked")]
    RevokedSigner,
}

impl Refusal {
    /// Whether the rejection is temporary, so that a retry or another peer may succeed.
    pub(crate) fn passes(self) -> bool {
        match self {
            Self::TooManyFiles | Self::StandsBy | Self::OutdatedBridge => true,
            Self::LongName
            | Self::VersionJump
            | Self::Unsigned
            | Self::BadSignature
            | Self::UnknownSigner
            | Self::NotPublisher
            | Self::RevokedSigner => false,
        }
    }

    /// Returns the label used for this rejection in counters.
    pub fn name(self) -> &'static str {
        match self {
            Self::LongName => "long_name",
            Self::VersionJump => "version_jump",
            Self::TooManyFiles => "too_many_files",
            Self::StandsBy => "stands_by",
            Self::Unsigned => "unsigned",
            Self::OutdatedBridge => "outdated_bridge",
            Self::BadSignature => "bad_signature",
            Self::UnknownSigner => "unknown_signer",
            Self::NotPublisher => "not_publisher",
            Self::RevokedSigner => "revoked_signer",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn goodbye_reason_is_parsed_from_text() {
        assert_eq!(Reason::told("full".to_owned()), Reason::Full);
        assert_eq!(Reason::told(Reason::AnotherLink.to_string()), Reason::AnotherLink);
        let other = Reason::told("the moon".to_owned());
        assert_eq!((other.name(), other.to_string().as_str()), ("told", "the moon"));
    }
}

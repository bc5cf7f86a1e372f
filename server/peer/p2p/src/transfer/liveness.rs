//! Detects a dead transfer connection by an unanswered `Interest`, to which every release must respond.
//!
//! The fetcher times out requests, and TCP keepalive covers connections with nothing to send. `TCP_USER_TIMEOUT` cannot
//! cover the rest, because it also aborts a connection whose receiver is rate-limited.

use std::collections::BTreeSet;
use std::time::Duration;

use shared::ids::ManifestHash;
use shared::time::Instant;
use shared::wire::content::{ContentMessage, Held, MAX_INTERESTS};

/// Matches the fetcher's timeout for requests.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Applies while the remote peer may be downloading, because it must first read the chunks sent before the `Interest`.
/// Enough for 1 MiB of requests at 9 KiB/s.
const UPLOAD_RESPONSE_TIMEOUT: Duration = Duration::from_mins(2);

#[derive(Debug, Default)]
pub(super) struct Liveness {
    /// When the first `Interest` since the last received data was sent.
    waiting_since: Option<Instant>,
    /// Blobs offered to the remote peer that it has not finished with, at most [`MAX_INTERESTS`].
    offered: BTreeSet<ManifestHash>,
    is_suspected: bool,
    /// Whether the remote end is known to be a peer. A blob client never responds to `Interest`.
    is_peer: bool,
}

impl Liveness {
    pub(super) fn sent(&mut self, message: &ContentMessage, now: Instant) {
        match message {
            ContentMessage::Interest { .. } => self.waiting_since = self.waiting_since.or(Some(now)),
            ContentMessage::Have { manifest, held }
                if *held != Held::Runs(Vec::new()) && self.offered.len() < MAX_INTERESTS =>
            {
                self.offered.insert(*manifest);
            }
            ContentMessage::Gone { manifest } => drop(self.offered.remove(manifest)),
            _ => {}
        }
    }

    /// Records a received message, or chunk data if `message` is `None`.
    pub(super) fn received(&mut self, message: Option<&ContentMessage>) {
        (self.waiting_since, self.is_suspected) = (None, false);
        self.is_peer |= matches!(message, Some(ContentMessage::Have { .. }));
        if let Some(ContentMessage::NoInterest { manifest }) = message {
            self.offered.remove(manifest);
        }
    }

    /// Applies the short timeout until data arrives, because the gossip link to the same peer was lost or replaced.
    pub(super) fn suspect(&mut self) {
        (self.is_suspected, self.is_peer) = (true, true);
    }

    pub(super) fn mark_as_peer(&mut self) {
        self.is_peer = true;
    }

    pub(super) fn is_dead(&self, now: Instant) -> bool {
        let limit =
            if self.offered.is_empty() || self.is_suspected { RESPONSE_TIMEOUT } else { UPLOAD_RESPONSE_TIMEOUT };
        self.is_peer && self.waiting_since.is_some_and(|since| since + limit <= now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BLOB: ManifestHash = ManifestHash([1; 32]);
    const INTEREST: ContentMessage = ContentMessage::Interest { manifest: ManifestHash([2; 32]) };

    fn at(seconds: u64) -> Instant {
        Instant::START + Duration::from_secs(seconds)
    }

    #[test]
    fn blob_client_need_not_respond() {
        let mut link = Liveness::default();
        link.received(Some(&INTEREST));
        link.sent(&INTEREST, at(0));
        assert!(!link.is_dead(at(999)));
        link.received(Some(&ContentMessage::Have { manifest: BLOB, held: Held::All }));
        link.sent(&INTEREST, at(0));
        assert!(link.is_dead(at(2)));
    }

    #[test]
    fn only_silence_after_an_interest_is_fatal() {
        let mut link = Liveness::default();
        link.mark_as_peer();
        link.sent(&ContentMessage::Have { manifest: BLOB, held: Held::Runs(Vec::new()) }, at(0));
        assert!(!link.is_dead(at(500)));
        link.sent(&INTEREST, at(500));
        link.sent(&INTEREST, at(501));
        assert!(!link.is_dead(at(501)) && link.is_dead(at(502)));
        link.received(None);
        assert!(!link.is_dead(at(999)));
    }

    #[test]
    fn slow_downloader_gets_longer_unless_suspected_or_finished() {
        let mut link = Liveness::default();
        link.mark_as_peer();
        link.sent(&ContentMessage::Have { manifest: BLOB, held: Held::All }, at(0));
        link.sent(&INTEREST, at(0));
        assert!(!link.is_dead(at(119)) && link.is_dead(at(120)));
        link.suspect();
        assert!(link.is_dead(at(2)));
        for (message, is_dead) in [(None, false), (Some(ContentMessage::NoInterest { manifest: BLOB }), true)] {
            link.received(message.as_ref());
            link.sent(&INTEREST, at(10));
            assert_eq!(link.is_dead(at(12)), is_dead);
        }
    }
}

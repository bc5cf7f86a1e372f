//! After the server has rejected a delta upload, chooses what the next attempt does without.

use reqwest::StatusCode;

use crate::client::known_chunks::KnownChunks;
use crate::error::ClientError;

#[derive(Debug, Default)]
pub(super) struct Fallback(Vec<Feature>);

#[derive(Debug, Clone, Copy)]
enum Feature {
    Lanes,
    Patches,
    KnownChunks,
    /// The records that rely on the client's cache instead of a hash of all the content.
    Extensions,
}

impl Fallback {
    /// Gives up the least valuable feature that can have caused `error`. Returns whether the attempt had one.
    pub(super) fn advance(&mut self, attempt: &KnownChunks, error: &ClientError) -> bool {
        // The old data is gone, for example because of a concurrent push. If this was a refusal instead, the next check
        // repeats it before anything is uploaded.
        let is_conflict = error.kind() == Some("conflict");
        // A proxy has refused the request, or the cache was wrong.
        let is_malformed = matches!(error, ClientError::Rejected { status: StatusCode::BAD_REQUEST, .. });

        let feature = if is_malformed && attempt.has_lanes {
            Feature::Lanes
        } else if (is_conflict || is_malformed) && attempt.base_chunks > 0 {
            Feature::Patches
        } else if is_conflict && attempt.count() > 0 {
            Feature::KnownChunks
        } else if is_malformed && attempt.is_extended {
            Feature::Extensions
        } else {
            return false;
        };
        self.0.push(feature);
        true
    }

    /// Gives up the lanes after any other failure, because a proxy may refuse them in any way.
    pub(super) fn narrow(&mut self, attempt: &KnownChunks) {
        self.0.extend(attempt.has_lanes.then_some(Feature::Lanes));
    }

    pub(super) fn limit(&self, known: &mut KnownChunks) {
        for feature in &self.0 {
            match feature {
                Feature::Lanes => known.has_lanes = false,
                Feature::Patches => known.base_chunks = 0,
                Feature::KnownChunks => known.forget(),
                Feature::Extensions => {
                    known.base_chunks = 0;
                    known.is_extended = false;
                    known.is_prefetched = false;
                }
            }
        }
    }
}

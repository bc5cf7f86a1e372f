//! The uploads whose content a server lets machines download while it is still receiving them.

use serde::{Deserialize, Serialize};
use shared::wire::labels::Labels;
use shared::wire::update::FileUpdate;

/// Uploads that a server announces at once. Further ones are delivered after their commit.
pub const MAX_UPLOADS: usize = 16;
/// An upload with less new data is over too soon to gain from an announcement.
pub const MIN_NEW_BYTES: u64 = 4 << 20;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upload {
    /// Unique within one run of the server.
    pub number: u64,
    /// The content as the client claims it, and the name. The file is the one that it would replace, if there is one.
    /// The version and the stamp mean nothing.
    pub update: FileUpdate,
    /// The selector of a confidential name.
    pub readers: Option<Labels>,
}

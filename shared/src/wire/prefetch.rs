//! The status message with which a server lets machines download content that it is still receiving. Internal.

use serde::{Deserialize, Serialize};

use crate::wire::deploy_status::Extended;
use crate::wire::labels::Labels;
use crate::wire::status::{MAX_TEXT_BYTES, Message, StatusError, limit};
use crate::wire::trial;
use crate::wire::update::FileUpdate;

pub type FromServer = Extended<trial::FromServer, Uploads>;

/// Uploads that a server announces at once. Further ones are delivered after their commit.
pub const MAX_UPLOADS: usize = 16;
/// An upload with less new data is over too soon to gain from an announcement.
pub const MIN_NEW_BYTES: u64 = 4 << 20;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Uploads {
    /// Replaces the list of uploads that the machine may prefetch.
    InProgress(Vec<Upload>),
}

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

impl Message for Uploads {
    const KINDS: u8 = 1;

    fn check(&self) -> Result<(), StatusError> {
        let Self::InProgress(uploads) = self;
        limit("upload list", uploads.len(), MAX_UPLOADS)?;
        uploads.iter().try_for_each(|upload| limit("file name", upload.update.name.len(), MAX_TEXT_BYTES))
    }
}

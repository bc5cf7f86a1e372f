//! The options of a push in release 0.2.0.

use std::path::PathBuf;

use grapevine_base::names::Name;
use grapevine_tree::exclude::Exclude;
use grapevine_tree::pack::ScanOptions;
use shared::wire::names::PublishOut;

use crate::publish::Session;
use crate::publish::error::PublishError;
use crate::push_request::PushRequest;

#[derive(Debug, Clone)]
pub struct PushOptions {
    pub path: PathBuf,
    pub name: Option<Name>,
    pub excludes: Vec<Exclude>,
    pub allow_empty: bool,
    pub allow_kind_change: bool,
}

impl Session {
    /// # Errors
    /// Fails like [`Self::publish`].
    pub async fn push(&self, options: PushOptions) -> Result<PublishOut, PublishError> {
        let PushOptions { path, name, excludes, allow_empty, allow_kind_change } = options;
        let scan = ScanOptions { excludes, ..ScanOptions::default() };
        let request = PushRequest { path, name, scan, allow_empty, allow_kind_change, ..PushRequest::default() };
        Ok(self.publish(request).await?.into())
    }
}

//! Which files a peer downloads, and the bandwidth and disk space that it may use.

use std::sync::Arc;

use glob::Pattern;
use shared::wire::update::FileUpdate;

use crate::name_filter::NameFilter;
use crate::names::QualifiedName;
use crate::throttle::Throttle;

/// Download filter and resource limits. Clones share the bandwidth limits.
#[derive(Debug, Clone, Default)]
pub struct TransferPolicy {
    pub follow: Follow,
    /// Upload bandwidth limit.
    pub up: Arc<Throttle>,
    /// Download bandwidth limit.
    pub down: Arc<Throttle>,
    /// Maximum total size of one peer's blobs.
    pub quota_bytes: Option<u64>,
    /// Disk space to leave free. Defaults to 1% of the disk, at most 1 GiB.
    pub keep_free_bytes: Option<u64>,
}

/// Selects the files whose content a peer downloads.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Follow {
    #[default]
    All,
    /// Downloads files whose names match the pattern.
    Matching(Pattern),
    /// Downloads files whose names match any of several patterns.
    Filter(NameFilter),
    /// Replicates metadata only.
    Nothing,
    /// Downloads nothing and serves the blobs that the server's store writes to the directory.
    Origin,
    /// Downloads the deployed names, and the files that `rest` selects.
    Deploying { names: Arc<[QualifiedName]>, rest: Box<Self> },
}

impl Follow {
    /// Returns the patterns for a status report, or `None` for all files and for a filter too large to report.
    pub fn patterns(&self) -> Option<Vec<String>> {
        match self {
            Self::All => None,
            Self::Matching(pattern) => NameFilter::from_iter([pattern.clone()]).to_report(),
            Self::Filter(filter) => filter.to_report(),
            Self::Nothing | Self::Origin => Some(Vec::new()),
            Self::Deploying { rest, .. } => rest.patterns(),
        }
    }

    pub fn deployed_names(&self) -> &[QualifiedName] {
        if let Self::Deploying { names, .. } = self { names } else { &[] }
    }

    pub fn deploys(&self, update: &FileUpdate) -> bool {
        self.deployed_names().iter().any(|name| name.matches(update))
    }

    pub fn wants(&self, update: &FileUpdate) -> bool {
        let name = &update.name;
        match self {
            Self::All => true,
            Self::Matching(pattern) => NameFilter::from_iter([pattern.clone()]).matches(name),
            Self::Filter(filter) => filter.matches(name),
            Self::Nothing | Self::Origin => false,
            Self::Deploying { rest, .. } => self.deploys(update) || rest.wants(update),
        }
    }
}

//! The flags that restrict access: labels, readers and the names of a token. Internal.

use clap::Args;
use grapevine_base::name_filter::{FilterError, NameFilter};
use shared::wire::labels::{LabelError, Labels};

/// The flag of `grapevine cluster invite` that labels the new machines.
#[derive(Debug, Default, Args)]
pub struct LabelFlag {
    /// Put a label, such as role=db, in the machines' certificates (repeatable). Labels grant access to the names that
    /// are pushed with `--readers`.
    #[arg(long, value_name = "KEY=VALUE", env = "GRAPEVINE_CLUSTER_LABEL")]
    label: Vec<Labels>,
}

/// The flag of `grapevine machines` and `cluster members` that filters by labels.
#[derive(Debug, Default, Args)]
pub struct LabelFilter {
    /// List only the machines that have this label (repeatable).
    #[arg(long, value_name = "KEY=VALUE", env = "GRAPEVINE_LABEL")]
    label: Vec<Labels>,
}

/// The flag of `grapevine push` that makes a name confidential.
#[derive(Debug, Default, Args)]
pub struct ReadersFlag {
    /// Deliver the name only to machines that have all these labels, such as role=db,env=prod (repeatable). Later
    /// pushes inherit them. Needs a cluster that requires signatures, and a name that was never public.
    #[arg(long, value_name = "LABELS", env = "GRAPEVINE_PUSH_READERS")]
    readers: Vec<Labels>,
}

/// The flag of `grapevine token create` that limits the token to some names.
#[derive(Debug, Default, Args)]
pub struct ScopeFlag {
    /// Limit the token to the user's names that match a pattern, such as 'web/*' (repeatable). It can then only
    /// publish, wait, pull and roll back.
    // The key and the variable for `name` already mean the user.
    #[arg(long, visible_alias = "name", value_name = "GLOB", value_parser = pattern, env = "GRAPEVINE_TOKEN_SCOPE")]
    pub scope: Vec<String>,
}

impl LabelFlag {
    pub(crate) fn labels(&self) -> Result<Labels, LabelError> {
        Labels::union(&self.label)
    }
}

impl LabelFilter {
    pub(crate) fn matches(&self, labels: &Labels) -> bool {
        self.label.iter().all(|selector| labels.has_all(selector))
    }
}

impl ReadersFlag {
    pub(crate) fn readers(&self) -> Result<Option<Labels>, LabelError> {
        Ok(Some(Labels::union(&self.readers)?).filter(|readers| !readers.is_empty()))
    }
}

fn pattern(text: &str) -> Result<String, FilterError> {
    NameFilter::parse(text).map(|_| text.to_owned())
}

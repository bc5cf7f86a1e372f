//! Sets: versions of several names that are published, tried and rolled back together.

use serde::{Deserialize, Serialize};
use shared::ids::{FileId, Version};
use shared::wire::status::NameKey;
use utoipa::ToSchema;

/// Maximum number of names in a set.
pub const MAX_MEMBERS: usize = 32;

/// One member of a set. The others, and their later versions, run only beside this version or a later one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tie {
    pub name: NameKey,
    pub file: FileId,
    pub version: Version,
}

/// Another member of the set with which content was published.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Companion {
    /// `OWNER/NAME`.
    pub name: String,
    /// A candidate has the number that it would become.
    pub version: u64,
}

/// Body of `POST /sets`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[expect(clippy::struct_excessive_bools, reason = "independent fields of the API")]
pub struct SetIn {
    /// From 2 to 32 different names.
    pub members: Vec<MemberIn>,
    /// Why the set is published, for the history. At most 1,000 bytes.
    pub message: Option<String>,
    /// Bypass the stages. Each machine still takes the whole set in one restart.
    #[serde(default)]
    pub now: bool,
    /// Publish the set although a rollback has withdrawn all its new contents.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub again: bool,
    /// Let an empty `source` replace a deployed file.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_empty: bool,
    /// Let a file replace a directory, or a directory a file.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_kind_change: bool,
    /// Publish the set although some of its artifacts are locked.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub despite_lock: bool,
}

/// One artifact of a set, with either an upload or a source. `PUT /names/{name}?for_set=true` responds with one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct MemberIn {
    /// `OWNER/NAME`.
    pub name: String,
    /// The hash of the upload that awaits the set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub content_hash: Option<String>,
    /// The version of another artifact to promote.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<SourceIn>,
    /// Publish the set only if this is the name's latest version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub if_version: Option<u64>,
}

/// The source of a promotion.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SourceIn {
    /// File ID.
    pub id: String,
    /// Defaults to the latest version.
    pub version: Option<u64>,
}

/// Adds the other members of a new `set` to the `ties` of the name `own`.
pub fn tie(ties: &mut Vec<Tie>, own: NameKey, set: &[Tie]) {
    ties.retain(|known| set.iter().all(|member| member.name != known.name));
    ties.extend(set.iter().filter(|member| member.name != own).cloned());
}

//! The interface between an upload and the parser of fleet configurations, which belongs to the command.

use std::collections::BTreeMap;
use std::convert::Infallible;

use axum::extract::FromRequestParts;
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::{Extension, Router};
use grapevine_base::names::QualifiedName;
use grapevine_control::wire::fleet_preview::FleetPreviewOut;
use grapevine_fleet::followers::Follower;
use shared::content::tree_index::Listed;
use shared::format::printable;
use shared::ids::{FileId, Version};
use shared::wire::directory::DirectoryError;

use crate::diff::Side;
use crate::error::ApiError;
use crate::middleware::rights::Rights;

/// Validates a fleet configuration, and predicts its effects. Blocking.
#[derive(Debug, Clone, Copy)]
pub struct Predictor {
    pub predict: fn(Proposal) -> Result<FleetPreviewOut, PreviewError>,
    /// Describes a file whose deployments no machine would read.
    pub find_misplaced: fn(Archive) -> Result<Option<String>, DirectoryError>,
}

/// An uploaded fleet configuration, and the machines that would get it.
#[derive(Debug)]
pub struct Proposal {
    pub name: QualifiedName,
    /// `None` if the upload is a single file.
    pub upload: Option<Archive>,
    pub followers: Vec<Follower>,
    /// The versions that the followers run, as far as the server can read them.
    pub applied: BTreeMap<(FileId, Version), Archive>,
    pub audience: Audience,
}

/// Reads a stored directory in the order of its paths. All methods block.
#[derive(Debug)]
pub struct Archive(pub(crate) Side);

/// The caller of a dry run.
#[derive(Debug)]
pub struct Audience(Rights);

#[derive(Debug, thiserror::Error)]
pub enum PreviewError {
    #[error("{machines} would refuse this fleet configuration: {}", problems.join("; "))]
    Refused { machines: String, problems: Vec<String> },
    #[error("a dry run cannot check a fleet configuration {0}; use `grapevine config check`")]
    TooLarge(&'static str),
    #[error(transparent)]
    Archive(#[from] DirectoryError),
}

/// Extractor for the parts of a request that the checks of a fleet configuration need.
#[derive(Debug)]
pub(crate) struct DryRun {
    /// `None` in a router that another program has built.
    pub(crate) predictor: Option<Predictor>,
    pub(crate) audience: Audience,
}

impl Predictor {
    pub fn serve(self, router: Router) -> Router {
        router.layer(Extension(self))
    }
}

impl Archive {
    pub fn next_entry(&mut self) -> Result<Option<Listed>, DirectoryError> {
        self.0.advance()
    }

    /// Reads a whole file into memory, so the caller must have checked its size.
    pub fn read(&self, file: &Listed) -> Result<Vec<u8>, DirectoryError> {
        self.0.read(file.offset, file.entry.size_bytes())
    }
}

impl Audience {
    pub fn may_see(&self, name: &QualifiedName) -> bool {
        self.0.may_see(name)
    }
}

impl From<PreviewError> for ApiError {
    fn from(error: PreviewError) -> Self {
        match error {
            PreviewError::Refused { .. } => Self::Invalid(printable(&error.to_string())),
            PreviewError::TooLarge(_) => Self::Rejected(StatusCode::PAYLOAD_TOO_LARGE, error.to_string()),
            PreviewError::Archive(error) => error.into(),
        }
    }
}

impl<S: Sync> FromRequestParts<S> for DryRun {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Infallible> {
        let audience = Audience(Rights::from_request_parts(parts, state).await?);
        Ok(Self { predictor: parts.extensions.get().copied(), audience })
    }
}

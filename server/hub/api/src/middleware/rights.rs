//! Decides which names a caller may see or publish, for the routes that concern the names of several owners.

use std::convert::Infallible;

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use grapevine_base::names::QualifiedName;
use grapevine_control::wire::releases::Note;
use grapevine_control::wire::service_status::ServiceGroup;
use grapevine_storage::accounts::SignedIn;
use shared::wire::accounts::UserRole;

use crate::middleware::auth::sees_all_files;
use crate::middleware::scope::TokenScope;

/// The default allows everything, as a server without accounts does.
#[derive(Debug, Clone, Default)]
pub(crate) struct Rights {
    pub(crate) identity: Option<SignedIn>,
    pub(crate) token: TokenScope,
}

impl Rights {
    /// Without accounts, every caller is.
    pub(crate) fn is_admin(&self) -> bool {
        self.identity.as_ref().is_none_or(|caller| caller.role == UserRole::Admin)
    }

    pub(crate) fn may_see(&self, name: &QualifiedName) -> bool {
        self.identity.as_ref().is_none_or(|caller| caller.user == name.owner || sees_all_files(Some(caller)))
            && self.token.includes(&name.owner, name.name.as_str())
    }

    pub(crate) fn sees_everything(&self) -> bool {
        sees_all_files(self.identity.as_ref()) && !self.token.is_limited()
    }

    /// `name` is `OWNER/NAME`.
    pub(crate) fn may_see_named(&self, name: &str) -> bool {
        name.parse().is_ok_and(|name| self.may_see(&name))
    }

    /// Removes the members of its set that the caller may not see.
    pub(crate) fn redact(&self, note: &mut Note) {
        note.with.retain(|other| self.may_see_named(&other.name));
    }

    pub(crate) fn redact_groups(&self, groups: &mut [ServiceGroup]) {
        for group in groups {
            group.names.retain(|name| self.may_see_named(name));
        }
    }

    /// The route's permission has already excluded the roles that publish nothing.
    pub(crate) fn may_publish(&self, name: &QualifiedName) -> bool {
        self.identity.as_ref().is_none_or(|caller| caller.user == name.owner || caller.role == UserRole::Admin)
            && self.token.includes(&name.owner, name.name.as_str())
    }
}

impl<S: Sync> FromRequestParts<S> for Rights {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Infallible> {
        let token = TokenScope::from_request_parts(parts, state).await?;
        Ok(Self { identity: parts.extensions.get().cloned(), token })
    }
}

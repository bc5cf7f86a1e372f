//! Decides what a caller may do with an artifact, from its role, its token's scope and its grants.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use grapevine_base::hint::Hint;
use grapevine_base::names::{QualifiedName, name_key};
use grapevine_control::wire::releases::Note;
use grapevine_control::wire::service_status::ServiceGroup;
use grapevine_fleet::Fleet;
use grapevine_storage::accounts::grants::{self, Grants};
use grapevine_storage::accounts::{AccountRegistry, SignedIn};
use grapevine_storage::store::Store;
use grapevine_storage::store::error::StoreError;
use grapevine_storage::store::metadata::FileRecord;
use grapevine_storage::store::status::FileScope;
use shared::format::printable;
use shared::ids::{FileId, UserId};
use shared::wire::accounts::{Grant, Right, UserRole};
use shared::wire::status::NameKey;

use crate::AppState;
use crate::error::ApiError;
use crate::middleware::auth::sees_all_files;
use crate::middleware::scope::TokenScope;

/// The default allows everything, as a server without accounts does.
#[derive(Debug, Clone, Default)]
pub(crate) struct Rights {
    pub(crate) identity: Option<SignedIn>,
    pub(crate) token: TokenScope,
    grants: Arc<Grants>,
    /// The fleet configurations, which no wildcard reaches. A copy, because some checks run while the roster is locked.
    configurations: Arc<BTreeSet<NameKey>>,
    fleet: Option<Fleet>,
    /// The owner and the name of the artifact that the request is about, if that is another user's.
    admitted: Option<(UserId, String)>,
}

impl Rights {
    pub(super) fn new(state: &AppState, identity: SignedIn, token: TokenScope) -> Result<Self, ApiError> {
        let fleet = Some(state.swarm.fleet().clone());
        let mut rights = Self { identity: Some(identity), token, fleet, ..Self::default() };
        rights.read_grants(&state.accounts)?;
        Ok(rights)
    }

    /// A scope lists the user's own names, so a scoped token has no grants.
    fn read_grants(&mut self, registry: &AccountRegistry) -> Result<(), ApiError> {
        let Some(SignedIn { user, role: UserRole::User, .. }) = &self.identity else { return Ok(()) };
        if self.token.is_limited() {
            return Ok(());
        }

        let accounts = registry.now()?.unwrap_or_default();
        let stored = grants::in_effect(&accounts, user);
        if stored != self.grants.stored() {
            self.grants = Arc::new(Grants::new(stored));
        }
        if let Some(fleet) = &self.fleet
            && !stored.is_empty()
        {
            self.configurations = fleet.configurations();
        }
        Ok(())
    }

    /// Brings the rights of a long request up to date. Fails if it has lost its token, or the grant that has admitted it.
    pub(crate) fn renew(&mut self, registry: &AccountRegistry) -> Result<(), ApiError> {
        if !registry.lets_stay(self.identity.as_ref()) {
            return Err(ApiError::WrongToken);
        }
        self.read_grants(registry)?;
        match &self.admitted {
            Some((owner, name)) if self.right_on(owner, name).is_none() => Err(ApiError::NotFound),
            _ => Ok(()),
        }
    }

    pub(super) fn admit(&mut self, owner: &UserId, name: &str) {
        self.admitted = Some((owner.clone(), name.to_owned()));
    }

    pub(crate) fn grants(&self) -> &[Grant] {
        self.grants.stored()
    }

    /// Without accounts, every caller is.
    pub(crate) fn is_admin(&self) -> bool {
        self.identity.as_ref().is_none_or(|caller| caller.role == UserRole::Admin)
    }

    /// Leaves out shares, which only the store knows. The route's permission has already refused a change to a caller who
    /// may only read.
    pub(crate) fn right_on(&self, owner: &UserId, name: &str) -> Option<Right> {
        let Some(caller) = &self.identity else { return Some(Right::Own) };
        if !self.token.includes(owner, name) {
            return None;
        }

        match caller.role {
            UserRole::Admin => Some(Right::Own),
            UserRole::Monitor => None,
            UserRole::User | UserRole::Viewer if caller.user == *owner => Some(Right::Own),
            UserRole::Viewer => Some(Right::See),
            UserRole::User => {
                self.grants.right_on(owner, name, || self.configurations.contains(&name_key(owner, name)))
            }
        }
    }

    /// Returns the caller, if it is neither `owner` nor an admin, and so can act only through a grant.
    pub(crate) fn grantee(&self, owner: &UserId) -> Option<UserId> {
        self.identity.as_ref().filter(|caller| caller.user != *owner && !self.is_admin()).map(|it| it.user.clone())
    }

    /// Returns whether `other` could see other artifacts, although it is the same caller.
    pub(crate) fn differs_from(&self, other: &Self) -> bool {
        self.grants() != other.grants() || self.configurations.len() != other.configurations.len()
    }

    pub(crate) fn may(&self, right: Right, name: &QualifiedName) -> bool {
        self.right_on(&name.owner, name.name.as_str()) >= Some(right)
    }

    pub(crate) fn may_on_file(&self, right: Right, file: &FileRecord) -> bool {
        self.right_on(&file.owner, &file.name) >= Some(right)
    }

    pub(crate) fn may_see(&self, name: &QualifiedName) -> bool {
        self.may(Right::See, name)
    }

    /// `name` is `OWNER/NAME`.
    pub(crate) fn may_see_named(&self, name: &str) -> bool {
        name.parse().is_ok_and(|name| self.may_see(&name))
    }

    pub(crate) fn sees_everything(&self) -> bool {
        sees_all_files(self.identity.as_ref()) && !self.token.is_limited()
    }

    /// Returns whether its role and its token let the caller change anything.
    pub(crate) fn may_write(&self) -> bool {
        self.identity.as_ref().is_none_or(|it| !it.reads_only && matches!(it.role, UserRole::Admin | UserRole::User))
    }

    /// Explains a refusal, with the grant that would lift it.
    pub(crate) fn require(&self, right: Right, owner: &UserId, name: &str) -> Result<(), ApiError> {
        let Some(caller) = &self.identity else { return Ok(()) };
        self.token.require_of(owner, name)?;
        if self.right_on(owner, name) >= Some(right) {
            return Ok(());
        }

        let user = &caller.user;
        let name = format!("{owner}/{name}");
        let message = if right == Right::Own {
            format!("only the owner of {name} or an admin may do this")
        } else if caller.role == UserRole::User {
            let right = right.max(Right::Operate);
            let grant = Hint::client("user grant").operands([user.as_str(), &right.to_string(), &name]);
            format!("{user} lacks the right `{right}` on {name}; an admin can grant it with {grant}")
        } else {
            format!("the role {} does not permit this request on {name}", caller.role)
        };
        Err(ApiError::NoRight(printable(&message)))
    }

    /// Returns whether the owner has shared a file with the caller, who may then see and download it.
    pub(crate) async fn has_share(&self, store: &Store, file: &FileId) -> Result<bool, StoreError> {
        Ok(!self.shared_among(store, [file.clone()].into()).await?.is_empty())
    }

    async fn shared_among(&self, store: &Store, files: BTreeSet<FileId>) -> Result<BTreeSet<FileId>, StoreError> {
        match &self.identity {
            Some(caller) if !self.token.is_limited() && !files.is_empty() => {
                store.visible_of(files, caller.user.clone()).await
            }
            _ => Ok(BTreeSet::new()),
        }
    }

    pub(crate) async fn may_download(&self, store: &Store, file: &FileRecord) -> Result<bool, StoreError> {
        Ok(self.may_on_file(Right::Publish, file) || self.has_share(store, &file.id).await?)
    }

    /// Returns the files that a listing must read. [`Self::retain_visible`] then drops those that the caller may not see.
    pub(crate) fn widen(&self, scope: FileScope) -> FileScope {
        if self.grants().is_empty() { scope } else { FileScope::All }
    }

    pub(crate) async fn retain_visible<T>(
        &self,
        store: &Store,
        items: &mut Vec<T>,
        file_of: fn(&T) -> &FileRecord,
    ) -> Result<(), StoreError> {
        let others = items.iter().map(file_of).filter(|file| !self.may_on_file(Right::See, file));
        let mut hidden: BTreeSet<_> = others.map(|file| file.id.clone()).collect();
        for shared in self.shared_among(store, hidden.clone()).await? {
            hidden.remove(&shared);
        }
        items.retain(|item| !hidden.contains(&file_of(item).id));
        Ok(())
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
}

impl<S: Sync> FromRequestParts<S> for Rights {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Infallible> {
        if let Some(rights) = parts.extensions.get::<Self>() {
            return Ok(rights.clone());
        }
        // A peer's dashboard has no artifacts, and so no grants.
        let token = TokenScope::from_request_parts(parts, state).await?;
        Ok(Self { identity: parts.extensions.get().cloned(), token, ..Self::default() })
    }
}

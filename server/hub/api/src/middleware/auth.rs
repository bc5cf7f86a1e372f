//! Authentication and role-based authorisation.
//!
//! With accounts, clients send a token in the `Authorization` header, or the session cookie from `/signin`. Without
//! accounts, the server trusts `X-User-Id` and grants full access to the clients that [`Exposure`] admits.

use std::borrow::Cow;
use std::future::ready;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{FromRequestParts, MatchedPath, Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, Method, Response, header};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Redirect};
use grapevine_control::wire::record::Asker;
use grapevine_control::wire::releases::{self, Note};
use grapevine_net::rate_limit::RateLimiter;
use grapevine_sqlite::DbError;
use grapevine_storage::accounts::grants::GrantError;
use grapevine_storage::accounts::sessions::Sessions;
use grapevine_storage::accounts::{AccountRegistry, AccountsError, SignedIn};
use grapevine_storage::store::status::FileScope;
use shared::format::printable;
use shared::ids::UserId;
use shared::wire::accounts::UserRole;
use shared::wire::rest::USER_HEADER;

use crate::error::ApiError;
use crate::headers::cookies;
use crate::headers::forwarded::{Proxies, header_text};
use crate::headers::single_value::single;
use crate::middleware::audit::{AuditEntry, AuditLog};
use crate::middleware::exposure::Exposure;

/// Invalid tokens allowed per address and window before the server responds with 429. Valid tokens still work.
const MAX_FAILURES: u32 = 10;
const FAILURE_WINDOW: Duration = Duration::from_mins(1);

/// The permission that a route requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Permission {
    Public,
    /// Read the server's readiness and metrics, and the caller's own role.
    Health,
    /// Read server state, and files that the user owns or that are shared with them.
    Read,
    /// Read the events and rollout status of all users' files, but not their content.
    ReadAll,
    /// Upload, change and share the user's own files, and use the user's grants.
    WriteFiles,
    Admin,
}

/// Each route with its read and write permissions. Unlisted routes require [`Permission::Admin`].
const ROUTE_PERMISSIONS: [(&str, Permission, Permission); 66] = [
    ("/checks/{*name}", Permission::Read, Permission::WriteFiles),
    ("/checksums/{*name}", Permission::Read, Permission::WriteFiles),
    ("/chunks/{*name}", Permission::Read, Permission::WriteFiles),
    ("/commits/{key}", Permission::Read, Permission::WriteFiles),
    ("/demo/{machine}", Permission::Read, Permission::Admin),
    ("/events", Permission::Read, Permission::Admin),
    ("/faults", Permission::Read, Permission::Admin),
    ("/faults/{number}", Permission::Read, Permission::Admin),
    ("/files", Permission::Read, Permission::WriteFiles),
    ("/files/{id}", Permission::Read, Permission::WriteFiles),
    ("/files/{id}/diff", Permission::Read, Permission::WriteFiles),
    ("/files/{id}/entries", Permission::Read, Permission::WriteFiles),
    ("/files/{id}/history", Permission::Read, Permission::WriteFiles),
    ("/files/{id}/holders", Permission::Read, Permission::WriteFiles),
    ("/files/{id}/meta", Permission::Read, Permission::WriteFiles),
    ("/files/{id}/policy", Permission::Read, Permission::WriteFiles),
    ("/files/{id}/promote", Permission::Read, Permission::WriteFiles),
    ("/files/{id}/receipts", Permission::Read, Permission::WriteFiles),
    ("/files/{id}/release", Permission::Read, Permission::WriteFiles),
    ("/files/{id}/retry", Permission::Read, Permission::WriteFiles),
    ("/files/{id}/rollback", Permission::Read, Permission::WriteFiles),
    ("/files/{id}/rollout", Permission::Read, Permission::WriteFiles),
    ("/files/{id}/stages", Permission::Read, Permission::WriteFiles),
    ("/files/{id}/stages/{action}", Permission::Read, Permission::WriteFiles),
    ("/files/{id}/trace", Permission::Read, Permission::WriteFiles),
    ("/files/{id}/way", Permission::Read, Permission::WriteFiles),
    ("/health", Permission::Public, Permission::Public),
    ("/lab/runs", Permission::Read, Permission::Admin),
    ("/lab/runs/{id}", Permission::Read, Permission::Admin),
    ("/locks/{*name}", Permission::Read, Permission::WriteFiles),
    ("/machines", Permission::Read, Permission::Admin),
    ("/machines/{id}", Permission::Read, Permission::Admin),
    ("/machines/{id}/drain", Permission::Read, Permission::Admin),
    ("/machines/{id}/hold", Permission::Read, Permission::Admin),
    ("/me", Permission::Health, Permission::Health),
    ("/metrics", Permission::Health, Permission::Health),
    ("/names", Permission::Read, Permission::WriteFiles),
    ("/names/{*name}", Permission::Read, Permission::WriteFiles),
    ("/notifications/test", Permission::Admin, Permission::Admin),
    ("/operations", Permission::Read, Permission::Admin),
    ("/operations/{id}", Permission::Read, Permission::Admin),
    ("/peers", Permission::Read, Permission::Admin),
    ("/peers/{id}", Permission::Read, Permission::Admin),
    ("/peers/{id}/actions", Permission::Read, Permission::Admin),
    ("/peers/{id}/files/{file_id}", Permission::Read, Permission::Admin),
    ("/policies/{*name}", Permission::Read, Permission::WriteFiles),
    ("/ready", Permission::Health, Permission::Health),
    ("/recording", Permission::ReadAll, Permission::Admin),
    ("/recover", Permission::Read, Permission::Admin),
    ("/releases", Permission::Read, Permission::Admin),
    ("/republish", Permission::Read, Permission::Admin),
    ("/requeue", Permission::Read, Permission::Admin),
    ("/rollouts", Permission::Read, Permission::Admin),
    ("/services", Permission::Read, Permission::Admin),
    ("/services/{name}", Permission::Read, Permission::Admin),
    ("/services/{name}/restart", Permission::Read, Permission::WriteFiles),
    ("/sets", Permission::Read, Permission::WriteFiles),
    ("/shares/{id}", Permission::Read, Permission::WriteFiles),
    ("/shares/{id}/{user}", Permission::Read, Permission::WriteFiles),
    ("/tokens", Permission::Admin, Permission::Admin),
    ("/tokens/{id}", Permission::Admin, Permission::Admin),
    ("/topology", Permission::Read, Permission::Admin),
    ("/users", Permission::Admin, Permission::Admin),
    ("/users/{name}", Permission::Admin, Permission::Admin),
    ("/users/{name}/grants", Permission::Admin, Permission::Admin),
    ("/ws", Permission::Read, Permission::Admin),
];

/// Path prefixes served without authentication. These pages contain no secrets.
pub(crate) const PUBLIC_PATHS: [&str; 6] = ["/", "/ui", "/docs", "/openapi.json", "/signin", "/signout"];
/// Downloads accept the query parameter `user` in place of `X-User-Id`, because a link cannot set headers.
const DOWNLOAD_ROUTES: [&str; 3] = ["/files/{id}", "/names/{*name}", "/peers/{id}/files/{file_id}"];
/// Unauthenticated requests for this path are redirected to the sign-in page.
const DASHBOARD: &str = "/ui/";
/// Public paths that read accounts or sessions.
const SIGN_IN_PATHS: [&str; 3] = [DASHBOARD, "/signin", "/signout"];

impl Permission {
    fn required_for(path: &str, method: &Method) -> Self {
        if PUBLIC_PATHS
            .iter()
            .any(|open| path == *open || path.strip_prefix(open).is_some_and(|rest| rest.starts_with('/')))
        {
            return Self::Public;
        }
        let found = ROUTE_PERMISSIONS.iter().find(|(known, ..)| *known == path);
        found.map_or(Self::Admin, |(_, read, change)| if is_read(method) { *read } else { *change })
    }

    fn is_granted_to(self, role: UserRole) -> bool {
        match role {
            UserRole::Admin => true,
            UserRole::User => matches!(self, Self::Public | Self::Health | Self::Read | Self::WriteFiles),
            UserRole::Viewer => matches!(self, Self::Public | Self::Health | Self::Read | Self::ReadAll),
            UserRole::Monitor => matches!(self, Self::Public | Self::Health),
        }
    }
}

/// Matches the routes that reveal nothing and take no token. A load balancer checks the first, and errors link to the others.
fn is_open_to_all(path: &str) -> bool {
    matches!(path, "/health" | "/docs") || path.starts_with("/docs/")
}

fn is_read(method: &Method) -> bool {
    matches!(*method, Method::GET | Method::HEAD)
}

/// The authenticated sender of a request.
#[derive(Debug)]
struct Actor {
    identity: SignedIn,
    /// Another user that the request names.
    acts_for: Option<UserId>,
}

/// Request extension with the other user that the request names in `X-User-Id`.
#[derive(Debug, Clone)]
pub(super) struct NamedUser(pub(super) UserId);

/// Request and response extension with the other user whose artifact a request has been admitted to.
#[derive(Debug, Clone)]
pub(super) struct Owner(pub(super) UserId);

impl Actor {
    /// Returns the identity with which the request runs. Admins act as the user that they name. For anyone else, that user
    /// only says whose names the request means.
    fn authorise(&self, permission: Permission, method: &Method) -> Result<SignedIn, ApiError> {
        let mut identity = self.identity.clone();
        if let Some(user) = &self.acts_for
            && identity.role == UserRole::Admin
        {
            identity.user = user.clone();
        }

        if !permission.is_granted_to(identity.role) {
            let roles = [UserRole::Viewer, UserRole::User, UserRole::Admin].into_iter();
            let roles: Vec<_> = roles.filter(|role| permission.is_granted_to(*role)).map(|it| it.to_string()).collect();
            return Err(ApiError::NotAllowed(format!(
                "this request needs the role {}, and it was made with the role {}",
                roles.join(" or "),
                identity.role
            )));
        }
        if identity.reads_only && !is_read(method) {
            return Err(ApiError::NotAllowed("the token is read-only".to_owned()));
        }
        Ok(identity)
    }
}

/// Authenticates requests by token, session or trusted proxy header. Clones share state.
#[derive(Debug, Clone)]
pub(crate) struct Authenticator {
    accounts: AccountRegistry,
    pub(crate) sessions: Sessions,
    /// Counts invalid tokens per client address.
    failures: Arc<RateLimiter>,
    pub(crate) uses_tls: bool,
    proxies: Proxies,
    exposure: Exposure,
    audit: Option<AuditLog>,
}

impl Authenticator {
    pub(crate) fn new(accounts: AccountRegistry, exposure: Exposure) -> Self {
        let authenticator = Self {
            sessions: Sessions::load(accounts.clone()),
            audit: accounts.dir().map(AuditLog::new),
            accounts,
            failures: Arc::new(RateLimiter::new(MAX_FAILURES, FAILURE_WINDOW)),
            uses_tls: exposure.config.uses_tls,
            proxies: exposure.config.proxies.clone(),
            exposure,
        };
        authenticator.exposure.announce(authenticator.requires_auth());
        authenticator
    }

    /// Unreadable accounts count, because every request then fails.
    fn requires_auth(&self) -> bool {
        self.proxies.authenticates_users() || !matches!(self.accounts.now(), Ok(None))
    }

    /// Returns the client's address, taking trusted proxies into account.
    pub(crate) fn address(&self, parts: &Parts) -> Option<IpAddr> {
        self.proxies.address(parts)
    }

    /// Verifies a token. An invalid one yields 401, or 429 after too many failures from the same address.
    pub(crate) fn verify_token(&self, token: &str, from: Option<IpAddr>) -> Result<SignedIn, ApiError> {
        let signed_in = self.accounts.signed_in(token)?;
        signed_in.ok_or_else(|| {
            let is_too_many = from.is_some_and(|from| self.failures.count(from));
            if is_too_many { ApiError::TooManyAttempts } else { ApiError::WrongToken }
        })
    }

    /// Verifies the bearer token or, without one, the cookies. Adds the session, if any, to the request's extensions.
    fn verify_credentials(&self, parts: &mut Parts) -> Result<SignedIn, ApiError> {
        if let Some(token) = bearer(&parts.headers)? {
            return self.verify_token(&token, self.address(parts));
        }
        let mut refusal = ApiError::NoToken;
        for (_name, id) in cookies::sessions(&parts.headers) {
            if let Some(session) = self.sessions.find(id)
                && let Some(identity) = session.identity()?
            {
                parts.extensions.insert(session);
                return Ok(identity);
            }
            // Not counted as a failed attempt: browsers also send expired sessions and those of other servers.
            refusal = ApiError::WrongToken;
        }
        self.verify_token(cookies::token(&parts.headers).ok_or(refusal)?, self.address(parts))
    }

    /// Authenticates a request to a server that [`Self::requires_auth`].
    fn identify(&self, parts: &mut Parts) -> Result<Actor, ApiError> {
        // Unreadable accounts must not look like a missing token.
        let accounts = self.accounts.now()?.unwrap_or_default();

        // A bearer token takes precedence over the proxy header because it may be read-only.
        if let Some(user) = self.proxies.user(parts)?
            && bearer(&parts.headers)?.is_none()
        {
            let identity = self.accounts.vouched_for(user).map_err(|error| match error {
                AccountsError::NoUser(user) => ApiError::NoAccount(user),
                error => error.into(),
            })?;
            // The proxy may use that header for its own purposes.
            let named = requested_user(parts).ok().flatten();
            let is_known = |user: &UserId| accounts.users.contains_key(user) || accounts.removed.contains(user);
            let acts_for = named.filter(|user| *user != identity.user && is_known(user));
            return Ok(Actor { identity, acts_for });
        }

        let identity = self.verify_credentials(parts)?;
        let acts_for = requested_user(parts)?.filter(|user| *user != identity.user);
        Ok(Actor { identity, acts_for })
    }

    /// Writes a mutating or denied request to the audit log.
    pub(crate) async fn record(self, entry: AuditEntry) {
        if let Some(audit) = self.audit.filter(|_| entry.should_log()) {
            audit.record(entry).await;
        }
    }
}

/// Middleware that authorises and audits a request, and passes [`SignedIn`] to handlers as an extension.
pub(crate) async fn check(State(authenticator): State<Authenticator>, request: Request, next: Next) -> Response<Body> {
    let (mut parts, body) = request.into_parts();
    let path = parts.extensions.get::<MatchedPath>().map(|path| path.as_str().to_owned());
    if path.as_deref().is_some_and(is_open_to_all) {
        return next.run(Request::from_parts(parts, body)).await;
    }

    // Unmatched paths yield 404 and need no permission.
    let permission = path.as_ref().map_or(Permission::Public, |path| Permission::required_for(path, &parts.method));
    let needs_accounts =
        permission != Permission::Public || path.as_deref().is_some_and(|path| SIGN_IN_PATHS.contains(&path));
    // Without accounts, `/ready` still explains an outage. With accounts, `identify` refuses it.
    if needs_accounts
        && let Err(error) = authenticator.accounts.refresh().await
        && permission != Permission::Health
    {
        return ApiError::from(error).into_response();
    }

    let requires_auth = authenticator.requires_auth();
    if let Err(error) = authenticator.exposure.admit(&parts, requires_auth) {
        return error.into_response();
    }
    if requires_auth
        && path.as_deref() == Some(DASHBOARD)
        && matches!(authenticator.identify(&mut parts), Err(error) if error.needs_sign_in())
    {
        return Redirect::to("../signin").into_response();
    }
    if permission == Permission::Public || !requires_auth {
        return next.run(Request::from_parts(parts, body)).await;
    }

    let from = authenticator.address(&parts);
    let method = parts.method.clone();
    let path = parts.uri.path().to_owned();
    let mut actor = None;
    let authorised = authenticator.identify(&mut parts).and_then(|it| actor.insert(it).authorise(permission, &method));
    let mut response = match authorised {
        Ok(identity) => {
            parts.extensions.insert(identity);
            if let Some(actor) = &actor {
                parts.extensions.insert(Publisher(actor.identity.user.clone()));
                if let Some(user) = &actor.acts_for {
                    parts.extensions.insert(NamedUser(user.clone()));
                }
            }
            next.run(Request::from_parts(parts, body)).await
        }
        Err(error) => error.into_response(),
    };
    let owner = response.extensions_mut().remove().map(|Owner(owner)| owner);
    let entry = AuditEntry {
        acted_for: owner.or_else(|| actor.as_ref()?.acts_for.clone()),
        identity: actor.map(|actor| actor.identity),
        ordered: response.extensions_mut().remove().unwrap_or_default(),
        subject: response.extensions_mut().remove(),
        from,
        method,
        path,
        status: response.status(),
    };
    authenticator.record(entry).await;
    response
}

/// Returns the bearer token in `Authorization`. Other schemes are ignored because they may be meant for a proxy.
fn bearer(headers: &HeaderMap) -> Result<Option<String>, ApiError> {
    let value = single(headers, &header::AUTHORIZATION)?.and_then(|value| value.to_str().ok()?.split_once(' '));
    let token = value.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"));
    Ok(token.map(|(_, token)| token.trim().to_owned()))
}

/// Returns the user that the request names, unverified. The header takes precedence because a proxy may have set it.
pub(crate) fn requested_user(parts: &Parts) -> Result<Option<UserId>, ApiError> {
    let linked = linked_user(parts);
    let user = header_text(&parts.headers, &HeaderName::from_static(USER_HEADER))?.or(linked.as_deref());
    Ok(user.map(str::parse).transpose()?)
}

/// Returns the user named in a download link. Other sites can trigger such a request without a CORS preflight, so the
/// link is ignored if the browser reports another origin.
fn linked_user(parts: &Parts) -> Option<Cow<'_, str>> {
    let is_download =
        is_read(&parts.method) && DOWNLOAD_ROUTES.contains(&parts.extensions.get::<MatchedPath>()?.as_str());
    let is_foreign = parts.headers.get("sec-fetch-site").is_some_and(|site| site != "same-origin" && site != "none");
    let query = parts.uri.query().filter(|_| is_download && !is_foreign)?;
    url::form_urlencoded::parse(query.as_bytes()).find(|(name, _)| name == "user").map(|(_, user)| user)
}

/// Returns whether the caller may see the status of every file. `None` means a server without accounts.
pub(crate) fn sees_all_files(identity: Option<&SignedIn>) -> bool {
    identity.is_none_or(|identity| Permission::ReadAll.is_granted_to(identity.role))
}

fn acting_user(parts: &Parts, identity: &SignedIn) -> UserId {
    parts.extensions.get().map_or(&identity.user, |Owner(owner)| owner).clone()
}

/// Extractor for the files whose status the caller may read. Access to content requires [`Caller`] instead.
#[derive(Debug)]
pub(crate) struct StatusScope(pub(crate) FileScope);

impl<S: Sync> FromRequestParts<S> for StatusScope {
    type Rejection = ApiError;

    fn from_request_parts(parts: &mut Parts, _state: &S) -> impl Future<Output = Result<Self, ApiError>> {
        let scope = match parts.extensions.get::<SignedIn>() {
            Some(identity) if sees_all_files(Some(identity)) => Ok(FileScope::All),
            Some(identity) => Ok(FileScope::User(acting_user(parts, identity))),
            None => requested_user(parts).map(|user| user.map_or(FileScope::All, FileScope::User)),
        };
        ready(scope.map(Self))
    }
}

/// Extractor for the user on whose behalf the request runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Caller(pub UserId);

impl<S: Sync> FromRequestParts<S> for Caller {
    type Rejection = ApiError;

    fn from_request_parts(parts: &mut Parts, _state: &S) -> impl Future<Output = Result<Self, ApiError>> {
        let user = match parts.extensions.get::<SignedIn>() {
            Some(identity) => Ok(acting_user(parts, identity)),
            None => requested_user(parts).and_then(|user| user.ok_or(ApiError::MissingUser)),
        };
        ready(user.map(Self))
    }
}

/// Extractor for the user who sent the request, even if it runs on behalf of another.
#[derive(Debug, Clone)]
pub(crate) struct Publisher(pub(crate) UserId);

impl Publisher {
    pub(crate) fn note(&self, message: Option<&str>) -> Result<Note, ApiError> {
        let message =
            releases::message(message.unwrap_or_default()).map_err(|error| ApiError::Invalid(error.to_string()))?;
        Ok(Note { publisher: Some(self.0.to_string()), message, ..Note::default() })
    }
}

impl<S: Sync> FromRequestParts<S> for Publisher {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, ApiError> {
        match parts.extensions.get::<Self>() {
            Some(publisher) => Ok(publisher.clone()),
            None => Ok(Self(Caller::from_request_parts(parts, state).await?.0)),
        }
    }
}

/// Extractor for the user who sent a request that needs none, unless the server has accounts.
#[derive(Debug, Clone)]
pub(crate) struct Sender(Option<UserId>);

impl Sender {
    pub(crate) fn asks(self, is_now: bool) -> Asker {
        Asker { user: self.0.map(|user| user.to_string()), message: None, is_now }
    }
}

impl<S: Sync> FromRequestParts<S> for Sender {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, ApiError> {
        match Publisher::from_request_parts(parts, state).await {
            Err(ApiError::MissingUser) => Ok(Self(None)),
            publisher => Ok(Self(Some(publisher?.0))),
        }
    }
}

impl From<AccountsError> for ApiError {
    fn from(error: AccountsError) -> Self {
        match error {
            AccountsError::NoUser(_) | AccountsError::NoToken(_) | AccountsError::Grant(GrantError::Absent(..)) => {
                Self::NoSuchAccount(printable(&error.to_string()))
            }
            AccountsError::Grant(_) | AccountsError::Token(_) => Self::Invalid(printable(&error.to_string())),
            AccountsError::Taken(_)
            | AccountsError::Removed(_)
            | AccountsError::FirstAdmin
            | AccountsError::LastAdmin(_) => Self::Conflict(error.to_string()),
            AccountsError::Missing => Self::AccountsMissing(error.to_string()),
            AccountsError::Database(ref cause) if matches!(**cause, DbError::InDoubt(_)) => Self::CommitFailed,
            AccountsError::Database(_) => Self::storage_unavailable(&error),
            AccountsError::File(..)
            | AccountsError::Damaged(..)
            | AccountsError::Exposed(_)
            | AccountsError::Random(_) => Self::Internal(error.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api;

    #[test]
    fn every_route_has_permissions() {
        let paths: Vec<String> = api().into_openapi().paths.paths.into_keys().collect();
        assert_eq!(paths, ROUTE_PERMISSIONS.map(|(path, ..)| path));
    }
}

//! Authentication and role-based authorisation.
//!
//! With accounts, clients send a token in the `Authorization` header or in the cookie set by [`signin`](super::signin).
//! Without accounts, the server trusts `X-User-Id` and grants full access, so it should listen only on loopback.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{FromRequestParts, MatchedPath, Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, Method, Response, header};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Redirect};
use shared::ids::UserId;
use shared::wire::accounts::UserRole;
use shared::wire::rest::USER_HEADER;

use crate::accounts::{AccountsError, Register, SignedIn};
use crate::http::audit::{Audit, Call};
use crate::http::error::ApiError;
use crate::http::forwarded::{Proxies, text};
use crate::http::single::single;
use crate::tally::Tally;

/// Invalid tokens allowed per address within [`PERIOD`] before the server responds with 429. Valid tokens still work.
const ATTEMPTS: u32 = 10;
const PERIOD: Duration = Duration::from_mins(1);

/// The permission that a route requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Needs {
    Nothing,
    /// Check server readiness.
    Health,
    /// Read server state, and files that the user owns or that are shared with them.
    See,
    /// Read events about all users' files.
    SeeAll,
    /// Upload, change and share the user's own files.
    Files,
    /// Full administrative access.
    Rule,
}

/// Each route with its read and write permissions. Unlisted routes require [`Needs::Rule`].
const PATHS: [(&str, Needs, Needs); 31] = [
    ("/events", Needs::See, Needs::Rule),
    ("/faults", Needs::See, Needs::Rule),
    ("/faults/{number}", Needs::See, Needs::Rule),
    ("/files", Needs::See, Needs::Files),
    ("/files/{id}", Needs::See, Needs::Files),
    ("/files/{id}/history", Needs::See, Needs::Files),
    ("/files/{id}/holders", Needs::See, Needs::Files),
    ("/files/{id}/meta", Needs::See, Needs::Files),
    ("/files/{id}/receipts", Needs::See, Needs::Files),
    ("/files/{id}/trace", Needs::See, Needs::Files),
    ("/files/{id}/way", Needs::See, Needs::Files),
    ("/health", Needs::Nothing, Needs::Nothing),
    ("/lab/runs", Needs::See, Needs::Rule),
    ("/lab/runs/{id}", Needs::See, Needs::Rule),
    ("/peers", Needs::See, Needs::Rule),
    ("/peers/{id}", Needs::See, Needs::Rule),
    ("/peers/{id}/actions", Needs::See, Needs::Rule),
    ("/peers/{id}/files/{file_id}", Needs::See, Needs::Rule),
    ("/ready", Needs::Health, Needs::Health),
    ("/recording", Needs::SeeAll, Needs::Rule),
    ("/recover", Needs::See, Needs::Rule),
    ("/republish", Needs::See, Needs::Rule),
    ("/requeue", Needs::See, Needs::Rule),
    ("/shares/{id}", Needs::See, Needs::Files),
    ("/shares/{id}/{user}", Needs::See, Needs::Files),
    ("/tokens", Needs::Rule, Needs::Rule),
    ("/tokens/{id}", Needs::Rule, Needs::Rule),
    ("/topology", Needs::See, Needs::Rule),
    ("/users", Needs::Rule, Needs::Rule),
    ("/users/{name}", Needs::Rule, Needs::Rule),
    ("/ws", Needs::See, Needs::Rule),
];

/// Path prefixes served without authentication. These pages contain no secrets.
const OPEN: [&str; 6] = ["/", "/ui", "/docs", "/openapi.json", "/signin", "/signout"];
/// Unauthenticated requests for this path are redirected to the sign-in page.
const DASHBOARD: &str = "/ui/";
/// Name of the cookie that holds a browser's token.
pub(super) const COOKIE: &str = "grapevine";

impl Needs {
    fn of(path: &str, method: &Method) -> Self {
        if OPEN.iter().any(|open| path == *open || path.strip_prefix(open).is_some_and(|rest| rest.starts_with('/'))) {
            return Self::Nothing;
        }
        let found = PATHS.iter().find(|(known, ..)| *known == path);
        found.map_or(Self::Rule, |(_, read, change)| if is_read(method) { *read } else { *change })
    }

    fn has(self, role: UserRole) -> bool {
        match role {
            UserRole::Admin => true,
            UserRole::User => matches!(self, Self::Nothing | Self::Health | Self::See | Self::Files),
            UserRole::Viewer => matches!(self, Self::Nothing | Self::Health | Self::See | Self::SeeAll),
            UserRole::Monitor => matches!(self, Self::Nothing | Self::Health),
        }
    }
}

fn is_read(method: &Method) -> bool {
    matches!(*method, Method::GET | Method::HEAD)
}

/// Authenticates requests by token or trusted proxy header. Clones share state.
#[derive(Debug, Clone)]
pub struct Entrance {
    register: Register,
    /// Counts invalid tokens per client address.
    failures: Arc<Tally>,
    /// Whether the listener uses TLS.
    pub(super) encrypts: bool,
    proxies: Proxies,
    audit: Option<Audit>,
}

impl Entrance {
    pub fn new(register: Register, encrypts: bool, proxies: Proxies) -> Self {
        let audit = register.dir().map(Audit::of);
        let failures = Arc::new(Tally::new(ATTEMPTS, PERIOD));
        Self { register, failures, encrypts, proxies, audit }
    }

    /// Returns the client's address, taking trusted proxies into account.
    pub(super) fn address(&self, parts: &Parts) -> Option<IpAddr> {
        self.proxies.address(parts)
    }

    /// Verifies a token sent from the address `from`.
    ///
    /// # Errors
    ///
    /// An invalid token yields 401, or 429 after too many failures from that address.
    pub(super) fn admit(&self, token: &str, from: Option<IpAddr>) -> Result<SignedIn, ApiError> {
        let signed_in = self.register.signed_in(token)?;
        signed_in.ok_or_else(|| {
            let is_too_many = from.is_some_and(|from| self.failures.count(from));
            if is_too_many { ApiError::TooManyAttempts } else { ApiError::WrongToken }
        })
    }

    /// Authenticates a request. Returns `None` if neither accounts nor proxy authentication are configured.
    fn identify(&self, parts: &Parts) -> Result<Option<SignedIn>, ApiError> {
        // A bearer token takes precedence over the proxy header because it may be read-only.
        if let Some(user) = self.proxies.user(parts)?
            && bearer(&parts.headers)?.is_none()
        {
            let vouched_for = self.register.vouched_for(user);
            return vouched_for.map(Some).map_err(|error| match error {
                AccountsError::NoUser(user) => ApiError::NoAccount(user),
                error => error.into(),
            });
        }
        if self.register.now()?.is_none() && !self.proxies.sign_in() {
            return Ok(None);
        }
        let token = token(&parts.headers)?.ok_or(ApiError::NoToken)?;
        let mut signed_in = self.admit(&token, self.address(parts))?;
        // Admins may act as any user.
        if let Some(user) = named(&parts.headers)?
            && user != signed_in.user
        {
            if signed_in.role != UserRole::Admin {
                return Err(ApiError::SomebodyElse(signed_in.user));
            }
            signed_in.user = user;
        }
        Ok(Some(signed_in))
    }

    /// Writes a mutating or denied request to the audit log.
    pub(super) async fn note(self, call: Call) {
        if let Some(audit) = self.audit.filter(|_| call.matters()) {
            audit.note(call).await;
        }
    }
}

/// Middleware that authorises and audits a request, and passes [`SignedIn`] to handlers as an extension.
pub(super) async fn check(State(entrance): State<Entrance>, request: Request, next: Next) -> Response<Body> {
    let (mut parts, body) = request.into_parts();
    let path = parts.extensions.get::<MatchedPath>().map(|path| path.as_str().to_owned());
    if path.as_deref() == Some(DASHBOARD) && matches!(entrance.identify(&parts), Err(error) if error.asks_for_token()) {
        return Redirect::to("../signin").into_response();
    }
    // Unmatched paths yield 404 and need no permission.
    let needs = path.map_or(Needs::Nothing, |path| Needs::of(&path, &parts.method));
    if needs == Needs::Nothing {
        return next.run(Request::from_parts(parts, body)).await;
    }
    let (from, method, path) = (entrance.address(&parts), parts.method.clone(), parts.uri.path().to_owned());
    let (who, response) = match entrance.identify(&parts) {
        Ok(None) => return next.run(Request::from_parts(parts, body)).await,
        Ok(Some(who)) if !needs.has(who.role) || (who.reads_only && !is_read(&method)) => {
            let refusal = ApiError::NotAllowed(who.role).into_response();
            (Some(who), refusal)
        }
        Ok(Some(who)) => {
            parts.extensions.insert(who.clone());
            (Some(who), next.run(Request::from_parts(parts, body)).await)
        }
        Err(error) => (None, error.into_response()),
    };
    entrance.note(Call { who, from, method, path, status: response.status() }).await;
    response
}

/// Returns the bearer token (RFC 6750, section 2.1), falling back to the sign-in cookie.
fn token(headers: &HeaderMap) -> Result<Option<String>, ApiError> {
    Ok(bearer(headers)?.or_else(|| cookie(headers)))
}

/// Returns the bearer token in `Authorization`. Other schemes are ignored because they may be meant for a proxy.
fn bearer(headers: &HeaderMap) -> Result<Option<String>, ApiError> {
    let value = single(headers, &header::AUTHORIZATION)?.and_then(|value| value.to_str().ok()?.split_once(' '));
    let token = value.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"));
    Ok(token.map(|(_, token)| token.trim().to_owned()))
}

fn cookie(headers: &HeaderMap) -> Option<String> {
    let lines = headers.get_all(header::COOKIE).iter().filter_map(|line| line.to_str().ok());
    let mut cookies = lines.flat_map(|line| line.split(';')).filter_map(|cookie| cookie.trim().split_once('='));
    cookies.find(|(name, _)| *name == COOKIE).map(|(_, token)| token.to_owned())
}

/// Parses the `X-User-Id` header, if present.
fn named(headers: &HeaderMap) -> Result<Option<UserId>, ApiError> {
    Ok(text(headers, &HeaderName::from_static(USER_HEADER))?.map(str::parse).transpose()?)
}

/// Extractor for the user on whose behalf the request runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Caller(pub UserId);

impl<S: Sync> FromRequestParts<S> for Caller {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _state: &S) -> Result<Self, ApiError> {
        let user = match parts.extensions.get::<SignedIn>() {
            Some(signed_in) => Some(signed_in.user.clone()),
            None => named(&parts.headers)?,
        };
        user.map(Self).ok_or(ApiError::MissingUser)
    }
}

impl From<AccountsError> for ApiError {
    fn from(error: AccountsError) -> Self {
        match error {
            AccountsError::NoUser(_) | AccountsError::NoToken(_) => Self::NotFound,
            AccountsError::Taken(_) | AccountsError::FirstAdmin | AccountsError::LastAdmin(_) => {
                Self::Conflict(error.to_string())
            }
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
    use crate::http::api;

    #[test]
    fn every_route_has_permissions() {
        let paths: Vec<String> = api().into_openapi().paths.paths.into_keys().collect();
        assert_eq!(paths, PATHS.map(|(path, ..)| path));
    }
}

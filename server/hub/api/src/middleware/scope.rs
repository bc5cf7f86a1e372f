//! Keeps a scoped token to its names. Runs after the role has been checked.

use std::convert::Infallible;
use std::future::ready;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::{FromRequestParts, MatchedPath, RawPathParams, Request, State};
use axum::http::request::Parts;
use axum::http::{Method, Response, StatusCode};
use axum::middleware::Next;
use grapevine_base::unicode::nfc;
use grapevine_storage::accounts::SignedIn;
use grapevine_storage::accounts::scope::Scope;
use grapevine_storage::store::error::StoreError;
use grapevine_storage::store::metadata::FileRecord;
use shared::format::printable;
use shared::ids::UserId;

use crate::error::ApiError;
use crate::{AppState, file_id};

/// What decides whether a scoped token may use a route.
#[derive(Debug, Clone, Copy)]
enum Rule {
    /// The route is about no file, or its handler uses [`TokenScope`].
    Handler,
    Name,
    /// The file whose ID is in this path parameter.
    File(&'static str),
}

impl Rule {
    /// Returns `None` for the routes that are closed to a scoped token, which include any new one.
    fn of(method: &Method, route: &str) -> Option<Self> {
        Some(match (if method == Method::HEAD { "GET" } else { method.as_str() }, route) {
            ("GET" | "PUT", "/names/{*name}" | "/locks/{*name}")
            | ("GET", "/checksums/{*name}" | "/chunks/{*name}" | "/policies/{*name}")
            | ("POST", "/checks/{*name}") => Self::Name,
            ("GET" | "PUT", "/files/{id}")
            | ("POST", "/files/{id}/promote" | "/files/{id}/retry" | "/files/{id}/rollback") => Self::File("id"),
            ("GET", route) if route.starts_with("/files/{id}/") => Self::File("id"),
            ("GET", "/peers/{id}/files/{file_id}") => Self::File("file_id"),
            ("GET" | "POST", "/files")
            | ("POST", "/services/{name}/restart" | "/sets")
            | (
                "GET",
                "/commits/{key}" | "/demo/{machine}" | "/names" | "/releases" | "/rollouts" | "/events" | "/ws"
                | "/machines" | "/machines/{id}" | "/peers" | "/peers/{id}" | "/topology" | "/faults" | "/health"
                | "/me" | "/metrics" | "/operations" | "/operations/{id}" | "/ready" | "/services" | "/services/{name}",
            ) => Self::Handler,
            _ => return None,
        })
    }
}

/// Extractor for the names that the request's token is limited to, if any.
#[derive(Debug, Clone, Default)]
pub(crate) struct TokenScope(Option<Arc<Scope>>);

impl TokenScope {
    pub(crate) fn is_limited(&self) -> bool {
        self.0.is_some()
    }

    pub(crate) fn includes(&self, owner: &UserId, name: &str) -> bool {
        self.0.as_ref().is_none_or(|scope| scope.includes(owner, name))
    }

    pub(crate) fn has(&self, file: &FileRecord) -> bool {
        self.includes(&file.owner, &file.name)
    }

    /// Checks one of the user's own names.
    pub(crate) fn require(&self, name: &str) -> Result<(), ApiError> {
        self.0.as_ref().map_or(Ok(()), |scope| self.require_of(&scope.user, name))
    }

    pub(crate) fn require_of(&self, owner: &UserId, name: &str) -> Result<(), ApiError> {
        let Some(scope) = self.0.as_ref().filter(|scope| !scope.includes(owner, &nfc(name))) else {
            return Ok(());
        };
        let name = if *owner == scope.user { name.to_owned() } else { format!("{owner}/{name}") };
        let message = format!("this token is limited to the names {}, which exclude {name}", scope.patterns.join(" "));
        Err(ApiError::Rejected(StatusCode::FORBIDDEN, printable(&message)))
    }

    /// Refuses `action` to a scoped token if it `is_requested`.
    pub(crate) fn forbid(&self, action: &str, is_requested: bool) -> Result<(), ApiError> {
        if is_requested && self.is_limited() { Err(forbidden(action)) } else { Ok(()) }
    }

    /// Collects up to `count` files in scope. `page` returns the next `count` files after the given one.
    pub(crate) async fn collect<Page: Future<Output = Result<Vec<FileRecord>, StoreError>>>(
        &self,
        count: u32,
        page: impl Fn(Option<FileRecord>) -> Page,
    ) -> Result<Vec<FileRecord>, StoreError> {
        let count = count as usize;
        let mut files = Vec::new();
        let mut last = None;
        loop {
            let batch = page(last).await?;
            last = batch.last().filter(|_| batch.len() == count).cloned();
            files.extend(batch.into_iter().filter(|file| self.has(file)).take(count - files.len()));
            if last.is_none() || files.len() == count {
                return Ok(files);
            }
        }
    }
}

impl<S: Sync> FromRequestParts<S> for TokenScope {
    type Rejection = Infallible;

    fn from_request_parts(parts: &mut Parts, _state: &S) -> impl Future<Output = Result<Self, Infallible>> {
        ready(Ok(parts.extensions.get::<Self>().cloned().unwrap_or_default()))
    }
}

fn forbidden(action: &str) -> ApiError {
    let message = format!(
        "a token that is limited to some names cannot {action}; it can publish, wait, pull, restart, roll back and lock"
    );
    ApiError::Rejected(StatusCode::FORBIDDEN, message)
}

pub(crate) async fn check(
    State(state): State<AppState>,
    request: Request,
    next: Next,
) -> Result<Response<Body>, ApiError> {
    let (mut parts, body) = request.into_parts();
    let scope = parts.extensions.get::<SignedIn>().map(|identity| state.accounts.scope(identity));
    if let Some(scope) = scope.transpose()?.flatten() {
        let user = scope.user.clone();
        let scope = TokenScope(Some(Arc::new(scope)));
        let route = parts.extensions.get::<MatchedPath>().map_or("", MatchedPath::as_str);
        let rule = Rule::of(&parts.method, route).ok_or_else(|| forbidden("do this"))?;
        let parameters = RawPathParams::from_request_parts(&mut parts, &state).await.ok();
        let parameter = |wanted| parameters.iter().flatten().find(|(name, _)| *name == wanted).map(|(_, value)| value);
        match rule {
            Rule::Handler => {}
            Rule::Name => scope.require(parameter("name").ok_or(ApiError::NotFound)?)?,
            Rule::File(name) => {
                let file = state.store.file(file_id(parameter(name).ok_or(ApiError::NotFound)?)?, user, None).await?;
                scope.has(&file).then_some(()).ok_or(ApiError::NotFound)?;
            }
        }
        parts.extensions.insert(scope);
    }
    Ok(next.run(Request::from_parts(parts, body)).await)
}

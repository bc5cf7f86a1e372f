//! Admits requests about other people's artifacts. Runs after the role and the token's scope have been checked.
//!
//! A request addresses an artifact by its ID, or by its name with the owner in `X-User-Id`. If the caller has the right that
//! the route needs, the handler gets that owner as its [`Caller`](crate::middleware::auth::Caller), while every record names
//! the [`Publisher`](crate::middleware::auth::Publisher). On any other route the handler acts for the caller, so a new route
//! is closed to grants until it is listed here.

use axum::body::Body;
use axum::extract::{FromRequestParts as _, MatchedPath, RawPathParams, Request, State};
use axum::http::request::Parts;
use axum::http::{Method, Response};
use axum::middleware::Next;
use axum::response::IntoResponse as _;
use grapevine_base::names::QualifiedName;
use grapevine_storage::accounts::SignedIn;
use grapevine_storage::store::error::StoreError;
use grapevine_storage::store::status::FileScope;
use shared::ids::UserId;
use shared::wire::accounts::Right;

use crate::error::ApiError;
use crate::middleware::auth::{NamedUser, Owner};
use crate::middleware::rights::Rights;
use crate::middleware::scope::TokenScope;
use crate::{AppState, file_id};

#[derive(Debug, Clone, Copy)]
enum Rule {
    /// The route lists or creates the caller's own files.
    OwnFiles,
    /// The handler gets the named owner, and must check each artifact with [`Rights`].
    Handler,
    Name(Need),
    /// The file whose ID is in this path parameter.
    File(&'static str, Need),
}

#[derive(Debug, Clone, Copy)]
struct Need {
    right: Right,
    /// Whether a share of the file is enough too.
    or_share: bool,
}

const STATUS: Need = Need { right: Right::See, or_share: true };
const CONTENT: Need = Need { right: Right::Publish, or_share: true };
const OPERATE: Need = Need { right: Right::Operate, or_share: false };
const PUBLISH: Need = Need { right: Right::Publish, or_share: false };
const OWN: Need = Need { right: Right::Own, or_share: false };

impl Rule {
    fn of(method: &Method, route: &str) -> Option<Self> {
        let method = if method == Method::HEAD { "GET" } else { method.as_str() };
        if let Some(rest) = route.strip_prefix("/files/{id}") {
            return Some(match (method, rest) {
                ("POST", "/promote") => Self::Handler,
                ("GET", "" | "/diff" | "/entries" | "/receipts") => Self::File("id", CONTENT),
                (
                    "GET",
                    "/history" | "/holders" | "/meta" | "/policy" | "/release" | "/rollback" | "/rollout" | "/stages"
                    | "/trace" | "/way",
                ) => Self::File("id", STATUS),
                ("POST", "/rollback" | "/stages/{action}") => Self::File("id", OPERATE),
                ("PUT", "") | ("POST", "/retry") => Self::File("id", PUBLISH),
                _ => Self::File("id", OWN),
            });
        }

        Some(match (method, route) {
            (_, "/files") => Self::OwnFiles,
            ("GET", "/names" | "/commits/{key}") | ("POST", "/sets") => Self::Handler,
            ("GET", "/locks/{*name}" | "/policies/{*name}") => Self::Name(STATUS),
            ("GET", "/names/{*name}") => Self::Name(CONTENT),
            ("PUT" | "DELETE", "/locks/{*name}") => Self::Name(OPERATE),
            ("PUT", "/names/{*name}") | ("GET", "/checksums/{*name}" | "/chunks/{*name}") | (_, "/checks/{*name}") => {
                Self::Name(PUBLISH)
            }
            (_, "/names/{*name}" | "/policies/{*name}") => Self::Name(OWN),
            ("GET", "/peers/{id}/files/{file_id}") => Self::File("file_id", CONTENT),
            (_, "/shares/{id}" | "/shares/{id}/{user}") => Self::File("id", OWN),
            _ => return None,
        })
    }
}

pub(crate) async fn check(
    State(state): State<AppState>,
    request: Request,
    next: Next,
) -> Result<Response<Body>, ApiError> {
    let (mut parts, body) = request.into_parts();
    let Some(identity) = parts.extensions.get::<SignedIn>().cloned() else {
        return Ok(next.run(Request::from_parts(parts, body)).await);
    };
    let token = parts.extensions.get::<TokenScope>().cloned().unwrap_or_default();
    let mut rights = Rights::new(&state, identity.clone(), token)?;

    // After a restore, the machines may know of fleet configurations that the backup lacks.
    if !rights.grants().is_empty() && !parts.method.is_safe() {
        state.wait_for_machines().await;
        rights.renew(&state.accounts)?;
    }

    // An admin already has the identity of the user that the request names.
    let owner = if rights.is_admin() { None } else { find_owner(&state, &mut parts, &identity, &mut rights).await? };
    let owner = owner.map(Owner);
    parts.extensions.insert(rights);
    if let Some(owner) = &owner {
        parts.extensions.insert(owner.clone());
    }
    Ok((owner.map(axum::Extension), next.run(Request::from_parts(parts, body)).await).into_response())
}

/// Returns the other user for whom the handler acts, if any.
async fn find_owner(
    state: &AppState,
    parts: &mut Parts,
    identity: &SignedIn,
    rights: &mut Rights,
) -> Result<Option<UserId>, ApiError> {
    let named = parts.extensions.get::<NamedUser>().map(|NamedUser(user)| user.clone());
    let route = parts.extensions.get::<MatchedPath>().map_or("", MatchedPath::as_str);
    let rule = Rule::of(&parts.method, route);
    let parameters = RawPathParams::from_request_parts(parts, state).await.ok();
    let parameter = |wanted| {
        let found = parameters.iter().flatten().find(|(name, _)| *name == wanted);
        found.map(|(_, value)| value).ok_or(ApiError::NotFound)
    };

    match (rule, named) {
        (Some(Rule::OwnFiles), Some(_)) => Err(ApiError::SomebodyElse(identity.user.clone())),
        (Some(Rule::Handler), named) => Ok(named),
        (Some(Rule::Name(need)), Some(owner)) => {
            let name = QualifiedName { owner, name: parameter("name")?.parse()? };
            admit_name(state, rights, &name, need).await?;
            Ok(Some(name.owner))
        }
        (Some(Rule::File(key, need)), _) if !rights.grants().is_empty() => {
            admit_file(state, rights, &identity.user, parameter(key)?, need).await
        }
        // A viewer who names the owner knows that the file exists, and so gets the reason for a refusal.
        (Some(Rule::File(key, need)), Some(_)) if rights.sees_everything() => {
            admit_file(state, rights, &identity.user, parameter(key)?, need).await.map(|_owner| None)
        }
        _ => Ok(None),
    }
}

async fn admit_name(state: &AppState, rights: &Rights, name: &QualifiedName, need: Need) -> Result<(), ApiError> {
    let Err(refusal) = rights.require(need.right, &name.owner, name.name.as_str()) else { return Ok(()) };
    match state.store.named(name.clone()).await {
        Ok(file) if need.or_share && rights.has_share(&state.store, &file.id).await? => Ok(()),
        Ok(_) | Err(StoreError::NotFound) => Err(refusal),
        Err(error) => Err(error.into()),
    }
}

/// Leaves the files that no grant or role covers to the handler, which knows the caller's own and shared ones.
async fn admit_file(
    state: &AppState,
    rights: &mut Rights,
    user: &UserId,
    id: &str,
    need: Need,
) -> Result<Option<UserId>, ApiError> {
    let (file, _) = state.store.file_in(FileScope::All, file_id(id)?, None).await?;
    if file.owner == *user || !rights.may_on_file(Right::See, &file) {
        return Ok(None);
    }

    match rights.require(need.right, &file.owner, &file.name) {
        Ok(()) => {
            rights.admit(&file.owner, &file.name);
            Ok(Some(file.owner))
        }
        Err(_) if need.or_share && rights.has_share(&state.store, &file.id).await? => Ok(None),
        Err(refusal) => Err(refusal),
    }
}

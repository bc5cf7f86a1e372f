//! Refuses the requests that `--no-experiments` or a restore has switched off, before their bodies are read.

use axum::extract::{MatchedPath, Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use grapevine_base::events::Hub;
use shared::wire::condition::Condition;

use crate::error::ApiError;

#[derive(Debug, Clone)]
pub(crate) struct Switches {
    pub(crate) hub: Hub,
    pub(crate) no_experiments: bool,
}

pub(crate) async fn check(State(switches): State<Switches>, request: Request, next: Next) -> Response {
    let route = request.extensions().get::<MatchedPath>().and_then(|route| route.as_str().split('/').nth(1));
    // A restored catalogue may lack a commit that it is about to recover.
    if request.method().is_safe() && route != Some("commits") {
        return next.run(request).await;
    }
    match route {
        Some("faults" | "lab" | "peers") if switches.no_experiments => ApiError::NoExperiments.into_response(),
        Some("checks" | "commits" | "files" | "names" | "policies" | "services" | "sets" | "shares")
            if switches.hub.is_active(Condition::Restoring) =>
        {
            ApiError::Restoring.into_response()
        }
        _ => next.run(request).await,
    }
}

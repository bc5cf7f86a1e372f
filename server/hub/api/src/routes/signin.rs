//! Browser sign-in, which exchanges a token for a session cookie. Browsers cannot set `Authorization` on a WebSocket.

use axum::body::Body;
use axum::extract::State;
use axum::extract::rejection::FormRejection;
use axum::http::request::Parts;
use axum::http::{HeaderMap, Response, StatusCode};
use axum::response::{AppendHeaders, Html, IntoResponse as _, Redirect};
use axum::routing::get;
use axum::{Form, Router};
use grapevine_base::blocking::spawn_blocking;
use grapevine_storage::accounts::SignedIn;
use grapevine_storage::accounts::sessions::{Session, Sessions};
use serde::Deserialize;

use crate::error::ApiError;
use crate::headers::{cookies, csp};
use crate::middleware::audit::AuditEntry;
use crate::middleware::audit::Ordered;
use crate::middleware::auth::Authenticator;

const PAGE: &str = include_str!("signin.html");
const ERROR_PLACEHOLDER: &str = "<!--error-->";
/// Page that replaces what the browser remembers of the previous user, and redirects to the dashboard.
const WELCOME: &str = include_str!("welcome.html");
const USER_PLACEHOLDER: &str = "USER";

#[derive(Deserialize)]
struct SignInForm {
    token: String,
}

pub(crate) fn pages<S: Clone + Send + Sync + 'static>(authenticator: Authenticator) -> Router<S> {
    let routes = Router::new().route("/signin", get(async || page("")).post(sign_in)).route("/signout", get(sign_out));
    csp::apply(csp::self_contained(&[PAGE, WELCOME].concat()), routes).with_state(authenticator)
}

async fn sign_in(
    State(authenticator): State<Authenticator>,
    parts: Parts,
    form: Result<Form<SignInForm>, FormRejection>,
) -> Response<Body> {
    let Ok(Form(SignInForm { token })) = form else { return page("Enter a token.") };
    let token = token.trim();
    match authenticator.verify_token(token, authenticator.address(&parts)) {
        Ok(identity) => start_session(authenticator, &parts.headers, identity).await.into_response(),
        Err(error @ (ApiError::WrongToken | ApiError::TooManyAttempts)) => {
            let entry = AuditEntry {
                identity: None,
                acted_for: None,
                subject: None,
                ordered: Ordered::default(),
                from: authenticator.address(&parts),
                path: parts.uri.path().to_owned(),
                method: parts.method,
                status: StatusCode::UNAUTHORIZED,
            };
            authenticator.record(entry).await;
            page(&error.to_string())
        }
        Err(error) => error.into_response(),
    }
}

async fn start_session(
    authenticator: Authenticator,
    headers: &HeaderMap,
    identity: SignedIn,
) -> Result<Response<Body>, ApiError> {
    let (sessions, token) = (authenticator.sessions, identity.token.ok_or(ApiError::NoToken)?);
    end_sessions(&sessions, headers).await?;
    let id = spawn_blocking(move || sessions.start(&token)).await??;
    // URL encoding leaves no character that could end the HTML attribute.
    let user: String = url::form_urlencoded::byte_serialize(identity.user.as_str().as_bytes()).collect();
    let cookies = AppendHeaders(cookies::set(headers, &id, authenticator.uses_tls));
    Ok((cookies, Html(WELCOME.replace(USER_PLACEHOLDER, &user))).into_response())
}

async fn sign_out(State(authenticator): State<Authenticator>, headers: HeaderMap) -> Result<Response<Body>, ApiError> {
    let names = end_sessions(&authenticator.sessions, &headers).await?;
    Ok((AppendHeaders(cookies::clear(&headers, &names)), Redirect::to("signin")).into_response())
}

/// Ends the client's sessions with this server and returns the names of their cookies.
async fn end_sessions<'a>(sessions: &Sessions, headers: &'a HeaderMap) -> Result<Vec<&'a str>, ApiError> {
    let (names, own): (Vec<_>, Vec<_>) =
        cookies::sessions(headers).filter_map(|(name, id)| Some((name, sessions.find(id)?))).unzip();
    spawn_blocking(move || own.into_iter().try_for_each(Session::end)).await??;
    Ok(names)
}

fn page(error: &str) -> Response<Body> {
    Html(PAGE.replace(ERROR_PLACEHOLDER, error)).into_response()
}

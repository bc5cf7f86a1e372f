//! Browser sign-in, which stores a token in a cookie. Browsers cannot set `Authorization` on a WebSocket handshake.

use axum::body::Body;
use axum::extract::State;
use axum::extract::rejection::FormRejection;
use axum::http::request::Parts;
use axum::http::{HeaderValue, Response, StatusCode, header};
use axum::response::{Html, IntoResponse as _, Redirect};
use axum::routing::get;
use axum::{Form, Router};
use serde::Deserialize;

use crate::error::ApiError;
use crate::headers::csp;
use crate::middleware::audit::AuditEntry;
use crate::middleware::auth::{Authenticator, COOKIE};

const PAGE: &str = include_str!("signin.html");
const ERROR_PLACEHOLDER: &str = "<!--error-->";
/// Page that saves the user name in local storage and redirects to the dashboard.
const WELCOME: &str = include_str!("welcome.html");
const USER_PLACEHOLDER: &str = "USER";

#[derive(Debug, Deserialize)]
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
        Ok(signed_in) => {
            // URL encoding leaves no character that could end the HTML attribute.
            let user: String = url::form_urlencoded::byte_serialize(signed_in.user.as_str().as_bytes()).collect();
            let origin = parts.headers.get(header::ORIGIN).map_or(&b""[..], HeaderValue::as_bytes);
            let is_secure = authenticator.uses_tls || origin.starts_with(b"https:");
            let secure = if is_secure { "; Secure" } else { "" };
            (cookie(&format!("{token}{secure}")), Html(WELCOME.replace(USER_PLACEHOLDER, &user))).into_response()
        }
        Err(error @ (ApiError::WrongToken | ApiError::TooManyAttempts)) => {
            let (from, path) = (authenticator.address(&parts), parts.uri.path().to_owned());
            let (identity, method, status) = (None, parts.method, StatusCode::UNAUTHORIZED);
            authenticator.record(AuditEntry { identity, from, method, path, status }).await;
            page(&error.to_string())
        }
        Err(error) => error.into_response(),
    }
}

async fn sign_out() -> Response<Body> {
    (cookie("; Max-Age=0"), Redirect::to("signin")).into_response()
}

/// Builds the `Set-Cookie` header. The cookie is hidden from scripts and sent only with same-site requests.
fn cookie(value: &str) -> [(header::HeaderName, String); 1] {
    [(header::SET_COOKIE, format!("{COOKIE}={value}; HttpOnly; SameSite=Strict; Path=/"))]
}

fn page(error: &str) -> Response<Body> {
    Html(PAGE.replace(ERROR_PLACEHOLDER, error)).into_response()
}

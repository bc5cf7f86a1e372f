//! Helpers for REST calls: the API's base URL, permissions, pagination links and error responses.

use shared::format::printable;
use shared::wire::accounts::UserRole;
use shared::wire::rest::Problem;

use crate::json;

/// The publishing dialog's label for `push --again`.
pub const AGAIN: &str = "Publish again what a rollback has withdrawn";
/// The deletion prompt's label for `rm --force`.
pub const FORCE: &str = "Delete although machines deploy it";
const DEPLOYED: &str = "urn:grapevine:problem:deployed";
const VERSION_MISMATCH: &str = "urn:grapevine:problem:version-mismatch";
const WITHDRAWN: &str = "urn:grapevine:problem:withdrawn";
const UNAUTHORIZED: u16 = 401;

/// Error from a REST request or the browser operation around it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RestError {
    /// The server returned an error status.
    #[error("{detail}")]
    Refused {
        status: u16,
        /// The server's error message.
        detail: String,
    },
    /// The server has accounts, and the browser no valid session.
    #[error("you are signed out")]
    SignedOut,
    #[error("cannot reach the server")]
    Unreachable,
    #[error("invalid response from the server: {0}")]
    Answer(String),
    /// The file that the user selected is invalid.
    #[error("{0}")]
    File(String),
    #[error("browser operation failed: {0}")]
    Browser(String),
}

impl RestError {
    /// Refuses what the user selected or entered. `reason` may quote it.
    pub fn refusal(reason: &str) -> Self {
        Self::File(printable(&format!("{reason}.")))
    }
}

/// The actions that the dashboard offers. The server enforces permissions independently.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Permissions {
    /// Inject faults, manage peers and machines, and run repairs and the lab.
    pub admin: bool,
    /// Upload, replace, share and delete files.
    pub write_files: bool,
    /// Read events about every user's files.
    pub read_all: bool,
}

impl Permissions {
    pub fn of(role: UserRole, is_read_only: bool) -> Self {
        Self {
            admin: role == UserRole::Admin && !is_read_only,
            write_files: matches!(role, UserRole::Admin | UserRole::User) && !is_read_only,
            read_all: matches!(role, UserRole::Admin | UserRole::Viewer),
        }
    }
}

/// Converts an HTTP error response to a [`RestError`], using the body's problem detail if it has one.
pub fn response_error(status: u16, body: &str) -> RestError {
    let detail = match json::read::<Problem>(body) {
        Ok(_) if status == UNAUTHORIZED => return RestError::SignedOut,
        Ok(Problem { kind, detail, .. }) => match kind.as_str() {
            VERSION_MISMATCH => "it has changed in the meantime; look at it again".to_owned(),
            WITHDRAWN => format!("{detail}. In the dashboard, select \"{AGAIN}\""),
            DEPLOYED => format!("{detail}. In the dashboard, select \"{FORCE}\""),
            _ => detail,
        },
        Err(_not_a_problem) => format!("the server returned status {status}"),
    };
    RestError::Refused { status, detail }
}

/// Derives the API's base URL, without a trailing slash, from the page URL: the parent of the `ui/` directory.
pub fn base_url(page: &str) -> Option<String> {
    let page = page.split(['?', '#']).next()?;
    let (directory, _page) = page.rsplit_once('/')?;
    let (api, _ui) = directory.rsplit_once('/')?;
    Some(api.to_owned())
}

/// Returns the path of the next page of files from a `Link` header (RFC 8288).
///
/// Only the link's query is used, because its path may be wrong behind a reverse proxy.
pub fn next_page(header: &str) -> Option<String> {
    next_query(header).map(|query| format!("/files?{query}"))
}

/// Returns the query string of the next page from a `Link` header.
pub fn next_query(header: &str) -> Option<&str> {
    let next = header.split(',').find(|link| link.contains("rel=\"next\"") || link.contains("rel=next"))?;
    let (_, rest) = next.split_once('<')?;
    let (target, _) = rest.split_once('>')?;
    let (_, query) = target.split_once('?')?;
    Some(query)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_only_admin_token_has_the_permissions_of_a_viewer() {
        let viewer = Permissions { read_all: true, ..Permissions::default() };
        assert_eq!([Permissions::of(UserRole::Admin, true), Permissions::of(UserRole::Viewer, false)], [viewer; 2]);
    }

    #[test]
    fn base_url_keeps_proxy_prefix() {
        for (page, api) in [
            ("http://127.0.0.1:8000/ui/", "http://127.0.0.1:8000"),
            ("https://example.org/tools/grapevine/ui/", "https://example.org/tools/grapevine"),
            ("https://example.org/vine/ui/?theme=a/b#files/c", "https://example.org/vine"),
            ("https://example.org/vine/ui/index.html", "https://example.org/vine"),
        ] {
            assert_eq!(base_url(page).as_deref(), Some(api));
        }
    }

    #[test]
    fn next_page_is_parsed_from_link_header() {
        let header = r#"</files?limit=5>; rel="first", </vine/files?limit=5&after=x>; rel="next""#;
        assert_eq!(next_page(header).as_deref(), Some("/files?limit=5&after=x"));
        assert_eq!(next_page(r#"</files>; rel="first""#), None);
    }

    #[test]
    fn error_uses_problem_detail_or_status() {
        let problem = r#"{"type":"urn:x","title":"t","status":412,"detail":"version 2 is the latest"}"#;
        assert_eq!(response_error(412, problem).to_string(), "version 2 is the latest");
        assert_eq!(response_error(502, "<html>").to_string(), "the server returned status 502");
    }

    #[test]
    fn refusal_of_withdrawn_content_names_the_option_of_the_dialog() {
        let problem = r#"{"type":"urn:grapevine:problem:withdrawn","title":"t","status":409,"detail":"rolled back"}"#;
        let expected = format!("rolled back. In the dashboard, select \"{AGAIN}\"");
        assert_eq!(response_error(409, problem).to_string(), expected);
    }
}

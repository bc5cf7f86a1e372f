//! The current user, persisted in the browser's local storage, and the signed-in role.

use std::str::FromStr;

use dashboard::api::Permissions;
use dashboard::format;
use leptos::prelude::{ArcRwSignal, Get, Set};
use shared::ids::UserId;
use shared::wire::accounts::UserRole;
use web_sys::Storage;

const USER_KEY: &str = "grapevine.user";
/// Local storage key set by the sign-in page. Its presence means that the server requires tokens.
const SIGNED_IN_KEY: &str = "grapevine.signed-in";
const DEFAULT_USER: &str = "alice";
const CURL_TOKEN: &str = "-H \"Authorization: Bearer $GRAPEVINE_TOKEN\" ";

#[derive(Clone, Copy)]
#[expect(clippy::struct_excessive_bools, reason = "independent properties of `GET /me`")]
pub(crate) struct Access {
    pub(crate) role: UserRole,
    pub(crate) reads_only: bool,
    /// Whether the token is limited to some names.
    pub(crate) scoped: bool,
    pub(crate) no_experiments: bool,
    pub(crate) demo: bool,
    pub(crate) downloads: bool,
}

thread_local! {
    /// A signed-in browser offers no actions until the server responds.
    static ACCESS: ArcRwSignal<Access> =
        ArcRwSignal::new(Access { role: UserRole::Admin, reads_only: is_signed_in(), scoped: false, no_experiments: false, demo: false, downloads: false });
}

/// Returns the signed-in role, or `Admin` on a server without accounts. Reactive.
pub fn role() -> UserRole {
    ACCESS.with(Get::get).role
}

/// Returns the actions that the signed-in role and token allow. Reactive.
pub fn permissions() -> Permissions {
    let Access { role, reads_only, scoped, .. } = ACCESS.with(Get::get);
    let permissions = Permissions::of(role, reads_only);
    Permissions { admin: permissions.admin && !scoped, ..permissions }
}

/// Reactive.
pub(crate) fn is_scoped() -> bool {
    ACCESS.with(Get::get).scoped
}

/// Returns whether to offer fault injection, local peer actions and the lab. Reactive.
pub fn may_experiment() -> bool {
    permissions().admin && !are_experiments_disabled()
}

/// Returns whether the server has disabled the lab, and the faults on which the lessons rely. Reactive.
pub(crate) fn are_experiments_disabled() -> bool {
    ACCESS.with(Get::get).no_experiments
}

/// Returns whether the server runs with `--demo`. Reactive.
pub(crate) fn has_demo() -> bool {
    ACCESS.with(Get::get).demo
}

/// Returns whether the server offers the installer. Reactive.
pub(crate) fn has_downloads() -> bool {
    ACCESS.with(Get::get).downloads
}

pub(crate) fn set_access(access: Access) {
    ACCESS.with(|current| current.set(access));
}

/// Adds the token option to a curl command that lacks it, if the server requires tokens.
pub(crate) fn with_token(command: String) -> String {
    match command.strip_prefix("curl ") {
        Some(options) if is_signed_in() && !options.contains(CURL_TOKEN) => format!("curl {CURL_TOKEN}{options}"),
        _ => command,
    }
}

/// Returns the saved user, or else the default. Returns `None` only if the default name is invalid.
pub fn remembered() -> Option<UserId> {
    let stored = storage().and_then(|storage| storage.get_item(USER_KEY).ok().flatten());
    stored.and_then(|name| parse_user(&name)).or_else(|| DEFAULT_USER.parse().ok())
}

/// Saves the user in local storage.
pub fn remember(user: &UserId) {
    if let Some(storage) = storage()
        && let Err(error) = storage.set_item(USER_KEY, user.as_str())
    {
        leptos::logging::warn!("failed to save the user name: {error:?}");
    }
}

/// Returns the curl options that authenticate as `user`.
pub fn curl_auth(user: &UserId) -> String {
    let name = format::quoted(&format!("X-User-Id: {user}"));
    let token = if is_signed_in() { CURL_TOKEN } else { "" };
    format!("{token}-H {name}")
}

/// Whether this browser has signed in with a token.
pub fn is_signed_in() -> bool {
    storage().and_then(|storage| storage.get_item(SIGNED_IN_KEY).ok().flatten()).is_some()
}

/// Parses a user name. Returns `None` if it is invalid or cannot be sent in an HTTP header.
pub fn parse_user(text: &str) -> Option<UserId> {
    let text = text.trim();
    UserId::from_str(text).ok().filter(|_| text.is_ascii())
}

fn storage() -> Option<Storage> {
    web_sys::window()?.local_storage().ok().flatten()
}

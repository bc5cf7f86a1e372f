//! The current user, persisted in the browser's local storage, and what the server lets this browser do.

use std::str::FromStr;

use dashboard::api::Permissions;
use leptos::prelude::{ArcRwSignal, Get, Set};
use shared::ids::UserId;
use shared::wire::accounts::UserRole;
use shared::wire::identity::IdentityOut;
use web_sys::Storage;

const USER_KEY: &str = "grapevine.user";
const DEFAULT_USER: &str = "alice";

#[derive(Clone, Copy)]
#[expect(clippy::struct_excessive_bools, reason = "independent properties of `GET /me`")]
struct Access {
    role: UserRole,
    reads_only: bool,
    /// Whether the token is limited to some names.
    scoped: bool,
    authenticated: bool,
    session: bool,
    no_experiments: bool,
    demo: bool,
    downloads: bool,
}

thread_local! {
    /// The dashboard offers no actions until the server has responded.
    static ACCESS: ArcRwSignal<Access> = ArcRwSignal::new(Access {
        role: UserRole::User,
        reads_only: true,
        scoped: false,
        authenticated: false,
        session: false,
        no_experiments: false,
        demo: false,
        downloads: false,
    });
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

/// Returns whether the server has accounts. Reactive.
pub(crate) fn needs_token() -> bool {
    ACCESS.with(Get::get).authenticated
}

/// Returns whether the browser has signed in with a token. Reactive.
pub(crate) fn has_session() -> bool {
    ACCESS.with(Get::get).session
}

pub(crate) fn set_access(
    &IdentityOut { role, reads_only, scoped, authenticated, session, no_experiments, demo, downloads, .. }: &IdentityOut,
) {
    ACCESS.with(|current| {
        current.set(Access { role, reads_only, scoped, authenticated, session, no_experiments, demo, downloads });
    });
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

/// Parses a user name. Returns `None` if it is invalid or cannot be sent in an HTTP header.
pub fn parse_user(text: &str) -> Option<UserId> {
    let text = text.trim();
    UserId::from_str(text).ok().filter(|_| text.is_ascii())
}

fn storage() -> Option<Storage> {
    web_sys::window()?.local_storage().ok().flatten()
}

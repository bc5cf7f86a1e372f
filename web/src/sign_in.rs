//! Asks the server who is signed in, and leaves the page when that has changed.
//!
//! All tabs share one session, and a browser restores pages from its history, so nothing that it stores can say that.

use dashboard::api::RestError;
use dashboard::model::connection::Connection;
use leptos::prelude::*;
use shared::wire::accounts::UserRole;
use shared::wire::identity::IdentityOut;

use crate::components::reactive::{effect, memo};
use crate::session::Session;
use crate::{departure, rest, tasks, user};

/// Adopts the `first` response, and asks again whenever the event stream has opened or failed. The end of a session closes it.
pub(crate) fn track(session: Session, first: Option<&IdentityOut>) {
    if let Some(first) = first {
        adopt(session, first);
    }

    let is_open = memo(move || match session.connection.get() {
        Connection::Connected => Some(true),
        Connection::Waiting { .. } => Some(false),
        Connection::Connecting | Connection::Reconnecting | Connection::Incompatible => None,
    });
    let is_asking = StoredValue::new(false);
    effect(move || {
        let Some(is_open) = is_open.get().filter(|is_open| *is_open || !is_asking.get_value()) else { return };
        is_asking.set_value(true);
        tasks::spawn(async move {
            let identity = rest::fleet::identity().await;
            is_asking.set_value(false);
            session.responses.update(|count| *count = if identity.is_ok() { count.saturating_add(1) } else { 0 });
            match identity {
                Ok(identity) => adopt(session, &identity),
                Err(error) if is_open && error != RestError::SignedOut => {
                    session.say(format!("Failed to load your role: {error}. Reload the page."));
                }
                Err(_) => {}
            }
        });
    });
}

fn adopt(session: Session, identity: &IdentityOut) {
    let account = identity.user.as_deref().filter(|_| identity.authenticated).and_then(user::parse_user);
    let has_changed = session.in_cluster.get_untracked().is_some() && session.account.get_untracked() != account;
    if has_changed || identity.role == UserRole::Monitor {
        return departure::reload();
    }

    user::set_access(identity);
    session.in_cluster.set(Some(identity.cluster.is_some()));
    session.account.set(account.clone());
    // Only admins can act as another user.
    if let Some(own) = account
        && (identity.role != UserRole::Admin || identity.scoped)
        && own != session.user.get_untracked()
    {
        session.switch_user(own);
    }
}

/// Renders the page for the role `monitor`, to which the server refuses the event stream and every view.
pub(crate) fn refusal(identity: IdentityOut) -> AnyView {
    user::set_access(&identity);
    let user = identity.user.unwrap_or_default();
    let reason = format!(
        "You are signed in as {user}. This account has the role monitor, which can read only the server's readiness and metrics. The dashboard needs the role viewer, user or admin."
    );
    view! {
        <main class="place">
            <h1>"Grapevine"</h1>
            <p>{reason}</p>
            <p hidden=!identity.session><a href="../signout">"Sign out"</a></p>
        </main>
    }
    .into_any()
}

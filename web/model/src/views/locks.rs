//! A lock on an artifact: who has set it, since when, and why.

use grapevine_control::wire::lock::Lock;
use leptos::prelude::*;
use shared::format::{age, printable};

use super::Age;
use super::list;

/// With `has_names`, each lock names its artifact.
pub fn notices<'a>(locks: impl IntoIterator<Item = &'a Lock>, has_names: bool, age_s: Age) -> AnyView {
    list(locks.into_iter().map(|lock| notice(lock, has_names, age_s)))
}

fn notice(Lock { name, user, message, since }: &Lock, has_name: bool, age_s: Age) -> AnyView {
    let state = if has_name { format!("{name} is locked") } else { "Locked".to_owned() };
    let user = user.as_ref().map(|user| format!(" by {user}")).unwrap_or_default();
    let reason = message.as_deref().map(|message| view! { ": "<bdi>{printable(message)}</bdi> }.into_any());
    view! {
        <p class="warning lock" data-testid="lock">
            <strong>{printable(&(state + user.as_str()))}</strong>
            {reason}" · "
            <span title=since.clone()>{format!("{} ago", age(age_s(since)))}</span>
        </p>
    }
    .into_any()
}

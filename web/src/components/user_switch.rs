//! The field for switching users.

use leptos::callback::{Callable, Callback};
use leptos::prelude::*;
use shared::ids::UserId;
use shared::wire::accounts::UserRole;
use web_sys::HtmlInputElement;

use crate::components::reactive::{flag, text};
use crate::user::role;

/// An input for the current user's name. Invalid input is reverted. Only admins can act as another user, so other
/// roles see their name as text.
#[component]
pub fn UserSwitch(
    user: Signal<UserId>,
    /// Called with the entered name.
    on_switch: Callback<String>,
) -> impl IntoView {
    let changed = move |event| {
        on_switch.run(event_target_value(&event));
        event_target::<HtmlInputElement>(&event).set_value(user.get().as_str());
    };
    view! {
        <span class="user" data-testid="identity" hidden=flag(|| role() == UserRole::Admin)>
            {text(move || format!("{} ({})", user.get(), role()))}
        </span>
        <label class="user" hidden=flag(|| role() != UserRole::Admin)>
            <span>"User"</span>
            <input
                type="text"
                data-testid="user"
                autocomplete="username"
                spellcheck="false"
                maxlength="128"
                size="10"
                prop:value=move || user.get().to_string()
                on:change=changed
            />
        </label>
    }
}

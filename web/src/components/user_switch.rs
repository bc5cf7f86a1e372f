//! The field for switching users.

use leptos::callback::{Callable, Callback};
use leptos::prelude::*;
use shared::ids::UserId;
use web_sys::HtmlInputElement;

use crate::session::Session;
use crate::user::parse_user;

pub(crate) fn user_field(session: Session) -> AnyView {
    let switch = Callback::new(move |text: String| match parse_user(&text) {
        Some(user) => session.switch_user(user),
        None => session.say("User names must be 1 to 128 printable ASCII characters.".to_owned()),
    });
    view! { <UserSwitch user=session.user.into() on_switch=switch /> }.into_any()
}

/// An input for the current user's name. Invalid input is reverted.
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
        <label class="user">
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

//! One click is one action: the button that sends a request, and the rule for the second click of a double click.

use std::pin::Pin;

use dashboard::api::RestError;
use gloo_timers::future::TimeoutFuture;
use leptos::ev::MouseEvent;
use leptos::prelude::*;
use shared::ids::UserId;
use wasm_bindgen::JsCast as _;
use wasm_bindgen::closure::Closure;
use web_sys::Element;

use crate::components::reactive::{Flag, Text, click, flag, text};
use crate::session::Session;
use crate::tasks;

/// How long a button ignores presses even if the server is quicker. The page needs that time to show the result, and neither
/// keys nor all touch screens count their presses.
const MIN_BUSY_MS: u32 = 500;

/// Sends a request as the given user, and returns the notice of its success.
pub type Request = Box<dyn Fn(UserId) -> Pin<Box<dyn Future<Output = Result<String, RestError>>>>>;

/// The future outlives its button, so `send` must read the view's signals before it returns.
pub(crate) fn request<F: Future<Output = Result<String, RestError>> + 'static>(
    send: impl Fn(UserId) -> F + 'static,
) -> Request {
    Box::new(move |user| Box::pin(send(user)))
}

/// A button that sends one request at a time, and reports its result.
#[component]
pub fn ActionButton(
    session: Session,
    label: Text,
    request: Request,
    #[prop(optional)] class: &'static str,
    #[prop(optional)] testid: &'static str,
    #[prop(default = flag(|| false))] is_hidden: Flag,
    /// Whether the button is shown, but has nothing to do.
    #[prop(default = Signal::stored(false))]
    is_off: Signal<bool>,
    /// Pass the same signal to buttons that take each other's place.
    #[prop(optional)]
    is_busy: RwSignal<bool>,
) -> AnyView {
    let press = move |_| {
        if is_busy.get_untracked() || is_off.get_untracked() || !session.may_act() {
            return;
        }
        is_busy.set(true);
        let pause = TimeoutFuture::new(MIN_BUSY_MS);
        let response = untrack(|| request(session.user.get()));
        tasks::spawn(async move {
            let result = response.await;
            let done = result.clone().unwrap_or_default();
            session.report(result, done);
            pause.await;
            is_busy.try_set(false);
        });
    };
    view! {
        <button
            type="button"
            class=class
            data-testid=testid
            hidden=is_hidden
            aria-busy=text(move || is_busy.get().to_string())
            aria-disabled=text(move || (session.stale.get() || is_off.get()).to_string())
            on:click=click(press)
        >
            {label}
        </button>
    }
    .into_any()
}

/// Drops the further clicks of a double click on any button, whatever is under the pointer by then: Rejoin takes the place of
/// Kill, and a confirmation that of its opener. A button with the attribute `data-repeats` gets every click.
pub(crate) fn ignore_double_clicks() {
    let mut began_on_button = false;
    let listener = Closure::<dyn FnMut(MouseEvent)>::new(move |event: MouseEvent| {
        let is_button = matches!(event_target::<Element>(&event).closest("button:not([data-repeats])"), Ok(Some(_)));
        if event.detail() <= 1 {
            began_on_button = is_button;
        } else if began_on_button || is_button {
            event.prevent_default();
            event.stop_propagation();
        }
    });
    // It captures the event, and so runs before any handler.
    drop(window().add_event_listener_with_callback_and_bool("click", listener.into_js_value().unchecked_ref(), true));
}

//! Copyable shell commands equivalent to dashboard actions.

use leptos::html::Code;
use leptos::prelude::*;
use wasm_bindgen::{JsCast, JsValue};
use wasm_bindgen_futures::JsFuture;
use web_sys::{Element, HtmlDocument, HtmlElement, Window};

use crate::components::reactive::{click, memo, text};
use crate::{tasks, user};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CopyStatus {
    NotYet,
    Done,
    /// The browser denied clipboard access, so the command was selected for manual copying.
    Selected,
}

/// A list of shell commands, each with a copy button.
#[component]
pub fn Commands(lines: Signal<Vec<String>>) -> impl IntoView {
    let lines = memo(move || lines.get().into_iter().map(user::with_token).collect::<Vec<_>>());
    let line = |command: String| {
        let (copied, code) = (RwSignal::new(CopyStatus::NotYet), NodeRef::<Code>::new());
        let line_text = command.clone();
        let copy = move |_| {
            let (line, element) = (line_text.clone(), code.get_untracked());
            tasks::spawn(async move {
                let result = copy(&line, element.as_ref().map(AsRef::as_ref)).await;
                // The component may have been unmounted by now.
                copied.try_set(result);
            });
        };
        let label = text(move || match copied.get() {
            CopyStatus::NotYet => "Copy",
            CopyStatus::Done => "Copied",
            CopyStatus::Selected => "Selected: press Ctrl+C",
        });
        view! {
            <li>
                <code tabindex="0" node_ref=code>{command}</code>
                <button type="button" class="quiet" on:click=click(copy)>{label}</button>
            </li>
        }
    };
    view! { <ul class="commands">{move || lines.get().into_iter().map(line).collect::<Vec<_>>()}</ul> }.into_any()
}

/// A panel's "Copy as curl" control. It reveals the commands, and copies the command if there is only one.
#[component]
pub fn Curl(lines: Signal<Vec<String>>) -> impl IntoView {
    let copy_only_command = |event| {
        let button = event_target::<Element>(&event).query_selector(":scope[open] li:only-child button");
        if let Ok(Some(button)) = button {
            button.unchecked_into::<HtmlElement>().click();
        }
    };
    view! {
        <details class="curl" on:toggle=copy_only_command>
            <summary>"Copy as curl"</summary>
            <Commands lines=lines />
        </details>
    }
    .into_any()
}

/// Copies `text` to the clipboard. The Clipboard API needs a secure context and may be denied, so this falls back to
/// selecting `element` and calling `execCommand`.
async fn copy(text: &str, element: Option<&Element>) -> CopyStatus {
    let Some(window) = web_sys::window() else { return CopyStatus::NotYet };
    if has_clipboard(&window) && JsFuture::from(window.navigator().clipboard().write_text(text)).await.is_ok() {
        return CopyStatus::Done;
    }
    let selected = element.is_some_and(|element| select(&window, element).is_some());
    let document = window.document().and_then(|document| document.dyn_into::<HtmlDocument>().ok());
    if selected && document.is_some_and(|document| document.exec_command("copy").unwrap_or(false)) {
        CopyStatus::Done
    } else {
        CopyStatus::Selected
    }
}

fn has_clipboard(window: &Window) -> bool {
    js_sys::Reflect::get(&window.navigator(), &JsValue::from_str("clipboard"))
        .is_ok_and(|clipboard| clipboard.is_object())
}

fn select(window: &Window, element: &Element) -> Option<()> {
    window.get_selection().ok().flatten()?.select_all_children(element).ok()
}

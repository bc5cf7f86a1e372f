//! Copyable shell commands equivalent to dashboard actions.

use dashboard::format::quoted;
use leptos::html::Code;
use leptos::prelude::*;
use serde::Serialize;
use shared::ids::UserId;
use wasm_bindgen::{JsCast, JsValue};
use wasm_bindgen_futures::JsFuture;
use web_sys::{Element, HtmlDocument, HtmlElement, Window};

use crate::components::reactive::{click, flag, memo, text};
use crate::{server_url, tasks, user};

const TOKEN_OPTION: &str = "-H \"Authorization: Bearer $GRAPEVINE_TOKEN\"";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Command {
    /// Says what the command does, and explains its placeholders.
    label: &'static str,
    line: String,
}

impl Command {
    /// A command that the surrounding text explains.
    pub(crate) fn plain(line: String) -> Self {
        Self { label: "", line }
    }

    /// A request to `path` of the API, which prints a refusal and then fails. Reactive.
    pub(crate) fn curl(label: &'static str, options: &str, path: &str) -> Self {
        Self { label, line: curl_line("--fail-with-body", options, path) }
    }

    pub(crate) fn post(label: &'static str, options: &str, body: &impl Serialize, path: &str) -> Self {
        let body = quoted(&serde_json::to_string(body).unwrap_or_default());
        Self::curl(label, format!("{options} -H 'Content-Type: application/json' -d {body}").trim_start(), path)
    }

    /// Saves the response in the current directory. A file with the same `name` is replaced only by a complete download.
    pub(crate) fn download(label: &'static str, options: &str, path: &str, name: &str) -> Self {
        let [file, partial] = ["", ".part"].map(|suffix| quoted(&format!("./{name}{suffix}")));
        Self { label, line: format!("{} -o {partial} && mv {partial} {file}", curl_line("--fail", options, path)) }
    }
}

fn curl_line(on_failure: &str, options: &str, path: &str) -> String {
    let token = if user::needs_token() { TOKEN_OPTION } else { "" };
    let url = quoted(&format!("{}{path}", server_url::api()));
    ["curl -sS", on_failure, token, options, &url].into_iter().filter(|it| !it.is_empty()).collect::<Vec<_>>().join(" ")
}

/// Returns the curl option that names `user`.
pub(crate) fn as_user(user: &UserId) -> String {
    format!("-H {}", quoted(&format!("X-User-Id: {user}")))
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CopyStatus {
    NotYet,
    Done,
    /// The browser denied clipboard access, so the command was selected for manual copying.
    Selected,
}

/// A list of shell commands, each with a copy button.
#[component]
pub fn Commands(commands: Signal<Vec<Command>>) -> impl IntoView {
    let commands = memo(move || commands.get());
    let item = |Command { label: purpose, line: command }| {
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
                <p class="muted">{purpose}</p>
                <code tabindex="0" node_ref=code>{command}</code>
                <button type="button" class="quiet" on:click=click(copy)>{label}</button>
            </li>
        }
    };
    view! { <ul class="commands">{move || commands.get().into_iter().map(item).collect::<Vec<_>>()}</ul> }.into_any()
}

/// A panel's "Copy as curl" control. It reveals the commands, and copies the command if there is only one.
#[component]
pub fn Curl(commands: Signal<Vec<Command>>) -> impl IntoView {
    let copy_only_command = |event| {
        let button = event_target::<Element>(&event).query_selector(":scope[open] li:only-child button");
        if let Ok(Some(button)) = button {
            button.unchecked_into::<HtmlElement>().click();
        }
    };
    view! {
        <details class="curl" on:toggle=copy_only_command>
            <summary>"Copy as curl"</summary>
            {curl_list(commands)}
        </details>
    }
    .into_any()
}

/// Renders what an open [`Curl`] shows.
pub(crate) fn curl_list(commands: Signal<Vec<Command>>) -> AnyView {
    view! {
        <Commands commands=commands />
        <p class="muted" hidden=flag(|| !user::needs_token())>"First set GRAPEVINE_TOKEN to an API token."</p>
    }
    .into_any()
}

/// Renders the control for a view that shows the response to one `GET` request.
pub(crate) fn curl_for(label: &'static str, path: String) -> AnyView {
    view! { <Curl commands=Signal::derive(move || vec![Command::curl(label, "", &path)]) /> }.into_any()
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

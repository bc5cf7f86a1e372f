//! A row of the file list, and the file actions it shares with the file detail view.

use dashboard::api::FORCE;
use dashboard::format;
use dashboard::releases::rollout_warning;
use dashboard::route::Tab;
use grapevine_control::wire::release_status::ReleaseOut;
use leptos::callback::{Callable, Callback, UnsyncCallback};
use leptos::html::{Button, Div, Input};
use leptos::prelude::*;
use shared::ids::UserId;
use shared::wire::directory;
use shared::wire::rest::{FileOut, ShareIn};
use web_sys::File;

use crate::components::checkbox::checkbox;
use crate::components::confirm::on_escape;
use crate::components::focus;
use crate::components::reactive::{Part, click, flag, memo, part, text};
use crate::components::shell_commands::{Command, Curl, as_user};
use crate::components::upload::picker::collect;
use crate::refetch::Fetched;
use crate::rest;
use crate::user::permissions;

#[derive(Debug, Clone, Copy)]
pub struct FileActions {
    pub download: Callback<FileOut>,
    /// Uploads a new version.
    pub replace: UnsyncCallback<(FileOut, File)>,
    /// Shares the file with the named user.
    pub share: Callback<(FileOut, String)>,
    /// With `true`, also if machines deploy the file.
    pub delete: Callback<(FileOut, bool)>,
    /// Whether actions are disabled because the server is unreachable.
    pub off: Signal<bool>,
}

/// The panel expanded below a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Panel {
    Share,
    Delete,
}

/// The buttons that regain focus when a panel closes: its toggle, or the button of the menu containing the toggle.
#[derive(Debug, Clone, Copy)]
struct Toggles {
    share: NodeRef<Button>,
    delete: NodeRef<Button>,
    menu: NodeRef<Button>,
}

/// A table row for a file, followed by a row for its expanded panel, if any.
#[component]
pub fn FileTableRow(
    file: Signal<FileOut>,
    user: Signal<UserId>,
    /// The file's replication status.
    spread: Part,
    actions: FileActions,
) -> impl IntoView {
    let id = file.get().id;
    let href = format!("{}/{}", Tab::Files.address(), js_sys::encode_uri_component(&id));
    let is_owner = memo(move || file.get().owner_id == user.get().as_str());
    let opener = NodeRef::new();
    let (buttons, expanded) = controls(file, user, actions, opener);
    view! {
        <tr data-testid="file-row" data-file-id=id.clone()>
            <td class="wide">
                <a class="name" href=href title="Show delivery, versions and shares">{text(move || file.get().filename)}</a>
                {part(move || file.with(is_directory).then(|| view! { " "<span class="tag">"directory"</span> }))}
            </td>
            <td class="muted owner">{text(move || if is_owner.get() { "you".to_owned() } else { file.get().owner_id })}</td>
            <td class="figure">{text(move || format!("v{}", file.get().version))}</td>
            <td class="figure">{text(move || format::bytes(file.get().size_bytes))}</td>
            <td class="figure muted">
                <time datetime=text(move || file.get().updated_at)>{text(move || local_time(&file.get().updated_at))}</time>
            </td>
            <td><div class="spread">{spread}</div></td>
            <td class="actions">{menu(file, format!("menu-{id}"), opener, buttons)}</td>
        </tr>
        {part(move || expanded().map(|content| view! { <tr class="panel"><td colspan="7">{content}</td></tr> }))}
    }
}

/// Renders a popover menu and its button. The browser closes it on an outside click and restores focus.
fn menu(file: Signal<FileOut>, id: String, opener: NodeRef<Button>, buttons: impl IntoView) -> impl IntoView {
    let list = NodeRef::<Div>::new();
    let close = move |_| {
        // Ignore the error if the popover is already closed.
        drop(list.get_untracked().map(|list| list.hide_popover()));
    };
    view! {
        <button
            type="button"
            class="quiet plain"
            aria-label=text(move || action_label("Actions for", file))
            popovertarget=id.clone()
            node_ref=opener
        >
            "⋯"
        </button>
        <div class="menu" id=id popover="auto" node_ref=list on:click=click(close)>
            <strong>{text(move || file.get().filename)}</strong>
            {buttons}
        </div>
    }
}

/// Returns a file's action buttons, with their curl commands, and the panel they expand.
/// `menu` is the button of the enclosing menu, if any.
pub fn action_controls(
    file: Signal<FileOut>,
    user: Signal<UserId>,
    actions: FileActions,
    menu: NodeRef<Button>,
) -> (impl IntoView, impl Fn() -> Option<AnyView> + 'static) {
    let (buttons, expanded) = controls(file, user, actions, menu);
    let commands = Signal::derive(move || commands(&user.get(), &file.get()));
    (view! { {buttons}<Curl commands=commands /> }, expanded)
}

fn controls(
    file: Signal<FileOut>,
    user: Signal<UserId>,
    actions: FileActions,
    menu: NodeRef<Button>,
) -> (impl IntoView, impl Fn() -> Option<AnyView> + 'static) {
    let panel = RwSignal::new(None);
    // Memoised so that changes to the file do not recreate a focused button.
    let is_writable = memo(move || may_change(&user.get(), &file.get()));
    let toggles = Toggles { share: NodeRef::new(), delete: NodeRef::new(), menu };
    let expanded = move || match panel.get()? {
        Panel::Share => Some(share_panel(file, panel, toggles, actions).into_any()),
        Panel::Delete => Some(delete_panel(file, user, panel, toggles, actions).into_any()),
    };
    (view! { <Buttons file=file is_writable=is_writable panel=panel toggles=toggles actions=actions /> }, expanded)
}

/// Closes the panel and returns focus to the button that opened it.
fn close_panel(panel: RwSignal<Option<Panel>>, toggles: Toggles, toggle: NodeRef<Button>) {
    panel.set(None);
    focus::when_lost(move || {
        let mounted = |button: NodeRef<Button>| button.try_get_untracked().flatten();
        mounted(toggles.menu).or_else(|| mounted(toggle)).map(Into::into)
    });
}

/// Returns a signal of the last file that `find` returned, because a row briefly outlives a deleted file.
pub fn last_found(find: impl Fn() -> Option<FileOut> + Send + Sync + 'static) -> Option<Signal<FileOut>> {
    let first = untrack(&find)?;
    let latest = move |before: Option<&FileOut>| find().or_else(|| before.cloned()).unwrap_or_else(|| first.clone());
    Some(Memo::new(latest).into())
}

#[component]
fn Buttons(
    file: Signal<FileOut>,
    is_writable: Memo<bool>,
    panel: RwSignal<Option<Panel>>,
    toggles: Toggles,
    actions: FileActions,
) -> impl IntoView {
    let own = part(move || is_writable.get().then(|| owner_buttons(file, panel, toggles, actions)));
    view! {
        <button
            type="button"
            class="quiet"
            aria-label=text(move || action_label("Download", file))
            aria-disabled=text(move || actions.off.get().to_string())
            on:click=click(move |_| actions.download.run(file.get()))
        >
            "Download"
        </button>
        {own}
    }
}

fn owner_buttons(
    file: Signal<FileOut>,
    panel: RwSignal<Option<Panel>>,
    toggles: Toggles,
    actions: FileActions,
) -> impl IntoView {
    let input = NodeRef::<Input>::new();
    // Capture the version at the time of the click, so that a newer one causes a conflict.
    let target_file = StoredValue::new(None);
    let on_change = move |_| {
        let Some(input) = input.get_untracked() else { return };
        let replacement = input.files().and_then(|list| collect(&list).into_iter().next());
        input.set_value("");
        if let Some(replacement) = replacement {
            let target_file = target_file.try_update_value(Option::take).flatten();
            actions.replace.run((target_file.unwrap_or_else(|| file.get_untracked()), replacement));
        }
    };
    view! {
        <label
            class="button quiet"
            hidden=flag(move || file.with(is_directory))
            aria-disabled=text(move || actions.off.get().to_string())
        >
            "Replace"
            <input
                type="file"
                class="hidden"
                data-testid="file-replace"
                aria-label=text(move || action_label("Replace", file))
                disabled=flag(move || actions.off.get())
                node_ref=input
                on:click=click(move |_| target_file.set_value(Some(file.get_untracked())))
                on:change=on_change
            />
        </label>
        {toggle_button(panel, Panel::Share, "Share", toggles.share, actions.off)}
        {toggle_button(panel, Panel::Delete, "Delete", toggles.delete, actions.off)}
    }
}

fn toggle_button(
    panel: RwSignal<Option<Panel>>,
    wanted: Panel,
    label: &'static str,
    button: NodeRef<Button>,
    off: Signal<bool>,
) -> impl IntoView {
    let is_open = move || panel.get() == Some(wanted);
    let toggle = move |_| {
        let open = panel.get_untracked() == Some(wanted);
        if open || !off.get_untracked() {
            panel.set((!open).then_some(wanted));
        }
    };
    view! {
        <button
            type="button"
            class="quiet needs-unscoped"
            aria-expanded=text(move || is_open().to_string())
            aria-disabled=text(move || off.get().to_string())
            node_ref=button
            on:click=click(toggle)
        >
            {label}
        </button>
    }
}

fn action_label(label: &str, file: Signal<FileOut>) -> String {
    format!("{label} {}", file.get().filename)
}

fn share_panel(
    file: Signal<FileOut>,
    panel: RwSignal<Option<Panel>>,
    toggles: Toggles,
    actions: FileActions,
) -> impl IntoView {
    let target = RwSignal::new(String::new());
    let field = NodeRef::<Input>::new();
    field.on_load(|field| focus::focus(&field));
    let close = move || close_panel(panel, toggles, toggles.share);
    let submit = move |event: leptos::ev::SubmitEvent| {
        event.prevent_default();
        actions.share.run((file.get_untracked(), target.get_untracked()));
        close();
    };
    view! {
        <form class="inline" on:submit=submit>
            <label>
                "Share with "
                <input
                    type="text"
                    required
                    maxlength="128"
                    autocapitalize="none"
                    spellcheck="false"
                    placeholder="bob"
                    data-testid="share-with"
                    node_ref=field
                    prop:value=move || target.get()
                    on:input=move |event| target.set(event_target_value(&event))
                />
            </label>
            <button type="submit" aria-disabled=text(move || actions.off.get().to_string())>"Share"</button>
            <button type="button" class="quiet" on:click=click(move |_| close())>"Cancel"</button>
        </form>
    }
}

fn delete_panel(
    file: Signal<FileOut>,
    user: Signal<UserId>,
    panel: RwSignal<Option<Panel>>,
    toggles: Toggles,
    actions: FileActions,
) -> impl IntoView {
    // The confirmation applies only to the version that was current when the panel opened.
    let target_file = StoredValue::new(file.get_untracked());
    let keep = NodeRef::<Button>::new();
    keep.on_load(|keep| focus::focus(&keep));
    let close = move || close_panel(panel, toggles, toggles.delete);
    on_escape(close);
    let releases = use_context::<Fetched<Vec<ReleaseOut>>>();
    let warning = move || releases?.map(|all| all.iter().find(|it| it.id == file.read().id).map(rollout_warning))?;
    let is_deployed = memo(move || warning().is_some());
    let force = RwSignal::new(false);
    let confirm = move |_| {
        actions.delete.run((target_file.get_value(), force.get_untracked()));
        close();
    };
    let command = Signal::derive(move || {
        let file = target_file.get_value();
        let path = rest::file_path(&file.id) + if force.get() { "?force=true" } else { "" };
        vec![Command::curl("Delete the file", &format!("-X DELETE {}", if_unchanged(&user.get(), &file)), &path)]
    });
    view! {
        <div class="inline" role="group" aria-label="Confirm">
            <span data-testid="file-delete-prompt">
                {text(move || format!("Delete {} for everyone?", file.get().filename))}
                {text(move || warning().unwrap_or_default())}
                " Machines that deploy it keep their live release."
            </span>
            {part(move || is_deployed.get().then(|| checkbox(FORCE, "file-delete-force", force)))}
            <button
                type="button"
                class="danger"
                data-testid="file-delete-confirm"
                aria-disabled=text(move || actions.off.get().to_string())
                on:click=click(confirm)
            >
                "Delete"
            </button>
            <button type="button" class="quiet" node_ref=keep on:click=click(move |_| close())>"Keep"</button>
            <Curl commands=command />
        </div>
    }
}

pub(crate) fn is_directory(file: &FileOut) -> bool {
    file.content_type == directory::MEDIA_TYPE
}

pub(crate) fn may_change(user: &UserId, file: &FileOut) -> bool {
    file.owner_id == user.as_str() && permissions().write_files
}

/// Formats an RFC 3339 timestamp to the minute in the browser's time zone. Returns invalid input unchanged.
pub(crate) fn local_time(timestamp: &str) -> String {
    let at = js_sys::Date::new(&timestamp.into());
    if at.get_time().is_nan() {
        return timestamp.to_owned();
    }
    let (year, month, day) = (at.get_full_year(), at.get_month() + 1, at.get_date());
    format!("{year}-{month:02}-{day:02} {:02}:{:02}", at.get_hours(), at.get_minutes())
}

/// Returns the name under which a download is saved.
pub(crate) fn local_name(file: &FileOut) -> String {
    let name = file.filename.rsplit('/').next().unwrap_or_default();
    if is_directory(file) { format!("{name}.tar") } else { name.to_owned() }
}

/// Returns the curl options for a change that must not replace a newer version.
fn if_unchanged(user: &UserId, file: &FileOut) -> String {
    format!("{} -H 'If-Match: \"{}\"'", as_user(user), file.version)
}

fn commands(user: &UserId, file: &FileOut) -> Vec<Command> {
    let path = rest::file_path(&file.id);
    let mut commands = vec![
        Command::download("Download the latest version", &as_user(user), &path, &local_name(file)),
        Command::curl("Show its way to the machines", &as_user(user), &format!("{path}/trace")),
    ];
    if !may_change(user, file) {
        return commands;
    }

    if !is_directory(file) {
        let escaped = file.filename.replace('\\', "\\\\").replace('"', "\\\"");
        let field = format::quoted(&format!("uploaded=@FILE;filename=\"{escaped}\""));
        let options = format!("-X PUT {} -F {field}", if_unchanged(user, file));
        commands.push(Command::curl("Upload the next version. Replace FILE with its path.", &options, &path));
    }
    let share = ShareIn { target_user_id: "USER".to_owned() };
    let label = "Share the file. Replace USER with the recipient's name.";
    commands.push(Command::post(label, &as_user(user), &share, &format!("/shares/{}", file.id)));
    commands
}

//! The upload buttons and the drop target.

use leptos::callback::{Callable, UnsyncCallback};
use leptos::ev::{self, DragEvent};
use leptos::html::Input;
use leptos::leptos_dom::helpers::{WindowListenerHandle, window_event_listener};
use leptos::prelude::*;
use wasm_bindgen::JsCast;
use web_sys::{DataTransfer, File, FileList, FileSystemEntry};

use crate::components::reactive::{flag, text};
use crate::folder::Folder;

/// The ID of the input element in [`UploadPicker`].
pub(crate) const PICKER_ID: &str = "upload-input";

/// A file picker. The whole window is the drop target, because a drop that missed a smaller target would navigate to
/// the file and abort running uploads.
#[component]
pub fn UploadPicker(
    /// Called with the picked or dropped files.
    on_files: UnsyncCallback<Vec<File>>,
    /// Called with each picked or dropped folder.
    #[prop(default = UnsyncCallback::new(drop))]
    on_folder: UnsyncCallback<Folder>,
    /// Whether the picker is disabled because the server is unreachable.
    off: Signal<bool>,
) -> impl IntoView {
    let over = RwSignal::new(false);
    let accept = move |event: DragEvent| {
        if event.data_transfer().is_some_and(|data| has_files(&data)) {
            event.prevent_default();
            over.set(true);
        }
    };
    // The browser refuses a drop on an element that has had only `dragenter`, such as one that was just redrawn.
    let enters = window_event_listener(ev::dragenter, accept);
    let hovers = window_event_listener(ev::dragover, accept);
    let leaves = window_event_listener(ev::dragleave, move |event: DragEvent| {
        // `dragleave` also fires when moving between elements inside the window.
        if event.related_target().is_none() {
            over.set(false);
        }
    });
    let dropped = window_event_listener(ev::drop, move |event: DragEvent| {
        let Some(data) = event.data_transfer().filter(has_files) else { return };
        event.prevent_default();
        over.set(false);
        // The items are accessible only during the event.
        let (items, mut files) = (data.items(), Vec::new());
        for item in (0..items.length()).filter_map(|index| items.get(index)) {
            match item.webkit_get_as_entry().ok().flatten().filter(FileSystemEntry::is_directory) {
                Some(entry) => on_folder.run(Folder::Dropped(entry.unchecked_into())),
                None => files.extend(item.get_as_file().ok().flatten()),
            }
        }
        on_files.run(files);
    });
    on_cleanup(move || [enters, hovers, leaves, dropped].into_iter().for_each(WindowListenerHandle::remove));
    view! {
        <div class="drop" class:over=flag(move || over.get())>
            {upload_buttons(PICKER_ID, on_files, on_folder, off)}
            "or drop anywhere"
        </div>
    }
}

/// Renders the buttons that open the file chooser and the folder chooser. `id` is the ID of the former's input element.
pub(crate) fn upload_buttons(
    id: &str,
    on_files: UnsyncCallback<Vec<File>>,
    on_folder: UnsyncCallback<Folder>,
    off: Signal<bool>,
) -> impl IntoView + use<> {
    (
        button(id.to_owned(), "Upload", Kind::Primary, on_files, off),
        button(format!("{id}-folder"), "Publish folder", Kind::Folder, as_folder(on_folder), off),
    )
}

/// Like [`upload_buttons`], for a form that sends the choice later.
pub(crate) fn choosers(
    id: &str,
    on_files: UnsyncCallback<Vec<File>>,
    on_folder: UnsyncCallback<Folder>,
    off: Signal<bool>,
) -> impl IntoView + use<> {
    (
        button(id.to_owned(), "Choose a file", Kind::Plain, on_files, off),
        button(format!("{id}-folder"), "Choose a folder", Kind::Folder, as_folder(on_folder), off),
    )
}

fn as_folder(on_folder: UnsyncCallback<Folder>) -> UnsyncCallback<Vec<File>> {
    UnsyncCallback::new(move |files: Vec<File>| {
        if !files.is_empty() {
            on_folder.run(Folder::Picked(files));
        }
    })
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Primary,
    Plain,
    Folder,
}

fn button(
    id: String,
    label: &'static str,
    kind: Kind,
    on_files: UnsyncCallback<Vec<File>>,
    off: Signal<bool>,
) -> impl IntoView {
    let input = NodeRef::<Input>::new();
    input.on_load(move |input| input.set_webkitdirectory(kind == Kind::Folder));
    let picked = move |_| {
        if let Some(input) = input.get() {
            let files = input.files().map(|list| collect(&list)).unwrap_or_default();
            input.set_value(""); // so that the same file can be chosen again
            on_files.run(files);
        }
    };
    view! {
        <label class="button upload-button needs-write" class:primary=kind == Kind::Primary aria-disabled=text(move || off.get().to_string())>
            {label}
            <input
                id=id.clone()
                data-testid=id
                class="hidden"
                type="file"
                multiple
                disabled=flag(move || off.get())
                node_ref=input
                on:change=picked
            />
        </label>
    }
}

fn has_files(data: &DataTransfer) -> bool {
    data.types().includes(&"Files".into(), 0)
}

pub fn collect(list: &FileList) -> Vec<File> {
    (0..list.length()).filter_map(|index| list.get(index)).collect()
}

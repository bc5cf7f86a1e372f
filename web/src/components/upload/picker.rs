//! The upload buttons and the drop target.

use leptos::callback::{Callable, UnsyncCallback};
use leptos::ev::{self, DragEvent};
use leptos::html::Input;
use leptos::leptos_dom::helpers::{WindowListenerHandle, window_event_listener};
use leptos::prelude::*;
use web_sys::{DataTransfer, File, FileList};

use crate::components::reactive::{flag, text};

/// The ID of the input element in [`UploadPicker`].
pub(crate) const PICKER_ID: &str = "upload-input";

/// A file picker. The whole window is the drop target, because a drop that missed a smaller target would navigate to
/// the file and abort running uploads.
#[component]
pub fn UploadPicker(
    /// Called with the picked or dropped files.
    on_files: UnsyncCallback<Vec<File>>,
    /// Whether the picker is disabled because the server is unreachable.
    off: Signal<bool>,
) -> impl IntoView {
    let over = RwSignal::new(false);
    let hovers = window_event_listener(ev::dragover, move |event: DragEvent| {
        if event.data_transfer().is_some_and(|data| has_files(&data)) {
            event.prevent_default();
            over.set(true);
        }
    });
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
        on_files.run(data.files().map(|list| collect(&list)).unwrap_or_default());
    });
    on_cleanup(move || [hovers, leaves, dropped].into_iter().for_each(WindowListenerHandle::remove));
    view! {
        <div class="drop" class:over=flag(move || over.get())>
            {upload_button(PICKER_ID, on_files, off)}
            "or drop files anywhere"
        </div>
    }
}

/// Renders a button that opens the file chooser. `id` is the ID of its input element.
pub(crate) fn upload_button(id: &'static str, on_files: UnsyncCallback<Vec<File>>, off: Signal<bool>) -> impl IntoView {
    let input = NodeRef::<Input>::new();
    let picked = move |_| {
        if let Some(input) = input.get() {
            let files = input.files().map(|list| collect(&list)).unwrap_or_default();
            input.set_value(""); // so that the same file can be chosen again
            on_files.run(files);
        }
    };
    view! {
        <label class="button primary upload-button needs-write" aria-disabled=text(move || off.get().to_string())>
            "Upload"
            <input
                id=id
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

//! Keyboard focus management, mainly for when the focused element is removed.

use leptos::leptos_dom::helpers::request_animation_frame;
use wasm_bindgen::JsCast;
use web_sys::{Document, Element, FocusOptions, HtmlElement, ScrollIntoViewOptions, ScrollLogicalPosition};

const FOCUSABLE: &str = "button, input, select, summary, a[href], [tabindex]";

/// Focuses `successor` if the pending DOM update removes the focused element.
pub fn when_lost(successor: impl FnOnce() -> Option<Element> + 'static) {
    // Effects update the DOM, and they have run after two animation frames.
    request_animation_frame(move || {
        request_animation_frame(move || {
            if is_lost() {
                successor().as_ref().map(focus);
            }
        });
    });
}

pub fn by_id(id: &str) -> Option<Element> {
    document()?.get_element_by_id(id)
}

/// Returns the first focusable descendant of `element`.
pub fn first_in(element: &Element) -> Option<Element> {
    element.query_selector(FOCUSABLE).ok().flatten()
}

/// Focuses `element` and scrolls it into view.
pub fn focus(element: &Element) {
    set_focus(element, false);
}

/// Focuses `element` without scrolling, so that nothing moves under the pointer.
pub fn focus_without_scroll(element: &Element) {
    set_focus(element, true);
}

/// Scrolls the element with this ID into view on the next animation frame.
pub fn scroll_into_view(id: String) {
    request_animation_frame(move || {
        let options = ScrollIntoViewOptions::new();
        options.set_block(ScrollLogicalPosition::Nearest);
        if let Some(element) = by_id(&id) {
            element.scroll_into_view_with_scroll_into_view_options(&options);
        }
    });
}

fn set_focus(element: &Element, prevent_scroll: bool) {
    let options = FocusOptions::new();
    options.set_prevent_scroll(prevent_scroll);
    if let Some(element) = element.dyn_ref::<HtmlElement>()
        && let Err(error) = element.focus_with_options(&options)
    {
        leptos::logging::warn!("failed to set focus: {error:?}");
    }
}

fn is_lost() -> bool {
    document().is_some_and(|document| {
        let active = document.active_element();
        active.is_none() || active == document.body().map(Into::into)
    })
}

fn document() -> Option<Document> {
    web_sys::window()?.document()
}

/// Focuses the element with this ID once it has been rendered.
pub(crate) fn soon(id: &'static str) {
    leptos::prelude::request_animation_frame(|| by_id(id).iter().for_each(focus_without_scroll));
}

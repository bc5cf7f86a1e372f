//! Type-erased wrappers for reactive closures.
//!
//! Leptos is monomorphised for each closure type (10 kB for a list). Boxing closures reduces compile time and WASM
//! size.

use std::sync::Arc;

use dashboard::model::Model;
use dashboard::route::Tab;
use leptos::ev::MouseEvent;
use leptos::prelude::*;

use crate::session::Session;

pub type Text = Box<dyn Fn() -> String + Send>;
pub type Flag = Box<dyn Fn() -> bool + Send>;
/// A reactive, optional view.
pub type Part = Box<dyn Fn() -> Option<AnyView> + Send>;

pub fn text<W: Into<String>>(content: impl Fn() -> W + Send + 'static) -> Text {
    Box::new(move || content().into())
}

pub fn flag(condition: impl Fn() -> bool + Send + 'static) -> Flag {
    Box::new(condition)
}

pub fn part<V: IntoAny>(view: impl Fn() -> Option<V> + Send + 'static) -> Part {
    Box::new(move || view().map(IntoAny::into_any))
}

/// Wraps a closure as a reactive view. Unlike with [`part`], the closure always returns a view.
pub fn dynamic(view: impl Fn() -> AnyView + Send + 'static) -> Part {
    Box::new(move || Some(view()))
}

pub type Click = Box<dyn FnMut(MouseEvent)>;

pub fn click(handler: impl FnMut(MouseEvent) + 'static) -> Click {
    Box::new(handler)
}

/// Creates a derived value that notifies subscribers only when it changes.
pub fn memo<T: PartialEq + Send + Sync + 'static>(compute: impl Fn() -> T + Send + Sync + 'static) -> Memo<T> {
    let compute: Box<dyn Fn() -> T + Send + Sync> = Box::new(compute);
    Memo::new(move |_| compute())
}

/// Returns a counter of stream frames that stays at 0 while the given view is hidden, so hidden views do not redraw.
pub fn frames_while_visible(session: Session, tab: Tab) -> Memo<u64> {
    memo(move || if session.tab() == tab { session.model.with(Model::frames) } else { 0 })
}

/// Runs a closure once, and again whenever a signal it read changes.
pub fn effect(handler: impl FnMut() + 'static) {
    let mut handler: Box<dyn FnMut()> = Box::new(handler);
    Effect::new(move |_| handler());
}

struct Row {
    key: String,
    make: Box<dyn FnOnce() -> AnyView + Send>,
}

/// Renders a keyed list. `row` is called once per new key, and its DOM nodes are kept while the key is present.
pub fn rows<T: Send + 'static, V: IntoAny>(
    items: impl Fn() -> Vec<T> + Send + 'static,
    key: fn(&T) -> String,
    row: impl Fn(T) -> V + Send + Sync + 'static,
) -> AnyView {
    let row = Arc::new(row);
    let to_row = move |item: T| {
        let row = Arc::clone(&row);
        Row { key: key(&item), make: Box::new(move || row(item).into_any()) }
    };
    list(Box::new(move || items().into_iter().map(&to_row).collect()))
}

/// Like [`rows`], for items that change. A row is updated in place for as long as its key is present, so that the focus
/// stays with its item.
pub(crate) fn keyed<T: PartialEq + Send + Sync + 'static>(
    items: impl Fn() -> Vec<(String, T)> + Send + Sync + 'static,
    row: impl Fn(&T) -> AnyView + Copy + Send + Sync + 'static,
) -> AnyView {
    let items = memo(items);
    let keys = move || items.read().iter().map(|(key, _)| key.clone()).collect();
    let find = move |wanted: &str| items.read().iter().find(|(key, _)| key == wanted).map(|(_, item)| row(item));
    rows(keys, String::clone, move |key| part(move || find(&key)))
}

fn list(each: Box<dyn Fn() -> Vec<Row> + Send>) -> AnyView {
    view! { <For each=each key=|row| row.key.clone() children=|row| (row.make)() /> }.into_any()
}

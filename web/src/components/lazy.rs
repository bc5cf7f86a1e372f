//! Lazy loading of components that live in separate WASM modules.

use std::pin::Pin;

use leptos::prelude::*;
use wasm_split_helpers::SplitLoaderError;

use crate::components::reactive::{Flag, click, effect, part};
use crate::session::Session;
use crate::tasks;

/// Builds a component once its code has loaded.
pub type Constructor = fn(Session) -> AnyView;
/// Loads a component's code. This is a `wasm_split` function named after its WASM module.
pub type Loader = fn() -> Pin<Box<dyn Future<Output = Result<Constructor, SplitLoaderError>>>>;

#[derive(Debug, Clone, Copy)]
enum LoadState {
    NotRequested,
    Loading,
    Loaded(Constructor),
    Failed,
}

/// Loads a component when it first becomes visible, showing a placeholder or a load error until then.
#[component]
pub fn Later(session: Session, is_shown: Flag, fetch: Loader) -> impl IntoView {
    let state = RwSignal::new(LoadState::NotRequested);
    let load = move || {
        state.set(LoadState::Loading);
        tasks::spawn(async move {
            state.try_set(fetch().await.map_or(LoadState::Failed, LoadState::Loaded));
        });
    };
    effect(move || {
        if is_shown() && matches!(state.get_untracked(), LoadState::NotRequested) {
            load();
        }
    });
    part(move || {
        Some(match state.get() {
            LoadState::Loaded(build) => build(session),
            LoadState::NotRequested | LoadState::Loading => {
                view! { <p class="muted" role="status">"Loading…"</p> }.into_any()
            }
            LoadState::Failed => view! {
                <p role="alert" data-testid="not-fetched">
                    "Failed to load this view. If the server was upgraded, reload the page. "
                    <button type="button" on:click=click(move |_| load())>"Try again"</button>
                </p>
            }
            .into_any(),
        })
    })
}

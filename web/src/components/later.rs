//! Lazy loading of components that live in separate WASM modules.

use std::pin::Pin;

use leptos::prelude::*;
use wasm_split_helpers::SplitLoaderError;

use crate::components::changing::{Flag, click, effect, part};
use crate::session::Session;
use crate::tasks;

/// Builds a component once its code has loaded.
pub type Make = fn(Session) -> AnyView;
/// Loads a component's code. This is a `wasm_split` function named after its WASM module.
pub type Fetch = fn() -> Pin<Box<dyn Future<Output = Result<Make, SplitLoaderError>>>>;

#[derive(Debug, Clone, Copy)]
enum Code {
    NotAskedFor,
    Coming,
    Here(Make),
    Failed,
}

/// Loads a component when it first becomes visible, showing a placeholder or a load error until then.
#[component]
pub fn Later(session: Session, is_shown: Flag, fetch: Fetch) -> impl IntoView {
    let code = RwSignal::new(Code::NotAskedFor);
    let ask = move || {
        code.set(Code::Coming);
        tasks::spawn(async move {
            code.try_set(fetch().await.map_or(Code::Failed, Code::Here));
        });
    };
    effect(move || {
        if is_shown() && matches!(code.get_untracked(), Code::NotAskedFor) {
            ask();
        }
    });
    part(move || {
        Some(match code.get() {
            Code::Here(make) => make(session),
            Code::NotAskedFor | Code::Coming => view! { <p class="muted" role="status">"Loading…"</p> }.into_any(),
            Code::Failed => view! {
                <p role="alert" data-testid="not-fetched">
                    "Failed to load this view. If the server was upgraded, reload the page. "
                    <button type="button" on:click=click(move |_| ask())>"Try again"</button>
                </p>
            }
            .into_any(),
        })
    })
}

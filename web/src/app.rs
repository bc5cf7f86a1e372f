//! The application shell: navigation, header and current view. Opens the event stream.

use dashboard::model::Model;
use dashboard::route::Tab;
use leptos::callback::Callback;
use leptos::prelude::*;
use shared::wire::rest::FileOut;

use crate::components::lazy::{Later, Loader};
use crate::components::reactive::{click, flag, text};
use crate::lazy_modules;
use crate::pages::files::Listing;
use crate::pages::header::Header;
use crate::pages::live::Live;
use crate::pages::uploads::Uploads;
use crate::session::Session;

/// The root component. Hidden views stay mounted so that they keep their state.
#[component]
pub fn App() -> impl IntoView {
    let session = Session::new()?;
    session.connect();
    let listing = Listing::new(session);
    let uploads = Uploads::new(session, Callback::new(move |file: FileOut| listing.insert(file)));
    provide_context(listing);
    provide_context(uploads);
    Some(view! {
        <div
            class="page"
            class:old=flag(move || session.stale.get())
            class:watching=flag(move || session.model.with(Model::is_a_peers))
            class:presented=flag(move || session.presents.get())
            data-testid="page"
        >
            <a class="skip" href="#content">"Skip to content"</a>
            <nav class="rail" aria-label="Views">
                {Tab::ALL.map(|tab| link(session, tab)).into_iter().collect_view()}
                <button
                    type="button"
                    class="quiet"
                    data-testid="learn"
                    aria-expanded=text(move || session.learns.get().to_string())
                    on:click=click(move |_| session.learns.update(|learns| *learns = !*learns))
                >
                    "Lessons"
                </button>
                <button
                    type="button"
                    class="quiet"
                    title="Presentation mode (P)"
                    aria-pressed=text(move || session.presents.get().to_string())
                    on:click=click(move |_| session.presents.update(|presents| *presents = !*presents))
                >
                    "Present"
                </button>
            </nav>
            <Header session=session />
            <main id="content" tabindex="-1">
                <div class="place live" hidden=flag(move || session.view().place != Tab::Live)><Live session=session uploads=uploads faults=|| Box::pin(lazy_modules::faults()) /></div>
                {lazy_view(session, Tab::Files, || Box::pin(lazy_modules::files()))}
                {lazy_view(session, Tab::Time, || Box::pin(lazy_modules::time()))}
                {lazy_view(session, Tab::Lab, || Box::pin(lazy_modules::lab()))}
                {lazy_view(session, Tab::Simulator, || Box::pin(lazy_modules::simulator()))}
            </main>
            <aside class="lessons" aria-label="Lessons" hidden=flag(move || !session.learns.get())>
                <Later session=session is_shown=flag(move || session.learns.get()) fetch=|| Box::pin(lazy_modules::lessons()) />
            </aside>
        </div>
    })
}

/// Renders a view whose code is loaded on the first visit.
fn lazy_view(session: Session, tab: Tab, loader: Loader) -> impl IntoView {
    let is_shown = move || session.view().place == tab;
    view! {
        <div class="place" class:live=matches!(tab, Tab::Simulator | Tab::Time) class:film=tab == Tab::Simulator hidden=flag(move || !is_shown())>
            <Later session=session is_shown=flag(is_shown) fetch=loader />
        </div>
    }
}

fn link(session: Session, tab: Tab) -> impl IntoView {
    let current = text(move || if session.view().place == tab { "page" } else { "false" });
    view! {
        <a href=tab.address() aria-current=current>
            <svg viewBox="0 0 24 24" aria-hidden="true"><path d=icon(tab) /></svg>
            {tab.name()}
        </a>
    }
}

fn icon(tab: Tab) -> &'static str {
    match tab {
        Tab::Live => {
            "M12 10a2 2 0 1 0 0 4 2 2 0 1 0 0-4M12 6a6 6 0 1 0 0 12 6 6 0 1 0 0-12M12 2a10 10 0 1 0 0 20 10 10 0 1 0 0-20"
        }
        Tab::Files => "M3 6h18M3 12h18M3 18h12",
        Tab::Time => "M3 20v-5m4.5 5V9M12 20V4m4.5 16v-9M21 20v-4",
        Tab::Lab => "M3 6h6m4 0h8M3 12h12m4 0h2M3 18h3m4 0h11",
        Tab::Simulator => "M4 20 9 4l3 8 3-8 5 16",
    }
}

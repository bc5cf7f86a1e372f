//! The navigation rail: the logo, a link to each view, and the switches for lessons and presentation mode.

use dashboard::model::headline::{Headline, has_machine_problems};
use dashboard::route::{PROBLEMS, Tab};
use leptos::prelude::*;

use crate::components::reactive::{click, flag, text};
use crate::session::Session;
use crate::user;

/// A sunflower spiral of 13 dots, as zero-length strokes. `icon.svg` has the same shape.
const LOGO_DOTS: &str = "M0.0 -4.0h0M3.2 3.5h0M-5.4 -0.5h0M4.7 -3.6h0M-3.7 -5.9h0M7.2 1.9h0\
    M-7.0 3.6h0M2.8 -7.8h0M3.3 8.0h0M-8.2 -3.8h0M8.9 -2.8h0M-4.9 8.4h0";
const LOGO_ACCENT: &str = "M-1.1 6.4h0";
const PROBLEMS_ICON: &str = "M12 3l10 18H2zm0 7v5m0 3h0";
const LESSONS_ICON: &str = "M12 6C9 4 6 4 3 5v14c3-1 6-1 9 1 3-2 6-2 9-1V5c-3-1-6-1-9 1zm0 0v14";
const PRESENT_ICON: &str = "M3 4h18v12H3zm9 12v4m-4 0h8";

#[component]
pub fn Navigation(session: Session) -> impl IntoView {
    let [first, others @ ..] = Tab::NAVIGATION;
    view! {
        <nav class="rail" aria-label="Views">
            <div class="logo">
                <svg viewBox="-12 -12 24 24" aria-hidden="true"><path d=LOGO_DOTS /><path d=LOGO_ACCENT /></svg>
                "Grapevine"
            </div>
            {link(session, first)}
            <a
                href=PROBLEMS
                aria-current=text(move || if *session.address.read() == PROBLEMS { "page" } else { "false" })
                class:attention=flag(move || session.model.with(Headline::parts).is_some_and(|(problems, _)| !problems.is_empty()))
            >
                {icon(PROBLEMS_ICON)}"Problems"
            </a>
            {others.map(|tab| link(session, tab)).into_iter().collect_view()}
            <button
                type="button"
                data-testid="learn"
                hidden=flag(user::are_experiments_disabled)
                aria-expanded=text(move || session.learns.get().to_string())
                on:click=click(move |_| session.learns.update(|learns| *learns = !*learns))
            >
                {icon(LESSONS_ICON)}
                "Lessons"
            </button>
            <button
                type="button"
                title="Presentation mode (P)"
                aria-pressed=text(move || session.presents.get().to_string())
                on:click=click(move |_| session.presents.update(|presents| *presents = !*presents))
            >
                {icon(PRESENT_ICON)}
                "Present"
            </button>
        </nav>
    }
}

fn link(session: Session, tab: Tab) -> impl IntoView {
    let current =
        text(move || if session.tab() == tab && *session.address.read() != PROBLEMS { "page" } else { "false" });
    let is_disabled = flag(move || tab == Tab::Lab && user::are_experiments_disabled());
    let alarm = flag(move || tab == Tab::Machines && session.model.with(has_machine_problems));
    view! { <a href=tab.address() aria-current=current hidden=is_disabled class:attention=alarm>{icon(tab_icon(tab))}{tab.name()}</a> }
}

fn icon(path: &'static str) -> impl IntoView {
    view! { <svg viewBox="0 0 24 24" aria-hidden="true"><path d=path /></svg> }
}

fn tab_icon(tab: Tab) -> &'static str {
    match tab {
        Tab::Releases => "M12 3l8 4.5v9L12 21l-8-4.5v-9zM4 7.5l8 4.5 8-4.5M12 12v9",
        Tab::Live => {
            "M12 10a2 2 0 1 0 0 4 2 2 0 1 0 0-4M12 6a6 6 0 1 0 0 12 6 6 0 1 0 0-12M12 2a10 10 0 1 0 0 20 10 10 0 1 0 0-20"
        }
        Tab::Machines => "M3 4h18v6H3zm0 10h18v6H3zM6.5 7h1m-1 10h1",
        Tab::Files => "M5 3h9l5 5v13H5zm9 0v5h5M9 13h6m-6 4h6",
        Tab::Time => "M3 20v-5m4.5 5V9M12 20V4m4.5 16v-9M21 20v-4",
        Tab::Lab => "M3 6h6m4 0h8M3 12h12m4 0h2M3 18h3m4 0h11",
        Tab::Simulator => "M7 4l13 8-13 8z",
    }
}

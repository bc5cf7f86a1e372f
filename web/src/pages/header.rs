//! The header: the status and the current user, and the notices.

use dashboard::format;
use dashboard::model::Model;
use dashboard::model::connection::Connection;
use dashboard::model::headline::Headline;
use dashboard::route::{PROBLEMS, Tab};
use leptos::prelude::*;

use crate::components::badge::ConnectionBadge;
use crate::components::focus;
use crate::components::reactive::{click, dynamic, effect, flag, memo, part, rows, text};
use crate::components::user_switch::user_field;
use crate::session::{self, Session};
use crate::{lookups, user};

const NO_UPGRADE: &str = "The server responds, but its WebSocket does not open. A proxy in between must forward the Upgrade \
                          and Connection headers.";

#[component]
pub fn Header(session: Session) -> impl IntoView {
    lookups::track_names(session);
    let tone = text(move || match session.model.with(Headline::of) {
        _ if session.stale.get() => "lost",
        Some(Headline { is_alarm: true, .. }) => "alarm",
        Some(_) | None => "calm",
    });
    let age = move || {
        session.age_s.get().map(|age_s| match age_s {
            0 => "updated just now".to_owned(),
            age_s => format!("updated {} ago", format::seconds(age_s)),
        })
    };
    view! {
        <header data-tone=tone>
            <div class="top">
                {heading(session)}
                <a href=Tab::Machines.address() class="needs-admin" hidden=flag(move || !session.model.with(Model::is_unlinked))>
                    "Add a machine"
                </a>
                <ConnectionBadge connection=session.connection.into() />
                <small class="muted" data-testid="age">{text(move || age().unwrap_or_default())}</small>
                <a href="../manual/">"Manual"</a>
                <a href="../docs">"API"</a>
                {identity(session)}
                {part(|| user::has_session().then(|| view! { <a href="../signout">"Sign out"</a> }))}
            </div>
            <Stale session=session />
        </header>
        {notices(session)}
    }
}

/// Renders the account or, on a server without accounts, a field for the user's name.
fn identity(session: Session) -> impl IntoView {
    let account = memo(move || session.account.get());
    dynamic(move || match account.get() {
        None => user_field(session),
        Some(account) => {
            let user = session.user.get();
            let other = (user != account).then(|| format!(", acting for {user}"));
            view! { <span class="identity" data-testid="identity">{format!("{account} ({})", user::role())}{other}</span> }
                .into_any()
        }
    })
}

fn notices(session: Session) -> impl IntoView {
    view! {
        <div class="notice" aria-live="polite">
            {rows(move || session.notices.get(), |notice| notice.text.clone(), |notice| {
                view! { <p class:error=notice.is_error data-testid="notice">{notice.text}</p> }
            })}
        </div>
    }
}

/// Renders the headline. Its problems link to their list.
fn heading(session: Session) -> impl IntoView {
    let parts = memo(move || session.model.with(Headline::parts));
    let lead = move || {
        let prefix = match session.tab() {
            Tab::Simulator => "Live network: ",
            Tab::Time => "Now: ",
            Tab::Releases | Tab::Live | Tab::Machines | Tab::Files | Tab::Lab => "",
        };
        let age = if session.stale.get() { "Last known: " } else { "" };
        if parts.with(Option::is_some) { format!("{prefix}{age}") } else { String::new() }
    };
    let problems = move || parts.get().map(|(problems, _)| problems).unwrap_or_default();
    let counts = text(move || parts.get().map_or_else(|| "Grapevine".to_owned(), |(_, counts)| counts));
    let count = memo(move || session.model.with(Headline::count_problems));
    view! {
        <a class="problem-count" href=PROBLEMS data-testid="problem-count" hidden=flag(move || count.get() == 0)>
            {text(move || format::counted(count.get() as u64, "problem"))}
        </a>
        <h1 data-testid="headline">
            {text(lead)}
            <span hidden=flag(move || problems().is_empty())>
                <a href=PROBLEMS data-testid="problems-link">{text(problems)}</a>" · "
            </span>
            <span>{counts}</span>
        </h1>
    }
}

/// A banner that reports a lost connection and the age of the displayed data.
#[component]
fn Stale(session: Session) -> impl IntoView {
    let is_waiting = memo(move || matches!(session.connection.get(), Connection::Waiting { .. }));
    let message = move || match (session.heard_ms(), session.age_s.get()) {
        (Some(last_frame_ms), Some(age_s)) => {
            let (clock, ago) = (format::clock(last_frame_ms, session::utc_offset_min()), format::seconds(age_s));
            format!("Connection lost. Showing data from {}, {ago} ago.", format::whole_seconds(&clock))
        }
        // One response is not enough, because the server may just have started.
        _ if session.responses.get() >= 2 => NO_UPGRADE.to_owned(),
        _ => "Cannot reach the server.".to_owned(),
    };
    let retried = StoredValue::new(false);
    // Reconnecting removes the focused button.
    effect(move || {
        if !session.stale.get() && retried.get_value() {
            retried.set_value(false);
            focus::when_lost(|| focus::by_id("content"));
        }
    });
    let retry = move |_| {
        if is_waiting.get_untracked() {
            session.hurry();
            retried.set_value(true);
        }
    };
    part(move || {
        session.stale.get().then(|| {
            view! {
                <div class="stale" role="region" aria-label="Not connected" data-testid="stale">
                    <p>{text(message)}</p>
                    <button
                        type="button"
                        id="try-now"
                        aria-disabled=text(move || (!is_waiting.get()).to_string())
                        on:click=click(retry)
                    >
                        "Retry now"
                    </button>
                </div>
            }
        })
    })
}

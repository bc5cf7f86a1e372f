//! The header: status headline, active conditions, current user and notifications.

use dashboard::model::Model;
use dashboard::model::connection::Connection;
use dashboard::model::headline::{Headline, has_machine_problems};
use dashboard::route::Tab;
use dashboard::{format, views};
use leptos::callback::Callback;
use leptos::prelude::*;
use shared::wire::condition::Condition;

use crate::components::badge::ConnectionBadge;
use crate::components::focus;
use crate::components::reactive::{click, dynamic, effect, memo, part, rows, text};
use crate::components::user_switch::UserSwitch;
use crate::pages::requests::RequestScope;
use crate::session::{self, Session};
use crate::user::{self, parse_user};
use crate::{lookups, rest, server_url};

#[component]
pub fn Header(session: Session) -> impl IntoView {
    lookups::track_names(session);
    let failed_rollouts = lookups::track_failed_rollouts(session);
    let alarms = dynamic(move || {
        let items = failed_rollouts().into_iter().map(|(rollout, href)| views::status::failed_rollout(&rollout, href));
        items.collect::<Vec<_>>().into_any()
    });
    let link_help = part(move || {
        if session.in_cluster.get()? {
            session.model.with(views::status::invitation_help)
        } else {
            session.model.with(views::status::link_help)
        }
    });
    let headline = move || session.model.with(Headline::of);
    let tone = text(move || match headline() {
        _ if session.stale.get() => "lost",
        Some(Headline { is_alarm: true, .. }) => "alarm",
        Some(_) | None => "calm",
    });
    let has_problems = memo(move || session.model.with(has_machine_problems));
    let machines_link = || view! { <a href=Tab::Machines.address() data-testid="machines-link">"View machines"</a> };
    let conditions =
        dynamic(move || session.model.with(|model| views::status::conditions(model, session::utc_offset_min())));
    let ledger = text(move || session.model.with(views::status::ledger));
    let age = move || {
        session.age_s.get().map(|age_s| match age_s {
            0 => "updated just now".to_owned(),
            age_s => format!("updated {} ago", format::seconds(age_s)),
        })
    };
    let switch = Callback::new(move |text: String| {
        if let Some(user) = parse_user(&text) {
            session.switch_user(user);
        } else {
            session.say("User names must be 1 to 128 printable ASCII characters.".to_owned());
        }
    });
    view! {
        <header data-tone=tone>
            <div class="top">
                <div class="says">
                    {heading(session)}
                    <div class="status-line">
                        <ConnectionBadge connection=session.connection.into() />
                        <small class="muted" data-testid="age">{text(move || age().unwrap_or_default())}</small>
                        {part(move || has_problems.get().then(machines_link))}
                        {remedies(session)}
                        <small class="muted" data-testid="ledger">{ledger}</small>
                        {link_help}
                        <ul
                            class="conditions"
                            role="list"
                            aria-label="Active conditions"
                            aria-live="polite"
                            data-testid="conditions"
                        >
                            {alarms}
                            {conditions}
                        </ul>
                    </div>
                </div>
                <a href="../docs">"API"</a>
                {user::is_signed_in().then(|| view! { <a href="../signout">"Sign out"</a> })}
                <UserSwitch user=session.user.into() on_switch=switch />
            </div>
            <Stale session=session />
        </header>
        {notices(session)}
    }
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

/// Renders the headline in two parts, which a narrow page shows on separate lines.
fn heading(session: Session) -> impl IntoView {
    let parts = move || session.model.with(Headline::parts);
    let lead = move || {
        let Some((problems, _)) = parts() else { return String::new() };
        let prefix = match session.view().place {
            Tab::Simulator => "Live network: ",
            Tab::Time => "Now: ",
            Tab::Live | Tab::Machines | Tab::Files | Tab::Lab => "",
        };
        let age = if session.stale.get() { "Last known: " } else { "" };
        let separator = if problems.is_empty() { "" } else { " · " };
        format!("{prefix}{age}{problems}{separator}")
    };
    let counts = text(move || parts().map_or_else(|| "Grapevine".to_owned(), |(_, counts)| counts));
    view! {
        <h1 data-testid="headline">
            <span>{text(lead)}</span>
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

/// Renders a button for each active condition that the server can repair on request.
fn remedies(session: Session) -> impl IntoView {
    let requests = RequestScope::new();
    let remedy = move |is_needed: fn(&Model) -> bool, path: &'static str, name: &'static str, done: &'static str| {
        let is_needed = memo(move || session.model.with(is_needed));
        let repair = move |_| {
            if session.may_act() {
                requests.run(async move {
                    session.report(rest::repair(path, &session.user.get_untracked()).await, done.to_owned());
                });
            }
        };
        part(move || {
            let curl = format!("curl -X POST {}{path}", server_url::api());
            let button = || view! { <button type="button" class="needs-admin" title=curl data-testid=path on:click=click(repair)>{name}</button> };
            is_needed.get().then(button)
        })
    };
    let recovered = "Recovered this server's files from peers.";
    (
        remedy(has_dead_letters, "/requeue", "Requeue dead letters", "Requeued."),
        remedy(is_behind, "/recover", "Recover files from peers", recovered),
    )
}

/// Whether the outbox or RabbitMQ holds dead letters.
fn has_dead_letters(model: &Model) -> bool {
    model.outbox().is_some_and(|outbox| outbox.set_aside > 0) || has_condition(model, Condition::DeadLetters)
}

/// Whether peers have changes from this server that are missing from its catalogue.
fn is_behind(model: &Model) -> bool {
    has_condition(model, Condition::CatalogueBehind)
}

fn has_condition(model: &Model, condition: Condition) -> bool {
    model.overview().is_some_and(|overview| overview.conditions.contains_key(&condition))
}

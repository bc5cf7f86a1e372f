//! A file's versions, with their download and rollback controls.

use dashboard::api::RestError;
use dashboard::format;
use dashboard::releases::history;
use leptos::html::Button;
use leptos::prelude::*;
use shared::format::printable;
use shared::ids::UserId;
use shared::wire::rest::FileOut;

use super::FileDetails;
use crate::components::confirm::on_escape;
use crate::components::file_row::{local_time, may_change};
use crate::components::focus;
use crate::components::reactive::{click, memo, part, rows, text};
use crate::pages::requests::RequestScope;
use crate::session::Session;
use crate::{rest, tasks};

const TITLE_ID: &str = "versions-title";
/// Precondition Failed: the version to replace is no longer the latest.
const CONFLICT: u16 = 412;

/// A rollback that awaits confirmation.
#[derive(Clone)]
struct Rollback {
    to_version: u64,
    /// The latest version when the confirmation opened. A newer one causes a conflict.
    latest: FileOut,
}

pub(super) fn section(details: FileDetails) -> AnyView {
    let pending = RwSignal::new(None);
    let key = |version: &FileOut| format!("{} {}", version.version, version.pruned);
    view! {
        <section aria-labelledby=TITLE_ID>
            <h3 id=TITLE_ID tabindex="-1">"Versions"</h3>
            <ul class="made versions" data-testid="versions">
                {rows(move || details.versions.get(), key, move |version| row(details, &version, pending))}
            </ul>
        </section>
    }
    .into_any()
}

fn row(details: FileDetails, file: &FileOut, pending: RwSignal<Option<Rollback>>) -> AnyView {
    let (session, version) = (details.session, file.version);
    let label = format!("v{version} · {} · {}", format::bytes(file.size_bytes), local_time(&file.updated_at));
    if file.pruned {
        return view! { <li><span>{label}</span><span class="muted">"pruned"</span></li> }.into_any();
    }
    let path = format!("{}?version={version}", rest::file_path(&file.id));
    // Memoised so that a refresh does not recreate a focused button.
    let may_roll_back = memo(move || {
        details.latest().is_some_and(|latest| latest.version != version && may_change(&session.user.get(), &latest))
    });
    let opened = move || pending.get().filter(|rollback| rollback.to_version == version);
    let toggle = move |_| {
        if opened().is_some() {
            pending.set(None);
        } else if session.may_act() {
            pending.set(details.latest().map(|latest| Rollback { to_version: version, latest }));
        }
    };
    let button = move || {
        view! {
            <button
                type="button"
                class="quiet"
                id=button_id(version)
                aria-label=format!("Roll back to v{version}")
                aria-expanded=text(move || opened().is_some().to_string())
                aria-disabled=text(move || session.stale.get().to_string())
                on:click=click(toggle)
            >
                "Roll back"
            </button>
        }
    };
    view! {
        <li>
            <span>{label}</span>
            <button type="button" class="quiet" on:click=click(move |_| details.save(path.clone()))>"Download"</button>
            {part(move || may_roll_back.get().then(button))}
            {part(move || opened().filter(|_| may_roll_back.get()).map(|it| confirmation(details, it, pending)))}
        </li>
    }
    .into_any()
}

fn button_id(version: u64) -> String {
    format!("roll-back-{version}")
}

fn confirmation(details: FileDetails, rollback: Rollback, pending: RwSignal<Option<Rollback>>) -> impl IntoView {
    let to = rollback.to_version;
    let from = rollback.latest.version;
    let id = rollback.latest.id.clone();
    let warning = RwSignal::new(String::new());
    RequestScope::new().run(async move {
        warning.set(match rest::releases::history(&details.session.user.get_untracked(), &id).await {
            Ok(versions) => history::warning(&versions.items, to).unwrap_or_default(),
            Err(error) => format!("Could not check whether v{to} has failed: {error}."),
        });
    });
    let cancel = NodeRef::<Button>::new();
    cancel.on_load(|cancel| focus::focus(&cancel));
    let confirm = move |_| {
        roll_back(details.session, details.session.user.get_untracked(), rollback.latest.clone(), to);
        pending.set(None);
        // The new version may prune this one and so remove its button.
        focus::when_lost(|| focus::by_id(TITLE_ID));
    };
    let close = move || {
        pending.set(None);
        focus::when_lost(move || focus::by_id(&button_id(to)));
    };
    on_escape(close);
    let name = untrack(|| details.latest()).map(|latest| printable(&latest.filename)).unwrap_or_default();
    view! {
        <div class="inline" role="group" aria-label="Confirm">
            <strong data-tone="bad" role="alert">{text(move || warning.get())}</strong>
            <span>{format!("Replace {name} v{from} with the content of v{to} on every machine?")}</span>
            <button
                type="button"
                class="danger"
                data-testid="roll-back-confirm"
                aria-disabled=text(move || details.session.stale.get().to_string())
                on:click=click(confirm)
            >
                "Roll back"
            </button>
            <button type="button" class="quiet" node_ref=cancel on:click=click(move |_| close())>"Cancel"</button>
        </div>
    }
}

/// Sends the request. The page refreshes when the event stream reports the new version.
pub(crate) fn roll_back(session: Session, user: UserId, latest: FileOut, to_version: u64) {
    if !session.may_act() {
        return;
    }
    // Not tied to this component, so the result is reported after navigation too.
    tasks::spawn(async move {
        let name = &latest.filename;
        match rest::versions::roll_back(&user, &latest, to_version).await {
            Ok(out) if out.changed => {
                session.say(format!("Rolled back {name} to v{to_version}, published as v{}.", out.file.version));
            }
            Ok(_) => session.say(format!("{name} is unchanged: it already has the content of v{to_version}.")),
            Err(error) => {
                let reason = match error {
                    RestError::Refused { status: CONFLICT, .. } => "a newer version was published".to_owned(),
                    error => error.to_string(),
                };
                let error = RestError::File(format!("Could not roll back {name}: {reason}"));
                session.report(Err::<(), _>(error), String::new());
            }
        }
    });
}

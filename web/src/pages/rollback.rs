//! The confirmation of a rollback, which the Files and Releases views share.

use dashboard::api::RestError;
use dashboard::releases::rollback::Prompt;
use dashboard::releases::{named, qualified};
use grapevine_control::wire::release_status::ReleaseOut;
use grapevine_control::wire::rollback::{RollbackMember, RollbackPlan};
use leptos::prelude::*;
use shared::ids::UserId;

use crate::components::confirm::on_escape;
use crate::components::focus;
use crate::components::reactive::{click, part, text};
use crate::refetch::{Fetched, refetch_on_fleet_change};
use crate::rest::versions::Undo;
use crate::session::Session;
use crate::{rest, tasks};

pub(crate) const CANCEL_ID: &str = "rollback-cancel";

/// Asks whether to publish the content of version `to` of the file `id` again, by default that of the server's plan. `close`
/// learns whether the user has agreed.
///
/// The question follows the plan. If that comes to replace or restore another version, the question closes instead, so that a
/// click never confirms what the user has not read. The server refuses a click that is quicker than that.
pub(crate) fn confirmation(
    session: Session,
    (user, id): (UserId, String),
    to: Option<u64>,
    close: impl Fn(bool) + Copy + Send + 'static,
) -> AnyView {
    let planned = Fetched::<(ReleaseOut, RollbackPlan)>::new();
    let user = StoredValue::new(user);
    let id = StoredValue::new(id);
    let to = RwSignal::new(to);
    let asked = StoredValue::new(None);
    let load = move |to| async move {
        let fetched = fetch(&user.get_value(), &id.get_value(), to).await;
        if let Ok((shown, plan)) = &fetched {
            let others: Vec<_> = plan.with.iter().map(RollbackMember::describe).collect();
            let subject = (plan.latest, plan.to, shown.changed_at.clone(), others);
            if asked.get_value().is_some_and(|(wanted, before)| wanted == to && before != subject) {
                session.say(format!("The rollback of {} has changed, so the question has closed.", qualified(shown)));
                return close(false);
            }
            asked.set_value(Some((to, subject)));
        }
        planned.set(fetched);
    };
    refetch_on_fleet_change(session, move || Some(to.get()), load);
    on_escape(move || close(false));

    let go_further = move |version: u64| {
        let ask = click(move |_| {
            focus::by_id(CANCEL_ID).iter().for_each(focus::focus);
            to.set(Some(version));
        });
        view! { <button type="button" on:click=ask>{format!("Go back to v{version}…")}</button> }
    };
    let ask = move |(shown, plan): &(ReleaseOut, RollbackPlan)| {
        let (warning, question, label) = match Prompt::of(shown, plan) {
            Prompt::Question { warning, question, confirm } => (warning, question, confirm),
            Prompt::Nothing { reason, further } => {
                return view! { <p role="status">{reason}</p>{further.map(go_further)} }.into_any();
            }
        };

        let to = plan.to;
        let confirm = |alone: bool| {
            let shown = shown.clone();
            click(move |_| {
                if session.may_act() {
                    // A plan that is on its way may show the change that this click causes.
                    asked.set_value(None);
                    tasks::spawn(send(session, user.get_value(), shown.clone(), to, alone));
                    close(true);
                }
            })
        };
        let together = confirm(false);
        let alone = confirm(true);

        let others: Vec<_> = plan.with.iter().map(RollbackMember::describe).collect();
        let is_single = others.is_empty();
        let sets = (!is_single).then(|| format!("This undoes a set: {}.", others.join("; ")));
        view! {
            <p><strong data-tone="bad" role="alert">{warning}</strong>" "{question}" "<strong>{sets}</strong></p>
            <button type="button" class="danger" data-testid="roll-back-confirm" aria-disabled=text(move || session.stale.get().to_string()) on:click=together>
                {label}
            </button>
            <button type="button" hidden=is_single on:click=alone>"Roll back only this name"</button>
        }
        .into_any()
    };
    view! {
        <div class="inline" role="group" aria-label="Confirm" data-testid="rollback">
            {part(move || planned.status("this name"))}
            {part(move || planned.map(ask))}
            <button type="button" class="quiet" id=CANCEL_ID on:click=click(move |_| close(false))>"Cancel"</button>
        </div>
    }
    .into_any()
}

async fn fetch(user: &UserId, id: &str, to: Option<u64>) -> Result<(ReleaseOut, RollbackPlan), RestError> {
    let plan = rest::versions::rollback_plan(user, id, to).await?;
    let release = rest::releases::get(id).await?;
    // The request's preconditions must be those of the plan, which is the older of the two.
    let changed_at = plan.changed_at.clone().unwrap_or_default();
    Ok((ReleaseOut { version: plan.latest, changed_at, ..release }, plan))
}

async fn send(session: Session, user: UserId, shown: ReleaseOut, to: u64, alone: bool) {
    let name = qualified(&shown);
    let result = rest::versions::roll_back(&user, &shown, to, Undo { alone, ..Undo::default() }).await;
    let done = match &result {
        Ok(_) if to == shown.version => format!("The machines on which {name} v{to} has failed try it again."),
        Ok(out) if !out.with.is_empty() => {
            let others: Vec<_> =
                out.with.iter().map(|it| format!("{}/{}", it.file.owner_id, it.file.filename)).collect();
            format!("Rolled back {name} to v{to}, together with {}.", named(&others))
        }
        Ok(out) if out.changed => format!("Rolled back {name} to v{to}, published as v{}.", out.file.version),
        _ => format!("{name} is unchanged: it already has the content of v{to}."),
    };
    session.report(result.map_err(|error| RestError::File(format!("Could not roll back {name}: {error}"))), done);
}

//! The confirmation of a rollback, which the Files and Releases views share.

use dashboard::api::RestError;
use dashboard::format::counted;
use dashboard::releases::{named, qualified, rollout_warning};
use grapevine_control::wire::release_status::ReleaseOut;
use grapevine_control::wire::rollback::{RollbackAction, RollbackMember, RollbackPlan};
use leptos::prelude::*;
use shared::ids::UserId;

use crate::components::confirm::on_escape;
use crate::components::reactive::{click, part, text};
use crate::pages::requests::RequestScope;
use crate::refetch::Fetched;
use crate::rest::versions::Undo;
use crate::session::Session;
use crate::{rest, tasks};

pub(crate) const CANCEL_ID: &str = "rollback-cancel";

/// Asks whether to publish the content of version `to` of the file `id` again, by default that of the server's plan. The
/// server refuses if the name has changed since that plan. `close` learns whether the user has agreed.
pub(crate) fn confirmation(
    session: Session,
    (user, id): (UserId, String),
    to: Option<u64>,
    close: impl Fn(bool) + Copy + Send + 'static,
) -> AnyView {
    let planned = Fetched::<(ReleaseOut, RollbackPlan)>::new();
    let user = StoredValue::new(user);
    RequestScope::new().run(async move { planned.set(fetch(&user.get_value(), &id, to).await) });
    on_escape(move || close(false));

    let ask = move |(shown, plan): &(ReleaseOut, RollbackPlan)| {
        if let Some(reason) = obstacle(plan) {
            return view! { <p role="status">{reason}</p> }.into_any();
        }

        let to = plan.to;
        let question = question(shown, to);
        let confirm = |alone: bool| {
            let shown = shown.clone();
            click(move |_| {
                if session.may_act() {
                    tasks::spawn(send(session, user.get_value(), shown.clone(), to, alone));
                    close(true);
                }
            })
        };
        let together = confirm(false);
        let alone = confirm(true);
        let objection = plan.warnings().iter().map(|text| sentence(text)).collect::<Vec<_>>().join(" ");
        let others: Vec<_> = plan.with.iter().map(RollbackMember::describe).collect();
        let is_single = others.is_empty();
        let sets = (!is_single).then(|| format!("This undoes a set: {}.", others.join("; ")));
        view! {
            <p><strong data-tone="bad" role="alert">{objection}</strong>" "{question}" "<strong>{sets}</strong></p>
            <button type="button" class="danger" data-testid="roll-back-confirm" aria-disabled=text(move || session.stale.get().to_string()) on:click=together>
                "Roll back"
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

/// Says why the plan publishes nothing, if so.
fn obstacle(RollbackPlan { action, to, .. }: &RollbackPlan) -> Option<String> {
    Some(match action {
        RollbackAction::Publish | RollbackAction::Choose => return None,
        RollbackAction::Join => format!("The machines are already returning to v{to}."),
        RollbackAction::NoEarlierVersion => "No earlier version is retained.".to_owned(),
        RollbackAction::NoGoodVersion => {
            "No earlier version is known to be good. Choose one in the history.".to_owned()
        }
        RollbackAction::Discard | RollbackAction::Past | RollbackAction::Ambiguous | RollbackAction::NotCurrent => {
            "The name has changed in the meantime. Look at it again.".to_owned()
        }
    })
}

/// A version keeps its lower-case letter.
fn sentence(phrase: &str) -> String {
    phrase.strip_prefix("skipping").map_or_else(|| format!("{phrase}."), |rest| format!("Skipping{rest}."))
}

fn question(release: &ReleaseOut, to: u64) -> String {
    let limit = release.policy.as_ref().map(|policy| policy.parallel(release.total() as usize));
    let speed = limit.map_or_else(|| "all at once".to_owned(), |limit| format!("{limit} at a time"));
    let machines = format!("{}, {speed}", counted(release.total().into(), "machine"));
    let machines = if release.is_deployed() { &machines } else { "every machine" };
    let change = format!("{} v{} with the content of v{to}", qualified(release), release.version);
    format!("Replace {change} on {machines}?{}", rollout_warning(release))
}

async fn send(session: Session, user: UserId, shown: ReleaseOut, to: u64, alone: bool) {
    let name = qualified(&shown);
    let result = rest::versions::roll_back(&user, &shown, to, Undo { alone, ..Undo::default() }).await;
    let done = match &result {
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

//! The confirmation of a rollback, which the Files and Releases views share.

use dashboard::api::RestError;
use dashboard::format::counted;
use dashboard::releases::{history, named, qualified, rollout_warning};
use grapevine_control::wire::release_status::ReleaseOut;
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

/// Asks whether to publish the content of version `to` of the file `id` again. The server refuses if the name changes after
/// the question has appeared. `close` learns whether the user has agreed.
pub(crate) fn confirmation(
    session: Session,
    (user, id): (UserId, String),
    to: u64,
    close: impl Fn(bool) + Copy + Send + 'static,
) -> AnyView {
    let release = Fetched::<ReleaseOut>::new();
    let objection = RwSignal::new(String::new());
    let sets = StoredValue::new(None);
    let user = StoredValue::new(user);
    RequestScope::new().run(async move {
        let versions = rest::releases::history(&user.get_value(), &id).await;
        sets.set_value(history::undone_sets(versions.as_ref().map(|it| it.items.as_slice()).unwrap_or_default(), to));
        objection.set(match versions {
            Ok(versions) => history::warning(&versions.items, to).unwrap_or_default(),
            Err(error) => format!("Could not check whether v{to} has failed: {error}."),
        });
        release.set(rest::releases::get(&id).await);
    });
    on_escape(move || close(false));
    let ask = move |shown: &ReleaseOut| {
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
        let sets = sets.get_value();
        let is_single = sets.is_none();
        view! {
            <p><strong data-tone="bad" role="alert">{text(move || objection.get())}</strong>" "{question}" "<strong>{sets}</strong></p>
            <button type="button" class="danger" data-testid="roll-back-confirm" aria-disabled=text(move || session.stale.get().to_string()) on:click=together>
                "Roll back"
            </button>
            <button type="button" hidden=is_single on:click=alone>"Roll back only this name"</button>
        }
    };
    view! {
        <div class="inline" role="group" aria-label="Confirm" data-testid="rollback">
            {part(move || release.status("this name"))}
            {part(move || release.map(ask))}
            <button type="button" class="quiet" id=CANCEL_ID on:click=click(move |_| close(false))>"Cancel"</button>
        </div>
    }
    .into_any()
}

fn question(release: &ReleaseOut, to: u64) -> String {
    let limit = release.policy.as_ref().map(|policy| policy.parallel(release.total() as usize));
    let speed = limit.map_or_else(|| "all at once".to_owned(), |limit| format!("{limit} at a time"));
    let machines = format!("{}, {speed}", counted(release.total().into(), "machine"));
    let machines = if release.is_deployed() { &machines } else { "every machine" };
    let old = Some(named(&release.unpaced)).filter(|names| !names.is_empty());
    let old = old.map(|names| format!(" Too old to take turns: {names}.")).unwrap_or_default();
    let change = format!("{} v{} with the content of v{to}", qualified(release), release.version);
    format!("Replace {change} on {machines}?{}{old}", rollout_warning(release))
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

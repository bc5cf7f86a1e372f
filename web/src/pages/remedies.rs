//! The actions that free a blocked change.

use dashboard::api::RestError;
use dashboard::releases::blockage::{Remedy, describe};
use grapevine_control::wire::wait::Wait;
use leptos::prelude::*;
use shared::format::printable;
use shared::ids::UserId;

use crate::components::confirm::confirmed;
use crate::components::reactive::{flag, rows, text};
use crate::session::Session;
use crate::{rest, tasks, user};

/// Offers the remedies for the first machine. Another one's appear once that no longer blocks the change.
pub(super) fn of_wait(session: Session, wait: Memo<Option<Wait>>) -> AnyView {
    let offers = move || {
        let Wait { reason, machines, .. } = wait.get()?;
        let machine = machines.first()?;
        user::permissions()
            .admin
            .then(|| Remedy::all_for(reason).iter().map(|it| (*it, machine.clone())).collect::<Vec<_>>())
    };
    let buttons = rows(
        move || offers().unwrap_or_default(),
        |(remedy, machine)| remedy.label(machine),
        move |(remedy, machine)| button(session, remedy, machine),
    );
    view! {
        <div class="warning deeds" data-testid="blockage" hidden=flag(move || wait.read().is_none())>
            <p>{text(move || wait.read().as_ref().map(describe).unwrap_or_default())}</p>
            {buttons}
        </div>
    }
    .into_any()
}

fn button(session: Session, remedy: Remedy, machine: String) -> AnyView {
    let label = remedy.label(&machine);
    let send = move || {
        let machine = machine.clone();
        if session.may_act() {
            tasks::spawn(async move {
                session.report(apply(&session.user.get_untracked(), remedy, &machine).await, remedy.done(&machine));
            });
        }
    };
    confirmed(label, remedy.consequence(), Box::new(send))
}

async fn apply(user: &UserId, remedy: Remedy, name: &str) -> Result<(), RestError> {
    let Some(machine) = rest::fleet::roster().await?.into_iter().find(|machine| machine.name == name) else {
        return Err(RestError::Refused { status: 404, detail: format!("{} is not in the roster.", printable(name)) });
    };
    match remedy {
        Remedy::Undrain => rest::fleet::set_drain(user, machine.id, false).await,
        Remedy::Hold => rest::fleet::set_hold(user, machine.id, Some("it blocked a change".to_owned())).await,
        Remedy::Forget => rest::fleet::forget(machine.id).await,
    }
}

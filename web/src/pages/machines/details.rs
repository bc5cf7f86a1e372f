//! The details panel of one machine, with the actions that drain, hold and forget it.

use dashboard::releases::blockage::Remedy;
use dashboard::route::Tab;
use dashboard::views;
use grapevine_control::wire::machine::MachineOut;
use grapevine_control::wire::order::DrainState;
use grapevine_control::wire::release_status::ReleaseOut;
use leptos::ev::SubmitEvent;
use leptos::prelude::*;
use shared::ids::PeerId;
use shared::wire::event::PeerState;
use shared::wire::fleet::MachineState;

use super::Roster;
use crate::components::confirm::{confirmed, on_escape};
use crate::components::focus;
use crate::components::list_controls::text_field;
use crate::components::reactive::{click, flag, memo, part, rows, text};
use crate::components::shell_commands::{Command, Curl, curl_for};
use crate::pages::requests::RequestScope;
use crate::pages::{local_peers, remedies};
use crate::recent_frames::age_s;
use crate::refetch::{Fetched, refetch_on_events};
use crate::session::Session;
use crate::{rest, user};

const DRAIN_CONSEQUENCE: &str =
    "The machine takes its services out of use in their turns, and keeps those turns until you undrain it.";

pub(super) fn panel(session: Session, roster: Roster, id: PeerId) -> AnyView {
    let machine = memo(move || roster.map(|all| all.iter().find(|machine| machine.id == id).cloned()).flatten());
    let name = memo(move || machine.get().map_or_else(|| id.short(), |machine| machine.name));
    let can_forget = memo(move || {
        user::permissions().admin && machine.get().is_some_and(|machine| machine.state != MachineState::Online)
    });
    let local_state = memo(move || {
        let state = session.model.with(|model| Some(model.overview()?.peers.get(&id)?.state));
        // The panel only brings a local peer back. The Live view stops one.
        state.filter(|state| matches!(state, PeerState::Killed | PeerState::Left)).unwrap_or(PeerState::Unknown)
    });
    let label = move |peer: &PeerId| session.model.with_untracked(|model| model.peer_label(peer));
    let deployments = Fetched::<Vec<ReleaseOut>>::new();
    refetch_on_events(
        session,
        || Some(()),
        deployments,
        move |()| async move { deployments.set(rest::releases::list(Some(id)).await) },
    );
    let is_held = memo(move || machine.get().is_some_and(|it| it.hold.is_some()));
    let can_hold = memo(move || {
        user::permissions().admin && (is_held.get() || deployments.map(|all| !all.is_empty()) == Some(true))
    });
    let defined = move || machine.get().map(|it| it.deployments).unwrap_or_default();
    focus_soon("machine-title");
    view! {
        <section class="machine" aria-labelledby="machine-title" data-testid="machine-details">
            <div class="title">
                <h2 id="machine-title" class="name" tabindex="-1">{text(move || name.get())}</h2>
                <button type="button" on:click=click(|_| close())>"Close"</button>
                {curl_for("Show the machine", format!("/machines/{id}"))}
            </div>
            {part(move || deployments.status("the deployments"))}
            {part(move || deployments.map(|releases| views::releases::deployments(releases, &defined())))}
            {part(move || roster.map(|all| views::roster::details(all, id, age_s, &label)))}
            {remedies::of_wait(session, memo(move || machine.get()?.drain?.wait))}
            {drain_button(session, id, machine)}
            <div hidden=flag(move || !can_hold.get())>{hold_form(session, id, name, is_held)}</div>
            <div class="deeds" hidden=flag(move || !can_forget.get())>{local_peers::buttons(session, id, local_state)}{forget_button(session, id, name, machine)}</div>
        </section>
    }
    .into_any()
}

fn drain_button(session: Session, id: PeerId, machine: Memo<Option<MachineOut>>) -> AnyView {
    let requests = RequestScope::new();
    // Whether the button drains or undrains. The server refuses to drain a held machine.
    let offer = move || {
        let MachineOut { drain, hold, deployments, .. } = machine.get()?;
        let is_ordered = drain.is_some_and(|it| it.state != DrainState::Undraining);
        (is_ordered || (hold.is_none() && !deployments.is_empty())).then_some(!is_ordered)
    };

    let button = move |drains: bool| {
        let (label, consequence, done) = if drains {
            ("Drain", DRAIN_CONSEQUENCE, "Ordered the drain. Wait for “drained” before you stop the machine.")
        } else {
            ("Undrain", Remedy::Undrain.consequence(), "Ended the drain.")
        };
        let send = move || {
            requests.act(session, done.to_owned(), async move |user| rest::fleet::set_drain(&user, id, drains).await);
            focus_soon("machine-title");
        };
        confirmed(label.to_owned(), consequence, Box::new(send))
    };
    view! { <div class="deeds needs-admin">{rows(move || Vec::from_iter(offer()), bool::to_string, button)}</div> }
        .into_any()
}

fn hold_form(session: Session, id: PeerId, name: Memo<String>, is_held: Memo<bool>) -> AnyView {
    let requests = RequestScope::new();
    let reason = RwSignal::new(String::new());
    let submit = move |event: SubmitEvent| {
        event.prevent_default();
        if session.may_act() {
            let message = (!is_held.get_untracked()).then(|| reason.get_untracked());
            let done =
                format!("{} is {}.", name.get_untracked(), if message.is_some() { "held" } else { "no longer held" });
            reason.set(String::new());
            requests.run(async move {
                session.report(rest::fleet::set_hold(&session.user.get_untracked(), id, message).await, done);
            });
        }
    };
    view! {
        <form class="inline" aria-label="Hold" on:submit=submit>
            {part(move || (!is_held.get()).then(|| text_field("Reason for a hold", "hold-reason", reason)))}
            <button type="submit" data-testid="hold">{text(move || if is_held.get() { "End the hold" } else { "Hold" })}</button>
        </form>
    }
    .into_any()
}

fn forget_button(session: Session, id: PeerId, name: Memo<String>, machine: Memo<Option<MachineOut>>) -> AnyView {
    let (requests, is_confirming) = (RequestScope::new(), RwSignal::new(false));
    let ask = move |asks: bool| {
        is_confirming.set(asks);
        focus_soon(if asks { "forget-cancel" } else { "forget" });
    };
    on_escape(move || {
        if is_confirming.get_untracked() {
            ask(false);
        }
    });
    let remark = move || match (machine.read().as_ref().is_some_and(|it| it.local), session.in_cluster.get()) {
        (true, _) => " The next local peer that starts takes over its data.",
        (false, Some(true)) => " It stays a cluster member until you revoke it.",
        (false, _) => "",
    };
    let forget = move |_| {
        if session.may_act() {
            let done = format!("Forgot {}.", name.get_untracked());
            ask(false);
            requests.run(async move {
                if session.report(rest::fleet::forget(id).await, done).is_some() {
                    close();
                }
            });
        }
    };
    view! {
        <button
            type="button"
            id="forget"
            hidden=flag(move || is_confirming.get())
            aria-disabled=text(move || session.stale.get().to_string())
            on:click=click(move |_| ask(session.may_act()))
        >
            "Forget"
        </button>
        <div class="inline" role="group" aria-labelledby="forget-prompt" hidden=flag(move || !is_confirming.get())>
            <p id="forget-prompt">
                "Forget "<span class="name">{text(move || name.get())}</span>
                "? Deliveries will stop waiting for it. It reappears if it reports again."
                {text(remark)}
            </p>
            <button type="button" class="danger" on:click=click(forget)>"Forget machine"</button>
            <button type="button" id="forget-cancel" on:click=click(move |_| ask(false))>"Cancel"</button>
            <Curl commands=Signal::derive(move || vec![Command::curl("Forget the machine", "-X DELETE", &format!("/machines/{id}"))]) />
        </div>
    }
    .into_any()
}

/// Closes the panel and returns the focus to the machine's row, or else to the list.
fn close() {
    let row = document().query_selector(".machines [aria-current=true]").ok().flatten();
    if let Some(element) = row.or_else(|| focus::by_id("machines-title")) {
        focus::focus(&element);
    }
    drop(location().set_hash(Tab::Machines.address()));
}

/// Focuses an element after the pending DOM update.
fn focus_soon(id: &'static str) {
    request_animation_frame(move || {
        if let Some(element) = focus::by_id(id) {
            focus::focus(&element);
        }
    });
}

//! The fault injection panel.

use std::collections::BTreeSet;

use dashboard::layout::scene::SelectionKind;
use dashboard::model::Model;
use leptos::prelude::*;
use shared::ids::PeerId;
use shared::wire::event::PeerState;
use shared::wire::fault::{Fault, FaultKind, MAX_LATENCY_MS, MAX_LOST_PERCENT};
use shared::wire::rest::PeerAction;

use crate::components::reactive::{click, effect, flag, memo, part, rows, text};
use crate::components::shell_commands::Curl;
use crate::pages::requests::RequestScope;
use crate::session::Session;
use crate::{rest, server_url, user};

/// Default added latency, typical of an intercontinental link.
const DEFAULT_LATENCY_MS: u32 = 100;

/// The link fault settings entered in the form.
#[derive(Debug, Clone, Copy)]
struct FaultSettings {
    /// Whether the fault affects links among the selected peers, rather than their links to all others.
    is_between: RwSignal<bool>,
    latency_ms: RwSignal<u32>,
    lost_percent: RwSignal<u32>,
}

impl FaultSettings {
    /// Builds a fault for the selected peers.
    fn fault(self, session: Session, kind: FaultKind) -> Fault {
        let peers = selected_peers(session, PeerState::runs);
        let others = (self.is_between.get() && kind != FaultKind::Freeze && peers.len() > 1).then(|| peers.clone());
        let if_slow = |value: RwSignal<u32>| if kind == FaultKind::Slow { value.get() } else { 0 };
        Fault { kind, others, peers, latency_ms: if_slow(self.latency_ms), lost_percent: if_slow(self.lost_percent) }
    }
}

/// Returns the selected peers whose state satisfies `filter`.
fn selected_peers(session: Session, filter: fn(PeerState) -> bool) -> BTreeSet<PeerId> {
    let mut peers = session.chosen.get();
    session.model.with(|model| {
        let state = |peer: &PeerId| Some(model.overview()?.peers.get(peer)?.state);
        peers.retain(|peer| state(peer).is_some_and(filter));
    });
    peers
}

/// Lists the injected faults, with controls to add and heal them.
#[component]
pub fn Faults(session: Session) -> impl IntoView {
    let requests = RequestScope::new();
    let heal = move |number| {
        let done = "Healed. Peers reconnect automatically.".to_owned();
        requests.act(session, done, async move |user| rest::heal(&user, number).await);
    };
    let active = memo(move || session.model.with(active_faults));
    let row = move |(number, description): (u32, String)| {
        view! {
            <li>
                <span>{description}</span>
                <button type="button" class="quiet experiment" on:click=click(move |_| heal(Some(number)))>"Heal"</button>
            </li>
        }
    };
    let may_inject = memo(move || {
        // A link fault needs both ends in this process.
        let needed = if session.pointed.get() == SelectionKind::Link { 2 } else { 1 };
        user::may_experiment() && selected_peers(session, PeerState::is_ours).len() >= needed
    });
    view! {
        <section
            aria-label="Fault injection"
            data-testid="faults"
            hidden=flag(move || active.with(Vec::is_empty) && !may_inject.get())
        >
            <div class="title" hidden=flag(move || active.with(Vec::is_empty))>
                <h2>"Injected faults"</h2>
                <button type="button" class="quiet experiment" on:click=click(move |_| heal(None))>"Heal all"</button>
            </div>
            <ul class="made">{rows(move || active.get(), |(number, _)| number.to_string(), row)}</ul>
            // Lessons refer to these controls.
            <details
                data-testid="fault-form"
                open=flag(move || session.learns.get())
                hidden=flag(move || !may_inject.get())
            >
                <summary>"Fault injection"</summary>
                <FaultForm session=session requests=requests />
            </details>
        </section>
    }
}

/// Returns the ID and description of each active fault.
fn active_faults(model: &Model) -> Vec<(u32, String)> {
    let faults = model.overview().into_iter().flat_map(|overview| &overview.faults);
    faults.map(|(number, fault)| (*number, fault.words(&|peer| model.peer_label(peer)))).collect()
}

#[component]
fn FaultForm(session: Session, requests: RequestScope) -> impl IntoView {
    let settings = FaultSettings {
        is_between: RwSignal::new(false),
        latency_ms: RwSignal::new(DEFAULT_LATENCY_MS),
        lost_percent: RwSignal::new(0),
    };
    // Selecting a link limits the fault to that link.
    let is_link = memo(move || session.pointed.get() == SelectionKind::Link);
    effect(move || settings.is_between.set(is_link.get()));
    let button = move |name: &'static str, kind: FaultKind| {
        let inject = move |_| {
            let fault = settings.fault(session, kind);
            let done =
                format!("Injected: {}.", session.model.with(|model| fault.words(&|peer| model.peer_label(peer))));
            requests.act(session, done, async move |user| rest::inject_fault(&user, &fault).await);
        };
        let is_hidden = flag(move || selected_peers(session, PeerState::runs).is_empty());
        view! { <button type="button" hidden=is_hidden on:click=click(inject)>{name}</button> }
    };
    let number = |name: &'static str, max: u32, value: RwSignal<u32>| {
        let change = move |event| value.set(event_target_value(&event).parse().unwrap_or(0).min(max));
        view! {
            <label>
                {name}
                <input type="number" min="0" max=max.to_string() prop:value=move || value.get().to_string() on:change=change />
            </label>
        }
    };
    let lines = Signal::derive(move || {
        let mut lines = [FaultKind::Cut, FaultKind::Slow, FaultKind::Freeze]
            .map(|kind| curl(&settings.fault(session, kind)))
            .to_vec();
        lines.push(format!("curl -X DELETE {}/faults", server_url::api()));
        lines
    });
    let names = text(move || {
        let chosen = selected_peers(session, PeerState::is_ours);
        session.model.with(|model| chosen.iter().map(|peer| model.peer_label(peer)).collect::<Vec<_>>().join(", "))
    });
    let links = move || {
        view! {
            <label>
                "Links to"
                <select
                    prop:value=move || if settings.is_between.get() { "each other" } else { "all others" }
                    on:change=move |event| settings.is_between.set(event_target_value(&event) == "each other")
                >
                    <option>"all others"</option>
                    <option>"each other"</option>
                </select>
            </label>
        }
    };
    let are_several = memo(move || selected_peers(session, PeerState::is_ours).len() > 1);
    view! {
        <div>
            <div class="title">
                <strong data-testid="chosen">{names}</strong>
                <Curl lines=lines />
            </div>
            <div class="fields">
                {part(move || are_several.get().then(links))}
                {number("Latency (ms)", MAX_LATENCY_MS, settings.latency_ms)}
                {number("Loss (%)", MAX_LOST_PERCENT, settings.lost_percent)}
            </div>
            <div class="deeds">
                {button("Isolate", FaultKind::Cut)}
                {button("Slow down", FaultKind::Slow)}
                {button("Freeze", FaultKind::Freeze)}
                {action_button(session, requests, "Kill", PeerAction::Kill, PeerState::takes_part)}
                {action_button(session, requests, "Rejoin", PeerAction::Rejoin, |state| {
                    matches!(state, PeerState::Killed | PeerState::Left)
                })}
            </div>
            <p class="muted" hidden=flag(move || are_several.get())>"Shift-click to select several peers."</p>
        </div>
    }
}

/// Renders a button that applies `action` to the selected peers whose state satisfies `filter`.
fn action_button(
    session: Session,
    requests: RequestScope,
    name: &'static str,
    action: PeerAction,
    filter: fn(PeerState) -> bool,
) -> impl IntoView {
    let act = move |_| {
        let peers = selected_peers(session, filter);
        if session.may_act() {
            requests.run(async move {
                let mut result = Ok(());
                for peer in &peers {
                    result = result.and(rest::act_on_peer(&session.user.get_untracked(), *peer, action).await);
                }
                let target = match peers.first() {
                    Some(peer) if peers.len() == 1 => session.model.with_untracked(|model| model.peer_label(peer)),
                    _ => format!("{} peers", peers.len()),
                };
                session.report(result, format!("{name}: {target}."));
            });
        }
    };
    let is_hidden = flag(move || selected_peers(session, filter).is_empty());
    view! { <button type="button" hidden=is_hidden on:click=click(act)>{name}</button> }
}

fn curl(fault: &Fault) -> String {
    let body = serde_json::to_string(fault).unwrap_or_default();
    format!("curl -H 'Content-Type: application/json' -d '{body}' {}/faults", server_url::api())
}

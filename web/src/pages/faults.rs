//! The fault injection panel.

use std::collections::BTreeSet;

use dashboard::api::RestError;
use dashboard::layout::scene::SelectionKind;
use dashboard::model::Model;
use leptos::prelude::*;
use shared::ids::PeerId;
use shared::wire::event::PeerState;
use shared::wire::fault::{Fault, FaultKind, MAX_LATENCY_MS, MAX_LOST_PERCENT};
use shared::wire::rest::PeerAction;

use crate::components::action::{ActionButton, request};
use crate::components::number_field::NumberField;
use crate::components::reactive::{effect, flag, memo, part, rows, text};
use crate::components::shell_commands::{Command, Curl};
use crate::pages::local_peers;
use crate::session::Session;
use crate::{rest, user};

/// Default added latency, typical of an intercontinental link.
const DEFAULT_LATENCY_MS: u64 = 100;
const KINDS: [(&str, FaultKind); 3] =
    [("Isolate", FaultKind::Cut), ("Slow down", FaultKind::Slow), ("Freeze", FaultKind::Freeze)];

/// The link fault settings entered in the form.
#[derive(Debug, Clone, Copy)]
struct FaultSettings {
    /// Whether the fault affects links among the selected peers, rather than their links to all others.
    is_between: RwSignal<bool>,
    latency_ms: NumberField,
    lost_percent: NumberField,
}

impl FaultSettings {
    /// Builds a fault for the selected peers.
    fn fault(self, session: Session, kind: FaultKind) -> Result<Fault, RestError> {
        let peers = selected_peers(session, PeerState::runs);
        let others = (self.is_between.get() && kind != FaultKind::Freeze && peers.len() > 1).then(|| peers.clone());
        let if_slow = |field: NumberField| if kind == FaultKind::Slow { field.get() } else { Ok(0) };
        Ok(Fault {
            kind,
            others,
            peers,
            latency_ms: if_slow(self.latency_ms)?,
            lost_percent: if_slow(self.lost_percent)?,
        })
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
    let heal = move |label: &'static str, number: Option<u32>| {
        let send = request(move |user| async move {
            rest::heal(&user, number).await.map(|()| "Healed. Peers reconnect automatically.".to_owned())
        });
        view! { <ActionButton session=session label=text(move || label) request=send class="quiet experiment" /> }
    };
    let active = memo(move || session.model.with(active_faults));
    let row = move |(number, description): (u32, String)| {
        view! {
            <li>
                <span>{description}</span>
                {heal("Heal", Some(number))}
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
                {heal("Heal all", None)}
            </div>
            <ul class="made">{rows(move || active.get(), |(number, _)| number.to_string(), row)}</ul>
            // Lessons refer to these controls.
            <details
                data-testid="fault-form"
                open=flag(move || session.learns.get())
                hidden=flag(move || !may_inject.get())
            >
                <summary>"Fault injection"</summary>
                <FaultForm session=session />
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
fn FaultForm(session: Session) -> impl IntoView {
    let settings = FaultSettings {
        is_between: RwSignal::new(false),
        latency_ms: NumberField::new("Latency (ms)", 0, MAX_LATENCY_MS.into(), DEFAULT_LATENCY_MS),
        lost_percent: NumberField::new("Loss (%)", 0, MAX_LOST_PERCENT.into(), 0),
    };
    // Selecting a link limits the fault to that link.
    let is_link = memo(move || session.pointed.get() == SelectionKind::Link);
    effect(move || settings.is_between.set(is_link.get()));
    let is_busy = RwSignal::new(false);
    let commands = Signal::derive(move || {
        let inject = |(label, kind)| Some(Command::post(label, "", &settings.fault(session, kind).ok()?, "/faults"));
        KINDS.into_iter().filter_map(inject).chain([Command::curl("Heal all faults", "-X DELETE", "/faults")]).collect()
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
                <Curl commands=commands />
            </div>
            <div class="fields">
                {part(move || are_several.get().then(links))}
                {settings.latency_ms.view()}
                {settings.lost_percent.view()}
            </div>
            <div class="deeds">
                {KINDS.map(|(label, kind)| fault_button(session, settings, label, kind))}
                {peer_button(session, is_busy, "Kill", PeerAction::Kill, PeerState::takes_part)}
                {peer_button(session, is_busy, "Rejoin", PeerAction::Rejoin, |state| {
                    matches!(state, PeerState::Killed | PeerState::Left)
                })}
            </div>
            <p class="muted" hidden=flag(move || are_several.get())>"Shift-click to select several peers."</p>
        </div>
    }
}

fn fault_button(session: Session, settings: FaultSettings, label: &'static str, kind: FaultKind) -> AnyView {
    let inject = request(move |user| {
        let fault = settings.fault(session, kind);
        async move {
            let fault = fault?;
            rest::inject_fault(&user, &fault).await?;
            let words = session.model.with_untracked(|model| fault.words(&|peer| model.peer_label(peer)));
            Ok(format!("Injected: {words}."))
        }
    });
    let is_hidden = flag(move || selected_peers(session, PeerState::runs).is_empty());
    view! { <ActionButton session=session label=text(move || label) request=inject is_hidden=is_hidden /> }.into_any()
}

/// Renders a button that applies `action` to the selected peers whose state satisfies `filter`.
fn peer_button(
    session: Session,
    is_busy: RwSignal<bool>,
    label: &'static str,
    action: PeerAction,
    filter: fn(PeerState) -> bool,
) -> AnyView {
    let peers = move || Vec::from_iter(selected_peers(session, filter));
    let send = request(move |user| local_peers::change(session, user, peers(), Some(action)));
    let is_hidden = flag(move || peers().is_empty());
    view! { <ActionButton session=session label=text(move || label) request=send is_hidden=is_hidden is_busy=is_busy /> }
        .into_any()
}

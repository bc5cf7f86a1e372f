//! The Simulator view, which runs the real protocol code in virtual time, entirely in the browser.

use std::time::Duration;

use dashboard::model::Model;
use dashboard::route::Tab;
use dashboard::simulation::{ManualAction, PEERS, Simulation, SimulationParams};
use dashboard::{format, views};
use leptos::callback::Callback;
use leptos::prelude::*;
use shared::ids::{FileId, PeerId};
use shared::sim::scenario::ScenarioName;
use shared::wire::event::PeerState;

use crate::components::number_field::NumberField;
use crate::components::peer_graph::SelectedPeers;
use crate::components::playback_screen::PlaybackScreen;
use crate::components::player::{AtEnd, Controls, Player};
use crate::components::reactive::{click, effect, flag, memo, part, text};
use crate::components::shell_commands::{Command, Commands};
use crate::session::Session;

/// The Simulator view. The URL fragment holds its settings.
#[component]
pub fn Simulator(session: Session) -> impl IntoView {
    let is_visible = memo(move || session.tab() == Tab::Simulator);
    // Keep the run when the user navigates away and back.
    let params = RwSignal::new(session.address.with(|address| SimulationParams::at(address)));
    let player = Player::new(Simulation::new(params.get_untracked()), is_visible.into(), AtEnd::Again(Duration::MAX));
    effect(move || {
        let wanted = session.address.with(|address| address.contains('/').then(|| SimulationParams::at(address)));
        if let Some(wanted) = wanted.filter(|wanted| is_visible.get() && *wanted != params.get_untracked()) {
            params.set(wanted);
            player.begin(Simulation::new(wanted));
        }
    });
    let peers = memo(move || {
        player.controls.model.track();
        player.read(Simulation::peers)
    });
    let chosen = SelectedPeers::default();
    // Trace the file that the user published, even if the scenario publishes others later.
    let published = memo(move || {
        player.controls.now.get();
        player.read(Simulation::published)
    });
    let name =
        Callback::new(
            move |file: FileId| {
                if published.get() == Some(file.clone()) { "Your file".to_owned() } else { file.to_string() }
            },
        );
    let clock = text(move || format::millis(u64::try_from(player.controls.now.get().as_millis()).unwrap_or(u64::MAX)));
    view! {
        <PlaybackScreen
            controls=player.controls
            name=name
            has_bytes=false
            file=published.into()
            clock=clock
            chosen=chosen
        />
        <div class="side">
            <SettingsForm params=params.into() peers=peers />
            <ActionPanel player=player chosen=chosen params=params.into() peers=peers />
            <Outcome player=player />
        </div>
    }
}

/// The form for the scenario, peer count and seed.
#[component]
fn SettingsForm(params: Signal<SimulationParams>, peers: Memo<usize>) -> impl IntoView {
    let navigate = move |change: &dyn Fn(&mut SimulationParams)| {
        let mut params = params.get_untracked();
        change(&mut params);
        let moved = web_sys::window().map(|window| window.location().set_hash(&params.address()));
        if let Some(Err(error)) = moved {
            leptos::logging::warn!("failed to set the URL fragment: {error:?}");
        }
    };
    let scenario = move |event| {
        if let Ok(name) = event_target_value(&event).parse() {
            navigate(&|params| params.scenario = name);
        }
    };

    let count = NumberField::new("Peers", *PEERS.start() as u64, *PEERS.end() as u64, 0);
    let seed = NumberField::new("Seed", 0, u64::MAX, 0);
    effect(move || {
        count.set(params.get().peers as u64);
        seed.set(params.get().seed);
    });
    let change = move |_| {
        navigate(&|params| {
            params.peers = count.get().unwrap_or(params.peers);
            params.seed = seed.get().unwrap_or(params.seed);
        });
    };
    let has_count = move || params.get().has_peer_count();
    view! {
        <section aria-labelledby="simulator-title">
            <div class="title"><h2 id="simulator-title">"Simulator"</h2></div>
            <p class="muted">"Runs the real protocol code in virtual time, entirely in this browser."</p>
            <div class="fields">
                <label>
                    "Scenario"
                    <select data-testid="scenario" prop:value=move || params.get().scenario.to_string() on:change=scenario>
                        {ScenarioName::ALL.map(|name| view! { <option value=name.to_string()>{name.to_string()}</option> }).collect_view()}
                    </select>
                </label>
                <div hidden=flag(move || !has_count()) on:change=change>{count.view()}</div>
                <div on:change=change>{seed.view()}</div>
            </div>
            <p class="muted" hidden=flag(has_count)>
                {text(move || format!("In this scenario, the seed chooses {} peers.", peers.get()))}
            </p>
            <Commands commands=Signal::derive(move || vec![Command::plain(params.get().command())]) />
        </section>
    }
}

/// The controls for publishing files and injecting faults.
#[component]
fn ActionPanel(
    player: Player<Simulation>,
    chosen: SelectedPeers,
    params: Signal<SimulationParams>,
    peers: Memo<usize>,
) -> impl IntoView {
    let controls = player.controls;
    let is_over = move || controls.now.get() >= controls.end.get();
    let button = move |name: &'static str, action: ManualAction| {
        let act = move |_| player.update(|run| run.act(action));
        view! {
            <button type="button" aria-disabled=text(move || is_over().to_string()) on:click=click(act)>{name}</button>
        }
    };
    let percent = NumberField::new("Percentage", 1, 100, 30);
    let percent_button = move |name: fn(&str) -> String, action: fn(u32) -> ManualAction| {
        let act = move |_| {
            if let Ok(percent) = untrack(|| percent.get()) {
                player.update(|run| run.act(action(percent)));
            }
        };
        let name = text(move || name(&percent.get::<u32>().map_or_else(|_| "?".to_owned(), |it| it.to_string())));
        let is_off = text(move || (is_over() || percent.get::<u32>().is_err()).to_string());
        view! { <button type="button" aria-disabled=is_off on:click=click(act)>{name}</button> }
    };
    // Frozen and killed peers cannot publish.
    let is_any_up = memo(move || {
        let is_up =
            |model: &Model, peer: &PeerId| model.overview()?.peers.get(peer).map(|view| view.state == PeerState::Up);
        chosen.with(|chosen| controls.model.with(|model| chosen.iter().any(|peer| is_up(model, peer) == Some(true))))
    });
    let for_each = move |name: &'static str, action: fn(PeerId) -> ManualAction| {
        let act =
            move |_| player.update(|run| chosen.get_untracked().into_iter().for_each(|peer| run.act(action(peer))));
        let publishes = matches!(action(PeerId([0; 32])), ManualAction::Publish(_));
        let is_off = text(move || (is_over() || publishes && !is_any_up.get()).to_string());
        view! { <button type="button" aria-disabled=is_off on:click=click(act)>{name}</button> }
    };
    let peer_actions = part(move || {
        let names: Vec<String> =
            controls.model.with(|model| chosen.get().iter().map(|peer| model.peer_label(peer)).collect());
        (!names.is_empty()).then(|| {
            view! {
                <div class="deeds">
                    <strong>{names.join(", ")}</strong>
                    {for_each("Publish here", |peer| ManualAction::Publish(Some(peer)))}
                    {for_each("Isolate", ManualAction::CutOff)}
                    {for_each("Freeze", ManualAction::Freeze)}
                    {for_each("Slow down", ManualAction::Slow)}
                    {for_each("Kill", ManualAction::Kill)}
                </div>
            }
        })
    });
    let has_manual_actions = memo(move || {
        controls.now.get();
        player.read(Simulation::is_disturbed)
    });
    let reset = part(move || {
        let begin = move |_| player.begin(Simulation::new(params.get_untracked()));
        has_manual_actions.get().then(|| {
            view! {
                <p class="muted">
                    "The command above excludes manual actions. "
                    <button type="button" on:click=click(begin)>"Reset"</button>
                </p>
            }
        })
    });
    let faults = text(move || {
        controls.now.get();
        player.read(Simulation::faults)
    });
    view! {
        <section aria-labelledby="deeds-title">
            <div class="title">
                <h2 id="deeds-title">"Actions"</h2>
                <span class="muted" data-testid="peers-up">{text(move || controls.model.with(|model| peers_up(model, peers.get())))}</span>
            </div>
            <p data-tone="wait" data-testid="sim-faults">{faults}</p>
            <div class="deeds">
                {button("Publish a file", ManualAction::Publish(None))}
                {percent.view()}
                {percent_button(|percent| format!("Kill {percent} %"), ManualAction::KillSome)}
                {button("Restart killed peers", ManualAction::StartAll)}
                {button("Partition into halves", ManualAction::Part)}
                {button("Heal the partition", ManualAction::Heal)}
                {percent_button(|percent| format!("Drop {percent} % of messages"), |percent| ManualAction::Lose(u64::from(percent) * 10))}
                {button("Stop dropping messages", ManualAction::Lose(0))}
            </div>
            {peer_actions}
            {reset}
            <p class="muted" hidden=flag(move || !chosen.get().is_empty())>
                "Select a peer in the graph by clicking it or with the arrow keys. Hold Shift to select several."
            </p>
        </section>
    }
}

/// Describes how many peers are up and how many of `all` have yet to join.
fn peers_up(model: &Model, all: usize) -> String {
    let peers = || model.overview().into_iter().flat_map(|overview| overview.peers.values());
    let (up, known) = (peers().filter(|peer| peer.state == PeerState::Up).count(), peers().count());
    match all.saturating_sub(known) {
        0 => format!("{up} of {known} up"),
        to_come => format!("{up} of {known} up, {to_come} yet to join"),
    }
}

#[component]
fn Outcome(player: Player<Simulation>) -> impl IntoView {
    let controls = player.controls;
    // The digest identifies the outcome, so the table is redrawn only when the outcome changes.
    let digest = memo(move || {
        controls.now.get();
        player.read(|run| run.outcome().map(|outcome| outcome.digest.clone()))
    });
    let broken = memo(move || {
        controls.now.get();
        player.read(|run| run.broken().map(ToString::to_string))
    });
    part(move || {
        if let Some(violation) = broken.get() {
            let message = format!("Invariant violated: {violation}");
            return Some(view! { <p role="alert" class="error">{message}</p> }.into_any());
        }
        digest.track();
        Some(match player.read(views::simulation::outcome) {
            None => view! {
                <section aria-label="Finish the run"><FastForward controls=controls /></section>
            }
            .into_any(),
            Some(rows) => view! {
                <section aria-label="Results">
                    <table class="figures" data-testid="outcome">
                        <thead>
                            <tr>{views::table::headers(&["Metric", "Measured", "Ideal"])}</tr>
                        </thead>
                        <tbody>{rows}</tbody>
                    </table>
                    <p class="muted">
                        "RMR: redundant messages per required message. LDH: hops travelled by the last \
                         delivery. The same run produces the same digest on every machine."
                    </p>
                    <p class="muted">"At the end of a run, all faults are healed and the surviving peers run until they converge."</p>
                </section>
            }
            .into_any(),
        })
    })
}

/// A button that fast-forwards to the end of the run, with a progress message.
#[component]
fn FastForward(controls: Controls) -> impl IntoView {
    let Controls { now, end, goal, .. } = controls;
    let runs = memo(move || goal.get() == Some(end.get()));
    let progress = text(move || match end.get().saturating_sub(now.get()) {
        _ if !runs.get() => String::new(),
        left if left.as_millis() == 0 => "Faults healed; waiting for peers to converge.".to_owned(),
        _ => format!("{} % complete.", now.get().as_millis() * 100 / end.get().as_millis()),
    });
    view! {
        <button
            type="button"
            aria-disabled=text(move || runs.get().to_string())
            on:click=click(move |_| goal.set(Some(end.get_untracked())))
        >
            {text(move || if runs.get() { "Running…" } else { "Run to end" })}
        </button>
        <p class="muted">{progress}</p>
    }
}

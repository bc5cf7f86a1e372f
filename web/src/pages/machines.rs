//! The Machines view: the roster, one machine's details and the deliveries of all files.

mod deliveries;
mod details;

use std::collections::BTreeSet;

use dashboard::fleet::{annotated, matching};
use dashboard::route::{self, MachinesRoute, Tab};
use dashboard::views;
use grapevine_control::wire::machine::MachineOut;
use leptos::prelude::*;
use shared::ids::PeerId;
use shared::wire::event::PeerState;
use shared::wire::fleet::MachineState;

use crate::components::list_controls::{PAGE_ROWS, search_field, show_more};
use crate::components::reactive::{click, effect, flag, keyed, memo, part, rows, text};
use crate::components::rollout::RolloutTable;
use crate::components::row_order::RowOrder;
use crate::components::shell_commands::{Command, Commands, curl_for};
use crate::recent_frames::age_s;
use crate::refetch::{Fetched, refetch_on_fleet_change};
use crate::session::Session;
use crate::{rest, server_url, user};

type Roster = Fetched<Vec<MachineOut>>;

#[component]
pub fn Machines(session: Session) -> impl IntoView {
    let route = memo(move || session.address.with(|address| MachinesRoute::at(address)));
    let file = memo(move || session.view().file.filter(|_| session.tab() == Tab::Machines));
    let is_shown = memo(move || session.tab() == Tab::Machines && file.with(Option::is_none));
    let selected = memo(move || if let MachinesRoute::Machine(id) = route.get() { Some(id) } else { None });
    let roster = Roster::new();
    refetch_on_fleet_change(
        session,
        move || is_shown.get().then_some(()),
        move |()| async move {
            let fetched = rest::fleet::roster().await;
            roster.set(fetched.map(|machines| session.model.with_untracked(|model| annotated(model, machines))));
        },
    );
    let rollout = move |file| {
        view! {
            <a class="button" href=Tab::Machines.address()>"← Machines"</a>
            <RolloutTable session=session file=file has_heading=true />
        }
    };
    view! {
        {part(move || file.get().map(rollout))}
        <div class="fleet" hidden=flag(move || !is_shown.get())>
            {list(session, roster, route, selected)}
            <div class="fleet-side">
                {part(move || selected.get().map(|id| details::panel(session, roster, id)))}
                {deliveries::panel(session, is_shown)}
            </div>
        </div>
    }
}

fn list(session: Session, roster: Roster, route: Memo<MachinesRoute>, selected: Memo<Option<PeerId>>) -> AnyView {
    let (search, state, limit) = (RwSignal::new(String::new()), RwSignal::new(None), RwSignal::new(PAGE_ROWS));
    let zone = RwSignal::new(String::new());
    // Opening and closing a machine's details keeps the filter.
    effect(move || match route.get() {
        MachinesRoute::State(wanted) => {
            state.set(wanted);
            zone.set(route::split_zone(&session.address.read()).1.to_owned());
        }
        MachinesRoute::Search(wanted) => {
            state.set(None);
            search.set(wanted);
        }
        MachinesRoute::List | MachinesRoute::Machine(_) => {}
    });
    let total =
        memo(move || roster.map(|all| matching(all, &search.get(), state.get(), &zone.get()).len()).unwrap_or(0));
    let order = RowOrder::of("table.machines");
    let entries = move |all: &Vec<MachineOut>| {
        let mut rows = matching(all, &search.get(), state.get(), &zone.get());
        order.apply(&mut rows, |machine| machine.id.to_string());
        rows.into_iter().take(limit.get()).map(|machine| (machine.id.to_string(), machine.clone())).collect()
    };
    let has_zones = memo(move || roster.map(|all| all.iter().any(|machine| machine.zone.is_some())));
    let has_rows = memo(move || total.get() > 0);
    let row = move |machine: &MachineOut| {
        // Each response keeps the age current.
        roster.map(|_| ());
        views::roster::row(machine, has_zones.get() == Some(true), selected.get() == Some(machine.id), age_s)
    };
    let rows = move || keyed(move || roster.or_default(entries), row);
    let (is_empty, is_adding) = (memo(move || roster.map(Vec::is_empty) == Some(true)), RwSignal::new(false));
    view! {
        <section aria-labelledby="machines-title" data-testid="machines">
            <div class="title">
                <h2 id="machines-title" tabindex="-1">"Machines"</h2>
                <button
                    type="button"
                    class="needs-admin"
                    hidden=flag(move || is_empty.get())
                    aria-expanded=text(move || is_adding.get().to_string())
                    on:click=click(move |_| is_adding.update(|is_adding| *is_adding = !*is_adding))
                >
                    "Add a machine"
                </button>
                {curl_for("List the machines", "/machines".to_owned())}
            </div>
            {part(move || roster.status("the machines"))}
            {part(move || (is_empty.get() || is_adding.get()).then(|| instructions(session, is_empty.get())))}
            <div hidden=flag(move || is_empty.get())>
                <div class="deeds">
                    {search_field("Search machines", search)}
                    {part(move || roster.map(|all| views::roster::state_filter(all, state.get(), &zone.get())))}
                    {zone_filter(roster, state, zone)}
                </div>
                {part(move || Some(views::roster::table(has_rows.get().then(rows), has_zones.get()?)))}
                {show_more(limit, total)}
            </div>
        </section>
    }
    .into_any()
}

/// Renders a list of the zones, if there are any. An empty `chosen` means all.
fn zone_filter(roster: Roster, state: RwSignal<Option<MachineState>>, chosen: RwSignal<String>) -> AnyView {
    let zones = memo(move || {
        let named =
            |all: &Vec<MachineOut>| all.iter().filter_map(|it| Some(it.zone.as_ref()?.to_string())).collect::<Vec<_>>();
        let zones = roster.map(named).into_iter().flatten().chain([chosen.get()]);
        Vec::from_iter(zones.filter(|zone| !zone.is_empty()).collect::<BTreeSet<_>>())
    });
    let choose = move |zone: String| drop(location().set_hash(&route::machines_in_zone(state.get_untracked(), &zone)));
    let option = move |zone: String| {
        let label = zone.clone();
        view! { <option prop:selected=move || *chosen.read() == zone>{label}</option> }
    };
    view! {
        <select aria-label="Zone" hidden=flag(move || zones.read().is_empty()) on:change=move |event| choose(event_target_value(&event))>
            <option value="" prop:selected=move || chosen.read().is_empty()>"All zones"</option>
            {rows(move || zones.get(), String::clone, option)}
        </select>
    }
    .into_any()
}

/// Explains how to add a machine.
fn instructions(session: Session, is_first: bool) -> AnyView {
    let steps = move || {
        Some(match (session.in_cluster.get()?, user::has_downloads()) {
            (true, true) => installation(session),
            (true, false) => invitation(session),
            (false, _) => link(session),
        })
    };
    view! {
        <div class="add-machine" data-testid="add-machine">
            <h3>{if is_first { "No machines yet" } else { "Add a machine" }}</h3>
            {part(steps)}
        </div>
    }
    .into_any()
}

/// Returns the address of the server's origin peer, as other hosts are likely to reach it.
fn origin_address(session: Session) -> String {
    let origin = session.model.with(|model| {
        model.overview()?.peers.values().find(|peer| peer.state == PeerState::Origin).map(|peer| peer.addr)
    });
    match origin {
        Some(addr) if addr.ip().is_unspecified() => {
            format!("{}:{}", location().hostname().unwrap_or_default(), addr.port())
        }
        Some(addr) => addr.to_string(),
        None => "SERVER:PEER_PORT".to_owned(),
    }
}

/// Renders the steps for a cluster whose server offers the installer.
fn installation(session: Session) -> AnyView {
    let invite = Signal::derive(move || {
        vec![Command::plain(format!("sudo grapevine cluster invite --address {}", origin_address(session)))]
    });
    let url = format!("{}/install", server_url::api());
    let line = format!("curl … {url}/install.sh && … | sudo sh install.sh --from {url} --invitation-file -");
    view! {
        <p>"1. Create an invitation on the server."</p>
        <Commands commands=invite />
        <p>"2. On the new machine, run the install line that it prints, which has the invitation and a checksum."</p>
        <pre class="output">{line}</pre>
    }
    .into_any()
}

/// Renders the steps for a cluster, which refuses machines that have not been invited.
fn invitation(session: Session) -> AnyView {
    let invite = Signal::derive(move || {
        vec![Command::plain(format!("grapevine cluster invite --address {}", origin_address(session)))]
    });
    let start =
        Signal::stored(vec![Command::plain("grapevine peer --host 0.0.0.0 --port 9201 --data-dir machine".to_owned())]);
    view! {
        <p>"1. Create an invitation on the machine that created the cluster, with its "<code>"--data-dir"</code>"."</p>
        <Commands commands=invite />
        <p>
            "2. On the new machine, run the "<code>"grapevine cluster join"</code>" command that it prints, adding "
            <code>"--data-dir machine"</code>"."
        </p>
        <p>"3. Start a peer there. It appears here with its first report."</p>
        <Commands commands=start />
    }
    .into_any()
}

/// Renders the steps for a server that accepts any peer.
fn link(session: Session) -> AnyView {
    let start = Signal::derive(move || {
        vec![Command::plain(format!(
            "grapevine peer --port 9201 --data-dir machine --peer {}",
            origin_address(session)
        ))]
    });
    view! {
        <p>"Start a peer that connects to this server. It appears here with its first report."</p>
        <Commands commands=start />
        <p>
            "For other hosts, create a cluster with "<code>"grapevine cluster init"</code>
            ", start the server with "<code>"--peer-host 0.0.0.0"</code>
            " and enrol each host with "<code>"grapevine cluster invite"</code>"."
        </p>
        <p>"To link peers that are already running, start the server with "<code>"--peer HOST:PORT"</code>"."</p>
    }
    .into_any()
}

//! The panel of the Live view that colours the map by what the machines run under a service or name.

use std::collections::BTreeSet;

use dashboard::layout::overlay::Overlay;
use dashboard::layout::zones::Zones;
use dashboard::model::Model;
use dashboard::releases::{self, map, qualified, services};
use dashboard::route::Tab;
use dashboard::small_map::SmallMap;
use dashboard::views;
use gloo_timers::future::TimeoutFuture;
use grapevine_control::wire::machine::MachineOut;
use grapevine_control::wire::release_status::{ReleaseOut, page_of};
use leptos::prelude::*;
use shared::ids::PeerId;
use shared::wire::event::PeerState;

use crate::components::reactive::{effect, flag, memo, part, rows};
use crate::findings::Findings;
use crate::refetch::{Fetched, refetch_on_events};
use crate::rest;
use crate::session::Session;

const CHANGING: &str = "Whatever is changing";
const NOTHING: &str = "Nothing";

/// Returns the choices under which a name can be shown. None can be mistaken for another, because only a name has no space
/// before its first slash.
fn choices(release: &ReleaseOut) -> impl Iterator<Item = String> {
    services::of(release).map(|service| format!("Service {service}")).into_iter().chain([qualified(release)])
}

pub(crate) fn panel(session: Session) -> AnyView {
    let Findings { releases: all, overlay, running, .. } = expect_context();
    let choice = RwSignal::new(CHANGING.to_owned());
    let options = memo(move || {
        let options: BTreeSet<_> = all.or_default(|all| all.iter().flat_map(choices).collect());
        [CHANGING, NOTHING].map(str::to_owned).into_iter().chain(options).collect::<Vec<_>>()
    });
    // The name's ID, and when its open rollout began.
    let subject = memo(move || {
        let choice = Some(choice.get()).filter(|it| options.read().contains(it)).unwrap_or_else(|| CHANGING.to_owned());
        let is_chosen = |release: &&ReleaseOut| choice == CHANGING || choices(release).any(|it| it == choice);
        let identify = |it: &ReleaseOut| (it.id.clone(), it.open_stages().map(|stages| stages.started_at.clone()));
        all.map(|all| map::foremost(all.iter().filter(is_chosen)).map(identify))?
    });
    let is_on_map = memo(move || session.tab() == Tab::Live && !session.view().has_rings);
    let id = memo(move || subject.get().filter(|_| is_on_map.get()).map(|(id, _)| id));
    let fetched = Fetched::<ReleaseOut>::new();
    let input = move || id.get().filter(|_| !document().hidden());
    refetch_on_events(session, input, fetched, move |id| async move { fetched.set(rest::releases::get(&id).await) });
    let release = memo(move || fetched.map(Clone::clone).filter(|release| id.read().as_ref() == Some(&release.id)));
    let peers = memo(move || session.model.with(peers));
    let zones = track_roster(session, running);
    effect(move || {
        let marks = release.read().as_ref().map_or_else(Overlay::default, |it| map::overlay(it, &peers.read()));
        overlay.set(Overlay { zones: zones.get(), ..marks });
    });
    return_to_map(session, memo(move || subject.get().and_then(|(_, rollout)| rollout)));
    let link = |release: &ReleaseOut| {
        view! { <a class="name" href=page_of(&release.name())>{qualified(release)}</a>{views::releases::versions(release)} }
    };
    let summary = |release: &ReleaseOut| {
        let lines = map::lines(release).into_iter().map(|line| view! { <li>{line}</li> });
        view! { {views::releases::status(release)}<ul class="muted" tabindex="0" aria-label="Machines by zone" data-testid="map-machines">{lines.collect::<Vec<_>>()}</ul> }
    };
    view! {
        <section class="on-map" aria-label="What the machines run" data-testid="map-release" hidden=flag(move || !is_on_map.get())>
            <div class="title">
                {part(move || release.read().as_ref().map(link))}
                <label class="muted">
                    "Colour by "
                    <select id="map-choice" on:change=move |event| choice.set(event_target_value(&event))>
                        {rows(move || options.get(), String::clone, |option| view! { <option value=option.clone()>{option.clone()}</option> })}
                    </select>
                </label>
            </div>
            {part(move || id.get().and_then(|_| fetched.status("this name")))}
            {part(move || release.read().as_ref().map(summary))}
        </section>
    }
    .into_any()
}

/// Keeps `running` up to date while Live is shown, and returns the machines' zones.
fn track_roster(session: Session, running: RwSignal<SmallMap<PeerId, String>>) -> Memo<Zones> {
    let roster = Fetched::<Vec<MachineOut>>::new();
    let input = move || (session.tab() == Tab::Live && !document().hidden()).then_some(());
    refetch_on_events(session, input, roster, move |()| async move {
        let fetched = rest::fleet::roster().await;
        // Parsing a large roster delays the animation. A millisecond for each machine makes such requests rare.
        let pause_ms = fetched.as_ref().map_or(0, |all| u32::try_from(all.len()).unwrap_or(0));
        roster.set(fetched);
        TimeoutFuture::new(pause_ms).await;
    });

    effect(move || {
        let mut lines = SmallMap::new();
        roster.map(|all| {
            for (id, line) in all.iter().filter_map(|machine| Some((machine.id, releases::running(machine)?))) {
                lines.put(id, line);
            }
        });
        running.set(lines);
    });
    let zone = |machine: &MachineOut| Some((machine.id, machine.zone.clone()?));
    memo(move || roster.or_default(|all| Zones::of(&all.iter().filter_map(zone).collect::<Vec<_>>())))
}

fn peers(model: &Model) -> Vec<PeerId> {
    let peers = model.overview().into_iter().flat_map(|overview| &overview.peers);
    peers.filter(|(_, view)| view.state != PeerState::Origin).map(|(id, _)| *id).collect()
}

/// Leaves the ripple of the newest upload when a rollout begins.
fn return_to_map(session: Session, rollout: Memo<Option<String>>) {
    let mut seen = rollout.get_untracked();
    effect(move || {
        let is_new = rollout.with(|now| now.is_some() && *now != std::mem::replace(&mut seen, now.clone()));
        let view = untrack(|| session.view());
        if is_new && view.has_rings && view.file.is_none() {
            drop(location().set_hash(Tab::Live.address()));
        }
    });
}

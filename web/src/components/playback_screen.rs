//! The playback screen: transport controls, topology graph and propagation trace.

use std::time::Duration;

use dashboard::route::Ripple;
use dashboard::views;
use leptos::callback::{Callable, Callback};
use leptos::prelude::*;
use shared::ids::FileId;

use crate::components::peer_graph::{PeerGraph, SelectedPeers};
use crate::components::player::{AtEnd, Controls};
use crate::components::reactive::{Part, Text, click, flag, memo, part, text};

/// Playback speeds in thousandths of real time, with their labels.
const SPEEDS: [(u32, &str); 5] =
    [(1, "1/1000"), (10, "1/100"), (100, "1/10"), (1000, "real time"), (10_000, "10 times")];
/// The duration of a single step: roughly one link's latency.
const STEP: Duration = Duration::from_millis(10);

/// Shows a recording or simulation with its playback controls.
#[component]
pub fn PlaybackScreen(
    controls: Controls,
    /// Returns a file's display name.
    name: Callback<FileId, String>,
    /// Whether peers download file content. Simulated peers do not.
    has_bytes: bool,
    /// The file to trace. Defaults to the most recently changed file.
    file: Signal<Option<FileId>>,
    /// The formatted playback time.
    clock: Text,
    /// An activity histogram to draw above the seek bar.
    #[prop(optional)]
    strip: Option<Part>,
    /// Extra controls to show with the playback buttons.
    #[prop(optional)]
    more: Option<AnyView>,
    chosen: SelectedPeers,
) -> impl IntoView {
    // `None` shows the map, `Some(true)` a trace by hops and `Some(false)` a trace by time.
    let rings = RwSignal::new(None);
    let latest = memo(move || file.get().or_else(|| controls.model.with(|model| model.latest_file().cloned())));
    let has_trace =
        move || latest.get().is_some_and(|file| controls.model.with(|model| views::trace::is_available(model, &file)));
    let trace = part(move || {
        let file = latest.get()?;
        controls.model.with(|model| views::trace::summary(model, &file, &name.run(file.clone()), has_bytes))
    });
    view! {
        <div class="stage">
            <Transport controls=controls clock=clock strip=strip more=more />
            <div class="picture">
                <PeerGraph
                    model=controls.model
                    ripple=Signal::derive(move || Some(Ripple { file: latest.get()?, is_by_hops: rings.get()? }))
                    stale=Signal::derive(|| false)
                    chosen=chosen
                    pointed=RwSignal::default()
                />
                <div class="modes">
                    {[("Map", None), ("Ripple", Some(false)), ("Hops", Some(true))].map(|(name, wanted)| {
                        let is_on = move || rings.get() == wanted;
                        let press = move |_| rings.set(wanted);
                        view! {
                            <button type="button" aria-pressed=text(move || is_on().to_string()) on:click=click(press)>
                                {name}
                            </button>
                        }
                    }).collect_view()}
                </div>
            </div>
            <section
                class="way-of-file"
                aria-label="Propagation trace"
                data-testid="shown-way"
                hidden=flag(move || !has_trace())
            >
                {trace}
            </section>
        </div>
    }
}

fn histogram(bars: Part) -> AnyView {
    view! { <svg viewBox="0 0 100 100" preserveAspectRatio="none" aria-hidden="true">{bars}</svg> }.into_any()
}

/// The play, pause, step, speed and seek controls.
#[component]
fn Transport(controls: Controls, clock: Text, strip: Option<Part>, more: Option<AnyView>) -> impl IntoView {
    let Controls { now, end, plays, speed, goal, is_live, at_end, .. } = controls;
    let is_playing = memo(move || is_live.get() || plays.get() || goal.get().is_some_and(|goal| goal != now.get()));
    let toggle = move |_| {
        let was_playing = is_playing.get_untracked();
        let is_over = !was_playing && now.get_untracked() >= end.get_untracked();
        let restart_at = match at_end.get_untracked() {
            AtEnd::Now if is_over => return is_live.set(true),
            AtEnd::Again(length) if is_over => Some(end.get_untracked().saturating_sub(length)),
            _ => None,
        };
        is_live.set(false);
        goal.set(restart_at);
        plays.set(!was_playing);
    };
    let step = move |_| {
        is_live.set(false);
        plays.set(false);
        goal.set(Some(now.get_untracked() + STEP));
    };
    let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    let seek = move |event| {
        is_live.set(false);
        goal.set(event_target_value(&event).parse().ok().map(Duration::from_millis));
    };
    let set_speed = move |event| speed.set(event_target_value(&event).parse().unwrap_or(1000));
    view! {
        <div class="transport" role="group" aria-label="Time">
            <button type="button" class="primary" on:click=click(toggle)>
                {text(move || match at_end.get() {
                    _ if is_playing.get() => "Pause",
                    AtEnd::Again(_) if now.get() >= end.get() => "Play again",
                    AtEnd::Again(_) | AtEnd::Now => "Play",
                })}
            </button>
            <button type="button" data-repeats on:click=click(step)>"Step"</button>
            <label>
                <span class="hidden">"Speed"</span>
                <select prop:value=move || speed.get().to_string() on:change=set_speed>
                    {SPEEDS.map(|(speed, name)| view! { <option value=speed.to_string()>{name}</option> }).collect_view()}
                </select>
            </label>
            <output data-testid="now">{clock}</output>
            {more}
            <div class="moment">
                {strip.map(histogram)}
                <input
                    type="range"
                    aria-label="Playback position"
                    data-testid="moment"
                    min="0"
                    max=text(move || millis(end.get()).to_string())
                    prop:value=move || millis(goal.get().unwrap_or_else(|| now.get())).to_string()
                    on:input=seek
                />
            </div>
        </div>
    }
}

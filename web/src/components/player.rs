//! Plays a recording or simulation, advancing it on each animation frame within a time budget.

use std::time::Duration;

use dashboard::model::Model;
use dashboard::playback::Playback;
use leptos::leptos_dom::helpers::request_animation_frame;
use leptos::prelude::*;

use crate::components::peer_graph::now_ms;
use crate::components::reactive::effect;

/// Playback's time budget per frame. At 60 fps a frame lasts 16 ms, and drawing needs the rest.
const BUDGET_MS: f64 = 9.0;
/// The time budget per frame while seeking, when only the clock is redrawn.
const SEEK_BUDGET_MS: f64 = 50.0;
/// Cap on the elapsed time per frame, so that playback does not jump after the tab was hidden.
const LONGEST_FRAME_MS: f64 = 100.0;

/// Playback state and controls. Copies share state.
#[derive(Debug, Clone, Copy)]
pub struct Controls {
    /// The network state at the current playback position.
    pub model: RwSignal<Model>,
    /// The current playback position.
    pub now: RwSignal<Duration>,
    /// The total duration of the recording or simulation.
    pub end: RwSignal<Duration>,
    /// Whether playback is running.
    pub plays: RwSignal<bool>,
    /// Playback speed in thousandths: 1000 is real time.
    pub speed: RwSignal<u32>,
    /// The position to seek to, if a seek is in progress.
    pub goal: RwSignal<Option<Duration>>,
    /// Whether the player is following live events.
    pub is_live: RwSignal<bool>,
    pub at_end: RwSignal<AtEnd>,
}

/// The effect of pressing Play at the end of a recording.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AtEnd {
    /// Rewind by this duration and play again.
    Again(Duration),
    /// Follow live events.
    Now,
}

/// Drives a [`Playback`] source. Copies share state.
#[derive(Debug)]
pub struct Player<F: 'static> {
    pub controls: Controls,
    source: StoredValue<F, LocalStorage>,
    last_frame_ms: StoredValue<f64>,
    frame_is_due: StoredValue<bool>,
}

impl<F> Clone for Player<F> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<F> Copy for Player<F> {}

impl<F: Playback + Default> Player<F> {
    /// Takes the playback source, leaving an empty one.
    pub fn take(self) -> F {
        self.source.try_update_value(std::mem::take).unwrap_or_default()
    }
}

impl<F: Playback> Player<F> {
    /// Creates a player that advances only while `is_visible` is true.
    pub fn new(source: F, is_visible: Signal<bool>, at_end: AtEnd) -> Self {
        let controls = Controls {
            model: RwSignal::new(Model::default()),
            now: RwSignal::new(source.now()),
            end: RwSignal::new(source.end()),
            plays: RwSignal::new(true),
            speed: RwSignal::new(1000),
            goal: RwSignal::new(None),
            is_live: RwSignal::new(false),
            at_end: RwSignal::new(at_end),
        };
        let (source, last_frame_ms) = (StoredValue::new_local(source), StoredValue::new(0.0));
        let player = Self { controls, source, last_frame_ms, frame_is_due: StoredValue::new(false) };
        effect(move || {
            if is_visible.get() && (controls.plays.get() || controls.goal.get().is_some()) {
                if !player.frame_is_due.get_value() {
                    player.last_frame_ms.set_value(now_ms()); // exclude the time spent paused
                }
                player.request_frame(is_visible);
            }
        });
        player
    }

    /// Replaces the playback source and starts playing it.
    pub fn begin(self, source: F) {
        self.source.set_value(source);
        self.controls.model.set(Model::default());
        self.controls.goal.set(None);
        self.controls.plays.set(true);
    }

    /// Modifies the playback source and refreshes the current position.
    pub fn update(self, change: impl FnOnce(&mut F)) {
        self.source.update_value(change);
        self.controls.goal.set(Some(self.controls.now.get_untracked()));
    }

    /// Modifies the playback source and jumps to its end, animating hops only if `is_visible` is set.
    pub fn show_all(self, is_visible: bool, change: impl FnOnce(&mut F)) {
        let Controls { model, now, end, .. } = self.controls;
        self.source.update_value(|source| {
            change(source);
            source.advance(source.end(), &|| true);
            model.update(|model| _ = source.tell(model, is_visible));
            now.set(source.now());
            end.set(source.end());
        });
    }

    pub fn read<T>(self, read: impl FnOnce(&F) -> T) -> T {
        self.source.with_value(read)
    }

    fn request_frame(self, is_visible: Signal<bool>) {
        if self.frame_is_due.get_value() {
            return;
        }
        self.frame_is_due.set_value(true);
        request_animation_frame(move || {
            // Stop if the component has been unmounted.
            if self.frame_is_due.try_set_value(false).is_some() {
                return;
            }
            self.show_frame();
            let Controls { plays, goal, .. } = self.controls;
            if is_visible.get_untracked() && (plays.get_untracked() || goal.get_untracked().is_some()) {
                self.request_frame(is_visible);
            }
        });
    }

    fn show_frame(self) {
        let Controls { model, now, end, plays, speed, goal, is_live, at_end } = self.controls;
        let began_ms = now_ms();
        let passed_ms = (began_ms - self.last_frame_ms.get_value()).clamp(0.0, LONGEST_FRAME_MS);
        self.last_frame_ms.set_value(began_ms);
        let passed = Duration::from_secs_f64(passed_ms / 1000.0) * speed.get_untracked() / 1000;
        let seek_target = goal.get_untracked();
        self.source.update_value(|source| {
            let until = seek_target.unwrap_or_else(|| source.now() + passed);
            if until < source.now() {
                source.rewind();
                model.update_untracked(|model| *model = Model::default());
            }
            let budget_ms = if seek_target.is_some() { SEEK_BUDGET_MS } else { BUDGET_MS };
            source.advance(until, &|| now_ms() - began_ms < budget_ms);
            let changed =
                model.try_update_untracked(|model| source.tell(model, seek_target.is_none())).unwrap_or(false);
            now.set(source.now());
            end.set(source.end());
            let is_over = source.now() >= source.end();
            if seek_target.is_none() {
                if changed {
                    model.notify();
                }
            } else if source.now() >= until || is_over {
                goal.set(None);
                model.notify();
            }
            if is_over {
                let was_playing = plays.get_untracked() && seek_target.is_none();
                plays.set(false);
                if was_playing && at_end.get_untracked() == AtEnd::Now {
                    is_live.set(true);
                }
            }
        });
    }
}

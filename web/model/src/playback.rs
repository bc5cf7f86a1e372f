//! Playback interface shared by simulations and server recordings.

use std::time::Duration;

use crate::model::Model;

/// A seekable source of events. The position starts at zero and moves only when the caller advances it.
pub trait Playback {
    /// Returns the playback position.
    fn now(&self) -> Duration;

    /// Returns the total duration.
    fn end(&self) -> Duration;

    fn rewind(&mut self);

    /// Advances the position to `until`, stopping early if the callback returns `false`.
    fn advance(&mut self, until: Duration, may_go_on: &dyn Fn() -> bool);

    /// Applies the events since the previous call to `model`, and returns whether there were any.
    ///
    /// Pass a fresh model after [`Playback::rewind`]. See [`Model::apply`] for `is_visible`.
    fn tell(&mut self, model: &mut Model, watched: bool) -> bool;
}

//! Shows a wait on standard error. A terminal gets a bar and the machines that are changing, in place. A pipe gets lines.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal as _, Write as _};
use std::time::Duration;

use grapevine_control::wire::facts::{ActivityState, Changing};
use grapevine_control::wire::rollout::{StagesOut, StagesState};
use grapevine_control::wire::vitals::Step;
use indicatif::{ProgressBar, ProgressStyle};
use shared::format::{counted, natural, printable};
use tokio::time::Instant;

use crate::progress::BARS;
use crate::rollout;
use crate::terminal::align;

/// How long a check must keep failing before a pipe hears of it. Most services fail their first checks.
const ERROR_DELAY: Duration = Duration::from_secs(2);
const MAX_MACHINES: usize = 8;
const TICK: Duration = Duration::from_millis(500);

/// How often a pipe gets a line whose [`Cadence`] is periodic.
const LINE_INTERVAL: Duration = Duration::from_secs(5);
/// How long a line must stay the same before a pipe gets it, if its [`Cadence`] asks for that.
const LULL: Duration = Duration::from_secs(2);

/// The state of a wait at one instant.
#[derive(Debug, Default)]
pub(crate) struct Frame {
    pub(crate) line: String,
    pub(crate) cadence: Cadence,
    pub(crate) done: u64,
    pub(crate) total: u64,
    pub(crate) changing: Vec<Changing>,
}

impl Frame {
    /// Shows an open rollout, or the machines that have yet to leave one that has ended.
    pub(super) fn of_rollout(owner: &str, name: &str, stages: &StagesOut) -> Self {
        // A rollout runs without a trial for a moment before every stage.
        let is_lull = stages.state == StagesState::Running && stages.trying.is_empty();
        Self {
            line: if stages.is_open() {
                rollout::progress(owner, name, stages)
            } else {
                rollout::reverting(owner, name, stages).unwrap_or_default()
            },
            cadence: if is_lull { Cadence::Lasting } else { Cadence::Each },
            done: stages.healthy as u64,
            total: stages.machines as u64,
            changing: stages.changing.clone(),
        }
    }
}

/// When a pipe gets a line that has changed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Cadence {
    #[default]
    Each,
    /// Only if it lasts.
    Lasting,
    Periodic,
    /// Only a terminal gets it.
    InPlace,
}

/// Erases its bar when it is dropped.
#[derive(Debug)]
pub(super) struct Board {
    state: State,
    /// The latest line, and since when it has been the same.
    current: (String, Instant),
    /// When the next periodic line is due.
    due: Instant,
}

#[derive(Debug, Default)]
struct State {
    bar: Option<ProgressBar>,
    printed: String,
    /// Since when each machine's start has been failing. `None` once that has been printed.
    failing: BTreeMap<String, Option<Instant>>,
}

impl Drop for Board {
    fn drop(&mut self) {
        self.state.bar.iter().for_each(ProgressBar::finish_and_clear);
    }
}

pub(super) fn is_in_place() -> bool {
    io::stderr().is_terminal() && std::env::var_os("TERM").is_some_and(|term| term != "dumb")
}

impl Board {
    pub(super) fn new() -> Self {
        let now = Instant::now();
        Self { state: State::default(), current: (String::new(), now), due: now + LINE_INTERVAL }
    }

    /// Returns whether `frame` differs from the one before, or has a machine in a step that ends by itself, such as a soak.
    pub(super) fn is_progress(&self, Frame { line, changing, .. }: &Frame) -> bool {
        let has_deadline = |Changing { activity, .. }: &Changing| {
            activity.state == ActivityState::Soaking || activity.step.is_some_and(|step| step != Step::Unpacking)
        };
        *line != self.current.0 || changing.iter().any(has_deadline)
    }

    pub(super) fn show(&mut self, mut frame: Frame) {
        let now = Instant::now();
        if frame.line != self.current.0 {
            self.current = (frame.line.clone(), now);
        }
        if frame.line.is_empty() {
            return;
        }
        frame.changing.sort_by_cached_key(|it| (it.activity.seconds_left.is_none(), natural(&it.name)));
        if is_in_place() {
            return self.state.draw(&frame);
        }

        let is_due = match frame.cadence {
            Cadence::Each => true,
            Cadence::Lasting => now >= self.current.1 + LULL,
            Cadence::Periodic => now >= self.due,
            Cadence::InPlace => false,
        };
        if is_due {
            self.due = now + LINE_INTERVAL;
        }
        for line in self.state.news(frame, is_due, now) {
            // Standard error may be closed.
            drop(writeln!(io::stderr(), "{line}"));
        }
    }
}

impl State {
    fn draw(&mut self, Frame { line, done, total, changing, .. }: &Frame) {
        let (shown, others) = changing.split_at(changing.len().min(MAX_MACHINES));
        let rows = align(shown.iter().map(|it| [it.name.clone(), it.activity.describe().unwrap_or_default()]));
        let more = (!others.is_empty()).then(|| format!("and {}", counted(others.len() as u64, "more machine")));
        let text = rows.into_iter().chain(more).fold(printable(line), |text, row| format!("{text}\n  {row}"));

        let bar = self.bar.get_or_insert_with(|| {
            let style = ProgressStyle::with_template("[{bar:24}] {elapsed} {msg}");
            let bar = BARS
                .add(ProgressBar::new(1))
                .with_style(style.unwrap_or_else(|_invalid| ProgressStyle::default_bar()).progress_chars("=> "));
            bar.enable_steady_tick(TICK);
            bar
        });
        bar.update(|state| {
            state.set_len((*total).max(1));
            state.set_pos(*done);
        });
        bar.set_message(text);
    }

    /// Has the frame's line only if it `is_due` and has changed.
    fn news(&mut self, Frame { line, changing, .. }: Frame, is_due: bool, now: Instant) -> Vec<String> {
        let mut lines = Vec::new();
        if is_due && line != self.printed {
            lines.push(printable(&line));
            self.printed = line;
        }

        let before = std::mem::take(&mut self.failing);
        for Changing { name, activity } in changing.into_iter().take(MAX_MACHINES) {
            let Some(seconds_left) = activity.seconds_left else { continue };
            let mut since = before.get(&name).copied().unwrap_or(Some(now));
            // Otherwise the failure itself is about to say the same.
            let has_time = seconds_left > ERROR_DELAY.as_secs();
            if since.take_if(|since| has_time && now >= *since + ERROR_DELAY).is_some() {
                lines.extend(activity.describe().map(|text| format!("  {}: {text}", printable(&name))));
            }
            self.failing.insert(name, since);
        }
        lines
    }
}

#[cfg(test)]
mod tests {
    use grapevine_control::wire::facts::{ActivityOut, ActivityState};

    use super::*;

    /// Returns what a pipe gets while a check fails once a second, for `timeout_s`.
    fn printed(timeout_s: u64) -> Vec<String> {
        let mut state = State::default();
        let began = Instant::now();
        let at = |second: u64| {
            let activity = ActivityOut {
                error: Some(format!("refused at {second}")),
                seconds_left: Some(timeout_s - second),
                ..ActivityOut::of(ActivityState::Updating)
            };
            let changing = vec![Changing { name: "web-1".to_owned(), activity }];
            state.news(
                Frame { line: "stage 1".to_owned(), changing, ..Frame::default() },
                true,
                began + Duration::from_secs(second),
            )
        };
        (0..timeout_s).flat_map(at).collect()
    }

    #[test]
    fn pipe_gets_a_lasting_error_once_unless_the_failure_is_imminent() {
        assert_eq!(printed(60), ["stage 1", "  web-1: updating: last error: refused at 2; 58 s left"]);
        assert_eq!(printed(3), ["stage 1"]);
    }
}

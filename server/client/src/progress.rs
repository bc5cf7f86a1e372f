//! Shows progress on standard error: a bar on a terminal, and an occasional line elsewhere.

use std::io::{self, Write as _};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use indicatif::{MultiProgress, ProgressBar, ProgressFinish, ProgressStyle};
use shared::format::{bytes, printable};

const LINE_INTERVAL: Duration = Duration::from_secs(5);

/// The bars on standard error.
pub(crate) static BARS: LazyLock<MultiProgress> = LazyLock::new(MultiProgress::new);

/// Hides the bars while `print` writes to standard error.
pub(crate) fn suspend(print: impl FnOnce()) {
    BARS.suspend(print);
}

#[derive(Debug)]
pub(crate) struct Progress {
    bar: ProgressBar,
    action: &'static str,
    printed_at: Instant,
    printed: String,
}

impl Progress {
    /// The bar disappears when this is dropped.
    pub(crate) fn new(action: &'static str) -> Self {
        let style = ProgressStyle::with_template("{prefix} [{bar:24}] {elapsed} {wide_msg}");
        let style = style.unwrap_or_else(|_invalid| ProgressStyle::default_bar()).progress_chars("=> ");
        let bar = ProgressBar::new(1).with_style(style).with_prefix(action).with_finish(ProgressFinish::AndClear);
        Self { bar: BARS.add(bar), action, printed_at: Instant::now(), printed: String::new() }
    }

    pub(crate) fn set_bytes(&mut self, done: u64, total: u64) {
        self.set(done, total, format!("{} of {}", bytes(done), bytes(total)));
    }

    pub(crate) fn set(&mut self, done: u64, total: u64, text: String) {
        if !self.bar.is_hidden() {
            self.bar.update(|state| {
                state.set_len(total.max(1));
                state.set_pos(done);
            });
            self.bar.set_message(printable(&text));
        } else if self.printed_at.elapsed() >= LINE_INTERVAL && text != self.printed {
            // Standard error may be closed.
            drop(writeln!(io::stderr(), "{}: {}", self.action, printable(&text)));
            (self.printed_at, self.printed) = (Instant::now(), text);
        }
    }
}

//! Logging setup. Common field names: `peer.id`, `peer.addr`, `file.id`, `error`, `duration_ms`, `offences`.

mod directives;
mod plain;
mod targets;

use std::ffi::OsStr;
use std::io::{self, IsTerminal, Write};
use std::sync::Once;

use clap::ValueEnum;
use grapevine_base::text::unquote;
use rustix::process::{Signal, getpid, kill_process};
use tracing::warn;
use tracing_subscriber::filter::{LevelFilter, filter_fn};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

/// Log output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// Human-readable text.
    Human,
    /// One JSON object per line.
    Json,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogOutput {
    /// Standard error. If the pipe closes (`2>&1 | head`), the process sends itself SIGTERM and shuts down gracefully.
    /// This replaces SIGPIPE, which Rust ignores.
    Terminal,
    /// Formats log lines and discards them, so that benchmarks still include the cost of logging.
    Nowhere,
}

/// Initialises logging to `output`. `no_color` is the value of `NO_COLOR`.
///
/// `RUST_LOG` sets the filter. The default is `info`. The clients for RabbitMQ, PostgreSQL and S3 are always silenced,
/// because their callers already report failures.
pub fn start(format: LogFormat, no_color: Option<&OsStr>, output: LogOutput) {
    let variable = std::env::var("RUST_LOG").unwrap_or_default();
    let (directives, unknown) = directives::parse(unquote(&variable));
    let directives = directives
        .with_targets(["lapin", "object_store", "deadpool.postgres"].map(|client| (client, LevelFilter::OFF)));
    let max_level = directives.iter().map(|(_, level)| level).chain(directives.default_level()).max();
    // `filter_fn` evaluates each call site once and caches the result.
    let filter = filter_fn(move |site| *site.level() <= targets::level(&directives, site.target()));
    let subscriber =
        tracing_subscriber::registry().with(filter.with_max_level_hint(max_level.unwrap_or(LevelFilter::OFF)));
    // Reporting a failed write on the same broken stream would panic.
    let lines = tracing_subscriber::fmt::layer().with_target(false).log_internal_errors(false);
    let is_coloured = is_coloured(io::stderr().is_terminal(), no_color);
    let lines = lines.with_ansi(is_coloured).with_writer(move || output);
    match format {
        LogFormat::Human if is_coloured => subscriber.with(lines).init(),
        LogFormat::Human => {
            let lines = lines.with_ansi_sanitization(false).with_writer(move || plain::Escaping(output));
            subscriber.with(lines.with_timer(plain::CachedTime)).init();
        }
        LogFormat::Json => subscriber.with(lines.json().event_format(targets::StableJson)).init(),
    }
    for directive in unknown {
        warn!("RUST_LOG has no valid level in {directive:?}; use off, error, warn, info, debug, trace or MODULE=LEVEL");
    }
}

/// Returns whether to colour the log. Any non-empty `NO_COLOR` disables colour (<https://no-color.org>).
fn is_coloured(terminal: bool, no_color: Option<&OsStr>) -> bool {
    terminal && no_color.is_none_or(OsStr::is_empty)
}

impl Write for LogOutput {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = match self {
            Self::Terminal => io::stderr().write(bytes),
            Self::Nowhere => Ok(bytes.len()),
        };
        if written.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::BrokenPipe) {
            static SIGNALLED: Once = Once::new();
            SIGNALLED.call_once(|| {
                // If signalling fails, keep running without logs.
                let _sent = kill_process(getpid(), Signal::TERM);
            });
        }
        written
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Self::Terminal => io::stderr().flush(),
            Self::Nowhere => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn non_empty_no_color_disables_colour() {
        assert!(is_coloured(true, None));
        assert!(is_coloured(true, Some(OsStr::new(""))));
        assert!(!is_coloured(true, Some(OsStr::new("0"))));
        assert!(!is_coloured(false, None));
    }
}

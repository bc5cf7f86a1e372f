//! Parses `RUST_LOG` so that a mistake in it never silences the log.

use tracing_subscriber::filter::{LevelFilter, Targets};

/// Returns the filter, and the directives that were not understood. With any of those, or without any directive, the
/// default level is `info` unless `text` sets one.
pub(super) fn parse(text: &str) -> (Targets, Vec<&str>) {
    let (mut targets, mut unknown) = (Targets::new(), Vec::new());
    for directive in text.split(',').map(str::trim).filter(|directive| !directive.is_empty()) {
        if let Some((target, name)) = directive.split_once('=') {
            match level(name) {
                Some(level) => targets = targets.with_target(target.trim(), level),
                None => unknown.push(directive),
            }
        } else if let Some(level) = level(directive) {
            targets = targets.with_default(level);
        } else {
            // A bare module name enables all its levels. Another word may be a library or a mistyped level.
            targets = targets.with_target(directive, LevelFilter::TRACE);
            if !(directive.contains("::") || directive == "server" || directive.starts_with("grapevine")) {
                unknown.push(directive);
            }
        }
    }
    if targets.default_level().is_none() && (!unknown.is_empty() || targets.iter().next().is_none()) {
        targets = targets.with_default(LevelFilter::INFO);
    }
    (targets, unknown)
}

fn level(name: &str) -> Option<LevelFilter> {
    match name.trim().to_lowercase().as_str() {
        "warning" => Some(LevelFilter::WARN),
        "err" | "fatal" | "critical" => Some(LevelFilter::ERROR),
        "none" => Some(LevelFilter::OFF),
        name => name.parse().ok(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mistakes_do_not_silence_the_log() {
        for (text, expected, unknown) in [
            ("", "info", None),
            (" , ", "info", None),
            ("WARNING", "warn", None),
            ("debug,", "debug", None),
            ("off", "off", None),
            ("server::peer", "server::peer=trace", None),
            ("info, server = warning", "info,server=warn", None),
            ("verbose", "info,verbose=trace", Some("verbose")),
            ("debug,server=loud", "debug", Some("server=loud")),
        ] {
            assert_eq!(parse(text), (expected.parse().unwrap(), Vec::from_iter(unknown)), "{text}");
        }
    }
}

//! Keeps log targets stable when modules move. `RUST_LOG` accepts the module path and the stable target, which JSON
//! logs report.

use std::fmt;

use tracing::{Event, Subscriber};
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::format::{Writer, format};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

/// Maps module paths to log targets that stay the same when code moves. The longest matching path applies.
const STABLE_TARGETS: &[(&str, &str)] = &[
    ("grapevine_api", "server::http"),
    ("grapevine_api::listener", "server::http::door"),
    ("grapevine_api::middleware", "server::http"),
    ("grapevine_api::peer_ui", "server::http::window"),
    ("grapevine_api::routes", "server::http"),
    ("grapevine_base", "server"),
    ("grapevine_base::events", "server::hub"),
    ("grapevine_base::file_watch", "server::follow"),
    ("grapevine_base::identity", "server::cluster::key"),
    ("grapevine_base::rlimit", "server::open_files"),
    ("grapevine_blob::listing", "server::contents"),
    ("grapevine_blob::manifests", "server::contents::manifests"),
    ("grapevine_client", "server"),
    ("grapevine_client::wait", "server::status::wait"),
    ("grapevine_deploy", "server"),
    ("grapevine_deploy::export::directory", "server::export::folder"),
    ("grapevine_deploy::export::state", "server::export::folder"),
    ("grapevine_deploy::export::worker", "server::export"),
    ("grapevine_deploy::hook", "server::export::hook"),
    ("grapevine_deploy::hook::output_tail", "server::export::stderr_tail"),
    ("grapevine_fleet", "server::fleet"),
    ("grapevine_lab", "server"),
    ("grapevine_net", "server"),
    ("grapevine_net::pki", "server::cluster"),
    ("grapevine_p2p", "server"),
    ("grapevine_p2p::peer::listener", "server::peer::door"),
    ("grapevine_p2p::peer::metrics", "server::peer::counts"),
    ("grapevine_p2p::transfer::actor::downloads", "server::transfer::actor::contents"),
    ("grapevine_p2p::transfer::actor::maintenance", "server::transfer::actor::upkeep"),
    ("grapevine_pipeline", "server"),
    ("grapevine_pipeline::broker::amqp::mirror", "server::broker::amqp::copies"),
    ("grapevine_pipeline::outbox_depth", "server::gauge"),
    ("grapevine_pipeline::queue_monitor", "server::lookout"),
    ("grapevine_sqlite", "server::db"),
    ("grapevine_sqlite::connections", "server::db::access"),
    ("grapevine_storage", "server"),
    ("grapevine_storage::blobs", "server::contents"),
    ("grapevine_storage::blobs::disk_space", "server::contents::space"),
    ("grapevine_storage::store::bad_blobs", "server::store::faults"),
    ("grapevine_storage::store::divergence", "server::store::overtaken"),
    ("grapevine_storage::store::maintenance", "server::store::upkeep"),
    ("grapevine_storage::store::startup", "server::store::opening"),
    ("grapevine_supervisor", "server"),
    ("grapevine_supervisor::repair", "server::mender"),
    ("grapevine_supervisor::supervisor", "server::swarm"),
    ("server::commands", "server::app"),
];

fn stable_target(module: &str) -> String {
    STABLE_TARGETS
        .iter()
        .filter_map(|(path, target)| Some((target, module.strip_prefix(path)?)))
        .filter(|(_, rest)| rest.is_empty() || rest.starts_with("::"))
        .min_by_key(|(_, rest)| rest.len())
        .map_or_else(|| module.to_owned(), |(target, rest)| format!("{target}{rest}"))
}

/// Returns the level of the most specific log directive that matches `module`'s path or stable target.
pub(super) fn level(directives: &Targets, module: &str) -> LevelFilter {
    let stable = stable_target(module);
    // `grapevine` is the binary's own target, so it must not select the `grapevine_*` crates.
    let in_module = |prefix| module.strip_prefix(prefix).filter(|rest| !rest.starts_with('_'));
    directives
        .iter()
        .filter_map(|(prefix, level)| Some((stable.strip_prefix(prefix).or_else(|| in_module(prefix))?, level)))
        .min_by_key(|(rest, _)| rest.matches("::").count())
        .map(|(_, level)| level)
        .or(directives.default_level())
        .unwrap_or(LevelFilter::OFF)
}

/// The standard JSON log format, with the stable target in `target`.
pub(super) struct StableJson;

impl<S, N> FormatEvent<S, N> for StableJson
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(&self, context: &FmtContext<'_, S, N>, mut writer: Writer<'_>, event: &Event<'_>) -> fmt::Result {
        let mut line = String::new();
        format().json().with_target(false).format_event(context, Writer::new(&mut line), event)?;
        let members = line.trim_end().strip_suffix('}').ok_or(fmt::Error)?;
        let target = serde_json::Value::from(stable_target(event.metadata().target()));
        writeln!(writer, "{members},\"target\":{target}}}")
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn directives_match_either_name() {
        for (directives, expected) in [
            ("server=debug", LevelFilter::DEBUG),
            ("warn,server::peer=debug", LevelFilter::DEBUG),
            ("server::peer=debug,server::peer::door=error", LevelFilter::ERROR),
            ("server=warn,grapevine_p2p::peer=trace", LevelFilter::TRACE),
            ("server=warn,grapevine_p2p=trace", LevelFilter::TRACE),
            ("grapevine_p2p=trace,server::peer=warn", LevelFilter::WARN),
            ("info,server::http=trace", LevelFilter::INFO),
            ("info,grapevine=off", LevelFilter::INFO),
            ("server::store=trace", LevelFilter::OFF),
        ] {
            assert_eq!(level(&directives.parse().unwrap(), "grapevine_p2p::peer::listener"), expected, "{directives}");
        }
    }

    #[test]
    fn every_mapped_module_exists() {
        for (module, _) in STABLE_TARGETS {
            let (name, path) = module.split_once("::").unwrap_or((module, "lib"));
            let file = format!("{}/src/{}.rs", name.strip_prefix("grapevine_").unwrap_or("."), path.replace("::", "/"));
            let groups = [".", "common", "hub", "peer"].map(|group| Path::new(env!("CARGO_MANIFEST_DIR")).join(group));
            assert!(groups.iter().any(|group| group.join(&file).exists()), "{module}");
        }
    }
}

//! Finds the flags that a suggested command must repeat.

use std::path::PathBuf;

use clap::ArgMatches;
use clap::parser::ValueSource;
use grapevine_base::hint::Context;

use crate::config::keys::DATA_DIR;
use crate::config::{Layers, Source, innermost, packaged, unquote_variable};

pub(super) fn context(matches: &ArgMatches, layers: &Layers<'_>) -> Context {
    let matches = innermost(matches);
    let repeat = |flags: &[&'static str]| -> Vec<_> {
        flags.iter().filter_map(|flag| Some((*flag, repeated_value(flag, matches, layers)?))).collect()
    };
    let data_dir = matches.try_get_one::<PathBuf>("data_dir").ok().flatten();
    let needs_sudo = data_dir.is_some_and(|dir| packaged::is_service_dir(dir));
    // The flags of a service have other meanings, and its hints reach clients on other machines.
    let is_client = matches.ids().any(|id| id == "url");

    Context {
        connection: if is_client {
            repeat(&["user", "url", "ca-file", "proxy", "allow-plain-http", "token"])
        } else {
            Vec::new()
        },
        directory: if needs_sudo { Vec::new() } else { repeat(&[DATA_DIR]) },
        inherited_user: if is_client { inherited_user(layers) } else { None },
        needs_sudo,
        is_client,
    }
}

fn inherited_user(layers: &Layers<'_>) -> Option<String> {
    unquote_variable((layers.variable)("GRAPEVINE_USER")?).into_string().ok()
}

/// Returns a value from the command line or from the file, whose tables each apply to one command. Secrets become
/// placeholders.
fn repeated_value(flag: &str, matches: &ArgMatches, layers: &Layers<'_>) -> Option<String> {
    let id = flag.replace('-', "_");
    let value = matches.try_get_raw(&id).ok()??.next_back()?.to_string_lossy();
    let preset = layers.presets.iter().rfind(|preset| preset.flag == flag);
    let is_from_file = preset.is_some_and(|preset| matches!(preset.source, Source::File { .. }));
    if !is_from_file && matches.value_source(&id) != Some(ValueSource::CommandLine) {
        return None;
    }

    let without_query = |url: &str| url.split(['?', '#']).next().unwrap_or_default().to_owned();
    Some(match (flag, value.rsplit_once('@')) {
        ("allow-plain-http", _) => matches.get_flag(&id).then(String::new)?,
        ("token", _) => "TOKEN".to_owned(),
        ("url" | "proxy", Some((start, host))) => {
            let scheme = start.split_once("://").map_or("http", |(scheme, _)| scheme);
            format!("{scheme}://USER:PASSWORD@{}", without_query(host))
        }
        ("url" | "proxy", None) => without_query(&value),
        _ => value.into_owned(),
    })
}

//! Maps configuration keys to flags, and suggests a correction for an unknown key.

use clap::{Arg, Command, CommandFactory as _};

use crate::args::Cli;

/// The one flag that may appear at the top level although it is not global.
pub(super) const DATA_DIR: &str = "data-dir";
/// Lowest Jaro similarity at which a key is suggested.
const MIN_SIMILARITY: f64 = 0.8;

/// Converts `disk_quota`, `DISK_QUOTA` or `--disk-quota` to `disk-quota`.
pub(super) fn normalise(key: &str) -> String {
    key.trim_start_matches("--").replace('_', "-").to_lowercase()
}

/// Finds the argument for a key. Excludes `config`, because configuration files cannot be nested.
pub(super) fn find_arg<'a>(command: &'a Command, key: &str) -> Option<&'a Arg> {
    command.get_arguments().find(|arg| arg_name(arg) == key && key != "config")
}

pub(super) fn dotted(table: &str, key: &str) -> String {
    if table.is_empty() { key.to_owned() } else { format!("{table}.{key}") }
}

pub(super) fn arg_name(arg: &Arg) -> &str {
    arg.get_long().unwrap_or(arg.get_id().as_str())
}

/// Returns text to append to the error for an unknown dotted key: its right table, a similar key, or nothing.
pub(super) fn hint(dotted: &str) -> String {
    let root = Cli::command();
    let (table, key) = dotted.rsplit_once('.').unwrap_or(("", dotted));
    let key = normalise(key);
    if key == DATA_DIR || find_arg(&root, &key).is_some() {
        return "; move it before the first table".to_owned();
    }
    let tables = tables_with(&root, &key);
    if !tables.is_empty() {
        return format!("; it belongs under [{}]", tables.join("] or ["));
    }
    let command = table.split('.').fold(&root, |command, name| command.find_subcommand(name).unwrap_or(command));
    if command.find_subcommand(&key).is_some() {
        return format!("; write it as the table [{dotted}]");
    }
    let flags = command.get_arguments().map(arg_name).filter(|flag| find_arg(command, flag).is_some());
    let known =
        flags.chain(command.get_subcommands().map(Command::get_name)).chain(table.is_empty().then_some(DATA_DIR));
    let similar = known.map(|name| (strsim::jaro(&key, name), name)).filter(|(score, _)| *score >= MIN_SIMILARITY);
    similar.max_by(|a, b| a.0.total_cmp(&b.0)).map_or_default(|(_, name)| format!("; did you mean {name:?}?"))
}

fn tables_with(command: &Command, key: &str) -> Vec<String> {
    let mut tables = Vec::new();
    for child in command.get_subcommands().filter(|child| !child.is_hide_set()) {
        let name = child.get_name();
        tables.extend(find_arg(child, key).map(|_| name.to_owned()));
        tables.extend(tables_with(child, key).iter().map(|table| format!("{name}.{table}")));
    }
    tables
}

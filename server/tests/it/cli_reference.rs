//! Checks that `docs/reference/commands.md` matches the clap definition. Set `GRAPEVINE_UPDATE_DOCS=1` to regenerate it.

use std::collections::BTreeMap;
use std::path::Path;
use std::{env, fs};

use clap::builder::StyledStr;
use clap::{Arg, ArgAction, Command, CommandFactory};
use server::args::{Cli, help};

const REGENERATE: &str = "GRAPEVINE_UPDATE_DOCS=1 make test ARGS=cli_reference";

const INTRODUCTION: &str = "Each argument can also come from an environment variable or a TOML file, as \
[Configuration](configuration.md) describes.\n`--config` itself has no key. That of a positional argument is its name in \
lower case, unless its description gives another.";

fn code(text: &str) -> String {
    if text.is_empty() { String::new() } else { format!("`{text}`") }
}

/// Restores the final full stop, which clap strips from doc comments.
fn sentence(help: Option<&StyledStr>) -> String {
    format!("{}.", help.unwrap().to_string().trim_end_matches('.'))
}

fn table(columns: &[&str], rows: &[String]) -> String {
    format!("| {} |\n|{}\n{}", columns.join(" | "), "---|".repeat(columns.len()), rows.join("\n"))
}

fn argument_row(arg: &Arg) -> String {
    let defaults: Vec<_> = arg.get_default_values().iter().map(|value| value.to_str().unwrap()).collect();
    let variable = code(arg.get_env().unwrap_or_default().to_str().unwrap());
    let mut description = vec![sentence(arg.get_help())];
    if !defaults.is_empty() && !matches!(arg.get_action(), ArgAction::SetTrue) {
        description[0] = format!("{} Default: `{}`.", description[0], defaults.join(","));
    } else if arg.is_required_set() && !arg.is_positional() {
        description[0].push_str(" Required.");
    }
    for value in arg.get_possible_values().iter().filter(|value| value.get_help().is_some()) {
        description.push(format!("`{}`: {}", value.get_name(), sentence(value.get_help())));
    }
    if arg.is_positional()
        && !arg.get_value_names().is_some_and(|names| names[0].eq_ignore_ascii_case(arg.get_id().as_str()))
    {
        description.push(format!("TOML key: `{}`.", arg.get_id()));
    }
    let cells = [code(&arg.to_string()), variable, description.join("<br>")];
    format!("| {} |", cells.map(|cell| cell.replace('|', "\\|")).join(" | "))
}

fn link(path: &str) -> String {
    format!("[`{}`](#{})", path.trim_start_matches("grapevine "), path.replace(' ', "-"))
}

fn command_list(heading: &str, path: &str, commands: &[&Command]) -> String {
    let links: Vec<_> = commands.iter().map(|child| link(&format!("{path} {}", child.get_name()))).collect();
    format!("{heading}: {}.", links.join(", "))
}

/// The command under which each argument's row first appeared.
type Described = BTreeMap<String, String>;

/// Appends one table per help heading. An argument that an earlier command shares is a link to that command.
fn render_arguments(command: &Command, path: &str, described: &mut Described, blocks: &mut Vec<String>) {
    let mut tables: Vec<(Option<&str>, Vec<String>)> = Vec::new();
    let mut shared: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for arg in command.get_arguments() {
        let heading = arg.get_help_heading();
        let is_inherited = heading == Some("Global options") && path.contains(' ');
        if is_inherited || arg.is_hide_set() || matches!(arg.get_action(), ArgAction::Help | ArgAction::Version) {
            continue;
        }
        let row = argument_row(arg);
        let first = described.entry(row.clone()).or_insert_with(|| path.to_owned());
        if first != path {
            let name = arg.get_long().map_or_else(|| arg.to_string(), |name| format!("--{name}"));
            shared.entry(first.clone()).or_default().push(code(&name));
        } else if let Some((_, rows)) = tables.iter_mut().find(|(known, _)| *known == heading) {
            rows.push(row);
        } else {
            tables.push((heading, vec![row]));
        }
    }
    // Arguments without a heading belong directly under the command's.
    tables.sort_by_key(|(heading, _)| heading.is_some());
    blocks.extend(shared.iter().map(|(first, flags)| format!("Shared with {}: {}.", link(first), flags.join(", "))));
    for (heading, rows) in tables {
        blocks.extend(heading.map(|heading| format!("### {heading}")));
        blocks.push(table(&["Argument", "Variable", "Description"], &rows));
    }
}

/// Appends the Markdown blocks for `command` and its visible subcommands.
fn render(command: &Command, path: &str, described: &mut Described, blocks: &mut Vec<String>) {
    let depth = path.matches(' ').count();
    blocks.push(format!("{} {path}", if depth < 2 { "##" } else { "###" }));
    blocks.push(sentence(command.get_long_about().or(command.get_about())));
    blocks.extend(command.get_visible_aliases().map(|alias| format!("Alias: `{alias}`.")));
    blocks.push(format!("```text\n{}\n```", command.clone().render_usage()));

    let children: Vec<_> =
        command.get_subcommands().filter(|child| !child.is_hide_set() && child.get_name() != "help").collect();
    if depth == 0 {
        blocks.extend(help::groups(command).iter().map(|(heading, group)| command_list(heading, path, group)));
    } else if !children.is_empty() && path != "grapevine bench" {
        blocks.push(command_list("Commands", path, &children));
    }
    if path == "grapevine bench" {
        return blocks.push(
            "[Benchmarks](../internals/benchmarks.md) has the methods, and `--help` the subcommands' flags.".to_owned(),
        );
    }
    render_arguments(command, path, described, blocks);

    let after_help = command.get_after_help().unwrap().to_string();
    let (notes, examples) = after_help.split_once("Examples:\n").unwrap();
    let examples: Vec<_> = examples.lines().map(str::trim).collect();
    blocks.push(format!("{notes}Examples:\n\n```sh\n{}\n```", examples.join("\n")));

    for child in children {
        render(child, &format!("{path} {}", child.get_name()), described, blocks);
    }
}

#[test]
fn cli_reference_is_up_to_date() {
    let mut root = Cli::command();
    root.build();
    let mut blocks = vec![
        "# Command-line reference".to_owned(),
        format!("This page is generated from the help text by `{REGENERATE}`."),
        INTRODUCTION.to_owned(),
    ];
    render(&root, "grapevine", &mut Described::new(), &mut blocks);
    let expected = blocks.join("\n\n") + "\n";

    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/commands.md");
    if env::var_os("GRAPEVINE_UPDATE_DOCS").is_some_and(|value| value == "1") {
        fs::write(&path, &expected).unwrap();
    }
    let is_current = fs::read_to_string(&path).is_ok_and(|actual| actual == expected);
    assert!(is_current, "docs/reference/commands.md is out of date; run `{REGENERATE}`");
}

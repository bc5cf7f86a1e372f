//! Lays out the help: commands under headings, everyday flags for `-h`, and links to the manual.

use std::fmt::Write as _;

use clap::builder::StyledStr;
use clap::{Arg, Command};

use crate::args::DEFAULT_URL;

/// Each heading, after the command that begins its group.
const HEADINGS: [(&str, &str); 7] = [
    ("push", "Publish"),
    ("status", "Roll out"),
    ("machines", "Observe"),
    ("serve", "Run"),
    ("cluster", "Control access"),
    ("backup", "Maintain"),
    ("concurrency", "Learn and measure"),
];

/// The flags that `-h` shows for the commands that have many.
const EVERYDAY: [(&str, &str); 3] = [
    ("push", "name with message dry-run readers json exclude now wait url user"),
    ("serve", "host port peers peer-port demo data-dir amqp-url allowed-host tls-self-signed ops-listen config"),
    ("peer", "host port peer data-dir machine-name deploy config-from once export content config"),
];
/// The flags that `-h` omits for the other commands.
const RARE: &str = "accept-legacy ca-file config log-format proxy retry-for token";

/// Each page of the manual, after the commands that it explains. The others link to the index.
const GUIDES: [(&str, &str); 16] = [
    ("push pull ls history diff rm", "guides/publish"),
    ("status restart", "guides/status"),
    ("policy rollout promote", "guides/release"),
    ("rollback", "guides/roll-back"),
    ("lock unlock", "guides/lock"),
    ("machines", "guides/machines"),
    ("watch trace", "start/uploads"),
    ("peer", "guides/deploy-files"),
    ("bridge", "guides/by-hand"),
    ("user", "guides/team"),
    ("cluster token", "operate/security"),
    ("backup restore fsck", "operate/backup"),
    ("migrate", "operate/failover"),
    ("config", "reference/configuration"),
    ("concurrency simulate", "reference/dashboard"),
    ("bench", "internals/benchmarks"),
];

fn lists(words: &str, word: &str) -> bool {
    words.split(' ').any(|listed| listed == word)
}

/// Returns the definition from which to render the help of `-h` (`is_short`) or of `--help`.
pub(crate) fn for_display(root: Command, is_short: bool) -> Command {
    // Building gives each command its own copy of the global options, so that it can hide them.
    let mut root = with_headings(root);
    root.build();
    arrange(root, "", is_short)
}

/// `guide` is the page of the parent command.
fn arrange(mut command: Command, guide: &'static str, is_short: bool) -> Command {
    let name = command.get_name().to_owned();
    let own_guide = GUIDES.iter().find(|(commands, _)| guide.is_empty() && lists(commands, &name));
    let guide = own_guide.map_or(guide, |(_, page)| page);
    let mut ending = command.get_after_help().map_or_default(ToString::to_string);

    if is_short {
        let everyday = EVERYDAY.iter().find(|(command, _)| *command == name);
        let is_shown =
            |flag: &str| everyday.map_or(!lists(RARE, flag), |(_, flags)| flag == "help" || lists(flags, flag));
        command =
            command.mut_args(|arg| if arg.get_long().is_none_or(is_shown) { shorten(arg) } else { arg.hide(true) });
        let about = first_sentence(command.get_about());
        command = command.about(about);

        let examples = ending.find("Examples:").and_then(|start| ending.get(start..)).unwrap_or_default();
        ending = format!("{examples}\n\n`--help` has all flags, with their variables and details.");
    }

    let ending = format!("{ending}\n\nManual, on any running server: {DEFAULT_URL}/manual/{guide}");
    command.after_help(ending.trim_start().to_owned()).mut_subcommands(|child| arrange(child, guide, is_short))
}

fn shorten(arg: Arg) -> Arg {
    let help = first_sentence(arg.get_help());
    arg.help(help).help_heading(None::<&str>).hide_env(true)
}

fn first_sentence(help: Option<&StyledStr>) -> String {
    let help = help.map_or_default(ToString::to_string);
    let mut sentences = help.match_indices(". ").filter_map(|(end, _)| help.get(..end));
    sentences.find(|sentence| !sentence.ends_with("e.g")).unwrap_or(&help).to_owned()
}

/// Returns the visible commands by heading.
pub fn groups(root: &Command) -> Vec<(&'static str, Vec<&Command>)> {
    let mut groups = Vec::new();
    for command in root.get_subcommands().filter(|command| !command.is_hide_set() && command.get_name() != "help") {
        if let Some((_, heading)) = HEADINGS.iter().find(|(first, _)| *first == command.get_name()) {
            groups.push((*heading, Vec::new()));
        }
        if let Some((_, commands)) = groups.last_mut() {
            commands.push(command);
        }
    }
    groups
}

/// clap has only one heading for all commands.
fn with_headings(root: Command) -> Command {
    let header = root.get_styles().get_header();
    let literal = root.get_styles().get_literal();
    let width = root.get_subcommands().map(|command| command.get_name().len()).max().unwrap_or_default();
    let mut list = String::new();
    for (heading, commands) in groups(&root) {
        // Writing to a string cannot fail.
        let _ = writeln!(list, "{header}{heading}:{header:#}");
        for command in commands {
            let about = command.get_about().cloned().unwrap_or_default();
            let _ = writeln!(list, "  {literal}{:width$}{literal:#}  {about}", command.get_name());
        }
        list.push('\n');
    }
    let template = format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n\n{list}{header}Global options:{header:#}\n{{options}}{{after-help}}"
    );
    root.help_template(template)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use clap::CommandFactory as _;

    use super::*;
    use crate::args::Cli;

    fn help(command: &str, is_short: bool) -> String {
        let flag = if is_short { "-h" } else { "--help" };
        let args = ["grapevine"].into_iter().chain(command.split_whitespace()).chain([flag]);
        for_display(Cli::command(), is_short).try_get_matches_from(args).unwrap_err().to_string()
    }

    /// Returns `command` and all commands below it, as their arguments.
    fn commands(command: &Command, path: &str) -> Vec<String> {
        let children = command.get_subcommands().filter(|child| !child.is_hide_set());
        let below = children.flat_map(|child| commands(child, &format!("{path} {}", child.get_name())));
        below.chain([path.to_owned()]).collect()
    }

    #[test]
    fn short_help_of_each_command_fits_a_screen() {
        for command in commands(&Cli::command(), "").iter().filter(|command| !command.is_empty()) {
            let text = help(command, true);
            assert!(text.lines().count() <= 45, "{text}");
            assert!(text.contains("Examples:") && text.contains("`--help` has all flags"), "{text}");
        }
    }

    #[test]
    fn short_help_has_the_everyday_flags_and_long_help_has_all() {
        for (command, flags) in EVERYDAY {
            let short = help(command, true);
            let long = help(command, false);
            for flag in flags.split(' ') {
                assert!(
                    short.contains(&format!(" --{flag} ")) || short.contains(&format!(" --{flag}\n")),
                    "{flag}: {short}"
                );
            }
            for flag in
                Cli::command().find_subcommand(command).unwrap().get_arguments().filter(|arg| !arg.is_hide_set())
            {
                assert!(flag.get_long().is_none_or(|name| long.contains(&format!("--{name}"))), "{flag}: {long}");
            }
            assert!(!short.contains("--log-format") && long.contains("--log-format"));
        }
    }

    #[test]
    fn help_links_to_pages_that_exist() {
        let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs");
        for (commands, page) in GUIDES {
            assert!(docs.join(page).with_extension("md").exists(), "{page}");
            for command in commands.split(' ') {
                assert!(help(command, false).ends_with(&format!("/manual/{page}\n")), "{command}");
            }
        }
        assert!(help("machines drain", true).ends_with("/manual/guides/machines\n"));
        assert!(help("cluster status", true).ends_with("/manual/operate/security\n"));
        assert!(help("", false).ends_with("/manual/\n"));
    }

    #[test]
    fn help_lists_every_command_once_and_begins_with_push() {
        let root = Cli::command();
        assert_eq!(groups(&root).len(), HEADINGS.len());
        let help = with_headings(root.clone()).render_help().to_string();
        assert!(help.contains("<COMMAND>\n\nPublish:\n  push  "), "{help}");
        assert!(help.contains("--log-format"), "{help}");
        for command in root.get_subcommands() {
            let start = format!("  {}  ", command.get_name());
            let lines: Vec<_> = help.lines().filter(|line| line.starts_with(&start)).collect();
            assert_eq!(lines.len(), usize::from(!command.is_hide_set()), "{start}");
            assert!(lines.iter().all(|line| line.len() <= 80), "shorten {lines:?}");
        }
    }
}

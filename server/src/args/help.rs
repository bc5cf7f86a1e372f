//! The top-level help, which lists the commands under headings. clap has only one heading for all of them.

use std::fmt::Write as _;

use clap::Command;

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

pub(crate) fn with_headings(root: Command) -> Command {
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
    use clap::CommandFactory as _;

    use super::*;
    use crate::args::Cli;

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
